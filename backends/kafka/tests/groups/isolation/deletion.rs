//! Retention, compaction or truncation removes records while a group is isolated.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use futures::executor::block_on;
use procession_core::{
    Budget, Commit, Committed, Epoch, ErrorKind, Headers, Key, Log, Offset, OffsetStore,
    OutOfRange, Partition, Record, Retry, Timestamp, Want, Warning,
};

use super::handoff::left_isolated;
use super::topic::{COLD, HOT, Topic, cold, hot};
use crate::support::{Admin, PATIENCE, broker, progress_in};

/// Beyond the records that the hot key has in memory.
const EARLIEST: u64 = 16_000;

fn trim(topic: &Topic) {
    let admin = Admin::new(&broker());
    block_on(admin.trim(&topic.site.topic, Partition::new(0), Offset::new(EARLIEST)));
}

/// Makes records whose timestamp is so many minutes from now.
fn stamped(minutes: i64) -> impl Fn(String) -> Record {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as i64;
    let time = Some(Timestamp::from_millis(now + minutes * 60_000));
    move |key| Record::from_parts(Some(key.into()), Some("payload".into()), Headers::EMPTY, time)
}

/// Asserts that one range of the hot key's records is missing, which ends at [`EARLIEST`] and was reported.
#[track_caller]
fn assert_skipped(topic: &Topic) {
    let skipped = |warning: &Warning| match warning {
        Warning::Skipped { from, to, .. } => Some(from.get()..to.get()),
        _ => None,
    };
    let skipped: Vec<_> = topic.state().warnings.iter().filter_map(skipped).collect();
    let [skipped] = &skipped[..] else { panic!("{skipped:?}") };
    assert_eq!(skipped.end, EARLIEST);
    let group = (0, "hot".to_owned());
    topic.state().sent.get_mut(&group).unwrap().retain(|offset| !skipped.contains(offset));
    topic.assert_complete();
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn retention_that_reaches_a_cursor_stops_the_consumer_until_it_may_skip() {
    let topic = Topic::new("retention-fail", 1, &[]);
    topic.append_backlog(0);
    let member = topic.join();
    topic.wait_for_cold(&member, COLD);
    trim(&topic);
    topic.speed_up();
    assert_eq!(member.end().unwrap_err().kind(), ErrorKind::Trimmed);
    assert!(topic.site.committed(1)[0].0 < EARLIEST as i64);
    assert_eq!(topic.join().end().unwrap_err().kind(), ErrorKind::Trimmed, "after a restart");

    let member = topic.run(topic.builder().out_of_range(OutOfRange::Earliest));
    member.wait("commit", |_| topic.site.committed_total(1) == HOT + COLD);
    member.leave();
    assert_skipped(&topic);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn retention_that_reaches_a_cursor_is_skipped_as_chosen() {
    let topic = Topic::new("retention-skip", 1, &[]);
    topic.append_backlog(0);
    let member = topic.run(topic.builder().out_of_range(OutOfRange::Earliest));
    topic.wait_for_cold(&member, COLD);
    trim(&topic);
    topic.catch_up(&member);
    member.leave();
    assert_skipped(&topic);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_backlog_in_the_last_quarter_of_the_retention_is_reported() {
    let topic = Topic::new("retention-near", 1, &[("retention.ms", "3600000")]);
    topic.append_as(0, Topic::backlog(), stamped(-50));
    let member = topic.join();
    let is_near = |warning: &Warning| matches!(warning, Warning::RetentionNear { group: Some(group), .. } if group == "hot");
    member.wait("warning", |_| topic.state().warnings.iter().any(is_near));
    member.leave();
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn compaction_of_the_backlog_leaves_the_newest_record_and_repeats_nothing() {
    let compact = [("cleanup.policy", "compact"), ("min.cleanable.dirty.ratio", "0.01")];
    // The active segment is not compacted, and only a record with a later timestamp closes it.
    let topic = left_isolated("compacted", &[compact[0], compact[1], ("segment.ms", "1800000")]);
    topic.append_as(0, ["roll".to_owned()], stamped(40));
    let cursor = topic.isolated(0).unwrap().cursors[0].next;
    let want = Want { partition: Partition::new(0), from: cursor, max: Budget::new(1, 1) };
    let first = || block_on(topic.log.read(&[want], Budget::MAX)).unwrap()[0].records[0].offset;
    let deadline = Instant::now() + PATIENCE;
    while first().get() < cursor.get() + 10 {
        assert!(Instant::now() < deadline, "nothing was compacted");
        std::thread::sleep(Duration::from_millis(100));
    }
    let mut state = topic.state();
    let sent = state.sent.get_mut(&(0, "hot".to_owned())).unwrap();
    let newest = *sent.last().unwrap();
    sent.retain(|offset| *offset < cursor.get() || *offset == newest);
    drop(state);
    let member = topic.join();
    topic.catch_up(&member);
    member.leave();
    topic.assert_complete();
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn compaction_that_is_turned_on_under_evicted_records_does_not_stop_the_consumer() {
    let segments = ("segment.ms", "1800000");
    let topic = Topic::new("now-compacted", 1, &[segments]);
    let stuck = || (0..200).map(|n| format!("hot{n}"));
    topic.append_as(0, stuck(), |key| Record::new(key, vec![7; 16 << 10]));
    topic.append(0, cold(1));
    topic.is_down.store(true, Ordering::SeqCst);
    let retry = Retry::unlimited().initial(Duration::from_secs(1)).max(Duration::from_secs(2));
    let member = topic.run(topic.builder().budget(Budget::new(100_000, 1 << 20)).retry(retry));
    // The budget holds a third of the stuck records, so the others have been evicted by then.
    topic.wait_for_cold(&member, 1);

    topic.append(0, stuck());
    topic.append_as(0, ["roll".to_owned()], stamped(40));
    let compact = [("cleanup.policy", "compact"), ("min.cleanable.dirty.ratio", "0.01"), segments];
    block_on(Admin::new(&broker()).configure(&topic.site.topic, &compact));
    let is_skip = |warning: &Warning| matches!(warning, Warning::Skipped { .. });
    member.wait("a replaced record", |_| topic.state().warnings.iter().any(is_skip));
    assert!(topic.log.cleanup_policy().compacts);
    topic.is_down.store(false, Ordering::SeqCst);
    topic.catch_up(&member);
    member.leave();
    let state = topic.state();
    for (group, sent) in &state.sent {
        assert_eq!(state.done[group].last(), sent.last(), "{group:?}");
    }
}

/// The commit is moved to a topic that is shorter, as a log is after an unclean leader election.
#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn cursors_beyond_the_end_of_the_log_are_dropped_and_reused_offsets_are_delivered() {
    let source = left_isolated("long", &[]);
    let progress = progress_in(&source.site.committed(1)[0].1).unwrap();
    let topic = Topic::new("truncated", 1, &[]);
    let next = progress.next.get();
    topic.append(0, hot(next as usize).chain(cold(100)));
    topic.state().sent.remove(&(0, "hot".to_owned()));
    let (store, subscription) = (topic.log.store(), topic.site.subscription.as_str().into());
    let key = Key { subscription, log: topic.log.info().uuid, partition: Partition::new(0) };
    let (epoch, _) =
        block_on(store.claim(&key, Epoch::FIRST, Some(Offset::ZERO))).unwrap().unwrap();
    let answers =
        block_on(store.commit(&[Commit { key: &key, epoch, progress: &progress }])).unwrap();
    assert!(matches!(answers[..], [Committed::Done]));
    let member = topic.join();
    topic.wait_for_cold(&member, 100);
    member.leave();
    topic.assert_complete();
}

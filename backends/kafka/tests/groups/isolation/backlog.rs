//! The other keys finish while a hot key is still near the start of its backlog.

use std::ops::Range;
use std::time::Instant;

use futures::executor::block_on;
use procession_core::{Summary, Warning};

use super::topic::{COLD, HOT, Topic, cold, hot};
use crate::support::Member;

/// Starts a member and waits for the cold records. Returns the number of hot ones that finished first.
fn run_cold(topic: &Topic, records: usize) -> (Member, usize) {
    let member = topic.join();
    member.wait("first turn", |handle| handle.counts().turns_done > 0);
    let started = Instant::now();
    let hot_done = topic.wait_for_cold(&member, records);
    let (name, elapsed) = (&topic.site.topic, started.elapsed());
    println!(
        "{name}: the other keys finished {elapsed:?} after the first turn, and after {hot_done} hot records"
    );
    (member, hot_done)
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_burst_in_one_of_100_partitions_delays_no_other_key() {
    let topic = Topic::new("wide", 100, &[]);
    topic.append(7, hot(5_000).chain(cold(100)));
    let (member, hot_done) = run_cold(&topic, 100);
    // An equal share of the budget is 1,000 records, so 4,000 would have to finish first.
    assert!(hot_done < 1_500, "{hot_done}");
    topic.catch_up(&member);
    member.leave();
    topic.assert_complete();
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_burst_that_exceeds_the_budget_delays_no_other_key() {
    let topic = Topic::new("burst", 1, &[]);
    topic.append(0, hot(150_000).chain(cold(100)));
    let (member, hot_done) = run_cold(&topic, 100);
    assert!(hot_done < 5_000, "{hot_done}");
    // Other tools see the hot key's offset, and count everything after it as lag.
    member.wait("commit", |_| topic.isolated(0).is_some_and(|it| it.others.next.get() == 150_100));
    let committed = topic.site.committed(1)[0].0;
    assert!(committed <= topic.state().hot_done as i64);
    assert!(block_on(topic.log.lag(&topic.site.subscription)).unwrap()[0] > 140_000);
    topic.catch_up(&member);
    let Summary { isolations, rejoins, .. } = member.leave();
    assert_eq!((isolations, rejoins), (1, 1));
    assert_eq!(topic.isolated(0), None);
    topic.assert_complete();
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn an_interleaved_backlog_delays_no_other_key() {
    let topic = Topic::new("interleaved", 1, &[]);
    topic.append(0, cold(1_000).flat_map(|key| hot(150).chain([key])));
    let (member, hot_done) = run_cold(&topic, 1_000);
    assert!(hot_done < 5_000, "{hot_done}");
    assert!(member.handle.explain("hot").unwrap().cursor.is_some());
    member.leave();
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn each_topic_of_a_subscription_catches_up_from_its_own_log() {
    let topics = [Topic::new("first", 1, &[]), Topic::new("second", 1, &[])];
    topics[0].append_backlog(0);
    // Equal keys have different offsets in the two topics.
    topics[1].append(0, cold(1).chain(Topic::backlog()));
    let consumer = topics[0].builder().log(topics[1].log.clone()).build().unwrap();
    let by_log = topics.clone();
    let member = Member::start(consumer, move |consumer| {
        block_on(
            consumer
                .run(move |turn| by_log[turn.partition().log.get() as usize].clone().handle(turn)),
        )
    });
    for topic in &topics {
        assert!(topic.wait_for_cold(&member, COLD) < HOT / 3);
    }
    topics.iter().for_each(Topic::speed_up);
    member.wait("catch-up", |handle| handle.counts().records_done as usize > 2 * (HOT + COLD));
    assert_eq!(member.leave().isolations, 2);
    topics.iter().for_each(Topic::assert_complete);
}

/// The most groups whose cursors fit the default commit metadata.
const GROUPS_MAX: usize = 143;

/// Pauses these hot keys, and appends `each` records of each, with a cold record after every fifth.
fn append_lagging(topic: &Topic, member: &Member, groups: Range<usize>, each: usize) -> usize {
    let keys = groups.clone().map(|n| format!("hot{n}"));
    keys.clone().for_each(|key| assert!(member.handle.pause_group(key)));
    let (mut keys, records) = (keys.cycle(), groups.len() * each / 5);
    topic.append(
        0,
        cold(records).flat_map(|key| keys.by_ref().take(5).chain([key]).collect::<Vec<_>>()),
    );
    records
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn many_lagging_groups_stay_within_the_default_commit_metadata() {
    let topic = Topic::new("many", 1, &[]);
    let member = topic.join();
    let records = append_lagging(&topic, &member, 0..GROUPS_MAX, 400);
    topic.wait_for_cold(&member, records);
    member.wait("commit", |_| topic.isolated(0).is_some_and(|it| it.cursors.len() == GROUPS_MAX));
    let characters = || topic.site.committed(1)[0].1.len();
    println!("{GROUPS_MAX} cursors take {} characters", characters());

    // Further groups are not isolated, so finished ranges fill the rest.
    append_lagging(&topic, &member, GROUPS_MAX..200, 100);
    let is_full = |warning: &Warning| matches!(warning, Warning::IsolationFull { .. });
    member.wait("warning", |_| topic.state().warnings.iter().any(is_full));
    member.wait("long commit", |_| characters() > 2_500);
    println!("with finished ranges, {} characters", characters());
    topic.speed_up();
    (0..200).for_each(|n| assert!(member.handle.resume_group(format!("hot{n}"))));
    topic.catch_up(&member);
    // The broker refuses metadata of more than 4,096 characters.
    assert_eq!(member.leave().commits_failed, 0);
    topic.assert_complete();
}

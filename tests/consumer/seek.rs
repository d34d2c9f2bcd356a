//! Seeking a subscription and skipping a record.

mod custom_store;
mod live;
mod live_faults;
mod plans;
mod several_logs;

use std::sync::Mutex;

use bytes::Bytes;
use futures::executor::block_on;
use procession::offsets::SkippedRecord;
use procession::{
    AbsentKey, Budget, Commit, ConsumerBuilder, Epoch, Error, ErrorKind, Failure, Handle, Key,
    Letters, Log, Offset, OffsetStore, Partition, Policy, Producer, Progress, Record, SeekTo,
    Timestamp, Turn,
};
use procession_memory::MemoryLog;
use procession_testkit::CountAttempts;

use crate::common::{ms, run_during};
use crate::support::{Virtual, fill, round_robin};

const FIRST: Partition = Partition::new(0);

fn log_of(partitions: u32, records: impl IntoIterator<Item = (String, String)>) -> MemoryLog {
    let log = MemoryLog::new(partitions);
    block_on(fill(log.clone(), records));
    log
}

fn builder(world: &Virtual, log: &MemoryLog) -> ConsumerBuilder {
    log.subscribe("test").count_attempts().runtime(world.clone()).workers(1)
}

/// Runs to the end, and returns the offsets that ran, sorted.
fn finish_with(log: &MemoryLog, setup: fn(ConsumerBuilder) -> ConsumerBuilder) -> Vec<u64> {
    let (world, done) = (Virtual::new(), Mutex::new(Vec::new()));
    let run = setup(builder(&world, log)).until_end().run_local(async |turn: Turn| {
        done.lock().unwrap().push(turn.record().offset.get());
        Ok::<_, Failure>(())
    });
    world.block_on(run).unwrap();
    let mut done = done.into_inner().unwrap();
    done.sort_unstable();
    done
}

fn finish(log: &MemoryLog) -> Vec<u64> {
    finish_with(log, |builder| builder)
}

fn progress(log: &MemoryLog) -> Option<Progress> {
    block_on(log.offsets("test").progress(FIRST)).unwrap()
}

fn skip(log: &MemoryLog, offset: u64) -> Result<SkippedRecord, Error> {
    block_on(log.offsets("test").skip(FIRST, Offset::new(offset)).execute())
}

#[test]
fn a_seek_delivers_every_record_from_its_target() {
    let log = log_of(1, round_robin(3, 10));
    finish(&log);
    log.trim(FIRST, Offset::new(2)).unwrap();
    for (to, first) in [
        (SeekTo::Earliest, 2),
        (SeekTo::Offset(Offset::new(7)), 7),
        (SeekTo::Offset(Offset::new(10)), 10),
        (SeekTo::Time(Timestamp::from_millis(0)), 2),
        (SeekTo::Time(Timestamp::from_millis(i64::MAX)), 10),
        (SeekTo::Latest, 10),
    ] {
        let (seek, before) = (log.offsets("test").seek(to), progress(&log));
        let mut plan = block_on(seek.dry_run()).unwrap();
        assert_eq!(plan[0].counts.take().unwrap().repeated, 10 - first);
        assert_eq!((plan[0].from, plan[0].to.get()), (Some(Offset::new(10)), first), "{to:?}");
        assert_eq!(progress(&log), before);
        assert_eq!(block_on(seek.execute()).unwrap(), plan);
        assert_eq!(finish(&log), (first..10).collect::<Vec<_>>(), "{to:?}");
    }
}

#[test]
fn a_seek_drops_a_backlog_only_at_the_latest_offset_or_on_request() {
    let future = SeekTo::Time(Timestamp::from_millis(i64::MAX));
    let eighth = SeekTo::Offset(Offset::new(8));
    for (to, drops, first) in
        [(future, false, 2), (eighth, false, 2), (eighth, true, 8), (SeekTo::Latest, false, 10)]
    {
        let log = log_of(1, round_robin(3, 2));
        finish(&log);
        block_on(fill(log.clone(), round_robin(3, 8)));
        let seek = log.offsets("test").seek(to);
        block_on(if drops { seek.drop_unfinished() } else { seek }.execute()).unwrap();
        assert_eq!(finish(&log), Vec::from_iter(first..10), "{to:?}");
    }
}

#[test]
fn a_seek_keeps_the_backlog_of_a_partition_that_has_no_progress_yet() {
    for only_second in [false, true] {
        let log = log_of(2, round_robin(40, 40));
        let seek = |to| log.offsets("test").seek(to);
        block_on(seek(SeekTo::Earliest).partition(FIRST).execute()).unwrap();
        let future = seek(SeekTo::Time(Timestamp::from_millis(i64::MAX)));
        let future = if only_second { future.partition(Partition::new(1)) } else { future };
        block_on(future.execute()).unwrap();
        assert_eq!(finish(&log).len(), 40);
    }
}

#[test]
fn a_seek_creates_a_subscription_and_can_move_one_partition() {
    let log = log_of(2, round_robin(40, 40));
    let moved = block_on(log.offsets("test").seek(SeekTo::Latest).execute()).unwrap();
    assert_eq!(moved.iter().map(|it| it.from).collect::<Vec<_>>(), [None, None]);
    assert_eq!(finish(&log), [0; 0]);
    let seek = log.offsets("test").seek(SeekTo::Earliest).partition(Partition::new(1));
    let moved = block_on(seek.execute()).unwrap();
    assert_eq!((moved.len(), finish(&log).len() as u64), (1, moved[0].end.get()));
}

#[test]
fn an_offset_outside_any_partition_is_refused_and_nothing_moves() {
    let log = log_of(2, round_robin(60, 60));
    finish(&log);
    log.trim(Partition::new(1), Offset::new(2)).unwrap();
    let seek = |offset| log.offsets("test").seek(SeekTo::Offset(Offset::new(offset)));
    for (seek, kind) in [
        (seek(1), ErrorKind::Trimmed),
        (seek(61), ErrorKind::NotYetWritten),
        (seek(u64::MAX), ErrorKind::NotYetWritten),
        (seek(3).partition(Partition::new(2)), ErrorKind::NotFound),
    ] {
        assert_eq!(block_on(seek.dry_run()).unwrap_err().kind(), kind);
        assert_eq!(block_on(seek.execute()).unwrap_err().kind(), kind);
    }
    assert_eq!(finish(&log), [0; 0]);
}

#[test]
fn changes_are_refused_while_the_subscription_has_members() {
    let (world, log) = (Virtual::new(), log_of(1, round_robin(3, 10)));
    let script = async |_: &Handle| {
        world.sleep(ms(1_000)).await;
        let offsets = log.offsets("test");
        let (seek, skip) = (offsets.seek(SeekTo::Earliest), offsets.skip(FIRST, Offset::ZERO));
        assert_eq!(seek.execute().await.unwrap_err().kind(), ErrorKind::Locked);
        assert_eq!(skip.execute().await.unwrap_err().kind(), ErrorKind::Locked);
        seek.dry_run().await.unwrap();
        log.offsets("other").seek(SeekTo::Latest).execute().await.unwrap();
        // The member has not been fenced.
        fill(log.clone(), round_robin(1, 1)).await;
        world.sleep(ms(1_000)).await;
    };
    run_during(&world, builder(&world, &log), async |_| Ok(()), script);
    assert_eq!(progress(&log).unwrap().next.get(), 11);
}

#[test]
fn a_skip_of_the_record_that_stopped_the_consumer_repeats_and_skips_no_other() {
    let (world, log, done) = (Virtual::new(), log_of(1, round_robin(3, 12)), Mutex::new(vec![4]));
    let run =
        builder(&world, &log).run_local(async |turn: Turn| match turn.record().offset.get() {
            4 => {
                world.sleep(ms(100)).await;
                Err(Failure::permanent("no such case"))
            }
            offset => {
                done.lock().unwrap().push(offset);
                Ok(())
            }
        });
    assert_eq!(world.block_on(run).unwrap_err().offset(), Some(Offset::new(4)));
    let plan = block_on(log.offsets("test").skip(FIRST, Offset::new(4)).dry_run()).unwrap();
    assert_eq!((plan.was_finished, plan.next.get(), plan.stored.payload()), (false, 7, &b"1"[..]));
    assert_eq!(skip(&log, 4).unwrap(), plan);
    assert!(skip(&log, 4).unwrap().was_finished && skip(&log, 5).unwrap().was_finished);
    assert_eq!(finish(&log), [7, 10]);
    assert_eq!(done.lock().unwrap().len(), 10);
}

#[test]
fn a_skip_needs_a_record_progress_and_room_in_the_store() {
    let log = log_of(1, round_robin(3, 10));
    assert_eq!(skip(&log, 3).unwrap_err().kind(), ErrorKind::NotFound);
    log.trim(FIRST, Offset::new(1)).unwrap();
    block_on(log.offsets("test").seek(SeekTo::Earliest).execute()).unwrap();
    assert_eq!(skip(&log, 0).unwrap_err().kind(), ErrorKind::Trimmed);
    assert_eq!(skip(&log, 10).unwrap_err().kind(), ErrorKind::NotYetWritten);
    let small = log.offsets("test").progress_bytes_max(5);
    let skip = |offset| block_on(small.skip(FIRST, Offset::new(offset)).execute());
    skip(3).unwrap();
    assert_eq!(skip(5).unwrap_err().kind(), ErrorKind::TooLarge);
    skip(1).unwrap();
    assert_eq!(finish(&log), [2, 4, 5, 6, 7, 8, 9]);
}

#[test]
fn a_skip_clears_the_crash_count_of_its_record_and_a_seek_all_of_them() {
    let log = log_of(1, round_robin(3, 10));
    let key = Key { subscription: "test".into(), log: log.info().uuid, partition: FIRST };
    let claim = block_on(log.store().claim(&key, Epoch::FIRST, Some(Offset::ZERO)));
    let (epoch, mut crashed) = claim.unwrap().unwrap();
    // Not shut down; three crashes at offset 2 and one at offset 4.
    crashed.marks = Bytes::from_static(&[1, 0, 2, 4, 2, 3, 2, 1]);
    block_on(log.store().commit(&[Commit { key: &key, epoch, progress: &crashed }])).unwrap();
    let crashes = || [2, 4].map(|offset| progress(&log).unwrap().crashes(Offset::new(offset)));
    assert_eq!(crashes(), [3, 1]);
    skip(&log, 2).unwrap();
    assert_eq!(crashes(), [0, 1]);
    block_on(log.offsets("test").seek(SeekTo::Earliest).execute()).unwrap();
    assert_eq!(progress(&log), Some(Progress::at(Offset::ZERO)));
}

/// Group `g0` has the even offsets below 2,000, is finished below 10 and is isolated. The odd ones are finished.
fn isolated(setup: fn(ConsumerBuilder) -> ConsumerBuilder) -> MemoryLog {
    let log = half_hot();
    isolate(&log, setup);
    log
}

fn half_hot() -> MemoryLog {
    log_of(1, (0..2_000).map(|n| (format!("g{}", n % 2 * n), String::new())))
}

/// Runs until the group of offset 10 is isolated.
fn isolate(log: &MemoryLog, setup: fn(ConsumerBuilder) -> ConsumerBuilder) {
    let world = Virtual::new();
    let builder = setup(builder(&world, log)).budget(Budget::new(100, 1 << 20));
    let handler = async |turn: Turn| {
        let is_stuck = turn.record().offset.get() == 10;
        world.sleep(ms(if is_stuck { 1_000_000 } else { 0 })).await;
        Ok(())
    };
    let script = async |_: &Handle| world.sleep(ms(5_000)).await;
    run_during(&world, builder.drain_within(ms(10)), handler, script);
    assert_eq!(progress(log).unwrap().isolated().unwrap().cursors.len(), 1);
}

#[test]
fn a_skip_in_an_isolated_group_moves_only_its_cursor() {
    let setups: [fn(ConsumerBuilder) -> ConsumerBuilder; 2] = [
        |builder| builder,
        |builder| {
            builder.ordering_key("other", |it: &Record| Some(format!("x{}", it.key()?).into()))
        },
    ];
    for setup in setups {
        let log = isolated(setup);
        block_on(fill(log.clone(), (0..2).map(|n| (format!("new{n}"), String::new()))));
        assert_eq!(skip(&log, 14).unwrap_err().kind(), ErrorKind::Unsupported);
        assert!(skip(&log, 8).unwrap().was_finished);
        assert!(!skip(&log, 10).unwrap().was_finished && !skip(&log, 2_001).unwrap().was_finished);
        assert_eq!(finish_with(&log, setup), (12..=2_000).step_by(2).collect::<Vec<_>>());
    }
}

#[test]
fn a_seek_discards_the_cursors_of_isolated_groups() {
    let log = isolated(|builder| builder);
    let next = progress(&log).unwrap().next;
    block_on(log.offsets("test").seek(SeekTo::Offset(next)).execute()).unwrap();
    assert_eq!(finish(&log), (next.get()..2_000).collect::<Vec<_>>());
}

#[test]
fn a_skipped_record_stays_skipped_when_its_group_is_isolated_before_or_afterwards() {
    let setups: [fn(ConsumerBuilder) -> ConsumerBuilder; 4] = [
        |it| it.ordering_key("same", |record: &Record| record.key().cloned()),
        |it| it.ordering_key("same", |it: &Record| it.key().cloned()).progress_bytes_max(3_000),
        |it| it.progress_bytes_max(3_000),
        |it| it.progress_bytes_max(3_000).on_exhausted(Policy::Block),
    ];
    for (number, setup) in setups.into_iter().enumerate() {
        let has_extractor = number < 2;
        let log = if has_extractor { isolated(setup) } else { half_hot() };
        block_on(fill(log.clone(), round_robin(1, 3)));
        if !has_extractor {
            block_on(log.offsets("test").seek(SeekTo::Earliest).execute()).unwrap();
        }
        assert!(!skip(&log, 2_001).unwrap().was_finished);
        isolate(&log, setup);
        let expected: Vec<_> = (10..=2_002).step_by(2).collect();
        assert!(finish_with(&log, setup) == expected, "setup {number}");
    }
}

#[test]
fn a_record_without_a_key_stops_the_consumer_only_until_it_is_skipped() {
    let log = log_of(1, round_robin(3, 10));
    let producer = Producer::builder(log.clone()).absent_key(AbsentKey::Serial).build();
    for _ in 0..2 {
        block_on(producer.send(Record::from_parts(None, None, <_>::default(), None))).unwrap();
        block_on(fill(log.clone(), round_robin(3, 5)));
    }
    for offset in [10, 16] {
        let world = Virtual::new();
        let run = builder(&world, &log)
            .absent_key(AbsentKey::Reject)
            .until_end()
            .run_local(async |_| Ok::<_, Failure>(()));
        assert_eq!(world.block_on(run).unwrap_err().offset(), Some(Offset::new(offset)));
        assert!(!skip(&log, offset).unwrap().was_finished);
    }
    assert_eq!(finish(&log), (0..22).filter(|at| ![10, 16].contains(at)).collect::<Vec<_>>());
}

#[test]
fn a_skipped_record_is_not_redriven_after_a_seek_that_abandons_its_replay() {
    for has_begun in [false, true] {
        let (log, letters) = (log_of(1, round_robin(1, 3)), MemoryLog::new(1));
        let world = Virtual::new();
        let member = || builder(&world, &log).on_exhausted(Policy::park(letters.clone()));
        let fail = async |_| Err::<(), _>(Failure::permanent("broken"));
        let seek = |to| block_on(log.offsets("test").seek(to).execute()).unwrap();
        world.block_on(member().until_end().run_local(fail)).unwrap();
        seek(SeekTo::Earliest);
        if has_begun {
            // The claim retires the letters, and the first turn does not end.
            let run = member().run_local(|_| std::future::pending::<Result<(), Failure>>());
            let crash = world.sleep(ms(1_000));
            drop(world.block_on(futures::future::select(Box::pin(run), Box::pin(crash))));
        }
        assert!(!skip(&log, 0).unwrap().was_finished);
        seek(SeekTo::Latest);
        let done = Mutex::new(Vec::new());
        for _ in 0..2 {
            let run = member().until_end().run_local(async |turn: Turn| {
                done.lock().unwrap().push(turn.offset().get());
                Ok::<_, Failure>(())
            });
            world.block_on(run).unwrap();
            block_on(Letters::new(letters.clone()).redrive_all()).unwrap();
        }
        assert_eq!(*done.lock().unwrap(), [1, 2], "the replay has begun: {has_begun}");
    }
}

#[test]
fn a_skipped_record_is_not_redriven_from_a_letter_that_a_seek_or_a_crash_left() {
    let policies = [Policy::park as fn(MemoryLog) -> Policy, Policy::cascade, Policy::dead_letter];
    for (policy, crashes) in policies.into_iter().flat_map(|it| [(it, false), (it, true)]) {
        for skipped in 0..3 {
            let (log, letters) = (log_of(1, round_robin(1, 3)), MemoryLog::new(1));
            let member =
                |world: &Virtual| builder(world, &log).on_exhausted(policy(letters.clone()));
            let (world, fail) = (Virtual::new(), async |_| Err(Failure::permanent("broken")));
            if crashes {
                let run = member(&world).commit_every(ms(1_000_000)).run_local(fail);
                let crash = world.sleep(ms(1_000));
                drop(world.block_on(futures::future::select(Box::pin(run), Box::pin(crash))));
            } else {
                world.block_on(member(&world).until_end().run_local(fail)).unwrap();
                block_on(log.offsets("test").seek(SeekTo::Earliest).execute()).unwrap();
            }
            assert!(!skip(&log, skipped).unwrap().was_finished);
            let done = Mutex::new(Vec::new());
            for _ in 0..2 {
                let world = Virtual::new();
                let run = member(&world).until_end().run_local(async |turn: Turn| {
                    done.lock().unwrap().push(turn.offset().get());
                    Ok::<_, Failure>(())
                });
                world.block_on(run).unwrap();
                block_on(Letters::new(letters.clone()).redrive_all()).unwrap();
            }
            let others: Vec<_> = (0..3).filter(|offset| *offset != skipped).collect();
            assert_eq!(*done.lock().unwrap(), others, "crash: {crashes}");
            assert_eq!(block_on(Letters::new(letters).list()).unwrap().len(), 0);
        }
    }
}

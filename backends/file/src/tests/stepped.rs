//! A log without threads: whoever holds its steps does all of its work.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::FutureExt;
use futures::executor::block_on;
use procession_core::*;

use super::support::*;
use crate::disk::MemoryDisk;
use crate::{Crew, FileLog, Steps};

fn stepped(disk: &MemoryDisk, clock: &Arc<TestClock>) -> (FileLog, Steps) {
    options(disk).clock(Arc::clone(clock) as _).entropy(7).open_stepped().unwrap()
}

fn append(log: &FileLog, key: &str) -> Appending {
    log.append(Batch::one(Partition::new(0), Record::new(key.to_owned(), "1")))
}

#[test]
fn nothing_of_a_log_without_threads_is_done_by_itself() {
    let disk = MemoryDisk::new();
    let (log, mut steps) = stepped(&disk, &Arc::default());
    run(&mut steps);
    assert_eq!(steps.ready(), []);
    let mut sending = append(&log, "a");
    let key = Key { subscription: "s".into(), log: log.info().uuid, partition: Partition::new(0) };
    let store = log.store();
    let mut claim = store.claim(&key, Epoch::FIRST, Some(Offset::ZERO));
    let want = Want { partition: Partition::new(0), from: Offset::ZERO, max: Budget::MAX };
    let wants = [want];
    assert!((&mut sending).now_or_never().is_none());
    assert!((&mut claim).now_or_never().is_none());
    assert_eq!(steps.ready(), [Crew::Writer, Crew::Desk]);
    let changes = disk.changes();
    assert_eq!(disk.changes(), changes);
    run(&mut steps);
    assert!(matches!(sending.now_or_never().unwrap().as_slice(), [Outcome::Stored(_)]));
    assert!(claim.now_or_never().unwrap().unwrap().is_some());
    let mut read = log.read(&wants, Budget::MAX);
    assert!((&mut read).now_or_never().is_none());
    assert_eq!(steps.ready(), [Crew::Reader]);
    run(&mut steps);
    assert_eq!(read.now_or_never().unwrap().unwrap()[0].records.len(), 1);
}

#[test]
fn a_worker_that_waits_for_a_time_is_ready_when_its_clock_says_so() {
    let (disk, clock) = (MemoryDisk::new(), Arc::new(TestClock::default()));
    let (log, mut steps) = stepped(&disk, &clock);
    drop(append(&log, "a"));
    run(&mut steps);
    assert_eq!(
        steps.next_due(),
        Some(Duration::from_millis(200)),
        "the mark that proves the round"
    );
    clock.now.store(200, Ordering::SeqCst);
    assert_eq!(steps.ready(), [Crew::Writer]);
    run(&mut steps);
    assert_eq!(steps.next_due(), None);
}

#[test]
fn a_log_without_threads_closes_when_its_workers_have_stopped() {
    let disk = MemoryDisk::new();
    let (log, mut steps) = stepped(&disk, &Arc::default());
    drop(append(&log, "a"));
    let mut closing = Box::pin(log.close());
    assert!((&mut closing).now_or_never().is_none());
    assert!(options(&disk).open_stepped().is_err(), "its folder is locked until then");
    run(&mut steps);
    assert!(steps.is_over());
    closing.now_or_never().unwrap().unwrap();
    let (again, _steps) = options(&disk).open_stepped().unwrap();
    assert_eq!(again.recovery().rewritten_records, 0, "it was closed in order");
    assert_eq!(
        again.info().uuid.as_u128(),
        stepped(&MemoryDisk::new(), &Arc::default()).0.info().uuid.as_u128()
    );
}

/// Goal: a trim ends, whatever the log does meanwhile. Method: close the log while the progress store
/// decides; the maintenance worker has stopped when the decision arrives.
#[test]
fn a_trim_that_a_close_overtakes_is_told_so() {
    let disk = MemoryDisk::new();
    let (log, mut steps) = stepped(&disk, &Arc::default());
    run(&mut steps);
    let mut trimming = Box::pin(log.trim());
    assert!((&mut trimming).now_or_never().is_none());
    steps.step(Crew::Keeper);
    assert!(log.clone().close().now_or_never().is_none());
    steps.step(Crew::Keeper);
    run(&mut steps);
    assert!(steps.is_over());
    let trimmed = trimming.now_or_never().expect("it is known by now");
    assert_eq!(trimmed.unwrap_err().kind(), ErrorKind::Closed);
}

#[test]
fn dropping_the_steps_is_a_kill_that_frees_the_folder() {
    let disk = MemoryDisk::new();
    let (log, mut steps) = stepped(&disk, &Arc::default());
    let mut first = append(&log, "a");
    run(&mut steps);
    assert!((&mut first).now_or_never().is_some());
    let second = append(&log, "a");
    drop(steps);
    drop(log);
    drop(second);
    let log = open(&disk);
    assert_eq!(read_from(&log, 0, 0).unwrap().len(), 1, "what was not written is not there");
    block_on(log.close()).unwrap();
}

/// Goal: a simulation repeats itself. Method: the same appends, claims and commits twice, on two
/// disks; every file is the same.
#[test]
fn logs_of_one_entropy_that_are_used_alike_are_alike_byte_for_byte() {
    let run = || {
        let (disk, clock) = (MemoryDisk::new(), Arc::new(TestClock::default()));
        for round in 0..3 {
            let (log, mut steps) = stepped(&disk, &clock);
            let store = log.store();
            for n in 0..200_u32 {
                clock.wall.fetch_add(1, Ordering::SeqCst);
                drop(append(&log, &format!("g{}", n % 17)));
                let partition = Partition::new(n % 3);
                let key = Key {
                    subscription: format!("s{}", n % 23).into(),
                    log: log.info().uuid,
                    partition,
                };
                let mut claim = store.claim(&key, Epoch::FIRST, Some(Offset::ZERO));
                assert!((&mut claim).now_or_never().is_none());
                if n % 5 == round {
                    while let Some(worker) = steps.ready().last().copied() {
                        steps.step(worker);
                    }
                }
            }
        }
        disk.crash(1);
        disk.image()
    };
    let (first, second) = (run(), run());
    assert!(first.len() > 4);
    assert!(first == second, "two runs differ");
}

/// Goal: questions that are answered by one pass have the answers that each would have alone, if perhaps
/// shorter ones. Method: the same ones, first all at a time, then one after the other.
#[test]
fn questions_that_wait_together_are_answered_as_if_each_were_alone() {
    let disk = MemoryDisk::new();
    let (log, mut steps) = stepped(&disk, &Arc::default());
    let appends: Vec<_> = (0..300)
        .map(|n: u32| {
            let record = record("a", &format!("{n:0>900}"));
            log.append(Batch::one(Partition::new(n % 2), record))
        })
        .collect();
    run(&mut steps);
    assert!(appends.into_iter().all(|append| append.now_or_never().is_some()));
    let ask = |partition, from, records| {
        let want = Want {
            partition: Partition::new(partition),
            from: Offset::new(from),
            max: Budget::new(records, u64::MAX),
        };
        let log = log.clone();
        async move { log.read(&[want], Budget::new(100, 30_000)).await }.boxed()
    };
    // The third partition is empty, the fourth question lies beyond its end, and the fifth is about a
    // partition that another one asks for, too.
    let questions = [(0, 0, 7), (1, 140, 100), (2, 0, 5), (1, 151, 5), (0, 90, 100), (2, 1, 1)];
    let mut together: Vec<_> = questions.map(|(p, from, n)| ask(p, from, n)).into();
    assert!(together.iter_mut().all(|asked| asked.now_or_never().is_none()));
    run(&mut steps);
    for ((p, from, n), asked) in questions.into_iter().zip(together) {
        let mut alone = ask(p, from, n);
        assert!((&mut alone).now_or_never().is_none());
        run(&mut steps);
        let [asked, alone] = [asked, alone].map(|asked| asked.now_or_never().unwrap());
        match (asked, alone) {
            (Err(asked), Err(alone)) => assert_eq!(asked.to_string(), alone.to_string()),
            (Ok(asked), Ok(alone)) => {
                assert_eq!(asked.len(), alone.len(), "{p} from {from}");
                for (asked, alone) in asked.iter().zip(&alone) {
                    assert!(!asked.records.is_empty() && alone.records.starts_with(&asked.records));
                    assert_eq!(asked.next, asked.records.last().unwrap().offset.after());
                }
            }
            (asked, alone) => panic!("{p} from {from}: {asked:?}, alone {alone:?}"),
        }
    }
}

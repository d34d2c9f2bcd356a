//! Primaries and clients in other processes, which are stopped and killed.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use futures::executor::block_on;
use procession_core::*;

use super::child::{Child, HOUR};
use super::support::*;
use crate::FileLog;

/// The numbers that were sent under `prefix`, in the order of each key.
fn stored(log: &FileLog, prefix: &str) -> Vec<usize> {
    let past =
        |key| block_on(log.history(format!("{prefix}{key}")).oldest_first(Budget::MAX)).unwrap();
    (0..10).flat_map(|key| past(key).records).map(|stored| number(stored.payload())).collect()
}

#[test]
fn a_client_takes_over_from_a_killed_primary_and_stores_each_append_once() {
    let parent = tempfile::tempdir().unwrap();
    let path = parent.path().join("log");
    let primary = Child::start(&path, HOUR);
    let client = connect(&path).unwrap();
    let mut appends =
        (0..5_000).map(|number| append(&client, number)).collect::<Vec<_>>().into_iter();
    assert_eq!(outcome(appends.next().unwrap()).unwrap(), 0);
    drop(primary);
    assert!(appends.map(|it| outcome(it).unwrap()).eq(1..5_000));
    assert!(contents(&client).into_iter().eq(0..5_000) && client.is_primary());
}

/// Each primary ends one write, sync or rename later than the previous one: first in its recovery, and then in the
/// appends, commits and resizes of a client that never takes over.
#[test]
fn a_client_notices_nothing_of_primaries_that_end_at_every_step() {
    let parent = tempfile::tempdir().unwrap();
    let path = parent.path().join("log");
    // Dropped after the log, whose last requests need a primary.
    let (first, _last, counts);
    first = Child::start(&path, HOUR);
    let client = options(&path).disk(GatedDisk::never_locking()).shared();
    let log = client.lease(HOUR).timeout(Duration::from_secs(60)).open_blocking().unwrap();
    let member = Running::start(log.subscribe("s").commit_every(Duration::from_millis(1)));
    let named = block_on(Producer::builder(log.clone()).id("p").build()).unwrap();
    let is_over = AtomicBool::new(false);
    let send = |producer: Producer, prefix, shift: usize| {
        let (mut in_flight, mut count) = (VecDeque::new(), 0);
        while !is_over.load(Ordering::SeqCst) || !in_flight.is_empty() {
            while in_flight.len() < 10 && !is_over.load(Ordering::SeqCst) {
                in_flight.push_back((count, producer.send(keyed(prefix, shift + count))));
                count += 1;
            }
            let Some((number, sending)) = in_flight.pop_front() else { break };
            assert_eq!(
                block_on(sending).unwrap().sequence,
                Some(Sequence::new(number as u64 / 10))
            );
        }
        count
    };
    const SHIFT: usize = 1_000_000_000;
    (counts, _last) = thread::scope(|scope| {
        let senders =
            [scope.spawn(|| send(log.producer(), "a", 0)), scope.spawn(|| send(named, "b", SHIFT))];
        drop(first);
        let mut resizing = None::<thread::ScopedJoinHandle<'_, ()>>;
        for steps in 0..60 {
            if resizing.as_ref().is_none_or(|it| it.is_finished()) {
                let log = &log;
                resizing =
                    Some(scope.spawn(move || block_on(log.resize(1 + steps as u32 % 3)).unwrap()));
            }
            assert_eq!(Child::spawn(&path, HOUR, steps).ended(), Some(9));
        }
        let last = Child::start(&path, HOUR);
        is_over.store(true, Ordering::SeqCst);
        (senders.map(|sender| sender.join().unwrap()), last)
    });
    member.wait_for(|it| it.started().len() >= counts[0] + counts[1]);
    let (plain, named): (Vec<_>, Vec<_>) =
        member.started().into_iter().partition(|number| *number < SHIFT);
    assert_in_order(&plain, counts[0]);
    assert_in_order(&named.iter().map(|number| number - SHIFT).collect::<Vec<_>>(), counts[1]);
    assert_eq!(member.seen.lock().unwrap().revoked, 0, "the member has kept its partitions");
    assert!(!block_on(log.resizes()).unwrap().is_empty());
    member.stop();
}

#[test]
fn ten_processes_that_start_at_once_elect_one_primary_and_outlive_each_other() {
    let parent = tempfile::tempdir().unwrap();
    let path = parent.path().join("log");
    let mut children: Vec<_> = (0..10).map(|_| Child::spawn(&path, HOUR, u64::MAX)).collect();
    assert_eq!(children.iter().filter(|child| child.is_primary()).count(), 1);
    for (index, child) in children.iter_mut().enumerate() {
        child.begin(&format!("send {index}- 300"));
    }
    children.sort_by_key(|child| !child.is_primary());
    children.into_iter().for_each(Child::close);
    let log = connect(&path).unwrap();
    (0..10).for_each(|index| assert_in_order(&stored(&log, &format!("{index}-")), 300));
}

#[test]
fn a_killed_client_leaves_a_prefix_of_its_sends_and_no_producer_or_file() {
    let (_parent, log) = open();
    let mut child = Child::start(log.path(), HOUR);
    child.begin("send a 20000");
    eventually(|| block_on(log.ends(Position::End)).unwrap()[0].get() > 0);
    drop(child);
    // The end of any connection starts a clean-up.
    eventually(|| block_on(log.members("s")).is_ok() && log.producer_names().is_empty());
    let numbers = contents(&log);
    assert!(numbers.iter().copied().eq(0..numbers.len()));
    let mut names = std::fs::read_dir(log.path()).unwrap().map(|entry| entry.unwrap().file_name());
    assert!(!names.any(|name| name.to_string_lossy().starts_with(".client-")));
}

#[test]
fn a_stopped_primary_is_reported_with_its_process_id() {
    let parent = tempfile::tempdir().unwrap();
    let path = parent.path().join("log");
    let primary = Child::start(&path, HOUR);
    let impatient = options(&path).shared().timeout(Duration::from_secs(2));
    let client = impatient.clone().open_blocking().unwrap();
    outcome(append(&client, 0)).unwrap();
    let cause = format!("process {} has not answered for 2s", primary.id());
    primary.stop();
    let appending = append(&client, 1);
    assert_error(&impatient.open_blocking().unwrap_err(), ErrorKind::Timeout, &cause);
    let (is_refused, error) = outcome(appending).unwrap_err();
    assert!(!is_refused);
    assert_error(&error, ErrorKind::Timeout, &cause);
    assert_eq!(refusal(append(&client, 2)), ErrorKind::Timeout);
    primary.resume();
    eventually(|| block_on(client.ends(Position::End)).is_ok());
    outcome(append(&client, 3)).unwrap();
    assert_eq!(contents(&client), [0, 3], "the request of a client that has left is not started");
}

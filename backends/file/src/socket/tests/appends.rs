//! The order and outcomes of a client's appends.

use std::thread;
use std::time::Duration;

use futures::executor::block_on;
use futures::future::try_join_all;
use procession_core::*;

use super::support::*;
use crate::FileLog;

#[test]
fn many_appends_in_flight_keep_their_order_and_are_readable_at_once() {
    let (_parent, log) = open();
    let client = connect(log.path()).unwrap();
    // Several segments, and more than the primary buffers for one connection.
    let record = |number: usize| (P0, Record::new("k", format!("{number:<300}")));
    let appends: Vec<_> = (0..20_000).map(|n| client.append(Batch::many([record(n)]))).collect();
    let large = client.append(Batch::many((20_000..30_000).map(record)));
    assert!(appends.into_iter().map(|it| outcome(it).unwrap()).eq(0..20_000));
    assert!(block_on(large).iter().all(|outcome| matches!(outcome, Outcome::Stored(_))));
    assert!(contents(&client).into_iter().eq(0..30_000));
}

#[test]
fn a_client_gets_its_own_durability_whatever_the_default_of_the_primary() {
    let parent = tempfile::tempdir().unwrap();
    let buffered = options(&parent.path().join("log")).durability(Durability::Buffered);
    let log = buffered.clone().open_blocking().unwrap();
    let clients = [buffered.connect().open_blocking().unwrap(), connect(log.path()).unwrap()];
    let sends = clients.each_ref().map(|it| it.producer().send(Record::new("k", "0")));
    let receipts = block_on(try_join_all(sends)).unwrap();
    assert_eq!(receipts[0].durability, Durability::Buffered);
    assert_eq!(receipts[1].durability, Durability::Synced);
}

#[test]
fn nothing_overtakes_an_append_that_found_the_disk_full() {
    let (_parent, log, disk) = GatedDisk::log();
    let client = connect(log.path()).unwrap();
    let first = append(&client, 0);
    disk.wait_for_write();
    let second = append(&client, 1);
    // Seeing a later refusal does not acknowledge the earlier failure.
    let invalid = client.append(Batch::one(Partition::new(9), Record::new("k", "")));
    assert_eq!(refusal(invalid), ErrorKind::NotFound);
    let third = append(&client, 2);
    disk.set(Gate::Full);
    // The disk has room again, and the failure has happened but is not seen yet.
    while outcome(append(&log, 100)).is_err() {}
    let fourth = append(&client, 3);
    assert_eq!(refusal(first), ErrorKind::Full);
    assert_eq!([second, third, fourth].map(refusal), [ErrorKind::Unavailable; 3]);
    outcome(append(&client, 0)).unwrap();
    assert_eq!(contents(&client), [100, 0]);
}

#[test]
fn nothing_overtakes_an_invalid_record_until_its_future_is_awaited_or_dropped() {
    let (_parent, log) = open();
    let client = connect(log.path()).unwrap();
    let oversized = || client.append(Batch::one(P0, Record::new("k", vec![0; 8 << 20])));
    let (before, failed, after) = (append(&client, 0), oversized(), append(&client, 1));
    assert_eq!([failed, after].map(refusal), [ErrorKind::TooLarge, ErrorKind::Unavailable]);
    outcome(before).unwrap();
    drop(oversized());
    outcome(append(&client, 2)).unwrap();
    assert_eq!(contents(&log), [0, 2]);
}

#[test]
fn a_refusal_inside_a_run_refuses_the_appends_after_it() {
    let (_parent, log) = open();
    let Enlisted { producer, epoch, .. } = block_on(log.enlist("p")).unwrap();
    let run = |stamp, records: [(u32, &str); 3], starts: &[usize]| {
        let records =
            records.map(|(p, text)| (Partition::new(p), Record::new("k", text.to_owned())));
        let batch = Batch { stamp, ..Batch::many(records) };
        let run = log.handles().appender.append_run(batch, starts.to_vec());
        let kind =
            |outcome| if let Outcome::Refused(_, e) = outcome { Some(e.kind()) } else { None };
        block_on(Appending::waiting(run, 0, 3)).into_iter().map(kind).collect::<Vec<_>>()
    };
    let kinds = run(None, [(9, "0"), (0, "1"), (0, "2")], &[0, 2]);
    assert_eq!(kinds, [Some(ErrorKind::NotFound), None, Some(ErrorKind::Unavailable)]);
    let stamp = |base| Some(Stamp { producer, epoch, base: Some(base) });
    assert_eq!(run(stamp(0), [(0, "3"), (0, "4"), (0, "5")], &[0, 1, 2]), [None; 3]);
    let kinds = run(stamp(1), [(0, "4"), (0, "9"), (0, "6")], &[0, 1, 2]);
    assert_eq!(kinds, [None, Some(ErrorKind::Mismatch), Some(ErrorKind::Unavailable)]);
    assert_eq!(contents(&log), [1, 3, 4, 5]);
}

#[test]
fn closing_the_log_stores_what_has_started_and_returns_the_rest() {
    let (_parent, log, disk) = GatedDisk::log();
    let (path, client) = (log.path().to_owned(), connect(log.path()).unwrap());
    let first = append(&client, 0);
    disk.wait_for_write();
    let rest: Vec<_> = (1..20_000).map(|number| append(&client, number)).collect();
    let mut closing = Box::pin(log.close());
    assert!(futures::FutureExt::now_or_never(&mut closing).is_none());
    disk.set(Gate::Open);
    block_on(closing).unwrap();
    let log = options(&path).open_blocking().unwrap();
    assert_eq!(outcome(first).unwrap(), 0);
    assert_eq!(refusal(append(&client, 0)), ErrorKind::Closed);
    let kinds: Vec<_> = rest.into_iter().map(refusal).collect();
    assert!(kinds.iter().all(|kind| *kind == ErrorKind::Closed));
    let error = block_on(client.ends(Position::End)).unwrap_err();
    assert_error(&error, ErrorKind::Closed, &format!("process {} has closed", std::process::id()));
    assert_eq!(contents(&log), [0]);
}

#[test]
fn a_write_that_takes_longer_than_the_timeout_succeeds() {
    let (_parent, log, disk) = GatedDisk::log();
    let timeout = Duration::from_secs(2);
    let client = FileLog::open(log.path()).connect().timeout(timeout).open_blocking().unwrap();
    let appending = append(&client, 0);
    disk.wait_for_write();
    thread::sleep(timeout * 3 / 2);
    disk.set(Gate::Open);
    assert_eq!(outcome(appending).unwrap(), 0);
}

#[test]
fn dropping_a_client_cancels_no_append() {
    let (_parent, log) = open();
    let client = connect(log.path()).unwrap();
    (0..5_000).for_each(|number| drop(append(&client, number)));
    drop(client);
    assert!(contents(&log).into_iter().eq(0..5_000));
}

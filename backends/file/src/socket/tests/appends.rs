//! The order and outcomes of a client's appends.

use std::thread;
use std::time::Duration;

use futures::executor::block_on;
use futures::future::try_join_all;
use procession_core::*;

use super::support::*;
use crate::FileLog;

const TIMEOUT: Duration = Duration::from_secs(2);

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
fn blocking_sends_and_sends_of_many_keep_their_order_on_shared_handles() {
    let parent = tempfile::tempdir().unwrap();
    let shared = || options(&parent.path().join("log")).shared().open_blocking().unwrap();
    let (primary, client) = (shared(), shared());
    let mut records = (0..).map(|number: usize| Record::new("k", number.to_string()));
    for producer in [primary.producer(), client.producer()] {
        let many = producer.send_many(records.by_ref().take(2000));
        producer.send_blocking(records.next().unwrap()).unwrap();
        let results = producer.send_many_blocking(records.by_ref().take(9));
        assert!(results.iter().chain(&block_on(many)).all(Result::is_ok));
    }
    assert!(contents(&client).into_iter().eq(0..4020));
}

#[test]
fn a_receipt_of_a_client_is_synced_whatever_the_options_say() {
    let parent = tempfile::tempdir().unwrap();
    let buffered = options(&parent.path().join("log")).durability(Durability::Buffered);
    let clients = [(); 2].map(|()| buffered.clone().shared().open_blocking().unwrap());
    let sends = clients.each_ref().map(|it| it.producer().send(Record::new("k", "0")));
    let receipts = block_on(try_join_all(sends)).unwrap();
    assert!(receipts.iter().all(|receipt| receipt.durability == Durability::Synced));
}

/// A client that has enlisted, and a primary whose next write will wait.
fn gated() -> (tempfile::TempDir, FileLog, GatedDisk, FileLog) {
    let (parent, log, disk) = GatedDisk::log();
    disk.set(Gate::Open);
    let client = options(log.path()).shared().timeout(TIMEOUT).open_blocking().unwrap();
    assert_eq!(outcome(append(&client, 0)).unwrap(), 0);
    disk.set(Gate::Closed);
    (parent, log, disk, client)
}

#[test]
fn nothing_overtakes_an_append_that_found_the_disk_full() {
    let (_parent, log, disk, client) = gated();
    let first = append(&client, 1);
    disk.wait_for_write();
    // More than are sent at a time.
    let rest: Vec<_> = (2..500).map(|number| append(&client, number)).collect();
    // A round trip, after which the client's thread has them all.
    assert_eq!(client.producer_names().len(), 1);
    disk.set(Gate::Full);
    assert_eq!(refusal(first), ErrorKind::Full);
    assert!(rest.into_iter().all(|appending| refusal(appending) == ErrorKind::Full));
    outcome(append(&client, 1)).unwrap();
    assert_eq!(contents(&log), [0, 1]);
}

#[test]
fn an_invalid_record_is_refused_alone_and_the_others_keep_their_order() {
    let (_parent, log) = open();
    let client = connect(log.path()).unwrap();
    let send = |number| match number % 50 {
        10 => client.append(Batch::one(P0, Record::new("k", vec![0; 8 << 20]))),
        20 | 21 => client.append(Batch::one(Partition::new(9), Record::new("k", ""))),
        _ => append(&client, number),
    };
    let appends: Vec<_> = (0..200).map(send).collect();
    for (number, appending) in appends.into_iter().enumerate() {
        match number % 50 {
            10 => assert_eq!(refusal(appending), ErrorKind::TooLarge),
            20 | 21 => assert_eq!(refusal(appending), ErrorKind::NotFound),
            _ => _ = outcome(appending).unwrap(),
        }
    }
    assert!(
        contents(&log)
            .into_iter()
            .eq((0..200).filter(|number| ![10, 20, 21].contains(&(number % 50))))
    );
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
fn a_client_takes_over_from_a_primary_that_closes_and_stores_each_append_once() {
    let (_parent, log, disk, client) = gated();
    let first = append(&client, 1);
    disk.wait_for_write();
    let rest: Vec<_> = (2..2_000).map(|number| append(&client, number)).collect();
    assert!(!client.is_primary());
    let mut closing = Box::pin(log.close());
    assert!(futures::FutureExt::now_or_never(&mut closing).is_none());
    disk.set(Gate::Open);
    block_on(closing).unwrap();
    assert!([first].into_iter().chain(rest).map(|it| outcome(it).unwrap()).eq(1..2_000));
    assert!(client.is_primary() && contents(&client).into_iter().eq(0..2_000));

    let (path, clone) = (client.path().to_owned(), client.clone());
    assert_error(&options(&path).open_blocking().unwrap_err(), ErrorKind::Locked, "`shared()`");
    block_on(client.close()).unwrap();
    assert_eq!(refusal(append(&clone, 0)), ErrorKind::Closed);
    assert_eq!(block_on(clone.ends(Position::End)).unwrap_err().kind(), ErrorKind::Closed);
    options(&path).open_blocking().unwrap();
}

#[test]
fn a_write_that_takes_longer_than_the_timeout_succeeds() {
    let (_parent, _log, disk, client) = gated();
    let appending = append(&client, 1);
    disk.wait_for_write();
    thread::sleep(TIMEOUT * 3 / 2);
    disk.set(Gate::Open);
    assert_eq!(outcome(appending).unwrap(), 1);
}

#[test]
fn the_producers_of_closed_handles_are_forgotten() {
    let parent = tempfile::tempdir().unwrap();
    // Room for four producers.
    let small = options(&parent.path().join("log")).segment_bytes(16 << 10).record_bytes_max(100);
    let open = || small.clone().shared().open_blocking().unwrap();
    (0..6).for_each(|number| _ = outcome(append(&open(), number)).unwrap());
    let log = open();
    (6..12).for_each(|number| _ = outcome(append(&open(), number)).unwrap());
    eventually(|| log.producer_names().is_empty());
    assert!(contents(&log).into_iter().eq(0..12));
}

#[test]
fn a_deleted_log_is_not_created_again_by_a_takeover() {
    let (_parent, log) = open();
    let (path, client) = (log.path().to_owned(), connect(log.path()).unwrap());
    block_on(log.trim()).unwrap();
    // The running log can create a file while the folder is being emptied.
    while let Err(error) = std::fs::remove_dir_all(&path) {
        assert_eq!(error.kind(), std::io::ErrorKind::DirectoryNotEmpty, "{error}");
    }
    drop(log);
    assert_error(
        &outcome(append(&client, 0)).unwrap_err().1,
        ErrorKind::NotFound,
        "moved or deleted",
    );
    assert!(!path.exists());
}

#[test]
fn a_new_primary_continues_the_numbers_of_its_producers_without_the_socket() {
    let (_parent, log) = open();
    let client = connect(log.path()).unwrap();
    let producer = block_on(Producer::builder(client.clone()).id("p").build()).unwrap();
    let send = |number: usize| producer.send(Record::new("k", number.to_string()));
    let mut sends: Vec<_> = (0..3_000).map(send).collect();
    drop(log);
    eventually(|| client.is_primary());
    sends.extend((3_000..4_000).map(send));
    block_on(try_join_all(sends)).unwrap();
    block_on(send(4_000)).unwrap();
    block_on(producer.send_as(4_000, Record::new("k", "4000"))).unwrap();
    outcome(append(&client, 4_001)).unwrap();
    assert_eq!(client.producer_names(), ["p"], "the socket needs a producer for the handle");
    assert!(contents(&client).into_iter().eq(0..4_002));
}

#[test]
fn dropping_a_shared_primary_cancels_no_append() {
    let parent = tempfile::tempdir().unwrap();
    let small = options(&parent.path().join("log")).record_bytes_max(100).round_bytes_max(8 << 10);
    let primary = small.clone().shared().open_blocking().unwrap();
    // Far more than the queue holds.
    drop(primary.append(Batch::many((0..5_000).map(|n| (P0, Record::new("k", n.to_string()))))));
    drop(append(&primary, 5_000));
    drop(primary);
    assert!(contents(&small.open_blocking().unwrap()).into_iter().eq(0..=5_000));
}

#[test]
fn the_writer_may_drop_the_last_handle_of_a_shared_primary() {
    /// Makes the thread that returns the permit drop the handle.
    struct LastOwner(std::sync::Mutex<std::sync::mpsc::Receiver<FileLog>>);
    impl Credit for LastOwner {
        fn give_back(&self, _: u64) {
            drop(self.0.lock().unwrap().recv());
        }
    }
    let parent = tempfile::tempdir().unwrap();
    let options = options(&parent.path().join("log"));
    let primary = options.clone().shared().open_blocking().unwrap();
    let (sender, receiver) = std::sync::mpsc::channel();
    let permit = Some(Permit::new(std::sync::Arc::new(LastOwner(receiver.into())), 1));
    drop(primary.append(Batch { permit, ..Batch::one(P0, Record::new("k", "0")) }));
    sender.send(primary).unwrap();
    eventually(|| options.clone().open_blocking().is_ok_and(|log| contents(&log) == [0]));
}

#[test]
fn dropping_a_client_cancels_no_append() {
    let (_parent, log) = open();
    let client = connect(log.path()).unwrap();
    (0..5_000).for_each(|number| drop(append(&client, number)));
    drop(client);
    assert!(contents(&log).into_iter().eq(0..5_000));
}

//! Order, outages and refused records.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use futures::executor::block_on;
use procession_core::{AbsentKey, EVENT_ID_HEADER, ErrorKind, Headers, Letters, Record, Timestamp};
use procession_file::disk::MemoryDisk;
use procession_spool::Spool;

use crate::support::*;

#[test]
fn a_record_arrives_with_its_key_headers_timestamp_and_event_id() {
    let folder = tempfile::tempdir().unwrap();
    let spool = block_on(Spool::open(folder.path().join("spool")).into_future()).unwrap();
    let (half, target) = (block_on(spool.half_messages().into_future()).unwrap(), Target::new());
    let keys = [vec![], vec![0, 255, 0xc3], vec![0xfe; 200_000]];
    let records = keys.map(|key| {
        let headers = Headers::EMPTY.with("a", None).with("a", Some(&[0, 255]));
        let payload = key.first().map(|_| "payload".into());
        Record::from_parts(Some(key.into()), payload, headers, Some(Timestamp::from_millis(7)))
            .with_header(EVENT_ID_HEADER, "own")
    });
    for record in &records {
        block_on(spool.send(record.clone())).unwrap();
        let id = block_on(half.prepare(record.clone(), [0, 255])).unwrap();
        block_on(half.commit(id)).unwrap();
    }
    let forwarding = std::thread::spawn({
        let forward = spool.forward(target.connector());
        move || block_on(forward)
    });
    wait_until(|| target.records().len() == 6);
    for record in &records {
        assert_eq!(target.records().iter().filter(|arrived| *arrived == record).count(), 2);
    }
    block_on(half.close()).unwrap();
    block_on(spool.close()).unwrap();
    assert_eq!(forwarding.join().unwrap().unwrap_err().kind(), ErrorKind::Closed);
}

#[test]
fn records_that_copy_a_generated_id_get_their_own_and_keep_it_in_a_repeat() {
    let (transfers, entries) = (Target::new(), Target::new());
    let spool = open(&MemoryDisk::new());
    send(&spool, 0..1);
    transfers.drain(&spool);
    let headers = transfers.records()[0].headers().clone();
    // The handler runs again on another host.
    for _ in 0..2 {
        let spool = open(&MemoryDisk::new());
        for n in 0..10 {
            let entry = numbered(n, 0);
            let (key, payload) = (entry.key().cloned(), entry.payload().cloned());
            block_on(spool.send(Record::from_parts(key, payload, headers.clone(), None))).unwrap();
        }
        entries.drain(&spool);
    }
    assert_eq!(entries.deduplicated(), expected(0..10));
}

#[test]
fn a_recreated_spool_repeats_no_event_id() {
    let target = Target::new();
    for numbers in [0..10, 10..20] {
        let spool = open(&MemoryDisk::new());
        send(&spool, numbers);
        target.drain(&spool);
    }
    assert_eq!(target.deduplicated(), expected(0..20));
}

#[test]
fn a_target_that_is_down_from_the_start_spends_no_attempts_and_newer_records_wait() {
    let (disk, target) = (MemoryDisk::new(), Target::new());
    target.unreachable.store(true, SeqCst);
    for run in 0..2 {
        let spool = open(&disk);
        let forwarder = Forwarder::start(&spool, &target);
        send(&spool, run * 50..run * 50 + 50);
        target.connects.store(0, SeqCst);
        wait_until(|| target.connects.load(SeqCst) > 50);
        let cause = block_on(forwarder.handle.status()).circuit_error.unwrap();
        assert!(cause.contains("connect to the test target"), "{cause}");
        if run == 1 {
            target.unreachable.store(false, SeqCst);
            send(&spool, 100..150);
            wait_until(|| target.records().len() == 150);
        }
        forwarder.stop().unwrap();
        block_on(spool.close()).unwrap();
    }
    assert_eq!(target.deduplicated(), expected(0..150));
}

#[test]
fn errors_of_the_whole_target_park_nothing_and_an_unusable_one_is_reconnected() {
    use ErrorKind::{Closed, Denied, Full, NotFound, Poisoned, Timeout, Unavailable};
    for kind in [Unavailable, Timeout, Full, Closed, Poisoned, Denied, NotFound] {
        let (spool, target) = (open(&MemoryDisk::new()), Target::new());
        target.script(move |_| Reply::Refuse(kind));
        let forwarder = Forwarder::start(&spool, &target);
        send(&spool, 0..10);
        wait_until(|| target.appends.load(SeqCst) > 30);
        target.script(|_| Reply::Store);
        wait_until(|| target.records().len() == 10);
        forwarder.stop().unwrap();
        assert_eq!(target.deduplicated(), expected(0..10));
        let reconnected = target.connects.load(SeqCst) > 1;
        assert_eq!(reconnected, ![Unavailable, Timeout, Full].contains(&kind), "{kind:?}");
    }
}

#[test]
fn a_connect_that_panics_is_called_again() {
    let (spool, target) = (open(&MemoryDisk::new()), Target::new());
    send(&spool, 0..1);
    let (first, connect) = (AtomicBool::new(true), target.connector());
    let handler = spool.handler(move || {
        assert!(!first.swap(false, SeqCst), "a deliberate panic");
        connect()
    });
    block_on(spool.subscribe().until_end().run(handler)).unwrap();
    assert_eq!(target.texts(), ["0"]);
}

#[test]
fn after_an_unknown_outcome_the_record_is_resent_with_its_event_id_before_newer_ones() {
    for batch in [1, 4] {
        let (spool, target, mut calls) = (open(&MemoryDisk::new()), Target::new(), 0);
        target.script(move |_| {
            calls += 1;
            if calls % 3 == 0 { Reply::Unknown { stored: calls % 2 == 0 } } else { Reply::Store }
        });
        send(&spool, 0..60);
        let breaker = procession_core::CircuitBreaker::default().probe_every(MILLI);
        let forwarder = spool.subscribe().circuit_breaker(breaker).batch(batch, Duration::ZERO);
        block_on(forwarder.until_end().run(spool.handler(target.connector()))).unwrap();
        assert!(target.records().len() > 60, "some records are duplicated");
        assert_eq!(target.deduplicated(), expected(0..60));
    }
}

#[test]
fn a_refused_record_parks_only_its_key_until_it_is_redriven_or_discarded() {
    let (disk, target) = (MemoryDisk::new(), Target::new());
    target.script(|record| match &*text(record) {
        "5" | "6" => Reply::Refuse(ErrorKind::TooLarge),
        _ => Reply::Store,
    });
    let spool = open(&disk);
    let sent = Timestamp::from_millis(7);
    let record =
        |n: usize| numbered(n, 0).with_timestamp(sent).with_header(EVENT_ID_HEADER, n.to_string());
    for n in 0..20 {
        block_on(spool.send(record(n))).unwrap();
    }
    target.drain(&spool);
    assert_eq!(target.deduplicated(), expected((0..20).filter(|n| *n < 5 || n % 5 > 1)));
    block_on(spool.close()).unwrap();

    let spool = open(&disk);
    let letters = Letters::new(spool.park_log().clone());
    let parked = block_on(letters.list()).unwrap();
    assert_eq!(parked.iter().map(|group| group.letters).collect::<Vec<_>>(), [3, 3]);
    target.script(|_| Reply::Store);
    let forwarder = Forwarder::start(&spool, &target);
    block_on(letters.redrive("key-0")).unwrap();
    block_on(letters.discard("key-1")).unwrap();
    wait_until(|| block_on(letters.list()).unwrap().is_empty());
    send(&spool, 20..25);
    wait_until(|| target.records().len() == 22);
    forwarder.stop().unwrap();
    assert_eq!(target.deduplicated(), expected((0..25).filter(|n| ![6, 11, 16].contains(n))));
    assert!(target.records().contains(&record(5)), "parking leaves no trace in the record");
}

#[test]
fn a_record_that_was_refused_only_with_its_batch_is_not_parked() {
    let (spool, target, mut seen) = (open(&MemoryDisk::new()), Target::new(), HashSet::new());
    target.script(move |record| match seen.insert(text(record)) {
        true => Reply::Refuse(ErrorKind::Config),
        false => Reply::Store,
    });
    send(&spool, 0..10);
    target.drain(&spool);
    assert_eq!(target.deduplicated(), expected(0..10));
}

#[test]
fn records_without_a_key_are_refused_unless_they_are_allowed() {
    let (disk, target) = (MemoryDisk::new(), Target::new());
    let keyless =
        |text: &'static str| Record::from_parts(None, Some(text.into()), Headers::EMPTY, None);
    assert_eq!(
        block_on(open(&disk).send(keyless("0"))).unwrap_err().kind(),
        ErrorKind::Unsupported
    );
    let spool = options(&disk).absent_key(AbsentKey::Serial).open_blocking().unwrap();
    block_on(spool.send(keyless("1"))).unwrap();
    block_on(spool.send(keyless("2"))).unwrap();
    target.drain(&spool);
    assert_eq!(target.texts(), ["1", "2"]);
}

#[test]
fn bad_options_and_paths_are_refused() {
    let disk = MemoryDisk::new();
    let kind =
        |options: procession_spool::SpoolOptions| options.open_blocking().unwrap_err().kind();
    assert_eq!(kind(options(&disk).bytes_max(4 * SEGMENT - 1)), ErrorKind::Config);
    let _open = open(&disk);
    assert_eq!(kind(options(&disk)), ErrorKind::Locked);
    let file = tempfile::NamedTempFile::new().unwrap();
    assert_eq!(kind(Spool::open(file.path())), ErrorKind::Mismatch);
    assert_eq!(
        kind(Spool::open(file.path().with_extension("missing").join("spool"))),
        ErrorKind::NotFound
    );
}

//! Crashes, I/O errors and a full disk during a resize.

use futures::FutureExt;

use super::*;
use crate::disk::{Fault, FaultOp};
use crate::tests::support::{disk_of, image, segment_files};
use crate::{Crew, Steps};

/// Queues sends before and after each of two resizes, so that all are in flight together. Returns the receipts, and
/// the count of the last resize that succeeded.
fn resize_under_load(log: &FileLog, steps: &mut Steps) -> (Vec<(String, Receipt)>, u32) {
    let (mut sends, mut resizes) = (Vec::new(), Vec::new());
    for count in [6, 2] {
        sends.push(log.append(batch(log, keys(12), &"x".repeat(900))));
        let mut resizing = log.resize(count);
        let early = (&mut resizing).now_or_never();
        resizes.push((count, resizing, early));
        steps.step(Crew::Writer);
        sends.push(log.append(batch(log, keys(12), &"x".repeat(900))));
    }
    run(steps);
    let mut count = 3;
    for (asked, resizing, early) in resizes {
        if early.or_else(|| resizing.now_or_never()).expect("it has ended").is_ok() {
            count = asked;
        }
    }
    let outcomes = sends.into_iter().flat_map(|send| keys(12).zip(send.now_or_never().unwrap()));
    let stored = outcomes.filter_map(|(key, outcome)| match outcome {
        Outcome::Stored(receipt) => Some((key, receipt)),
        _ => None,
    });
    (stored.collect(), count)
}

/// A log whose segment fills up during [`resize_under_load`].
fn prepared() -> MemoryDisk {
    let disk = MemoryDisk::new();
    let log = routed(&disk).open_blocking().unwrap();
    (0..3).for_each(|_| drop(send_round(&log, 12, &"x".repeat(900))));
    block_on(log.close()).unwrap();
    disk
}

#[track_caller]
fn check_recovery(disk: &MemoryDisk, (stored, count): (Vec<(String, Receipt)>, u32)) -> u32 {
    let log = routed(disk).open_blocking().unwrap();
    let found = log.info().partitions.get();
    let step = |count| [3, 6, 2].iter().position(|it| *it == count).unwrap();
    assert!(
        step(found) >= step(count),
        "the resize to {count} was acknowledged, but the log has {found}"
    );
    send_round(&log, 12, "after");
    let groups = check(&log);
    for (key, receipt) in stored {
        let seen = &groups[&key][receipt.sequence.unwrap().get() as usize];
        assert_eq!((seen.partition, seen.stored.offset), (receipt.partition, receipt.offset));
        assert_ne!(seen.stored.record.payload().unwrap(), "after");
    }
    resize(&log, 5);
    send_round(&log, 12, "last");
    check(&log);
    block_on(log.close()).unwrap();
    assert_intact(routed(disk));
    found
}

#[test]
fn a_resize_is_atomic_under_a_power_cut_at_every_step() {
    let (files, mut counts) = (image(&prepared()), std::collections::BTreeSet::new());
    for changes in 0.. {
        let mut completed = false;
        for seed in 0..3 {
            let disk = disk_of(&files);
            let (log, mut steps) = routed(&disk).open_stepped().unwrap();
            run(&mut steps);
            disk.power_off_after(changes);
            let outcome = resize_under_load(&log, &mut steps);
            completed = !disk.is_off();
            disk.crash(seed);
            drop((steps, log));
            println!("{changes} changes, seed {seed}");
            counts.insert(check_recovery(&disk, outcome));
        }
        if completed {
            break;
        }
    }
    assert_eq!(counts, [2, 3, 6].into());
}

#[test]
fn a_resize_is_atomic_when_the_process_is_killed_at_every_step() {
    let files = image(&prepared());
    for changes in 0.. {
        let disk = disk_of(&files);
        let (log, mut steps) = routed(&disk).open_stepped().unwrap();
        run(&mut steps);
        disk.die_after(changes, 32);
        let outcome = resize_under_load(&log, &mut steps);
        let completed = !disk.is_off();
        drop((steps, log));
        disk.heal();
        println!("{changes} changes");
        check_recovery(&disk, outcome);
        if completed {
            break;
        }
    }
}

#[test]
fn an_io_error_at_any_step_leaves_the_old_or_the_new_count() {
    let files = image(&prepared());
    let operations = [
        FaultOp::Write,
        FaultOp::TornWrite,
        FaultOp::Sync,
        FaultOp::SyncDir,
        FaultOp::Rename,
        FaultOp::Create,
    ];
    for (op, after) in operations.into_iter().flat_map(|op| (0..9).map(move |after| (op, after))) {
        for kind in [std::io::ErrorKind::StorageFull, std::io::ErrorKind::Other] {
            let disk = disk_of(&files);
            let (log, mut steps) = routed(&disk).open_stepped().unwrap();
            run(&mut steps);
            disk.fail(Fault { op, path: String::new(), after, kind, stays: false });
            let outcome = resize_under_load(&log, &mut steps);
            disk.heal();
            // A log that is not poisoned goes on, with whatever count it has now.
            let later = log.append(batch(&log, keys(12), ""));
            run(&mut steps);
            drop((later, steps, log));
            println!("{op:?} fails with {kind:?} after {after}");
            check_recovery(&disk, outcome);
        }
    }
}

#[test]
fn a_full_disk_refuses_the_resize_but_not_the_sends() {
    let disk = MemoryDisk::new();
    let (log, mut steps) = routed(&disk).open_stepped().unwrap();
    run(&mut steps);
    disk.space_left(Some(0));
    let (stored, count) = resize_under_load(&log, &mut steps);
    assert_eq!((stored.len(), count, log.info().partitions.get()), (48, 3, 3));
    let mut resizing = log.resize(6);
    assert!((&mut resizing).now_or_never().is_none());
    run(&mut steps);
    assert_eq!(resizing.now_or_never().unwrap().unwrap_err().kind(), ErrorKind::Full);
    disk.space_left(None);
    assert_eq!(resize_under_load(&log, &mut steps).1, 2);
}

#[test]
fn a_resize_starts_no_segment_and_does_the_same_work_in_a_large_log() {
    let changes = [1, 100].map(|rounds| {
        let disk = MemoryDisk::new();
        let (log, mut steps) = routed(&disk).open_stepped().unwrap();
        for _ in 0..rounds {
            drop(log.append(batch(&log, keys(12), &"x".repeat(900))));
            run(&mut steps);
        }
        let (before, segments) = (disk.changes(), segment_files(&disk));
        assert!(log.resize(16).now_or_never().is_none());
        run(&mut steps);
        assert_eq!((log.info().partitions.get(), segment_files(&disk)), (16, segments));
        disk.changes() - before
    });
    assert_eq!(changes[0], changes[1]);
}

#[test]
fn a_closed_log_refuses_a_resize() {
    let log = routed(&MemoryDisk::new()).open_blocking().unwrap();
    block_on(log.clone().close()).unwrap();
    assert_eq!(block_on(log.resize(6)).unwrap_err().kind(), ErrorKind::Closed);
}

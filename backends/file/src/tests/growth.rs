//! Segments that start small and grow, with the default options.

use std::io;
use std::path::Path;
use std::sync::Arc;

use futures::executor::block_on;
use procession_core::*;

use super::support::{FOLDER, crash, finish, key, read_from, segment_files, send, stored, trim};
use crate::disk::{Disk, Fault, FaultOp, MemoryDisk};
use crate::segment::folder::SPARE;
use crate::{FileLog, OpenOptions};

const MIB: u64 = 1 << 20;

fn defaults(disk: &MemoryDisk) -> OpenOptions {
    // Only test builds have another default for the progress files.
    FileLog::open(FOLDER).disk(Arc::new(disk.clone())).progress_bytes(1 << 20)
}

fn open(disk: &MemoryDisk) -> FileLog {
    defaults(disk).open_blocking().unwrap()
}

fn size(disk: &MemoryDisk, name: impl AsRef<Path>) -> u64 {
    disk.open_read(&Path::new(FOLDER).join(name)).unwrap().size().unwrap()
}

fn total(disk: &MemoryDisk) -> u64 {
    disk.files().iter().map(|path| size(disk, path)).sum()
}

fn count(log: &FileLog) -> u64 {
    read_from(log, 0, 0).unwrap().len() as u64
}

#[test]
fn a_log_with_little_data_and_its_backup_stay_small_however_often_it_is_reopened() {
    let disk = MemoryDisk::new();
    for run in 0..40 {
        let log = open(&disk);
        assert_eq!(stored(&log, 0, "a", "x").offset.get(), run);
        if run % 2 == 0 {
            // The process is killed.
            disk.power_off_after(0);
        }
        drop(log);
        disk.heal();
        assert!(total(&disk) < 3 * MIB, "run {run}: {} bytes", total(&disk));
    }
    block_on(open(&disk).backup("/copy")).unwrap();
    assert!(total(&disk) < 6 * MIB, "{} bytes", total(&disk));
}

#[test]
fn a_record_larger_than_the_segment_file_is_stored_and_followed() {
    let disk = MemoryDisk::new();
    let log = open(&disk);
    let reader = defaults(&disk).read_only().open_blocking().unwrap();
    let payload = "x".repeat(MIB as usize - 1);
    stored(&log, 0, "a", &payload);
    // The next write proves this one to the reader.
    stored(&log, 0, "a", "y");
    let mut seen = Version::default();
    while block_on(reader.ends(Position::End)).unwrap()[0] == Offset::ZERO {
        seen = block_on(reader.changed(seen)).unwrap();
    }
    crash(log, &disk, 1);
    let found = read_from(&open(&disk), 0, 0).unwrap();
    assert!(found[0].record.payload().unwrap() == payload.as_bytes());
}

#[test]
fn a_crash_leaves_a_tail_that_is_larger_than_the_spare() {
    for free in [None, Some(0)] {
        let disk = MemoryDisk::new();
        let log = open(&disk);
        stored(&log, 0, "a", &"x".repeat(900 << 10));
        crash(log, &disk, 1);
        disk.space_left(free);
        let log = open(&disk);
        assert_eq!(stored(&log, 0, "a", "y").offset.get(), 1);
        crash(log, &disk, 2);
        assert_eq!(count(&open(&disk)), 2);
    }
}

#[test]
fn a_grown_log_has_full_segments_and_recycles_them_on_a_full_disk() {
    let disk = MemoryDisk::new();
    let options = defaults(&disk).segment_bytes(4 * MIB).retain_bytes(0);
    let (log, payload) = (options.open_blocking().unwrap(), "x".repeat(100 << 10));
    for sent in 0..200 {
        stored(&log, 0, "a", &payload);
        trim(&log);
        if sent == 50 {
            // Room for an index and nothing else.
            disk.space_left(Some(16 << 10));
        }
    }
    drop(log);
    let [active] = segment_files(&disk)[..] else { panic!("{:?}", disk.files()) };
    assert_eq!([size(&disk, format!("{active:020}.seg")), size(&disk, SPARE)], [4 * MIB; 2]);
}

#[test]
fn a_segment_that_cannot_grow_refuses_appends_while_commits_and_reopening_work() {
    for durability in [Durability::Synced, Durability::Flushed] {
        let disk = MemoryDisk::new();
        let open = || defaults(&disk).durability(durability).open_blocking().unwrap();
        drop(open());
        // Enough for one step, and a part of the next.
        disk.space_left(Some(400 << 10));
        let (log, payload) = (open(), "x".repeat(10 << 10));
        let sent = (0..99).map(|_| send(&log, 0, "a", &payload));
        let kept = sent.take_while(|it| matches!(it, Outcome::Stored(_))).count() as u64;
        assert_eq!(kept, 50);
        let refused = send(&log, 0, "a", &payload);
        assert!(matches!(refused, Outcome::Refused(_, e) if e.kind() == ErrorKind::Full));
        assert_eq!(size(&disk, "00000000000000000001.seg"), MIB / 2);
        disk.space_left(Some(0));
        assert!(matches!(finish(&log, &key(&log, "s", 0), kept, &[]), Committed::Done));
        drop(log);
        let log = open();
        assert!(log.recovery().clean);
        crash(log, &disk, 1);
        disk.space_left(Some(0));
        let log = open();
        assert_eq!(count(&log), kept);
        disk.space_left(None);
        assert_eq!(stored(&log, 0, "a", &payload.repeat(90)).sequence, Some(Sequence::new(kept)));
    }
}

#[test]
fn a_power_cut_at_any_step_of_growing_loses_nothing_acknowledged() {
    let payload = "x".repeat(200 << 10);
    for changes in 0..40 {
        let disk = MemoryDisk::new();
        drop(open(&disk));
        let log = open(&disk);
        disk.power_off_after(changes);
        let sent = (0..4).map(|_| send(&log, 0, "a", &payload));
        let kept = sent.take_while(|it| matches!(it, Outcome::Stored(_))).count() as u64;
        crash(log, &disk, 2 * changes + 1);
        let log = open(&disk);
        let found = count(&log);
        assert!(found == kept || found == kept + 1, "{changes} changes: {found} of {kept}");
        assert_eq!(stored(&log, 0, "a", &payload).sequence, Some(Sequence::new(found)));
        if kept == 4 {
            return;
        }
    }
    panic!("the appends never ended");
}

#[test]
fn an_error_while_growing_refuses_the_write_and_keeps_earlier_records() {
    let kinds = [
        (io::ErrorKind::StorageFull, ErrorKind::Full),
        (io::ErrorKind::Other, ErrorKind::Poisoned),
    ];
    for (kind, expected) in kinds {
        for op in [FaultOp::Write, FaultOp::Sync] {
            let disk = MemoryDisk::new();
            let log = open(&disk);
            stored(&log, 0, "a", "before");
            // The close proves the record, so that no mark meets the fault.
            drop(log);
            let log = open(&disk);
            disk.fail(Fault { op, path: "1.seg".into(), after: 0, kind, stays: false });
            let refused = send(&log, 0, "a", &"x".repeat(300 << 10));
            assert!(matches!(refused, Outcome::Refused(_, e) if e.kind() == expected));
            crash(log, &disk, 1);
            assert_eq!(count(&open(&disk)), 1);
        }
    }
}

//! A busy log reuses removed segments without zeroing them.

use std::io;
use std::path::Path;
use std::sync::Arc;

use futures::FutureExt;
use futures::executor::block_on;
use procession_core::*;

use super::support::*;
use crate::api::steps::Steps;
use crate::disk::{Fault, FaultOp, MemoryDisk};
use crate::segment::folder::SPARE;
use crate::{FileLog, OpenOptions};

/// A stepped log whose active segment is recycled. All writes have one size, so that old frames
/// lie exactly where new ones are expected.
struct Busy {
    disk: MemoryDisk,
    log: FileLog,
    steps: Steps,
    /// The number of records with a receipt.
    stored: u64,
}

const BATCH: u64 = 3;

fn standing(disk: &MemoryDisk) -> OpenOptions {
    options(disk).clock(Arc::new(TestClock::default()))
}

fn payload(offset: u64) -> String {
    format!("{offset:x>1000}")
}

impl Busy {
    fn new() -> Self {
        let disk = MemoryDisk::new();
        let (log, steps) = standing(&disk).entropy(1).retain_bytes(0).open_stepped().unwrap();
        let mut this = Self { disk, log, steps, stored: 0 };
        while !this.log.handles().stream.segments().last().unwrap().header.is_recycled {
            assert!(this.send() && this.stored < 500);
        }
        this
    }

    fn send(&mut self) -> bool {
        let offsets = self.stored..self.stored + BATCH;
        let batch = Batch::many(offsets.map(|it| (Partition::new(0), record("a", &payload(it)))));
        let appending = self.log.append(batch);
        self.run();
        let outcomes = appending.now_or_never().unwrap();
        let is_stored = outcomes.iter().all(|outcome| matches!(outcome, Outcome::Stored(_)));
        self.stored += if is_stored { BATCH } else { 0 };
        is_stored
    }

    fn close(&mut self) {
        assert!(self.log.clone().close().now_or_never().is_none());
        self.run();
    }

    fn run(&mut self) {
        while let Some(worker) = self.steps.ready().first().copied() {
            self.steps.step(worker);
        }
    }

    /// Whether the active segment and the spare have old bytes.
    fn stale(&self) -> [bool; 2] {
        let active = Arc::clone(self.log.handles().stream.segments().last().unwrap());
        [(active.path.clone(), active.end() as usize), (Path::new(FOLDER).join(SPARE), 0)]
            .map(|(path, from)| self.disk.bytes(&path)[from..].iter().any(|byte| *byte != 0))
    }
}

/// Opens a copy of the files, which must have each retained record once, up to at least `stored`.
#[track_caller]
fn reopened(disk: &MemoryDisk, stored: u64, what: &str) -> FileLog {
    let log = standing(&disk_of(&image(disk))).open_blocking().expect(what);
    let mut next = earliest(&log, 0);
    for found in read_from(&log, 0, next).expect(what) {
        assert_eq!(found.offset.get(), next, "{what}");
        assert!(found.record.payload().unwrap() == payload(next).as_bytes(), "{what}");
        next += 1;
    }
    assert!((stored..=stored + BATCH).contains(&next), "{what}: {next} of {stored}");
    // Reads skip a record with a lower offset, but it would reset the sequence.
    let receipt = super::support::stored(&log, 0, "a", "next");
    assert_eq!((receipt.offset.get(), receipt.sequence.unwrap().get()), (next, next), "{what}");
    log
}

#[test]
fn a_power_cut_in_a_recycled_segment_loses_no_record_and_revives_none() {
    let mut torn = 0;
    for changes in 0.. {
        // Through a roll, the recycling that follows it, and a close.
        let mut busy = Busy::new();
        busy.disk.power_off_after(changes);
        if (0..24).all(|_| busy.send()) {
            busy.close();
        }
        if !busy.disk.is_off() {
            break;
        }
        busy.disk.crash(changes * 31 + 7);
        let cut =
            reopened(&busy.disk, busy.stored, &format!("{changes} changes")).recovery().cut_bytes;
        assert!(cut < 3_300, "{changes} changes: {cut} bytes are more than one write");
        torn += u64::from(cut > 0);
    }
    assert!(torn > 5, "{torn}");
}

#[test]
fn a_new_batch_header_does_not_revive_the_old_frames_after_it() {
    let mut busy = Busy::new();
    let active = Arc::clone(busy.log.handles().stream.segments().last().unwrap());
    let body = active.end() as usize + crate::format::batch::BATCH_HEADER;
    assert!(busy.send());
    // The spare has an earlier segment's frames at the same positions.
    let mut bytes = busy.disk.bytes(&Path::new(FOLDER).join(SPARE));
    bytes[..body].copy_from_slice(&busy.disk.bytes(&active.path)[..body]);
    busy.disk.put(&active.path, &bytes);
    let log = reopened(&busy.disk, busy.stored - BATCH, "only the header was written");
    assert_eq!(log.recovery().cut_bytes, active.end() - body as u64);
}

#[test]
fn old_bytes_are_not_reported_as_torn_and_do_not_stop_other_processes() {
    let mut busy = Busy::new();
    assert_eq!(busy.stale(), [true; 2]);
    let (reads, mut follower) = options(&busy.disk).read_only().open_parts().unwrap();
    for _ in 0..24 {
        assert!(busy.send());
        follower.poll().unwrap();
        assert_eq!(reads.stream().watermarks().ends()[0], busy.stored - BATCH);
        let report = options(&busy.disk).read_only().verify_blocking(|_, _| {}).unwrap();
        assert_eq!((report.damage, report.torn_bytes), (vec![], 0));
    }
    assert_eq!(reopened(&busy.disk, busy.stored, "killed").recovery().cut_bytes, 0);
}

#[test]
fn a_closed_log_has_no_old_bytes() {
    let mut busy = Busy::new();
    busy.close();
    assert_eq!(busy.stale(), [false; 2]);
    assert!(reopened(&busy.disk, busy.stored, "closed").recovery().clean);
}

#[test]
fn a_write_that_finds_the_disk_full_leaves_a_recycled_segment_usable() {
    let writes = (0..6).map(|after| (FaultOp::TornWrite, after));
    for (op, after) in writes.chain([(FaultOp::Rename, 0)]) {
        let mut busy = Busy::new();
        let kind = io::ErrorKind::StorageFull;
        busy.disk.fail(Fault { op, path: ".seg".into(), after, kind, stays: false });
        assert!(!(0..24).all(|_| busy.send()) && busy.send());
        let log = reopened(&busy.disk, busy.stored, &format!("{op:?} {after}"));
        assert_eq!(log.recovery().cut_bytes, 0);
        assert_eq!(block_on(log.ends(Position::End)).unwrap()[0].get(), busy.stored + 1);
    }
}

/// `PROCESSION_WRITE_RECYCLED_FIXTURE=1` writes it into the source tree first.
#[test]
fn opens_a_recycled_segment_of_a_killed_process() {
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/recycled-v2");
    let busy = Busy::new();
    if std::env::var_os("PROCESSION_WRITE_RECYCLED_FIXTURE").is_some() {
        std::fs::create_dir_all(&fixture).unwrap();
        for (path, bytes) in image(&busy.disk).iter().filter(|(path, _)| !path.ends_with("lock")) {
            std::fs::write(fixture.join(path.file_name().unwrap()), bytes).unwrap();
        }
    }
    let disk = MemoryDisk::new();
    for entry in std::fs::read_dir(fixture).unwrap().map(Result::unwrap) {
        disk.put(&Path::new(FOLDER).join(entry.file_name()), &std::fs::read(entry.path()).unwrap());
    }
    let log = reopened(&disk, busy.stored, "the fixture");
    assert_eq!((log.recovery().rewritten_records, log.recovery().cut_bytes), (BATCH, 0));
}

#[test]
fn a_segment_that_large_records_seal_early_keeps_no_removed_records() {
    let disk = MemoryDisk::new();
    let options = standing(&disk).record_bytes_max(15 << 10).retain_bytes(256 << 10);
    let (log, steps) = options.open_stepped().unwrap();
    let mut busy = Busy { disk, log, steps, stored: 0 };
    (0..200).for_each(|_| assert!(busy.send()));
    while busy.log.handles().stream.watermarks().earliest()[0] < busy.stored {
        let large = Batch::one(Partition::new(0), record("a", &"y".repeat(14_000)));
        drop(busy.log.append(large));
        busy.run();
    }
    busy.close();
    for (path, bytes) in image(&busy.disk) {
        assert!(!bytes.windows(16).any(|it| it == [b'x'; 16]), "{}", path.display());
    }
}

#[cfg(unix)]
#[test]
fn a_file_that_has_another_name_is_never_reused() {
    use std::fs;
    // A busy log reuses a file unchanged, and a slow one zeroes it first.
    for (step_ms, is_symbolic) in [(0, false), (60_000, false), (0, true)] {
        let (folder, clock) = (tempfile::tempdir().unwrap(), Arc::new(TestClock::default()));
        let (path, archive) = (folder.path().join("log"), folder.path().join("archive"));
        let options = || {
            let options = FileLog::open(&path).segment_bytes(64 << 10).record_bytes_max(4 << 10);
            options.clock(Arc::<TestClock>::clone(&clock)).progress_bytes(4 << 10)
        };
        let log = options().open_blocking().unwrap();
        fill(&log, 0, "a", 2);
        block_on(log.close()).unwrap();
        fs::create_dir(&archive).unwrap();
        let names = ["00000000000000000001.seg", "00000000000000000002.seg", SPARE];
        for (own, other) in names.map(|name| (path.join(name), archive.join(name))) {
            if is_symbolic {
                fs::rename(&own, &other).unwrap();
                std::os::unix::fs::symlink(&other, &own).unwrap();
            } else {
                fs::hard_link(&own, &other).unwrap();
            }
        }
        let archived = || names.map(|name| fs::read(archive.join(name)).unwrap());
        let before = archived();
        // With this limit, the first segment is removed just after a roll has taken the spare.
        let (log, mut steps) = options().retain_bytes(192 << 10).open_stepped().unwrap();
        for _ in 0..150 {
            clock.wall.fetch_add(step_ms, std::sync::atomic::Ordering::SeqCst);
            drop(log.append(Batch::one(Partition::new(0), record("a", &"y".repeat(3_000)))));
            while let Some(worker) = steps.ready().first().copied() {
                steps.step(worker);
            }
        }
        assert!(log.handles().stream.segments()[0].id() > 3);
        let is_intact: Vec<_> = archived().iter().zip(&before).map(|(a, b)| a == b).collect();
        assert_eq!(is_intact, [true; 3], "step {step_ms}, symbolic: {is_symbolic}");
    }
}

//! How the spare gets its space on a real file system.

use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::FutureExt;
use procession_core::*;

use super::support::{TestClock, read_from, record_of, run};
use crate::FileLog;
use crate::disk::{Disk, RealDisk};
use crate::segment::folder::SPARE;

const SEGMENT_BYTES: u64 = 1 << 20;
const RECORD_BYTES: u64 = 32 << 10;

fn written_by_this_thread() -> u64 {
    let counts = std::fs::read_to_string("/proc/thread-self/io").unwrap();
    counts.lines().find_map(|it| it.strip_prefix("wchar: ")).unwrap().parse().unwrap()
}

/// Fills `segments` with a record every `interval_ms`, and returns the bytes written per byte stored.
fn write_amplification(segments: u64, interval_ms: i64) -> f64 {
    let records = segments * SEGMENT_BYTES / RECORD_BYTES;
    let (folder, clock) = (tempfile::tempdir().unwrap(), Arc::new(TestClock::default()));
    let options = || {
        let options = FileLog::open(folder.path()).segment_bytes(SEGMENT_BYTES);
        options.record_bytes_max(64 << 10).clock(Arc::clone(&clock) as _)
    };
    let (log, mut steps) = options().open_stepped().unwrap();
    let before = written_by_this_thread();
    for _ in 0..records {
        clock.wall.fetch_add(interval_ms, Ordering::SeqCst);
        let sent = log.append(Batch::one(Partition::new(0), record_of(RECORD_BYTES as usize, "x")));
        run(&mut steps);
        assert!(matches!(sent.now_or_never().unwrap().as_slice(), [Outcome::Stored(_)]));
    }
    let written = written_by_this_thread() - before;

    let spare = folder.path().join(SPARE);
    assert_eq!(std::fs::read(&spare).unwrap(), vec![0; SEGMENT_BYTES as usize]);
    if can_reserve() {
        assert!(spare.metadata().unwrap().blocks() * 512 >= SEGMENT_BYTES, "the spare is sparse");
    }
    // Without a close, so that the log is recovered.
    drop((log, steps));
    let log = options().open_blocking().unwrap();
    assert_eq!(read_from(&log, 0, 0).unwrap().len() as u64, records);
    written as f64 / (records * RECORD_BYTES) as f64
}

fn can_reserve() -> bool {
    let folder = tempfile::tempdir().unwrap();
    RealDisk.open(&folder.path().join("probe"), true).unwrap().reserve(4096).is_ok()
}

#[test]
fn a_fast_log_reserves_its_segments_and_a_slow_one_writes_zeros() {
    let (fast, slow) = (write_amplification(12, 1), write_amplification(12, 1_000));
    assert!(slow > 2.0, "{slow}");
    assert_eq!(fast < 1.4, can_reserve(), "{fast}");
}

#[test]
fn a_fast_log_reserves_its_first_spare_too() {
    // The first segment still grows with zeros. Writing the spare as well would make this 2.75.
    let fast = write_amplification(1, 1);
    assert_eq!(fast < 2.3, can_reserve(), "{fast}");
}

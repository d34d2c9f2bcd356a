//! Read-only opens, backups and verification beside a log that is resized.

use super::*;
use crate::tests::support::{TestClock, fill};

#[test]
fn a_read_only_log_follows_resizes() {
    let disk = MemoryDisk::new();
    let log = routed(&disk).open_blocking().unwrap();
    let reader = routed(&disk).read_only().open_blocking().unwrap();
    let mut seen = Version::NEVER;
    for count in [6, 600, 2] {
        send_round(&log, 60, &"x".repeat(900));
        resize(&log, count);
        // No record is needed to announce it.
        while reader.info().partitions.get() != count {
            seen = block_on(reader.changed(seen)).unwrap();
        }
    }
    send_round(&log, 60, "");
    while block_on(reader.ends(Position::End)).unwrap()
        != block_on(log.ends(Position::End)).unwrap()
    {
        seen = block_on(reader.changed(seen)).unwrap();
    }
    assert_eq!(check(&reader), check(&log));
    assert_eq!(block_on(reader.resize(3)).unwrap_err().kind(), ErrorKind::Unsupported);
}

#[test]
fn backups_verification_and_reads_are_consistent_while_resizes_run() {
    let disk = MemoryDisk::new();
    let log = routed(&disk).open_blocking().unwrap();
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for count in 4..40 {
                send_round(&log, 30, &"x".repeat(100));
                resize(&log, count);
            }
        });
        for number in 0.. {
            let (is_last, path) = (writer.is_finished(), format!("/copy-{number}"));
            assert_intact(routed(&disk));
            drop(routed(&disk).read_only().open_blocking().unwrap());
            let report = block_on(log.backup(&path)).unwrap();
            let copy = FileLog::open(path)
                .disk(Arc::new(disk.clone()))
                .segment_bytes(64 << 10)
                .record_bytes_max(4 << 10);
            let copy = copy.open_blocking().unwrap();
            assert_eq!(block_on(copy.ends(Position::End)).unwrap(), report.ends);
            let records: u64 = report.ends.iter().map(|end| end.get()).sum();
            assert_eq!(total(&check(&copy)) as u64, records);
            if is_last {
                assert_eq!((records, copy.info().partitions.get()), (36 * 30, 39));
                break;
            }
        }
    });
}

#[test]
fn a_time_is_found_in_added_and_retired_partitions() {
    let clock = Arc::new(TestClock::default());
    let log = routed(&MemoryDisk::new()).clock(Arc::clone(&clock) as _).open_blocking().unwrap();
    let mut expected = Vec::new();
    for (time, count) in [(10, 6), (20, 2), (30, 8)] {
        clock.wall.store(time, std::sync::atomic::Ordering::SeqCst);
        let mut ends = block_on(log.ends(Position::End)).unwrap();
        ends.resize(8, Offset::ZERO);
        expected.push((Timestamp::from_millis(time), ends));
        resize(&log, count);
        send_round(&log, 30, "");
        fill(&log, 0, "filler", 1);
    }
    for (time, ends) in expected {
        assert_eq!(block_on(log.ends(Position::Time(time))).unwrap(), ends);
    }
}

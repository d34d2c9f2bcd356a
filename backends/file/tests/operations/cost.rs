//! How much is read from disk per record.

use futures::executor::block_on;
use procession_core::*;
use procession_file::disk::MemoryDisk;
use procession_file::{FileLog, Steps};

use crate::support::*;

/// Bytes of a test record on disk.
const FRAME: u64 = 156;

#[test]
fn small_sequential_reads_read_the_data_about_once() {
    for compression in COMPRESSIONS {
        let disk = Counted::new(MemoryDisk::new());
        let log = options(&disk).compression(*compression).open_blocking().unwrap();
        append(&log, 0..8_000);
        disk.take_bytes();
        for from in (0..200).step_by(10) {
            for partition in 0..8 {
                let offsets = read(&log, partition, from, 10).into_iter().map(|s| s.offset.get());
                assert!(offsets.eq(from..from + 10));
            }
        }
        let bytes = disk.take_bytes();
        assert!(bytes <= 2 * 1_600 * FRAME, "{compression:?}: {bytes} bytes for 1,600 records");
    }
}

#[test]
fn consecutive_reads_continue_in_full_blocks() {
    let disk = Counted::new(MemoryDisk::new());
    let log = options(&disk).partitions(1).open_blocking().unwrap();
    append(&log, 0..40_000);
    disk.take_calls();
    for from in (0..40_000).step_by(500) {
        assert_eq!(read(&log, 0, from, 500).len(), 500);
    }
    let (calls, blocks) = (disk.take_calls(), 40_000 * FRAME / (256 << 10));
    assert!(calls <= blocks + 10, "{calls} calls for {blocks} blocks");
}

#[test]
fn one_record_of_a_large_write_is_read_without_the_rest() {
    for compression in COMPRESSIONS {
        let disk = Counted::new(MemoryDisk::new());
        let log = options(&disk).partitions(1).compression(*compression).open_blocking().unwrap();
        append(&log, 0..40_000);
        disk.take_bytes();
        assert_eq!(*read(&log, 0, 12_345, 1)[0].key().unwrap(), "0000012345");
        let bytes = disk.take_bytes();
        assert!(bytes <= 140 << 10, "{compression:?}: {bytes} bytes for one record");
    }
}

#[test]
fn a_sparse_partition_is_read_without_the_records_in_between() {
    let disk = Counted::new(MemoryDisk::new());
    let log = options(&disk).partitions(1_000).open_blocking().unwrap();
    append(&log, 0..20_000);
    disk.take_bytes();
    assert!(read(&log, 7, 0, 20).iter().map(|s| s.offset.get()).eq(0..20));
    let bytes = disk.take_bytes();
    assert!(bytes <= 20 * (8 << 10), "{bytes} bytes for 20 records");
}

#[test]
fn a_follower_does_not_reread_the_progress_files_for_each_append() {
    let disk = MemoryDisk::new();
    let (log, counted) = (options(&disk).open_blocking().unwrap(), Counted::new(disk));
    let reader = options(&counted).read_only().open_blocking().unwrap();
    let seen = block_on(reader.changed(Version::NEVER)).unwrap();
    counted.take_bytes();
    append(&log, 0..1);
    append(&log, 1..2);
    block_on(reader.changed(seen)).unwrap();
    let bytes = counted.take_bytes();
    assert!(bytes < 1 << 20, "{bytes} bytes for one record");
}

#[test]
fn appending_a_new_key_does_not_cost_more_with_more_segments() {
    let disk = Counted::new(MemoryDisk::new());
    let open = || small(&disk).groups_max(1_000).open_stepped().unwrap();
    // Appends 5,000 keys, which fill about 13 segments, and returns the number of disk reads.
    let reads = |(log, steps): &mut (FileLog, Steps), part: u32, sequence: u64| {
        disk.take_calls();
        for from in (part * 5_000..(part + 1) * 5_000).step_by(100) {
            let appending = log.append(batch(log, from..from + 100));
            while let Some(worker) = steps.ready().first().copied() {
                steps.step(worker);
            }
            for outcome in block_on(appending) {
                let Outcome::Stored(receipt) = outcome else { panic!("{outcome:?}") };
                assert_eq!(receipt.sequence, Some(Sequence::new(sequence)));
            }
        }
        disk.take_calls()
    };
    let mut log = open();
    let mut counts: Vec<u64> = (0..8).map(|part| reads(&mut log, part, 0)).collect();
    drop(log);
    let mut log = open();
    counts.push(reads(&mut log, 8, 0));
    println!("reads per 5,000 appends: {counts:?}");
    assert!(counts.iter().all(|count| *count < 2_500), "{counts:?}");
    // Evicted keys continue their sequences.
    reads(&mut log, 0, 1);
    reads(&mut log, 8, 1);
}

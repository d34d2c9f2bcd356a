//! How much memory a record, or a log, keeps alive.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::ops::Range;

use futures::executor::block_on;
use procession_core::*;
use procession_file::disk::MemoryDisk;

use crate::support::*;

#[test]
fn scattered_held_records_keep_at_most_half_the_budget_alive() {
    const BUDGET: u64 = 2 << 20;
    for compression in COMPRESSIONS {
        let disk = MemoryDisk::new();
        let check = |log: Box<dyn Log>| {
            let (partition, max) = (Partition::new(0), Budget::new(3_000, BUDGET));
            let mut held = Vec::new();
            for from in (0..30_000).step_by(3_000).map(Offset::new) {
                let mut chunks = block_on(log.read(&[Want { partition, from, max }], max)).unwrap();
                held.extend(chunks.remove(0).records.into_iter().step_by(100));
            }
            drop(log);
            assert_eq!(held.len(), 300);
            assert!(held.iter().all(|stored| stored.payload() == [stored.offset.get() as u8; 90]));
            let bytes = freed_by(|| held.clear()) as u64;
            assert!(bytes <= BUDGET / 2 + 300 * 100, "{compression:?}: {bytes} bytes were alive");
        };
        let log = options(&disk).partitions(1).compression(*compression).open_blocking().unwrap();
        append(&log, 0..30_000);
        check(Box::new(log));
        check(Box::new(options(&disk).read_only().open_blocking().unwrap()));
    }
}

#[test]
fn a_held_key_does_not_keep_its_payload_alive() {
    let log = options(&MemoryDisk::new()).open_blocking().unwrap();
    block_on(log.append(Batch::one(Partition::new(0), Record::new("key", vec![1; 100_000]))));
    let key = read(&log, 0, 0, 1)[0].key().cloned();
    drop(log);
    let bytes = freed_by(|| drop(key));
    assert!(bytes <= 17 << 10, "a key keeps {bytes} bytes alive");
}

#[test]
fn long_keys_do_not_enlarge_the_table_of_keys() {
    let disk = MemoryDisk::new();
    let (log, mut steps) = small(&disk).partitions(1).groups_max(10_000).open_stepped().unwrap();
    let mut send = |numbers: Range<u32>, key_bytes: usize, sequence: u64| {
        for number in numbers {
            let record = Record::new(format!("{number:0key_bytes$}"), Vec::new());
            let appending = log.append(Batch::one(Partition::new(0), record));
            while let Some(worker) = steps.ready().first().copied() {
                steps.step(worker);
            }
            for outcome in block_on(appending) {
                let Outcome::Stored(receipt) = outcome else { panic!("{outcome:?}") };
                assert_eq!(receipt.sequence, Some(Sequence::new(sequence)));
            }
        }
    };
    // The long keys must also displace short ones.
    send(0..5_000, 8, 0);
    send(0..5_000, 2_000, 0);
    // Evicted keys continue their sequences.
    send(0..100, 8, 1);
    send(0..100, 2_000, 1);
    let bytes = freed_by(|| drop((log, steps)));
    assert!((1 << 19..3 << 20).contains(&bytes), "10 MB of keys keep {bytes} bytes alive");
}

fn freed_by(work: impl FnOnce()) -> usize {
    let before = FREED.get();
    work();
    FREED.get() - before
}

thread_local! {
    static FREED: Cell<usize> = const { Cell::new(0) };
}

struct Counting;

#[global_allocator]
static COUNTING: Counting = Counting;

#[expect(unsafe_code, reason = "counts, and forwards to the system allocator")]
// SAFETY: every call is forwarded to `System` unchanged.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller upholds the contract of `System`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        FREED.set(FREED.get() + layout.size());
        // SAFETY: as above.
        unsafe { System.dealloc(pointer, layout) }
    }
}

//! How much memory a record keeps alive.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

use futures::executor::block_on;
use procession_core::*;
use procession_file::disk::MemoryDisk;

use crate::support::*;

#[test]
fn a_held_record_does_not_keep_its_read_block_alive() {
    for compression in COMPRESSIONS {
        let disk = MemoryDisk::new();
        let survivors = |log: &dyn Log| -> Vec<Stored> {
            read(log, 0, 0, 10_000).into_iter().step_by(500).collect()
        };
        let log = options(&disk).partitions(1).compression(*compression).open_blocking().unwrap();
        append(&log, 0..10_000);
        let mut held = survivors(&log);
        drop(log);
        held.extend(survivors(&options(&disk).read_only().open_blocking().unwrap()));
        assert_eq!(held.len(), 40);
        let each = freed_by(|| held.clear()) / 40;
        assert!(each <= 600, "{compression:?}: a record of 100 bytes keeps {each} alive");
    }
}

#[test]
fn a_held_key_does_not_keep_its_payload_alive() {
    let log = options(&MemoryDisk::new()).open_blocking().unwrap();
    block_on(log.append(Batch::one(Partition::new(0), Record::new("key", vec![1; 100_000]))));
    let key = read(&log, 0, 0, 1)[0].key().cloned();
    drop(log);
    let bytes = freed_by(|| drop(key));
    assert!(bytes <= 600, "a key keeps {bytes} bytes alive");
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

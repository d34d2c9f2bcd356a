//! An allocator that counts per thread. A test file installs it with `#[global_allocator]`.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

pub struct Counting;

thread_local! {
    /// Of this thread alone: the tests of a file run side by side.
    pub static ALLOCATIONS: Cell<u64> = const { Cell::new(0) };
    /// Bytes allocated now, and their peak.
    pub static BYTES: Cell<(isize, isize)> = const { Cell::new((0, 0)) };
}

fn count_bytes(change: isize) {
    let _ = BYTES.try_with(|bytes| {
        let (now, peak) = bytes.get();
        bytes.set((now + change, peak.max(now + change)));
    });
}

#[expect(unsafe_code, reason = "counts, and leaves everything to the system's allocator")]
// SAFETY: every call goes to `System` as it is.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // A thread that is ending no longer has a counter.
        let _ = ALLOCATIONS.try_with(|count| count.set(count.get() + 1));
        count_bytes(layout.size() as isize);
        // SAFETY: the caller's promises are those of `System`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        count_bytes(-(layout.size() as isize));
        // SAFETY: as above.
        unsafe { System.dealloc(pointer, layout) }
    }
}

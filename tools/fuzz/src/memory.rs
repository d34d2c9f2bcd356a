//! An allocator that stops a thread when it exceeds its memory limit.
//!
//! An allocator must not unwind, and a failed allocation aborts the process without a report. The
//! thread therefore publishes the requested size and sleeps until the process ends.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

#[global_allocator]
static ALLOCATOR: Limited = Limited;

thread_local! {
    static USAGE: Cell<Option<Usage>> = const { Cell::new(None) };
}

#[derive(Clone, Copy)]
struct Usage {
    bytes: usize,
    bytes_max: usize,
    excess: &'static AtomicUsize,
}

/// Limits the current thread's further allocations until it is dropped.
pub(crate) struct Limit(());

impl Limit {
    /// If the thread exceeds `bytes_max`, its usage is stored in `excess`.
    pub(crate) fn set(bytes_max: usize, excess: &'static AtomicUsize) -> Self {
        USAGE.set(Some(Usage { bytes: 0, bytes_max, excess }));
        Self(())
    }
}

impl Drop for Limit {
    fn drop(&mut self) {
        USAGE.set(None);
    }
}

fn count(allocated: usize, freed: usize) {
    let Some(usage) = USAGE.get() else { return };
    let bytes = usage.bytes.saturating_sub(freed).saturating_add(allocated);
    USAGE.set(Some(Usage { bytes, ..usage }));
    // Printing a backtrace takes megabytes.
    if bytes > usage.bytes_max && !std::thread::panicking() {
        usage.excess.store(bytes, Ordering::Relaxed);
        loop {
            std::thread::sleep(Duration::from_secs(3600));
        }
    }
}

struct Limited;

#[expect(unsafe_code, reason = "counts, and delegates to the system allocator")]
// SAFETY: every call goes to `System` unchanged, and `count` neither allocates nor unwinds.
unsafe impl GlobalAlloc for Limited {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size(), 0);
        // SAFETY: the caller meets the same requirements.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(layout.size(), 0);
        // SAFETY: as above.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count(size, layout.size());
        // SAFETY: as above.
        unsafe { System.realloc(pointer, layout, size) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        count(0, layout.size());
        // SAFETY: as above.
        unsafe { System.dealloc(pointer, layout) }
    }
}

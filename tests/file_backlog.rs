//! A consumer of a file log with default settings keeps a backlog on disk and does not keep rereading it.
#![cfg(all(target_os = "linux", feature = "file"))]
#![allow(clippy::unwrap_used, reason = "a test that cannot go on should panic")]

mod support;

use std::alloc::{GlobalAlloc, Layout, System};
use std::fs;
use std::future::poll_fn;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use futures::executor::block_on;
use procession::backend::{Bare, Runtime};
use procession::{Failure, FileLog, Turn};
use support::metered::padded;
use support::{Effects, fill};

const HEAP_MAX: usize = 128 << 20;

#[test]
fn a_backlog_behind_a_slow_handler_stays_on_disk() {
    // The budget holds 100,000 records. Memory must not grow while they are replaced.
    let backlog = Backlog { keys: 100, records: 300_000, payload_bytes: 100, read_max: 1 << 30 };
    backlog.consume(40_000, |_| Duration::from_millis(10));
}

#[test]
fn the_backlog_of_a_key_that_pauses_once_is_read_at_most_four_times() {
    let backlog =
        Backlog { keys: 1, records: 100_000, payload_bytes: 1_000, read_max: 400_000_000 };
    backlog.consume(100_000, |turn| Duration::from_secs((turn.offset().get() == 0).into()));
}

struct Backlog {
    keys: usize,
    records: usize,
    payload_bytes: usize,
    /// The most bytes that the consumer may read.
    read_max: usize,
}

impl Backlog {
    /// Handles at least `count` records. Stops as soon as the heap or the reads exceed their limit.
    fn consume(&self, count: usize, duration: impl Fn(&Turn) -> Duration) {
        // The counters are those of the whole process.
        static ALONE: Mutex<()> = Mutex::new(());
        let _alone = ALONE.lock().unwrap_or_else(PoisonError::into_inner);
        let folder = tempfile::tempdir().unwrap();
        let log = FileLog::open(folder.path()).open_blocking().unwrap();
        block_on(fill(log.clone(), padded(self.keys, self.records, self.payload_bytes)));

        let (effects, read_before) = (Effects::default(), bytes_read());
        PEAK.store(HEAP.load(Relaxed), Relaxed);
        let usage = || (PEAK.load(Relaxed), bytes_read() - read_before);
        let is_within = |(heap, read)| heap < HEAP_MAX && read <= self.read_max;
        let consumer = log.subscribe("test").build().unwrap();
        let handle = consumer.handle();
        let run = consumer.run_local(async |turn: Turn| {
            let (mut timer, at) = (Bare.timer(), Instant::now() + duration(&turn));
            poll_fn(|cx| timer.poll_at(at, cx)).await;
            effects.add(&turn);
            let done = effects.len();
            if done == count || (done.is_multiple_of(1_000) && !is_within(usage())) {
                handle.request_shutdown();
            }
            Ok::<_, Failure>(())
        });
        block_on(run).unwrap();

        let ((heap, read), done) = (usage(), effects.len());
        let figures =
            format!("{} MiB of heap, {} MiB read, {done} records", heap >> 20, read >> 20);
        println!("{figures}");
        assert!(is_within((heap, read)) && done >= count, "{figures}");
        assert_eq!(effects.assert_ordered_and_complete(done), 0);
    }
}

/// Bytes that this process has read from files, cached or not.
fn bytes_read() -> usize {
    let io = fs::read_to_string("/proc/self/io").unwrap();
    io.lines().find_map(|line| line.strip_prefix("rchar: ")).unwrap().parse().unwrap()
}

static HEAP: AtomicUsize = AtomicUsize::new(0);
static PEAK: AtomicUsize = AtomicUsize::new(0);

struct Counting;

#[global_allocator]
static COUNTING: Counting = Counting;

#[expect(unsafe_code, reason = "counts, and forwards to the system allocator")]
// SAFETY: every call is forwarded to `System` unchanged.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        PEAK.fetch_max(HEAP.fetch_add(layout.size(), Relaxed) + layout.size(), Relaxed);
        // SAFETY: the caller upholds the contract of `System`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        HEAP.fetch_sub(layout.size(), Relaxed);
        // SAFETY: as above.
        unsafe { System.dealloc(pointer, layout) }
    }
}

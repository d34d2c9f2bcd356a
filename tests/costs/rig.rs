//! A file log that runs on the calling thread.

use std::fs::File;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use procession::{FileLog, Timestamp};
use procession_file::Steps;
use procession_file::disk::Clock;
use tempfile::TempDir;

use crate::counts::Costs;
use crate::disk::CountingDisk;
use crate::support::Virtual;
use crate::support::counting::ALLOCATIONS;

const SEGMENT_BYTES: u64 = 4 << 20;

pub(crate) struct Rig {
    pub(crate) world: Virtual,
    pub(crate) log: FileLog,
    steps: Steps,
    _folder: TempDir,
}

impl Rig {
    pub(crate) fn new() -> Self {
        let (world, folder) = (Virtual::new(), tempfile::tempdir().unwrap());
        let path = folder.path().join("log");
        let options = FileLog::open(&path).partitions(8).segment_bytes(SEGMENT_BYTES).entropy(1);
        // The costs are those of a log whose first segment has grown to its full size.
        drop(options.clone().open_blocking().unwrap());
        let first = File::options().write(true).open(path.join("00000000000000000001.seg"));
        first.unwrap().set_len(SEGMENT_BYTES).unwrap();
        let clock = Arc::new(VirtualClock(world.clone()));
        let options = options.disk(Arc::new(CountingDisk)).clock(clock);
        let (log, mut steps) = options.open_stepped().unwrap();
        while step(&mut steps) {}
        Self { world, log, steps, _folder: folder }
    }

    /// Runs a future and the log's workers in turn, and then the background work that is left.
    pub(crate) fn measure<T>(&mut self, future: impl Future<Output = T>) -> (T, Costs) {
        let before = Costs::now();
        let mut future = pin!(future);
        let output = self.world.block_on(poll_fn(|cx| {
            let poll = future.as_mut().poll(cx);
            if !step(&mut self.steps) {
                self.world.block(Duration::from_micros(100));
                assert!(self.world.elapsed() < Duration::from_secs(60), "the workload is stuck");
            }
            // A spawned task may give the workers something to do, which wakes nothing.
            cx.waker().wake_by_ref();
            poll
        }));
        while step(&mut self.steps) {}
        (output, Costs::since(before))
    }
}

/// Steps every ready worker once. Returns whether there was one.
fn step(steps: &mut Steps) -> bool {
    // The list is not a cost of the log.
    let allocations = ALLOCATIONS.get();
    let ready = steps.ready();
    ALLOCATIONS.set(allocations);
    ready.iter().for_each(|worker| steps.step(*worker));
    !ready.is_empty()
}

struct VirtualClock(Virtual);

impl Clock for VirtualClock {
    fn now(&self) -> Duration {
        self.0.elapsed()
    }

    fn wall(&self) -> Timestamp {
        Timestamp::from_millis(self.0.elapsed().as_millis() as i64)
    }
}

impl std::fmt::Debug for VirtualClock {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.elapsed().fmt(f)
    }
}

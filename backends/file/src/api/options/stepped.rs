//! Opening a log that has no threads, for simulations.

use procession_core::Error;

use crate::api::log::FileLog;
use crate::api::steps::Steps;

use super::OpenOptions;

impl OpenOptions {
    procession_core::internal! {
        /// Derives a new log's UUID and router seed from `entropy` instead of from randomness. With a
        /// deterministic [`disk`](Self::disk) and [`clock`](Self::clock), identical operations then
        /// produce identical files. For simulations only: logs that share a UUID must never be used
        /// together.
        pub const fn entropy(mut self, entropy: u64) -> Self {
            self.entropy = Some(entropy);
            self
        }
    }

    /// Sets the minimum size in bytes of each of the two preallocated progress files. Default: 1
    /// MiB. When one is full, it is compacted into the other.
    pub const fn progress_bytes(mut self, bytes: usize) -> Self {
        self.progress_bytes = bytes;
        self
    }

    procession_core::internal! {
        /// Opens the log without starting threads, for simulations. The caller runs the workers through
        /// the returned [`Steps`]. With [`clock`](Self::clock) and [`entropy`](Self::entropy), the log
        /// is fully deterministic.
        ///
        /// ```
        /// # use procession_core::*;
        /// use procession_file::disk::MemoryDisk;
        /// use procession_file::FileLog;
        /// use std::sync::Arc;
        /// use futures::FutureExt;
        ///
        /// let disk = MemoryDisk::new();
        /// let (log, mut steps) = FileLog::open("/log").disk(Arc::new(disk)).entropy(7).open_stepped()?;
        /// let mut sending = log.append(Batch::one(Partition::new(0), Record::new("a", "1")));
        /// assert!((&mut sending).now_or_never().is_none(), "the writer has not run yet");
        /// while let Some(worker) = steps.ready().first().copied() {
        ///     steps.step(worker);
        /// }
        /// assert!(sending.now_or_never().is_some());
        /// # Ok::<_, Error>(())
        /// ```
        ///
        /// # Errors
        /// The same as [`open_blocking`](Self::open_blocking).
        pub fn open_stepped(self) -> Result<(FileLog, Steps), Error> {
            Ok(Steps::of(self.socket(false).open_parts()?))
        }
    }
}

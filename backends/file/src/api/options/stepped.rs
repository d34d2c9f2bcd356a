//! Opening a log that has no threads, for simulations.

use procession_core::Error;

use crate::api::log::FileLog;
use crate::api::steps::Steps;

use super::OpenOptions;

impl OpenOptions {
    /// What a new log draws in place of chance: its UUID and the seed of its router. With it, and a
    /// [`disk`](Self::disk) and a [`clock`](Self::clock) that repeat themselves, two logs that are
    /// used alike are alike, byte for byte. For simulations: two logs with one UUID must never meet.
    pub const fn entropy(mut self, entropy: u64) -> Self {
        self.entropy = Some(entropy);
        self
    }

    /// How many bytes each of the two files of the progress store has at least, preallocated; 1 MiB
    /// unless told otherwise. A file that is full is compacted into the other one.
    pub const fn progress_bytes(mut self, bytes: usize) -> Self {
        self.progress_bytes = bytes;
        self
    }

    /// Opens the log on this thread and starts none: whoever holds the [`Steps`] does the work of the
    /// log's threads, step by step. For simulations; nothing of the log is done by itself, and
    /// nothing depends on a thread, on the machine's clocks (with a [`clock`](Self::clock)) or on
    /// chance (with [`entropy`](Self::entropy)).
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
    /// assert!((&mut sending).now_or_never().is_none(), "nobody has written it");
    /// while let Some(worker) = steps.ready().first().copied() {
    ///     steps.step(worker);
    /// }
    /// assert!(sending.now_or_never().is_some());
    /// # Ok::<_, Error>(())
    /// ```
    ///
    /// # Errors
    /// As [`open_blocking`](Self::open_blocking).
    pub fn open_stepped(self) -> Result<(FileLog, Steps), Error> {
        Ok(Steps::of(self.open_parts()?))
    }
}

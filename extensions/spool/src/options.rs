//! The options for opening a spool.

use std::path::Path;
use std::sync::Arc;

use futures::executor::block_on;
use procession_core::{AbsentKey, BoxFuture, Error, ErrorKind, Log, Partition, spawn_blocking};
use procession_file::disk::RealDisk;

use crate::half::finish_commits;
use crate::spool::{QuotaDisk, Spool, Storage, claim_from_start};

/// Options for opening a [`Spool`], created by [`Spool::open`]. Await them, or call
/// [`open_blocking`](Self::open_blocking).
#[derive(Clone, Debug)]
#[must_use = "nothing is opened until the options are awaited"]
pub struct SpoolOptions {
    storage: Storage,
    bytes_max: u64,
    absent_key: AbsentKey,
}

impl Spool {
    /// Opens the spool in the folder `path`, or creates it. The parent folder must exist. This does not contact the
    /// target. Await the returned options, or call [`open_blocking`](SpoolOptions::open_blocking), which lists the
    /// errors.
    pub fn open(path: impl AsRef<Path>) -> SpoolOptions {
        let storage = Storage {
            path: path.as_ref().to_path_buf(),
            disk: Arc::new(RealDisk),
            segment_bytes: 8 << 20,
            record_bytes_max: 1 << 20,
        };
        SpoolOptions { storage, bytes_max: 1 << 30, absent_key: AbsentKey::Reject }
    }
}

impl SpoolOptions {
    /// Limits the size in bytes of the files in `records/`. Default: 1 GiB; minimum: four segments. At the limit,
    /// [`send`](Spool::send) fails with [`Full`](ErrorKind::Full) until a segment has been forwarded.
    ///
    /// The [park log](Spool::park_log) and [half messages](crate::HalfOptions::bytes_max) are not counted.
    pub const fn bytes_max(mut self, bytes: u64) -> Self {
        self.bytes_max = bytes;
        self
    }

    /// Sets the size in bytes of a segment file, the unit in which space is freed. Default: 8 MiB.
    /// Each of the spool's logs starts small, and preallocates two once it has grown to that size.
    pub const fn segment_bytes(mut self, bytes: u64) -> Self {
        self.storage.segment_bytes = bytes;
        self
    }

    /// Sets the maximum size in bytes of a record's key, payload and headers, including the 57 bytes of a generated
    /// event id. Default: 1 MiB; must be less than half a segment.
    ///
    /// Set it to the target's limit or less, so that `send` refuses an oversized record before it parks its key.
    pub const fn record_bytes_max(mut self, bytes: usize) -> Self {
        self.storage.record_bytes_max = bytes;
        self
    }

    /// Sets how records without a key are spooled and forwarded. The default, [`AbsentKey::Reject`], refuses them.
    pub const fn absent_key(mut self, policy: AbsentKey) -> Self {
        self.absent_key = policy;
        self
    }

    /// Replaces the file system, for tests. Default: [`RealDisk`].
    #[cfg(feature = "_internal")]
    #[doc(hidden)]
    pub fn disk(mut self, disk: Arc<dyn procession_file::disk::Disk>) -> Self {
        self.storage.disk = disk;
        self
    }

    /// Opens the spool, blocking the current thread during recovery. Do not call it from async code.
    ///
    /// # Errors
    /// - [`Config`](ErrorKind::Config): an option is invalid
    /// - [`Locked`](ErrorKind::Locked): the spool is already open; each process needs its own
    /// - The other errors of [opening a file log](procession_file::OpenOptions::open_blocking)
    pub fn open_blocking(self) -> Result<Spool, Error> {
        let Self { storage, bytes_max, absent_key } = self;
        if bytes_max / 4 < storage.segment_bytes {
            return Err(storage.error(ErrorKind::Config).with_hint(format!(
                "`bytes_max({bytes_max})` is less than four segments of {} bytes; raise it, or \
                 lower `segment_bytes`",
                storage.segment_bytes
            )));
        }
        storage.create_folder()?;
        let quota =
            QuotaDisk::new(Arc::clone(&storage.disk), &storage.path.join("records"), bytes_max);
        let quota = Arc::new(quota.map_err(|cause| storage.io_error(cause))?);
        let log = storage.log("records").disk(quota).retain_bytes(0).open_blocking()?;
        // Before the first send: retention would delete records that no subscription waits for.
        let partitions = (0..log.readable_partitions().get()).map(Partition::new);
        let claims =
            partitions.map(|partition| claim_from_start(&log, Spool::SUBSCRIPTION, partition));
        block_on(futures::future::try_join_all(claims))?;
        let parked = storage.log("parked").partitions(1).open_blocking()?;
        let spool = Spool::new(storage, log, parked, absent_key);
        finish_commits(&spool);
        Ok(spool)
    }
}

impl IntoFuture for SpoolOptions {
    type Output = Result<Spool, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    /// Opens the spool on a background thread.
    fn into_future(self) -> Self::IntoFuture {
        Box::pin(spawn_blocking("open the spool", move || self.open_blocking()))
    }
}

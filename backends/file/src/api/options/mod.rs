//! The options for opening a log.

mod compression;
mod open;
mod read_only;
mod retain;
#[cfg(unix)]
mod shared;
pub(super) mod space;

mod stepped;

use std::fmt;
use std::future::{Future, IntoFuture};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;

use std::time::Duration;

use procession_core::{Durability, Error, Router};

use crate::api::log::FileLog;
use crate::disk::{Clock, Disk, RealClock, RealDisk};
use crate::progress::FILE_BYTES;
use crate::retention::policy::RetentionRules;

pub use compression::Compression;
pub use read_only::ReadOnlyOptions;
#[cfg(unix)]
pub use shared::SharedOptions;

/// Options for opening a [`FileLog`], created by [`FileLog::open`]. Await them, or call
/// [`open_blocking`](Self::open_blocking).
#[derive(Clone)]
#[must_use = "nothing is opened until the options are awaited"]
pub struct OpenOptions {
    path: PathBuf,
    name: Option<String>,
    partitions: Option<u32>,
    router: Option<Arc<dyn Router>>,
    durability: Durability,
    sync_lag: Duration,
    record_bytes_max: usize,
    segment_bytes: u64,
    round_bytes_max: usize,
    groups_max: usize,
    skip_corruption: bool,
    open_files_max: usize,
    rules: RetentionRules,
    compression: Compression,
    progress_bytes: usize,
    socket: bool,
    /// Whether it is opened as the primary of a shared handle.
    is_shared: bool,
    /// Seeds the UUID and router of a new log.
    entropy: Option<u64>,
    disk: Arc<dyn Disk>,
    clock: Arc<dyn Clock>,
}

/// The default partition count of a new log.
const PARTITIONS: u32 = 8;

impl FileLog {
    /// Opens the log in the folder `path`, or creates it. The parent folder must exist. Await the
    /// returned options, or call [`open_blocking`](OpenOptions::open_blocking), which lists the
    /// errors.
    pub fn open(path: impl AsRef<Path>) -> OpenOptions {
        OpenOptions::new(path.as_ref())
    }
}

impl OpenOptions {
    fn new(path: &Path) -> Self {
        Self {
            path: path.to_path_buf(),
            name: None,
            partitions: None,
            router: None,
            durability: Durability::Synced,
            sync_lag: Duration::from_millis(50),
            record_bytes_max: 1 << 20,
            segment_bytes: 64 << 20,
            round_bytes_max: 8 << 20,
            groups_max: 1_000_000,
            skip_corruption: false,
            open_files_max: 64,
            rules: RetentionRules::default(),
            compression: Compression::None,
            progress_bytes: FILE_BYTES,
            socket: true,
            is_shared: false,
            entropy: None,
            disk: Arc::new(RealDisk),
            clock: Arc::new(RealClock::default()),
        }
    }

    /// Sets the partition count of a new log. Default: 8. If set, an existing log must have
    /// this count, or have had it before a [resize](procession_core::Log::resize).
    pub const fn partitions(mut self, partitions: u32) -> Self {
        self.partitions = Some(partitions);
        self
    }

    /// Sets the router that maps keys to partitions. Default for a new log: a
    /// [`SipRouter`](procession_core::SipRouter) with a random seed. An existing log must be opened
    /// with the router that it was created with; a `SipRouter` is restored automatically.
    pub fn router(mut self, router: Arc<dyn Router>) -> Self {
        self.router = Some(router);
        self
    }

    /// Sets the durability that receipts wait for. Default: [`Synced`](Durability::Synced).
    ///
    /// # Durability
    /// *Buffered* receipts are immediate and survive no crash; *flushed* receipts survive a process
    /// crash. In both cases the record is synced within [`sync_lag`](Self::sync_lag), and is
    /// readable only then. While the disk is full, *buffered* appends wait for the write and are
    /// refused like any other.
    pub const fn durability(mut self, durability: Durability) -> Self {
        self.durability = durability;
        self
    }

    /// Sets the longest time that a *buffered* or *flushed* record stays unsynced. Default: 50 ms.
    pub const fn sync_lag(mut self, lag: Duration) -> Self {
        self.sync_lag = within_clock_range(lag);
        self
    }

    /// Sets the maximum record size in bytes, counting key, payload and headers. Default: 1 MiB.
    /// Larger records are refused. A dead letter may be up to 16 KiB larger, for the headers that a
    /// consumer adds.
    ///
    /// A dead letter must still fit into three quarters of a segment.
    pub const fn record_bytes_max(mut self, bytes: usize) -> Self {
        self.record_bytes_max = bytes;
        self
    }

    /// Sets the size in bytes of a full segment file. Default: 64 MiB; must be below 4 GiB. With
    /// retention, the volume must hold at least two: the active segment and the next one.
    ///
    /// A log's first segment starts at 256 KiB and grows with use. Appends wait while it grows, and
    /// are refused if the disk is full. Later segments are preallocated whole, in the background.
    pub const fn segment_bytes(mut self, bytes: u64) -> Self {
        self.segment_bytes = bytes;
        self
    }

    /// Sets the maximum size in bytes of one write. Default: 8 MiB. Up to three writes are
    /// buffered; further batches wait in their callers' futures.
    pub const fn round_bytes_max(mut self, bytes: usize) -> Self {
        self.round_bytes_max = bytes;
        self
    }

    /// Sets how many groups have their last sequence cached in memory. Default: 1,000,000. Other
    /// groups are looked up in the index files on their next append.
    ///
    /// The cached keys take at most 64 bytes for each of these groups, so fewer long keys are cached.
    pub const fn groups_max(mut self, groups: usize) -> Self {
        self.groups_max = groups;
        self
    }

    /// Sets the log's name in errors and metrics. Default: its path.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = Some(name.into());
        self
    }

    /// Sets whether to skip damaged data instead of failing. Default: `false`. The skipped records
    /// are lost.
    ///
    /// Damaged bytes in the last segment are copied to the `quarantine` folder and reported by
    /// [`FileLog::recovery`], as are segments that are missing but were not removed by retention.
    /// Damaged bytes in older segments stay in place, and reads skip them. With this option,
    /// opening always scans the last segment, even after a clean close.
    ///
    /// | Loss | With this option |
    /// |---|---|
    /// | A sealed segment is missing | Its offsets become a gap. The option is needed once |
    /// | A sealed segment is truncated | Reads skip the lost records. The option is needed while the segment exists |
    /// | The newest segment is missing or truncated | The log continues from what is left. **Lost offsets are assigned again**, unless the log's own progress store names them |
    /// | All segments, or all after one that retention removed | Still refused. Restore them, or move the folder away to start a new log |
    /// | `meta` is missing, or older than the last resize | Still refused. Any copy from after the last resize will do |
    /// | The progress file in use is missing or truncated | Subscriptions continue from what is left, and records are delivered again |
    ///
    /// Indexes, the spare segment, the checkpoint and the unused progress file are recreated
    /// without this option. A read-only open makes the same checks of `meta` and the segments.
    pub const fn skip_corruption(mut self, skip: bool) -> Self {
        self.skip_corruption = skip;
        self
    }

    /// Sets the compression of new batches. Default: none. It can be changed at every open.
    ///
    /// A batch holds up to about 256 KiB from one write: either unstamped records or consecutive
    /// records of one idempotent producer. Larger batches compress better. Compression runs on the
    /// writer thread, and budgets count uncompressed sizes.
    pub const fn compression(mut self, compression: Compression) -> Self {
        self.compression = compression;
        self
    }

    /// Sets whether the log serves a Unix socket in its folder, through which other processes, such as the CLI,
    /// use the log; see [`shared`](Self::shared). Default: `true`.
    ///
    /// Only users who may write the log can connect. The socket costs one sleeping thread and three file
    /// descriptors. If it cannot be bound, the log opens without it and logs a warning. There is none on other
    /// operating systems.
    ///
    /// Without the socket, opening also fails while another process has a member of a subscription.
    pub const fn socket(mut self, serve: bool) -> Self {
        self.socket = serve;
        self
    }

    procession_core::internal! {
        /// Replaces the file system, for tests and simulations. Default: [`RealDisk`].
        pub fn disk(mut self, disk: Arc<dyn Disk>) -> Self {
            self.disk = disk;
            self
        }
    }

    procession_core::internal! {
        /// Replaces the clock, for tests and simulations. Default: [`RealClock`].
        pub fn clock(mut self, clock: Arc<dyn Clock>) -> Self {
            self.clock = clock;
            self
        }
    }

    /// Opens the log, blocking the current thread during recovery.
    ///
    /// # What is checked
    /// Opening reads the header and the index of each sealed segment. It scans the newest segment
    /// after a crash, in a new backup, if `clean-shutdown` is damaged or stale, and if the segment
    /// has up to 1 MiB of data. Damaged records elsewhere are reported by the read that reaches
    /// them, by `backup` and by `verify`.
    ///
    /// After a crash, two losses look like unfinished writes, and are only logged as a warning:
    ///
    /// - Truncation of the last 1 MiB of the newest segment, unless the log was idle for 200 ms
    ///   before. After a power cut this may be more, because the checkpoint is synced only when a
    ///   segment begins and at close.
    /// - Truncation of the commits since the log was opened.
    ///
    /// A log from a version without the checkpoint gets one when it is opened for writing. Until
    /// then, a truncated progress file is only a warning, and a missing newest segment is detected
    /// by the index of its predecessor. That fails if the index is lost too, or the predecessor
    /// ends with a clean close.
    ///
    /// # Errors
    /// - [`Config`](procession_core::ErrorKind::Config): an option is invalid
    /// - [`NotFound`](procession_core::ErrorKind::NotFound): the parent folder does not exist
    /// - [`Mismatch`](procession_core::ErrorKind::Mismatch): the path is not a log, the log has
    ///   another partition count or router, or the folder contains files of another log
    /// - [`Locked`](procession_core::ErrorKind::Locked): the log is already open for writing; the
    ///   error names the process
    /// - [`Denied`](procession_core::ErrorKind::Denied): no permission, or a read-only file system
    /// - [`Version`](procession_core::ErrorKind::Version): a newer version of this crate wrote the
    ///   log
    /// - [`Unsupported`](procession_core::ErrorKind::Unsupported): the log has compressed batches,
    ///   and this build lacks the feature to read them
    /// - [`Corrupt`](procession_core::ErrorKind::Corrupt): synced data is damaged, or a file is
    ///   missing or truncated
    /// - [`Full`](procession_core::ErrorKind::Full): there is no space for the initial files, for
    ///   the segments that a new log's retention needs, or, without a spare segment, to quarantine
    ///   damaged bytes
    pub fn open_blocking(self) -> Result<FileLog, Error> {
        self.open_parts()?.start()
    }
}

impl IntoFuture for OpenOptions {
    type Output = Result<FileLog, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    /// Opens the log on a background thread.
    fn into_future(self) -> Self::IntoFuture {
        Box::pin(procession_core::spawn_blocking("open the log", move || self.open_blocking()))
    }
}

impl fmt::Debug for OpenOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OpenOptions")
            .field("path", &self.path)
            .field("partitions", &self.partitions)
            .field("durability", &self.durability)
            .finish_non_exhaustive()
    }
}

/// Caps a duration at 100 years, so that it can be added to an `Instant`.
const fn within_clock_range(duration: Duration) -> Duration {
    const LONGEST: Duration = Duration::from_secs(100 * 365 * 24 * 3600);
    if duration.as_secs() < LONGEST.as_secs() { duration } else { LONGEST }
}

//! The library's error type.

use std::borrow::Cow;
use std::error::Error as StdError;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::ids::{GroupKey, Offset, PartitionId};
use crate::wording::{self, Remedy};

type BoxError = Box<dyn StdError + Send + Sync>;

/// The category of an [`Error`]. Match on this, not on the message, which may change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// An option or argument is invalid. Nothing was started.
    Config,
    /// The stored state (partitions, router, seed, log identity) differs from what was requested.
    Mismatch,
    /// The log, partition, subscription or other resource does not exist.
    NotFound,
    /// The resource is in use: another process has locked the log, or another member the
    /// subscription.
    Locked,
    /// The data was written with a newer format or schema version.
    Version,
    /// Durable data does not read back as it was written, or a payload cannot be decoded.
    Corrupt,
    /// The disk or a bounded store is full. Retry after freeing space.
    Full,
    /// A record exceeds the size limit. Nothing was written.
    TooLarge,
    /// Retention has deleted the offset.
    Trimmed,
    /// The offset is beyond the end of the log, or a record's number is ahead of its producer's
    /// next number.
    NotYetWritten,
    /// A newer epoch owns the partition or the producer name.
    Fenced,
    /// The record is a duplicate of one that was stored too long ago for its receipt to be
    /// available.
    Repeated,
    /// The outcome is unknown: the operation may have taken effect.
    Unknown,
    /// An earlier write or sync failed, and the handle is unusable. Reopen the log.
    Poisoned,
    /// The log, consumer or producer was closed.
    Closed,
    /// The operation timed out.
    Timeout,
    /// A service is unreachable, or the system is temporarily out of a resource. Retry later.
    Unavailable,
    /// Permission was denied, or the storage is read-only.
    Denied,
    /// The backend or build does not support the operation.
    Unsupported,
    /// A record failed permanently or exhausted its retries.
    Exhausted,
    /// A [`Delivery`](crate::Delivery) of one record was dropped unacknowledged too many times in a
    /// row.
    Abandoned,
}

impl ErrorKind {
    const fn describe(self) -> &'static str {
        match self {
            Self::Config => "invalid configuration",
            Self::Mismatch => "does not match the stored state",
            Self::NotFound => "not found",
            Self::Locked => "locked by another process or member",
            Self::Version => "written by a newer version; upgrade the program",
            Self::Corrupt => "the data is corrupt",
            Self::Full => "out of space",
            Self::TooLarge => "exceeds the size limit",
            Self::Trimmed => "removed by retention",
            Self::NotYetWritten => "not yet written",
            Self::Fenced => "fenced by a newer epoch",
            Self::Repeated => "already stored; the receipt is no longer available",
            Self::Unknown => "the outcome is unknown",
            Self::Poisoned => "an earlier write or sync failed; reopen the log",
            Self::Closed => "closed",
            Self::Timeout => "timed out",
            Self::Unavailable => "temporarily unavailable; retry later",
            Self::Denied => "permission denied",
            Self::Unsupported => "not supported",
            Self::Exhausted => "retries exhausted",
            Self::Abandoned => "the delivery was dropped unacknowledged too many times",
        }
    }
}

impl fmt::Display for ErrorKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.describe())
    }
}

/// The error of every fallible operation in this library.
///
/// Match on [`kind`](Self::kind). `Display` prints one line with the operation, the resource and
/// the reason. The underlying error is in [`source`](StdError::source), and `Debug` prints the
/// whole chain. Cloning is cheap, so all waiters of a failed write can share one error.
///
/// ```
/// use procession_core::{Error, ErrorKind, Offset};
/// let error = Error::new(ErrorKind::Trimmed, "read \"permits\"").at_offset(Offset::new(7));
/// assert_eq!(error.to_string(), "read \"permits\": offset 7: removed by retention");
/// ```
#[derive(Clone)]
pub struct Error(Arc<Inner>);

#[derive(Clone, Debug)]
struct Inner {
    kind: ErrorKind,
    operation: Cow<'static, str>,
    hint: Option<Cow<'static, str>>,
    remedy: Option<Remedy>,
    group: Option<GroupKey>,
    partition: Option<PartitionId>,
    /// The names of the subscription's logs, indexed by `LogId`, if there are several.
    logs: Option<Arc<[String]>>,
    offset: Option<Offset>,
    path: Option<PathBuf>,
    source: Option<Arc<BoxError>>,
    is_of_record: bool,
}

/// What the refusal of a record is due to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Blame {
    /// Set the record aside.
    Record,
    /// Send it again alone, because a log may refuse a whole batch for one record.
    Batch,
    /// An outage, a full disk, a missing permission, or the failure of an earlier record.
    Other,
}

impl Error {
    /// Creates an error. `operation` says what was attempted, such as `append to log "permits"`.
    pub fn new(kind: ErrorKind, operation: impl Into<Cow<'static, str>>) -> Self {
        Self(Arc::new(Inner {
            kind,
            operation: operation.into(),
            hint: None,
            remedy: None,
            group: None,
            partition: None,
            logs: None,
            offset: None,
            path: None,
            source: None,
            is_of_record: false,
        }))
    }

    /// Sets the reason and the remedy. `Display` prints this instead of the description of the
    /// kind.
    #[must_use]
    pub fn with_hint(self, hint: impl Into<Cow<'static, str>>) -> Self {
        self.edit(|e| (e.hint, e.remedy) = (Some(hint.into()), None))
    }

    crate::internal! {
        /// Ends the hint with the name of a remedy. Call it after [`with_hint`](Self::with_hint).
        #[must_use]
        pub fn with_remedy(self, remedy: Remedy) -> Self {
            self.edit(|e| e.remedy = Some(remedy))
        }
    }

    crate::internal! {
        /// The remedy that ends the hint.
        #[must_use]
        pub fn remedy(&self) -> Option<Remedy> {
            self.0.remedy
        }
    }

    /// Adds the affected group.
    #[must_use]
    pub fn in_group(self, group: GroupKey) -> Self {
        self.edit(|e| e.group = Some(group))
    }

    /// Adds the affected partition.
    #[must_use]
    pub fn in_partition(self, partition: PartitionId) -> Self {
        self.edit(|e| e.partition = Some(partition))
    }

    /// Adds the names of the subscription's logs, so that `Display` can name a partition's log.
    pub(crate) fn among(self, logs: &Arc<[String]>) -> Self {
        if logs.len() < 2 { self } else { self.edit(|e| e.logs = Some(Arc::clone(logs))) }
    }

    /// Adds the affected offset.
    #[must_use]
    pub fn at_offset(self, offset: Offset) -> Self {
        self.edit(|e| e.offset = Some(offset))
    }

    /// Adds the affected file or folder.
    #[must_use]
    pub fn at_path(self, path: impl Into<PathBuf>) -> Self {
        self.edit(|e| e.path = Some(path.into()))
    }

    /// Sets the [`source`](StdError::source).
    #[must_use]
    pub fn caused_by(self, source: impl Into<BoxError>) -> Self {
        self.edit(|e| e.source = Some(Arc::new(source.into())))
    }

    fn edit(mut self, change: impl FnOnce(&mut Inner)) -> Self {
        change(Arc::make_mut(&mut self.0));
        self
    }

    /// The category of the error.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.0.kind
    }

    /// Whether the same call may succeed later: true for [`Full`](ErrorKind::Full),
    /// [`Timeout`](ErrorKind::Timeout) and [`Unavailable`](ErrorKind::Unavailable).
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        matches!(self.kind(), ErrorKind::Full | ErrorKind::Timeout | ErrorKind::Unavailable)
    }

    crate::internal! {
        /// Says of a refusal that no other record of the batch has caused it. For backends.
        #[must_use]
        pub fn of_record(self) -> Self {
            self.edit(|e| e.is_of_record = true)
        }
    }

    crate::internal! {
        /// Interprets the error of a refused record.
        #[must_use]
        pub fn blame(&self, was_sent_alone: bool) -> Blame {
            use ErrorKind::{Config, Corrupt, TooLarge, Unsupported};
            match (self.kind(), was_sent_alone || self.0.is_of_record) {
                (TooLarge | Corrupt | Config | Unsupported, true) => Blame::Record,
                (TooLarge | Corrupt | Config | Unsupported, false) => Blame::Batch,
                _ => Blame::Other,
            }
        }
    }

    /// Whether an idempotent request, such as a commit, may succeed if it is repeated. Unlike
    /// [`is_retryable`](Self::is_retryable), this includes an unknown outcome.
    pub(crate) fn is_transient(&self) -> bool {
        self.is_retryable() || matches!(self.kind(), ErrorKind::Unknown | ErrorKind::Repeated)
    }

    /// The affected group, if known.
    #[must_use]
    pub fn group(&self) -> Option<&GroupKey> {
        self.0.group.as_ref()
    }

    /// The affected partition, if known.
    #[must_use]
    pub fn partition(&self) -> Option<PartitionId> {
        self.0.partition
    }

    /// The affected offset, if known.
    #[must_use]
    pub fn offset(&self) -> Option<Offset> {
        self.0.offset
    }

    /// The affected file or folder, if known.
    #[must_use]
    pub fn path(&self) -> Option<&Path> {
        self.0.path.as_deref()
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let e = &*self.0;
        f.write_str(&e.operation)?;
        if let Some(path) = &e.path {
            write!(f, ": {}", path.display())?;
        }
        if let Some(group) = &e.group {
            write!(f, ": key \"{}\"", wording::key(group))?;
        }
        if let Some(id) = e.partition {
            let logs = e.logs.as_deref().unwrap_or_default();
            match logs.get(id.log.get() as usize) {
                Some(log) => write!(f, ": partition {} of log \"{log}\"", id.partition)?,
                None => write!(f, ": partition {id}")?,
            }
        }
        if let Some(offset) = e.offset {
            write!(f, ": offset {offset}")?;
        }
        match &e.hint {
            Some(hint) => write!(f, ": {hint}")?,
            None => write!(f, ": {}", e.kind)?,
        }
        e.remedy.map_or(Ok(()), |remedy| write!(f, " {remedy}"))
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // `main` prints errors with Debug: make that readable, chain included.
        write!(f, "{:?}: {self}", self.0.kind)?;
        let mut source = StdError::source(self);
        while let Some(cause) = source {
            write!(f, "; caused by: {cause}")?;
            source = cause.source();
        }
        Ok(())
    }
}

impl StdError for Error {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        self.0.source.as_deref().map(|boxed| &**boxed as &(dyn StdError + 'static))
    }
}

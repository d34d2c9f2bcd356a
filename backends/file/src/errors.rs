//! Converts I/O errors into errors with a path and a remedy.

use std::io;
use std::path::Path;

use procession_core::{Error, ErrorKind};

/// An I/O operation on `path` failed.
pub(crate) fn system(operation: impl Into<String>, path: &Path, cause: io::Error) -> Error {
    use io::ErrorKind as Io;
    let (kind, hint) = match cause.kind() {
        Io::StorageFull | Io::QuotaExceeded => {
            (ErrorKind::Full, "the disk is full; free some space and retry")
        }
        Io::PermissionDenied | Io::ReadOnlyFilesystem => (
            ErrorKind::Denied,
            "no permission, or the file system is read-only; check the owner, mode and mount \
                 options",
        ),
        Io::NotFound if path.extension().is_some_and(|extension| extension == "seg") => {
            (ErrorKind::NotFound, "the segment file does not exist; restore it from a backup")
        }
        Io::NotFound => (ErrorKind::NotFound, "the file or folder does not exist; check the path"),
        Io::InvalidData => (ErrorKind::Corrupt, "the file is damaged"),
        _ => (ErrorKind::Unavailable, "I/O error"),
    };
    Error::new(kind, operation.into())
        .at_path(path)
        .with_hint(format!("{hint} ({cause})"))
        .caused_by(cause)
}

/// A write or sync failed with an unknown outcome, which poisons the log.
pub(crate) fn poisoned(operation: impl Into<String>, path: &Path, cause: io::Error) -> Error {
    Error::new(ErrorKind::Poisoned, operation.into())
        .at_path(path)
        .with_hint(format!(
            "{cause}; writes in flight may or may not be stored, and further writes will fail; \
             fix the cause and reopen the log"
        ))
        .caused_by(cause)
}

/// Whether the disk or the quota is full.
pub(crate) fn is_full(cause: &io::Error) -> bool {
    matches!(cause.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Whether an error from [`system`] means that the entry exists already.
pub(crate) fn already_exists(error: &Error) -> bool {
    let cause =
        std::error::Error::source(error).and_then(|cause| cause.downcast_ref::<io::Error>());
    cause.is_some_and(|cause| cause.kind() == io::ErrorKind::AlreadyExists)
}

/// A thread could not be started.
pub(crate) fn spawn_failed(operation: &str, path: &Path, cause: io::Error) -> Error {
    Error::new(ErrorKind::Unavailable, operation.to_owned())
        .at_path(path)
        .with_hint(format!(
            "cannot start a thread ({cause}); check the thread and memory limits of the process"
        ))
        .caused_by(cause)
}

/// The hint for a partition number that is out of range.
pub(crate) fn no_such_partition(partitions: usize) -> String {
    format!("the partition does not exist; the log has {partitions} partitions, numbered from 0")
}

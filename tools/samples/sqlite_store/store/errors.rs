//! Converts SQLite errors into the library's `Error`, with a kind and a hint.

use std::borrow::Cow;
use std::path::Path;

use procession::{Error, ErrorKind};
use rusqlite::ErrorCode;

/// The error of a job, from SQLite or from the store.
#[derive(Debug)]
pub(crate) enum JobError {
    Sql(rusqlite::Error),
    Said(Error),
}

impl From<rusqlite::Error> for JobError {
    fn from(error: rusqlite::Error) -> Self {
        Self::Sql(error)
    }
}

impl From<Error> for JobError {
    fn from(error: Error) -> Self {
        Self::Said(error)
    }
}

impl JobError {
    /// Says what was attempted, and on which file.
    pub(crate) fn during(self, operation: impl Into<Cow<'static, str>>, path: &Path) -> Error {
        match self {
            Self::Said(error) => error.at_path(path),
            Self::Sql(cause) => {
                let (kind, hint) = judge(&cause);
                Error::new(kind, operation)
                    .at_path(path)
                    .with_hint(format!("{hint} ({cause})"))
                    .caused_by(cause)
            }
        }
    }
}

fn judge(error: &rusqlite::Error) -> (ErrorKind, &'static str) {
    if error.to_string().contains("no such table: procession_") {
        return (
            ErrorKind::NotFound,
            "this is not the database of the store: the transaction must be on a connection to it",
        );
    }
    match error.sqlite_error().map(|error| (error.code, error.extended_code)) {
        // Not `Locked`: that would end a run at its next commit. This passes, and is tried again.
        Some((ErrorCode::DatabaseBusy, rusqlite::ffi::SQLITE_BUSY_SNAPSHOT)) => (
            ErrorKind::Unavailable,
            "another connection wrote after this transaction's first read; begin it as IMMEDIATE",
        ),
        Some((ErrorCode::DatabaseBusy | ErrorCode::DatabaseLocked, _)) => (
            ErrorKind::Unavailable,
            "another connection kept the database locked for longer than the busy timeout; look \
             for a transaction that was left open",
        ),
        Some((ErrorCode::DiskFull, _)) => {
            (ErrorKind::Full, "the database or its disk is full; free some space to continue")
        }
        Some((
            ErrorCode::ReadOnly
            | ErrorCode::PermissionDenied
            | ErrorCode::AuthorizationForStatementDenied,
            _,
        )) => (
            ErrorKind::Denied,
            "the database, its folder or its file system is read-only; progress must be written",
        ),
        Some((ErrorCode::CannotOpen, _)) => (
            ErrorKind::NotFound,
            "the file cannot be opened; its parent folder must exist and be writable",
        ),
        Some((ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase, _)) => (
            ErrorKind::Corrupt,
            "this is not a valid SQLite file; keep a copy, run `PRAGMA integrity_check`, restore a \
             backup",
        ),
        // A failed sync of a commit: the next one writes the same pages again.
        Some((ErrorCode::SystemIoFailure, _)) => {
            (ErrorKind::Unknown, "disk I/O error; the write may or may not be stored")
        }
        Some((ErrorCode::TooBig, _)) => {
            (ErrorKind::TooLarge, "the value exceeds SQLite's size limit")
        }
        _ => (ErrorKind::Unsupported, "SQLite refused the statement"),
    }
}

//! The errors of a client, which name the primary.

use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use procession_core::{Error, ErrorKind};

use crate::segment::folder::LOCK;

pub(super) const OPERATION: &str = "use the socket of the log";

#[derive(Clone, Debug)]
pub(super) struct Primary {
    folder: PathBuf,
    /// Such as `process 4242`.
    name: String,
}

impl Primary {
    /// Reads the name from the lock file, which works while the process is stopped.
    pub(super) fn of(folder: &Path) -> Self {
        let holder = fs::read_to_string(folder.join(LOCK)).unwrap_or_default();
        let name = holder.split(',').next().filter(|name| name.starts_with("process "));
        Self { folder: folder.to_owned(), name: name.unwrap_or("the writing process").to_owned() }
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// `cause` continues a sentence whose subject is the primary.
    pub(super) fn error(&self, kind: ErrorKind, cause: impl fmt::Display) -> Error {
        Error::new(kind, OPERATION)
            .at_path(&self.folder)
            .with_hint(format!("{} {cause}", self.name))
    }

    pub(super) fn silent(&self, timeout: Duration) -> Error {
        let cause = format!(
            "has not answered for {timeout:?}; if it is stopped, resume it (`kill -CONT`) or end it"
        );
        self.error(ErrorKind::Timeout, cause)
    }

    pub(super) fn unserved(&self) -> Error {
        Error::new(ErrorKind::Locked, "open the log").at_path(&self.folder).with_hint(format!(
            "the log is locked by {}, which serves no socket; it uses `socket(false)` or an older release, or the \
             file system has no sockets",
            self.name
        ))
    }

    pub(super) fn lost(&self, kind: ErrorKind) -> Error {
        let outcome = if kind == ErrorKind::Unknown { ", so the outcome is unknown" } else { "" };
        self.error(kind, format!("has exited or was disconnected{outcome}"))
    }

    pub(super) fn invalid(&self) -> Error {
        let cause =
            "sent an invalid response; use the same release of procession in both processes";
        self.error(ErrorKind::Corrupt, cause)
    }
}

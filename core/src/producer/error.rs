//! The error of a send.

use std::fmt;

use crate::types::Record;
use crate::{Error, ErrorKind};

/// The error of a [send](crate::Producer::send): the record was refused, or its outcome is unknown.
pub struct SendError {
    record: Option<Box<Record>>,
    number: Option<u64>,
    error: Error,
}

impl SendError {
    pub(super) fn refused(record: Record, error: Error) -> Self {
        Self { record: Some(Box::new(record)), number: None, error }
    }

    pub(super) const fn unknown(number: Option<u64>, error: Error) -> Self {
        Self { record: None, number, error }
    }

    /// Replaces the refused record, if there is one.
    #[cfg(feature = "record")]
    pub(super) fn with_record(mut self, record: Record) -> Self {
        if let Some(handed) = &mut self.record {
            **handed = record;
        }
        self
    }

    /// Returns the record if it was refused, in which case this send did not store it.
    ///
    /// `None` means that the outcome is unknown. Sending the record again may then duplicate it,
    /// unless it has a [`number`](Self::number).
    #[must_use]
    pub fn into_record(self) -> Option<Record> {
        self.record.map(|record| *record)
    }

    /// Returns the refused record, as [`into_record`](Self::into_record) does, and the error.
    /// Useful in a retry loop.
    #[must_use]
    pub fn into_parts(self) -> (Option<Record>, Error) {
        (self.record.map(|record| *record), self.error)
    }

    /// The record, if it was refused.
    #[must_use]
    pub fn record(&self) -> Option<&Record> {
        self.record.as_deref()
    }

    /// The record's number, if its outcome is unknown and the producer is idempotent. Resending it
    /// with [`send_as`](crate::Producer::send_as) stores it exactly once, even from a new producer
    /// with the same name.
    #[must_use]
    pub const fn number(&self) -> Option<u64> {
        self.number
    }

    /// The underlying error.
    #[must_use]
    pub const fn error(&self) -> &Error {
        &self.error
    }

    /// The kind of the underlying error.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.error.kind()
    }
}

impl fmt::Display for SendError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.error.fmt(f)
    }
}

impl fmt::Debug for SendError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.error.fmt(f)?;
        f.write_str(if self.record.is_some() { " (record returned)" } else { "" })
    }
}

impl std::error::Error for SendError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        std::error::Error::source(&self.error)
    }
}

impl From<SendError> for Error {
    fn from(error: SendError) -> Self {
        error.error
    }
}

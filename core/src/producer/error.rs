//! The error of a send.

use std::fmt;

use crate::types::Record;
use crate::{Error, ErrorKind};

/// A record that has no receipt.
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

    /// The same, with this record in place of the one that was handed back.
    #[cfg(feature = "record")]
    pub(super) fn with_record(mut self, record: Record) -> Self {
        if let Some(handed) = &mut self.record {
            **handed = record;
        }
        self
    }

    /// The record, if it was refused: it was certainly not stored by this call. `None` means that
    /// nobody knows; sending it again may store it twice, unless it has a [`number`](Self::number).
    #[must_use]
    pub fn into_record(self) -> Option<Record> {
        self.record.map(|record| *record)
    }

    /// Both at once, for a loop that judges the error and sends the record again. The record is there
    /// as in [`into_record`](Self::into_record).
    #[must_use]
    pub fn into_parts(self) -> (Option<Record>, Error) {
        (self.record.map(|record| *record), self.error)
    }

    /// The record, if it was refused.
    #[must_use]
    pub fn record(&self) -> Option<&Record> {
        self.record.as_deref()
    }

    /// The number of the record, if its outcome is unknown and its producer has an identity: sending
    /// it again [with this number](super::Producer::send_as), from a new producer of the same
    /// identity if need be, stores it once.
    #[must_use]
    pub const fn number(&self) -> Option<u64> {
        self.number
    }

    /// Why.
    #[must_use]
    pub const fn error(&self) -> &Error {
        &self.error
    }

    /// Why, for programs.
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
        f.write_str(if self.record.is_some() { " (record handed back)" } else { "" })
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

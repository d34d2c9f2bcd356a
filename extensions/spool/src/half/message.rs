//! The public description of a half message.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use procession_core::{Error, ErrorKind, Record, Timestamp};

/// Identifies a half message, and is never reused. It prints and parses as 32 hexadecimal digits, which are also the
/// event id of a record that had none.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HalfId(pub(super) u128);

/// A half message that is neither committed nor rolled back.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct HalfMessage {
    /// The id that `prepare` returned.
    pub id: HalfId,
    /// The application's reference to its transaction, as passed to `prepare`.
    pub token: Bytes,
    /// The record, with its event id and timestamp.
    pub record: Record,
    /// When it was prepared, by the wall clock.
    pub prepared_at: Timestamp,
    /// The number of check-backs that ended without a decision.
    pub checks: u32,
}

impl fmt::Display for HalfId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for HalfId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for HalfId {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        text.parse::<uuid::fmt::Simple>().map(|id| Self(id.as_uuid().as_u128())).map_err(|_| {
            Error::new(ErrorKind::Config, format!("parse the half message id {text:?}"))
                .with_hint("expected 32 hexadecimal digits")
        })
    }
}

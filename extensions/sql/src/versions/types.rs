//! The settings and results of version checks.

use std::cmp::Ordering;
use std::ops::Range;
use std::time::Duration;

use procession_core::{BoxError, BoxFuture, GroupKey, Record};
use sqlx::Transaction;

use crate::database::Database;

/// The function that [`Versions::apply`](crate::Versions::apply) calls:
/// `|tx, version, record| Box::pin(async move { … })`.
pub trait VersionHandler<'c, DB: Database>:
    for<'t> FnMut(&'t mut Transaction<'c, DB>, u64, Record) -> BoxFuture<'t, Result<(), BoxError>>
    + Send
{
}

impl<'c, DB: Database, H> VersionHandler<'c, DB> for H where
    H: for<'t> FnMut(
            &'t mut Transaction<'c, DB>,
            u64,
            Record,
        ) -> BoxFuture<'t, Result<(), BoxError>>
        + Send
{
}

/// The result of [`Versions::compare_and_set`](crate::Versions::compare_and_set).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "apply the event only if the result is `Applied`"]
#[non_exhaustive]
pub enum VersionCheck {
    /// The version was the next one, and is now the key's version. Apply the event.
    Applied,
    /// The version equals the key's version. Skip the event.
    Duplicate,
    /// The version is below the key's version. Skip the event.
    Stale {
        /// The key's version.
        current: u64,
    },
    /// At least one earlier version is missing, so the event was rejected. Do not acknowledge it.
    Gap {
        /// The key's version, which is unchanged; 0 if none has been applied.
        current: u64,
    },
}

impl VersionCheck {
    pub(super) fn of(version: u64, current: u64) -> Self {
        match version.cmp(&current) {
            Ordering::Less => Self::Stale { current },
            Ordering::Equal => Self::Duplicate,
            Ordering::Greater if version - current == 1 => Self::Applied,
            Ordering::Greater => Self::Gap { current },
        }
    }
}

/// The limits of the buffer for early records; see [`Versions::buffer`](crate::Versions::buffer).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GapBuffer {
    pub(super) records_max: u64,
    pub(super) timeout: Duration,
}

impl Default for GapBuffer {
    fn default() -> Self {
        Self { records_max: 10_000, timeout: Duration::from_secs(60) }
    }
}

impl GapBuffer {
    /// The most records that are buffered under one name, for all keys together. Default: 10,000.
    ///
    /// At the limit, [`accept`](crate::Versions::accept) warns and rejects early records; records that fill a
    /// gap are still accepted. Concurrent transactions can each exceed the limit by their uncommitted records.
    /// Buffering a record takes time in proportion to the number of buffered records.
    #[must_use]
    pub const fn records_max(mut self, records: u64) -> Self {
        self.records_max = records;
        self
    }

    /// How long a record may wait before [`watch`](crate::Versions::watch) warns. Default: 60 s.
    ///
    /// The record stays in the buffer after the timeout.
    #[must_use]
    pub const fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }
}

/// A key whose buffered records wait for earlier versions.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct VersionGap {
    /// The key.
    pub key: GroupKey,
    /// The versions between the key's version and its first buffered record. It is empty if that record has
    /// [failed](crate::Versions::apply).
    pub missing: Range<u64>,
    /// The number of the key's buffered records.
    pub buffered: u64,
    /// How long the oldest of them has waited, by the database's clock.
    pub age: Duration,
    /// The handler's last error, with its sources, if the first buffered record has failed.
    pub error: Option<String>,
}

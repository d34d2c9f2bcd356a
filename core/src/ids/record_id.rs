//! The identity of a record.

use std::fmt;

use super::{LogUuid, Offset, Partition};

/// Identifies a record among those of all logs. With the record's `log_time`, it is the key for idempotent effects.
///
/// It is the same for every subscription, and after a retry, a redelivery or a redrive. A recreated
/// log or topic reuses partitions and offsets, but has a new [`LogUuid`].
///
/// A record that was sent twice, or mirrored to another log, has two ids. A log that loses its newest
/// records but keeps its identity (a restored backup, an unclean leader election) reuses their ids.
///
/// # Text form
/// `Display` writes `<log>-<partition>-<offset>`: 32 lowercase hexadecimal digits and two decimal
/// numbers, at most 64 characters in all. This form is stable and may be stored.
///
/// ```
/// use procession_core::{LogUuid, Offset, Partition, RecordId};
/// let id = RecordId::new(LogUuid::from_u128(0xab), Partition::new(3), Offset::new(14));
/// assert_eq!(id.to_string(), "000000000000000000000000000000ab-3-14");
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct RecordId {
    /// The log that the record was sent to.
    pub log: LogUuid,
    /// Its partition in that log.
    pub partition: Partition,
    /// Its offset in that partition.
    pub offset: Offset,
}

impl RecordId {
    /// The id of the record at this position.
    #[must_use]
    pub const fn new(log: LogUuid, partition: Partition, offset: Offset) -> Self {
        Self { log, partition, offset }
    }
}

impl fmt::Display for RecordId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", self.log, self.partition, self.offset)
    }
}

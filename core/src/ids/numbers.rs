//! Newtypes for offsets, partitions, epochs and timestamps.

use std::fmt;
use std::num::NonZeroU64;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

macro_rules! number {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name($inner);

        impl $name {
            /// Wraps a raw number.
            #[must_use]
            pub const fn new(value: $inner) -> Self {
                Self(value)
            }

            /// The raw number.
            #[must_use]
            pub const fn get(self) -> $inner {
                self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }

        impl From<$inner> for $name {
            fn from(value: $inner) -> Self {
                Self(value)
            }
        }
    };
}

number! {
    /// The position of a record in its partition. Offsets increase but may have gaps, so do not
    /// assume that the next record is at the next offset.
    Offset(u64)
}
number! {
    /// The number of a partition inside its log, from 0.
    Partition(u32)
}
number! {
    /// The number of a record within its group, from 0. The file and memory logs assign it; Kafka
    /// does not.
    ///
    /// It increases by one, without gaps, as long as the log retains a record of the group. After
    /// that it may jump, but it never decreases.
    Sequence(u64)
}
number! {
    /// The id that a log assigned to a producer name, from 1. Never reused for another name.
    ProducerId(u64)
}
number! {
    /// The generation of a log's mapping from keys to partitions. It starts at 1 and grows with each resize.
    RoutingEpoch(u32)
}
number! {
    /// The index of a log in a subscription's list of logs, from 0.
    LogId(u32)
}

impl RoutingEpoch {
    /// The epoch of a log that was never resized.
    pub const FIRST: Self = Self(1);
}

impl Offset {
    /// The lowest offset.
    pub const ZERO: Self = Self(0);

    /// This offset plus one. Use it as a lower bound for reading: a record may not exist there.
    #[must_use]
    pub const fn after(self) -> Self {
        Self(self.0 + 1)
    }
}

/// Milliseconds since the Unix epoch, UTC. May be negative, because producers set their own
/// timestamps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Timestamp(i64);

impl Timestamp {
    /// From milliseconds since the Unix epoch.
    #[must_use]
    pub const fn from_millis(millis: i64) -> Self {
        Self(millis)
    }

    /// Milliseconds since the Unix epoch.
    #[must_use]
    pub const fn as_millis(self) -> i64 {
        self.0
    }

    /// The time since `earlier`; zero if that is later.
    pub(crate) fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0).try_into().unwrap_or(0))
    }
}

impl From<SystemTime> for Timestamp {
    fn from(time: SystemTime) -> Self {
        let millis = |d: Duration| i64::try_from(d.as_millis()).unwrap_or(i64::MAX);
        Self(match time.duration_since(UNIX_EPOCH) {
            Ok(after) => millis(after),
            Err(before) => -millis(before.duration()),
        })
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ms", self.0)
    }
}

/// The fencing number of a subscription's partition. It increases with every claim, and writes
/// under an older epoch are rejected. Non-zero and below 2^53, so that JSON and SQL represent it
/// exactly.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Epoch(NonZeroU64);

impl Epoch {
    /// The lowest epoch.
    pub const FIRST: Self = Self(NonZeroU64::MIN);
    /// The highest epoch: 2^53 - 1.
    pub const LAST: Self = match NonZeroU64::new((1 << 53) - 1) {
        Some(last) => Self(last),
        None => unreachable!(),
    };

    /// Creates an epoch; `None` outside `1 ..= 2^53 - 1`.
    #[must_use]
    pub const fn new(value: u64) -> Option<Self> {
        match NonZeroU64::new(value) {
            Some(n) if value <= Self::LAST.get() => Some(Self(n)),
            _ => None,
        }
    }

    /// The raw number.
    #[must_use]
    pub const fn get(self) -> u64 {
        self.0.get()
    }

    /// The next epoch, or `None` after the last one.
    #[must_use]
    pub const fn next(self) -> Option<Self> {
        Self::new(self.get() + 1)
    }
}

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The permanent identity of a log. It is kept when the log's folder is copied or renamed; logs
/// that were created separately never share it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogUuid(u128);

impl LogUuid {
    /// Wraps a raw value. A backend chooses it at random when it creates the log.
    #[must_use]
    pub const fn from_u128(value: u128) -> Self {
        Self(value)
    }

    /// The raw value.
    #[must_use]
    pub const fn as_u128(self) -> u128 {
        self.0
    }
}

impl fmt::Display for LogUuid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for LogUuid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "LogUuid({self})")
    }
}

/// One partition of one log of a subscription.
///
/// `Display` omits the log number for the first log:
///
/// ```
/// use procession_core::{LogId, Partition, PartitionId};
/// let (first, second) = (LogId::new(0), LogId::new(1));
/// assert_eq!(PartitionId::new(first, Partition::new(3)).to_string(), "3");
/// assert_eq!(PartitionId::new(second, Partition::new(3)).to_string(), "3 of log 1");
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PartitionId {
    /// The log, by its index in the subscription.
    pub log: LogId,
    /// The partition within that log.
    pub partition: Partition,
}

impl PartitionId {
    /// The partition `partition` of the subscription's log `log`.
    #[must_use]
    pub const fn new(log: LogId, partition: Partition) -> Self {
        Self { log, partition }
    }

    /// The partition number within its log, from 0. Partitions of different logs can share a number.
    ///
    /// ```
    /// use procession_core::{LogId, Partition, PartitionId};
    /// assert_eq!(PartitionId::new(LogId::new(1), Partition::new(3)).number(), 3);
    /// ```
    #[must_use]
    pub const fn number(self) -> u32 {
        self.partition.get()
    }
}

impl fmt::Display for PartitionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.partition.fmt(f)?;
        // Most subscriptions have only one log.
        if self.log.get() > 0 {
            write!(f, " of log {}", self.log)?;
        }
        Ok(())
    }
}

/// A member's ownership of a partition. Every turn and commit carries a claim, and one with an
/// older epoch than the latest claim is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Claim {
    /// The owned partition.
    pub partition: PartitionId,
    /// The epoch of the ownership.
    pub epoch: Epoch,
}

impl fmt::Display for Claim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "partition {} (epoch {})", self.partition, self.epoch)
    }
}

//! The [`Observer`] trait and its events, for recording and checking histories.

use std::fmt;
use std::sync::Arc;

use crate::types::LetterKind;
use crate::types::{Epoch, GroupKey, LogUuid, Offset, Partition, Progress};

/// Receives the events of producers and consumers, so that their order can be checked.
///
/// With the `record` feature, set one with `ConsumerBuilder::observer` or
/// `ProducerBuilder::observer`. The recorder in `procession-ordercheck` is an observer that writes
/// histories for its checker.
///
/// # Ordering
/// A turn's start is reported before the handler is called, its end before any consequence of it,
/// and a stored record before its turn can start. Numbering the calls of all members in a process
/// therefore gives a valid total order.
///
/// # For implementors
/// - Most calls are made under the consumer's lock. Return quickly, do not block, and do not call
///   the consumer or producer.
/// - Events do not name their member, so use one observer per member.
/// - A panic stops the observed consumer.
pub trait Observer: Send + Sync {
    /// Reports an event.
    fn observe(&self, event: &Observed<'_>);

    /// Called before a claim or commit is sent to the store. The returned token is included in the
    /// event for the response. Events between the two calls are concurrent with the request.
    fn asking(&self) -> Asked;

    /// Called to append a record of this group. Must call `append` once with the record's number in
    /// the group, counted from 0 in call order, and must not do so for two records of one group at
    /// once.
    fn send(&self, log: LogUuid, group: &GroupKey, append: &mut dyn FnMut(u64));
}

#[deny(clippy::missing_trait_methods)]
impl<O: Observer + ?Sized> Observer for Arc<O> {
    fn observe(&self, event: &Observed<'_>) {
        (**self).observe(event);
    }
    fn asking(&self) -> Asked {
        (**self).asking()
    }
    fn send(&self, log: LogUuid, group: &GroupKey, append: &mut dyn FnMut(u64)) {
        (**self).send(log, group, append);
    }
}

/// A token for the start of a store request; see [`Observer::asking`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Asked(pub u64);

/// The header in which an observed producer stores the number from [`Observer::send`], in decimal.
pub const NUMBER_HEADER: &str = "procession-number";

/// The position and group of a record in an [`Observed`] event.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Spot<'a> {
    /// The log.
    pub log: LogUuid,
    /// The partition.
    pub partition: Partition,
    /// The offset.
    pub offset: Offset,
    /// The group; `None` for a record that is not ordered relative to any other.
    pub group: Option<&'a GroupKey>,
}

/// A subscription's claim on a partition in an [`Observed`] event.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Holding<'a> {
    /// The subscription.
    pub subscription: &'a str,
    /// The log.
    pub log: LogUuid,
    /// The partition.
    pub partition: Partition,
    /// The epoch.
    pub epoch: Epoch,
}

/// How a send ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SendEnd {
    /// The record was stored.
    Stored,
    /// The record was not stored.
    Refused,
    /// The outcome is unknown, or the send's future was dropped.
    Unknown,
}

/// How a turn ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TurnEnd {
    /// The record is done.
    Done,
    /// The handler returned a transient failure.
    Transient,
    /// The handler returned a failure that is not retried.
    Permanent,
    /// The handler panicked.
    Panicked,
    /// The turn timed out and was cancelled. Counts as an attempt.
    TimedOut,
    /// The turn was cancelled. Does not count as an attempt.
    Cancelled,
    /// The delivery was dropped unacknowledged.
    Released,
    /// The handler [postponed](crate::Failure::postpone) the record. Does not count as an attempt.
    Postponed,
}

/// How a commit ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CommitEnd {
    /// The progress is durable.
    Done,
    /// A newer epoch owns the partition.
    Refused,
    /// The outcome is unknown.
    Unknown,
}

/// An event that is reported to an [`Observer`].
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Observed<'a> {
    /// A send has completed.
    Sent {
        /// The log.
        log: LogUuid,
        /// The group.
        group: &'a GroupKey,
        /// The number from [`Observer::send`].
        number: u64,
        /// The outcome.
        end: SendEnd,
    },
    /// A record is in the log: a producer received its receipt, or a member read it. May be
    /// reported more than once.
    Stored {
        /// The record.
        spot: Spot<'a>,
        /// The number from [`Observer::send`], if the producer was observed.
        number: Option<u64>,
    },
    /// The member has claimed a partition.
    Owned {
        /// The new claim.
        holding: Holding<'a>,
        /// The start of the claim request.
        asked: Asked,
    },
    /// The member no longer owns a partition.
    Dropped {
        /// The claim that ended.
        holding: Holding<'a>,
        /// Whether all its turns have ended, or were [handed over](Self::HandedOver).
        drained: bool,
    },
    /// The claim's open turns keep running after it is [dropped](Self::Dropped), and later owners
    /// hold back their groups; see [`hand_over_after`](crate::ConsumerBuilder::hand_over_after).
    /// Only this member reports their [end](Self::Ended), under this claim.
    HandedOver {
        /// The claim.
        holding: Holding<'a>,
    },
    /// The lease of turns that were handed over has expired, so their groups may run again. Each
    /// member that notices it reports it.
    HandoverExpired {
        /// The claim that handed them over, which is usually another member's.
        holding: Holding<'a>,
    },
    /// A record's turn starts. The records of a batch are reported in sequence: each begins after
    /// the previous one has ended.
    Began {
        /// The claim.
        holding: Holding<'a>,
        /// The record.
        spot: Spot<'a>,
        /// The attempt, from 1.
        attempt: u32,
    },
    /// A record's turn has ended.
    Ended {
        /// The claim.
        holding: Holding<'a>,
        /// The record.
        spot: Spot<'a>,
        /// The attempt, as in [`Began`](Self::Began).
        attempt: u32,
        /// The outcome.
        end: TurnEnd,
    },
    /// A record was skipped: it is terminal without a successful turn.
    Skipped {
        /// The claim.
        holding: Holding<'a>,
        /// The record.
        spot: Spot<'a>,
        /// A short reason.
        why: &'a str,
    },
    /// A failed record, or a successor of one, is durable in a dead-letter or park log.
    Removed {
        /// The claim.
        holding: Holding<'a>,
        /// The record.
        spot: Spot<'a>,
        /// The effect on its group.
        kind: LetterKind,
        /// A short reason.
        why: &'a str,
    },
    /// A removed record is being redriven. Its turn follows.
    Returned {
        /// The claim.
        holding: Holding<'a>,
        /// The record.
        spot: Spot<'a>,
    },
    /// A commit has completed.
    Committed {
        /// The claim.
        holding: Holding<'a>,
        /// The progress that was sent to the store.
        progress: &'a Progress,
        /// The outcome.
        end: CommitEnd,
        /// The start of the commit request.
        asked: Asked,
    },
    /// Progress was moved deliberately: to the start position of a new subscription, or past
    /// records that were deleted from the log.
    Moved {
        /// The claim.
        holding: Holding<'a>,
        /// The new position. Records below it are skipped.
        to: Offset,
    },
}

/// An optional observer. Without the `record` feature it is always absent, and the calls compile
/// away.
#[derive(Clone, Default)]
pub(crate) struct Observing {
    #[cfg(feature = "record")]
    observer: Option<Arc<dyn Observer>>,
}

impl Observing {
    #[cfg(feature = "record")]
    pub(crate) fn by(observer: impl Observer + 'static) -> Self {
        Self { observer: Some(Arc::new(observer)) }
    }

    #[cfg(feature = "record")]
    #[inline]
    pub(crate) fn get(&self) -> Option<&dyn Observer> {
        self.observer.as_deref()
    }

    #[cfg(not(feature = "record"))]
    #[inline]
    #[expect(clippy::unused_self, reason = "the variant with the feature uses `self`")]
    pub(crate) const fn get(&self) -> Option<&dyn Observer> {
        None
    }
}

impl fmt::Debug for Observing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.get().is_some() { "Observing" } else { "Observing(none)" })
    }
}

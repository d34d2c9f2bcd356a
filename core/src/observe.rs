//! The observer's seam: told of everything that bears on order, at the moment that counts.

use std::fmt;
use std::sync::Arc;

use crate::types::LetterKind;
use crate::types::{Epoch, GroupKey, LogUuid, Offset, Partition, Progress};

/// Is told what producers and members do, so that somebody else can judge the order of it.
///
/// Nothing observes unless it was asked for, with the feature `record`: `ConsumerBuilder::observer`,
/// `ProducerBuilder::observer`. The recorder of `procession-ordercheck` is one, and writes histories
/// that its checker reads.
///
/// # Ordering
/// Each call comes at the moment that its event says: a beginning before the handler is called, an
/// end before anything can follow from it, stored records before the first of them can begin. So
/// whoever numbers the calls of all members of a process has one true order of events.
///
/// # For implementors
/// - most calls come under the member's short lock: be quick, never block, never call into the
///   consumer or producer
/// - one observer is one member: it knows by itself whose events it sees
/// - a panic ends the run that is observed
pub trait Observer: Send + Sync {
    /// Something has happened.
    fn observe(&self, event: &Observed<'_>);

    /// Called before something whose answer takes a while (a claim, a commit) is asked of a store.
    /// The mark comes back with the answer: what was observed between the two may have come first.
    fn asking(&self) -> Asked;

    /// A record of this group is about to be appended: calls `append` once, with the number of the
    /// record in the group, counted from 0 in the order of these calls. Two records of one group are
    /// never inside this call at one time.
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

/// When something was asked; see [`Observer::asking`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Asked(pub u64);

/// The header that carries a record's number of [`Observer::send`], in decimal digits, while its
/// producer is observed.
pub const NUMBER_HEADER: &str = "procession-number";

/// A record, as an observer sees it.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Spot<'a> {
    /// The log.
    pub log: LogUuid,
    /// The partition.
    pub partition: Partition,
    /// The offset.
    pub offset: Offset,
    /// The unit of order; `None` for a record that has no order with any other.
    pub group: Option<&'a GroupKey>,
}

/// A partition of a log, as a subscription sees it, under one epoch.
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
    /// Stored.
    Stored,
    /// Certainly not stored.
    Refused,
    /// Nobody knows, or nobody waited to hear.
    Unknown,
}

/// How a turn ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TurnEnd {
    /// The record is done.
    Done,
    /// It failed and may pass.
    Transient,
    /// It failed and will not pass.
    Permanent,
    /// The handler panicked.
    Panicked,
    /// It ran for too long and was dropped where it stood: an attempt.
    TimedOut,
    /// It was dropped where it stood; no attempt.
    Cancelled,
    /// The delivery was dropped without a verdict.
    Released,
}

/// How a commit ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CommitEnd {
    /// Durable.
    Done,
    /// A newer epoch has the partition.
    Refused,
    /// Nobody knows.
    Unknown,
}

/// What an observer is told.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Observed<'a> {
    /// A send has its outcome.
    Sent {
        /// Into which log.
        log: LogUuid,
        /// Of which group.
        group: &'a GroupKey,
        /// Its number of [`Observer::send`].
        number: u64,
        /// How it ended.
        end: SendEnd,
    },
    /// The log has this record: a producer has the receipt, or a member has read it. Comes more than
    /// once for a record.
    Stored {
        /// Where.
        spot: Spot<'a>,
        /// Its number of [`Observer::send`], if its producer was observed.
        number: Option<u64>,
    },
    /// The member owns a partition.
    Owned {
        /// What, from which epoch on.
        holding: Holding<'a>,
        /// From when the store was asked.
        asked: Asked,
    },
    /// It owns it no longer.
    Dropped {
        /// What.
        holding: Holding<'a>,
        /// No turn of it is running, and none will.
        drained: bool,
    },
    /// A record's turn starts. The records of a batch come one after the other: the next begins
    /// when the one before has ended.
    Began {
        /// Under which claim.
        holding: Holding<'a>,
        /// Which record.
        spot: Spot<'a>,
        /// From 1.
        attempt: u32,
    },
    /// A record's turn has ended.
    Ended {
        /// Under which claim.
        holding: Holding<'a>,
        /// Which record.
        spot: Spot<'a>,
        /// As it began.
        attempt: u32,
        /// How.
        end: TurnEnd,
    },
    /// A record is terminal although nobody ran it.
    Skipped {
        /// Under which claim.
        holding: Holding<'a>,
        /// Which record.
        spot: Spot<'a>,
        /// In a word or two.
        why: &'a str,
    },
    /// A record that failed for good, or follows one, lies durably in a dead-letter or park log.
    Removed {
        /// Under which claim.
        holding: Holding<'a>,
        /// Which record.
        spot: Spot<'a>,
        /// What becomes of its group.
        kind: LetterKind,
        /// In a word or two.
        why: &'a str,
    },
    /// Such a record comes back: its turn follows.
    Returned {
        /// Under which claim.
        holding: Holding<'a>,
        /// Which record.
        spot: Spot<'a>,
    },
    /// A commit has its answer.
    Committed {
        /// Of what.
        holding: Holding<'a>,
        /// What was to be made durable.
        progress: &'a Progress,
        /// How it ended.
        end: CommitEnd,
        /// From when the store was asked.
        asked: Asked,
    },
    /// Progress was moved on purpose: a new subscription starts here, or goes on here since what lay
    /// below is gone from the log.
    Moved {
        /// Whose.
        holding: Holding<'a>,
        /// What lies below is left out.
        to: Offset,
    },
}

/// Who observes, if anybody does. Without the feature nobody can, and what asks is compiled away.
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
    #[expect(clippy::unused_self, reason = "with the feature it looks at itself")]
    pub(crate) const fn get(&self) -> Option<&dyn Observer> {
        None
    }
}

impl fmt::Debug for Observing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.get().is_some() { "Observing" } else { "Observing(nobody)" })
    }
}

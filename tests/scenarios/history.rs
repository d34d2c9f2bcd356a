//! What the callers and the handler saw, in one order.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use procession::{ErrorKind, Offset, Partition};

use crate::scenario::{Command, Id, Key, Keys};

pub(crate) type Member = usize;
pub(crate) type Place = (Partition, Offset);
/// Each partition's new position and its end, as a seek reported them.
pub(crate) type Replays = BTreeMap<Partition, Range<Offset>>;
/// Which payload a record has: 0 for the one that was sent.
pub(crate) type Version = usize;

#[derive(Clone, Debug)]
pub(crate) enum Event {
    Sent(Id, Key),
    Receipt(Id, Place),
    Began {
        member: Member,
        records: Vec<(Id, Version)>,
        redriven: bool,
    },
    Ended {
        key: Key,
        done: Vec<Id>,
        rejected: Option<Id>,
    },
    /// `park_when_full` reported that it parks this record and its successors.
    ParkedWhenFull(Place),
    /// A warning said that this record was not redriven, because another member has its key or a seek has passed it.
    RedriveRefused(Place),
    /// A warning said that a partition's uncommitted records run again.
    Reclaimed,
    /// A transaction has failed. If it was that of a handoff, the next owner repeats its records.
    Aborted,
    /// A member has found the lease of a handover expired, so a result may be lost.
    Expired,
    /// A member's call to the stored controls has failed, or is delayed.
    #[expect(dead_code, reason = "it is printed with the history")]
    Troubled(Member, &'static str),
    /// A member's write of a handover's entry is stored.
    #[expect(dead_code, reason = "it is printed with the history")]
    Entry(Member, String, Option<String>),
    Started(Member),
    Crashed(Member),
    Stopped(Member, Result<(), (ErrorKind, String)>),
    Paused(Member, Option<Key>),
    Resumed(Member, Option<Key>),
    /// From now on, a stored pause holds for this member, or for all that start later.
    StoredPause(Option<Member>, Key),
    StoredResume(Key),
    Called(#[expect(dead_code, reason = "it is printed with the history")] Command),
    Returned(Reply),
    /// A call failed that has no reason to.
    Failed(String),
}

/// The answer to a command. Its letters are those that were listed just before it.
#[derive(Clone, Debug)]
pub(crate) enum Reply {
    /// The error; empty if there was nothing to act on.
    Refused(String),
    Discarded {
        keys: Keys,
        letters: Vec<Listed>,
        count: u64,
    },
    Redriven(Vec<Listed>),
    Released(Key, Vec<Listed>),
    LetterSkipped(Listed),
    Superseded(Listed, Version),
    Unblocked(Key),
    Skipped {
        id: Id,
        was_finished: bool,
    },
    /// `letters` and the records that retention has `kept` are read just after the seek.
    Moved {
        to: Replays,
        letters: Vec<Listed>,
        kept: Option<BTreeSet<Id>>,
    },
    /// A live seek or skip may have taken effect, so the rest of the history cannot be judged.
    Unknown,
    Resized,
    Trimmed,
    /// A control was stored.
    Stored,
}

/// An entry of `Letters::show_all`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Listed {
    pub(crate) id: Id,
    pub(crate) key: Key,
    pub(crate) version: Version,
    pub(crate) skipped: bool,
    /// A redrive of its key was requested and had not completed, or its key was parked too late to tell.
    pub(crate) redriving: bool,
    /// Its place in the dead-letter log.
    pub(crate) place: Place,
}

/// A broken promise. Shrinking keeps the rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Fault {
    pub(crate) rule: &'static str,
    pub(crate) detail: String,
}

impl Fault {
    pub(crate) fn new(rule: &'static str, detail: impl Into<String>) -> Self {
        Self { rule, detail: detail.into() }
    }
}

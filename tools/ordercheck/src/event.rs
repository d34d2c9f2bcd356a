//! The events of a history.

/// A group's key. A string and its bytes in hex are the same group.
pub type Group = Vec<u8>;

/// A record's position and group, as one subscription sees it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Place<T = String, G = Group> {
    /// The subscription (`s`).
    pub sub: T,
    /// The partition (`p`).
    pub partition: i64,
    /// The offset (`o`).
    pub offset: i64,
    /// The group (`g`).
    pub group: G,
}

/// A member and the epoch of its claim.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Owner<T = String> {
    /// The member (`m`).
    pub member: T,
    /// The epoch (`ep`).
    pub epoch: i64,
}

/// The result of a send, as the producer saw it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sent {
    /// Acknowledged.
    Ok,
    /// Refused.
    Fail,
    /// The outcome is unknown.
    Unknown,
}

/// How a turn ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The record is done.
    Ok,
    /// The turn did not succeed and may be retried. Holds the verdict's name in the history.
    NotOk(&'static str),
}

impl Verdict {
    /// The verdict of that name in a history.
    pub(crate) fn named(name: &str) -> Option<Self> {
        const NOT_OK: [&str; 6] =
            ["transient", "permanent", "panic", "timeout", "cancelled", "released"];
        if name == "ok" {
            return Some(Self::Ok);
        }
        NOT_OK.into_iter().find(|word| *word == name).map(Self::NotOk)
    }
}

/// What a sink did with an effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Applied {
    /// The effect was applied.
    Applied,
    /// The effect had already been applied.
    Duplicate,
    /// The effect was rejected because its epoch was stale.
    Fenced,
}

/// The result of a commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Committed {
    /// Durable.
    Ok,
    /// Rejected.
    Refused,
    /// The outcome is unknown.
    Unknown,
}

/// How a record became terminal without succeeding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Parting {
    /// `skip`.
    Skip,
    /// `dead`.
    Dead,
    /// `park`, scope `record`.
    ParkRecord,
    /// `park`, scope `group`.
    ParkGroup,
}

/// The field `handover` of a `drop`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Handover {
    /// The claim's open turns keep running, and later owners must wait for them.
    Running,
    /// The lease of that epoch's turns has ended. Any member may write this.
    Expired,
}

/// One event of a history.
///
/// The type parameters allow strings and keys to be owned (the default) or borrowed from the line.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the fields are those of the format, spelled out")]
pub enum Event<T = String, G = Group> {
    /// A producer's view of one send.
    Send { group: G, seq: i64, result: Sent },
    /// The log holds a record.
    Stored { partition: i64, offset: i64, group: G, seq: Option<i64> },
    /// A member owns a partition.
    Own { sub: T, partition: i64, owner: Owner<T> },
    /// A member releases or loses a partition.
    Drop { sub: T, partition: i64, owner: Owner<T>, drained: bool },
    /// A turn starts.
    Begin { place: Place<T, G>, attempt: i64, owner: Owner<T> },
    /// A turn ends.
    End { place: Place<T, G>, attempt: i64, owner: Owner<T>, verdict: Verdict },
    /// A sink's result for an effect.
    Effect { place: Place<T, G>, seq: Option<i64>, owner: Owner<T>, result: Applied },
    /// A record is skipped, dead-lettered or parked.
    Part { place: Place<T, G>, parting: Parting, why: T },
    /// A dead-lettered or parked record is redriven.
    Redrive { place: Place<T, G> },
    /// Progress: the next offset, and what is finished above it.
    Commit {
        sub: T,
        partition: i64,
        next: i64,
        done: Vec<(i64, i64)>,
        owner: Owner<T>,
        result: Committed,
    },
    /// Progress is reset deliberately.
    Reset { sub: T, partition: i64, offset: i64 },
    /// The group is written to a partition from now on.
    Route { group: G, partition: i64, epoch: i64 },
    /// All records stored before this routing epoch are terminal.
    Barrier { group: G, epoch: i64 },
    /// A member crashes.
    Crash { member: T },
    /// A member is paused.
    Pause { member: T },
    /// A paused member resumes.
    Resume { member: T },
    /// Records below this offset are deleted.
    Trim { partition: i64, offset: i64 },
    /// The run is over.
    Finish,
}

/// An event that borrows its strings and keys.
pub(crate) type Seen<'a> = Event<&'a str, &'a [u8]>;

impl Event {
    /// The same event, borrowed.
    pub(crate) fn seen(&self) -> Seen<'_> {
        match self {
            Self::Send { group, seq, result } => Event::Send { group, seq: *seq, result: *result },
            Self::Stored { partition, offset, group, seq } => {
                Event::Stored { partition: *partition, offset: *offset, group, seq: *seq }
            }
            Self::Own { sub, partition, owner } => {
                Event::Own { sub, partition: *partition, owner: owner.seen() }
            }
            Self::Drop { sub, partition, owner, drained } => {
                Event::Drop { sub, partition: *partition, owner: owner.seen(), drained: *drained }
            }
            Self::Begin { place, attempt, owner } => {
                Event::Begin { place: place.seen(), attempt: *attempt, owner: owner.seen() }
            }
            Self::End { place, attempt, owner, verdict } => Event::End {
                place: place.seen(),
                attempt: *attempt,
                owner: owner.seen(),
                verdict: *verdict,
            },
            Self::Effect { place, seq, owner, result } => Event::Effect {
                place: place.seen(),
                seq: *seq,
                owner: owner.seen(),
                result: *result,
            },
            Self::Part { place, parting, why } => {
                Event::Part { place: place.seen(), parting: *parting, why }
            }
            Self::Redrive { place } => Event::Redrive { place: place.seen() },
            Self::Commit { sub, partition, next, done, owner, result } => Event::Commit {
                sub,
                partition: *partition,
                next: *next,
                done: done.clone(),
                owner: owner.seen(),
                result: *result,
            },
            Self::Reset { sub, partition, offset } => {
                Event::Reset { sub, partition: *partition, offset: *offset }
            }
            Self::Route { group, partition, epoch } => {
                Event::Route { group, partition: *partition, epoch: *epoch }
            }
            Self::Barrier { group, epoch } => Event::Barrier { group, epoch: *epoch },
            Self::Crash { member } => Event::Crash { member },
            Self::Pause { member } => Event::Pause { member },
            Self::Resume { member } => Event::Resume { member },
            Self::Trim { partition, offset } => {
                Event::Trim { partition: *partition, offset: *offset }
            }
            Self::Finish => Event::Finish,
        }
    }
}

impl Place {
    fn seen(&self) -> Place<&str, &[u8]> {
        Place { sub: &self.sub, partition: self.partition, offset: self.offset, group: &self.group }
    }
}

impl Owner {
    fn seen(&self) -> Owner<&str> {
        Owner { member: &self.member, epoch: self.epoch }
    }
}

//! One execution of the handler.

use std::fmt;
use std::num::NonZeroU32;

use crate::types::{
    Claim, Epoch, GroupKey, Headers, LogUuid, Offset, OneOrMany, OneOrManyIntoIter, PartitionId,
    RecordId, Sequence, Stored,
};

/// What a chain is keyed by: a group inside a partition of a log. Identity is the key's bytes,
/// never a hash. Under another declared [`Order`](crate::Order) than per group, a scope names what
/// is said there.
///
/// A record with an absent key has no group; its scope is the partition's absent key
/// ([`AbsentKey::Serial`](crate::AbsentKey)) or it has none at all ([`AbsentKey::Spread`](crate::AbsentKey)).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Scope {
    /// Where.
    pub partition: PartitionId,
    /// Which group; `None` for records without a key.
    pub key: Option<GroupKey>,
}

impl Scope {
    /// The group `key` in `partition`.
    pub fn new(partition: PartitionId, key: impl Into<GroupKey>) -> Self {
        Self { partition, key: Some(key.into()) }
    }
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.key {
            Some(key) => write!(f, "\"{key}\" in partition {}", self.partition),
            None => write!(f, "(no key) in partition {}", self.partition),
        }
    }
}

/// Names an open turn. Generational: the id of a turn that has ended is never mistaken for a
/// later one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TurnId {
    /// A place in the executor, used again. Below 2^31: the consumer has higher ones of its own.
    pub index: u32,
    /// How often the place was used before.
    pub generation: u32,
}

/// One execution of the handler for the head record of a group, or its next few.
///
/// The default executor gives one record a turn unless it was told
/// [otherwise](crate::ChainsOptions::batch), so a handler that looks at [`record`](Self::record)
/// alone misses nothing.
#[derive(Clone, Debug)]
pub struct Turn {
    id: TurnId,
    claim: Claim,
    attempt: NonZeroU32,
    log: LogUuid,
    records: OneOrMany<Stored>,
}

impl Turn {
    /// For executors. `records` must not be empty.
    #[must_use]
    pub const fn new(
        id: TurnId,
        claim: Claim,
        attempt: NonZeroU32,
        records: OneOrMany<Stored>,
    ) -> Self {
        Self { id, claim, attempt, log: LogUuid::from_u128(0), records }
    }

    /// Sets the log that [`record_id`](Self::record_id) names, which is zero in a new turn. The consumer
    /// does this before a handler sees the turn; call it when you build turns yourself, as in a test.
    pub const fn set_log(&mut self, log: LogUuid) {
        self.log = log;
    }

    /// The same turn with its head record alone: the others run again when it has ended.
    #[must_use]
    pub(crate) fn into_head(self) -> Self {
        match self.records {
            OneOrMany::One(_) => self,
            OneOrMany::Many(ref many) => Self { records: many[0].clone().into(), ..self },
        }
    }

    /// Its name while it is open.
    #[must_use]
    pub const fn id(&self) -> TurnId {
        self.id
    }

    /// The right under which it runs.
    #[must_use]
    pub const fn claim(&self) -> Claim {
        self.claim
    }

    /// Where its records come from.
    #[must_use]
    pub const fn partition(&self) -> PartitionId {
        self.claim.partition
    }

    /// The ownership generation: hand it to a fencing sink with every effect.
    #[must_use]
    pub const fn epoch(&self) -> Epoch {
        self.claim.epoch
    }

    /// The group of the head record; `None` for a record without a key.
    #[must_use]
    pub fn group(&self) -> Option<&GroupKey> {
        self.record().key()
    }

    /// Which attempt this is, from 1. A turn that was cancelled or released does not count.
    #[must_use]
    pub const fn attempt(&self) -> u32 {
        self.attempt.get()
    }

    /// Whether its record comes back from a dead-letter or park log, for the first time or again after a
    /// failure. Progress has passed such a record long ago: whoever asks a table of finished offsets
    /// whether it is new is told that it is not.
    #[must_use]
    pub const fn is_redriven(&self) -> bool {
        self.id.index >= Self::REDRIVEN
    }

    /// Turns of what comes back have ids of their own.
    pub(crate) const REDRIVEN: u32 = 1 << 31;

    /// The head record.
    ///
    /// # Panics
    /// If an executor made a turn without records, which is a bug there.
    #[must_use]
    pub fn record(&self) -> &Stored {
        &self.records.as_slice()[0]
    }

    /// The head record's identity: the key for idempotent effects.
    #[must_use]
    pub fn record_id(&self) -> RecordId {
        RecordId::new(self.log, self.partition().partition, self.offset())
    }

    /// The identity of each of the [`records`](Self::records), in the same order.
    pub fn record_ids(&self) -> impl ExactSizeIterator<Item = RecordId> + '_ {
        let partition = self.partition().partition;
        self.records().iter().map(move |stored| RecordId::new(self.log, partition, stored.offset))
    }

    /// The head record's position in its partition. A recreated log reuses offsets, so deduplicate by
    /// [`record_id`](Self::record_id).
    #[must_use]
    pub fn offset(&self) -> Offset {
        self.record().offset
    }

    /// The head record's number in its group, if the log assigns one. Like an offset, it starts
    /// again in a recreated log.
    #[must_use]
    pub fn sequence(&self) -> Option<Sequence> {
        self.record().sequence
    }

    /// The head record's payload, empty for a tombstone (see
    /// [`Record::payload`](crate::Record::payload) to tell the two apart).
    #[must_use]
    pub fn payload(&self) -> &[u8] {
        self.record().payload()
    }

    /// The head record's headers.
    #[must_use]
    pub fn headers(&self) -> &Headers {
        self.record().headers()
    }

    /// All its records: consecutive ones of one scope, each with its own offset. Their keys are
    /// equal, unless the declared [`Order`](crate::Order) is per partition.
    #[must_use]
    pub const fn records(&self) -> &[Stored] {
        self.records.as_slice()
    }

    /// The same records, each as a turn of its own.
    pub(crate) fn singly(self) -> Singly {
        let Self { id, claim, attempt, log, records } = self;
        Singly { id, claim, attempt, log, records: records.into_iter() }
    }
}

/// See [`Turn::singly`].
#[derive(Debug)]
pub(crate) struct Singly {
    id: TurnId,
    claim: Claim,
    attempt: NonZeroU32,
    log: LogUuid,
    records: OneOrManyIntoIter<Stored>,
}

impl Iterator for Singly {
    type Item = Turn;

    fn next(&mut self) -> Option<Turn> {
        let record = self.records.next()?;
        // Only the head was ever tried before.
        let attempt = std::mem::replace(&mut self.attempt, NonZeroU32::MIN);
        let Self { id, claim, log, .. } = *self;
        Some(Turn { id, claim, attempt, log, records: OneOrMany::One(record) })
    }
}

//! Turns, their ids and their scopes.

use std::fmt;
use std::num::{NonZeroU32, NonZeroU64};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use crate::failure::Failure;
use crate::ids::FencingToken;
use crate::output::{Emitter, Output, not_declared};
use crate::types::{
    Claim, Epoch, GroupKey, Headers, KnownName, LogId, LogUuid, Offset, OneOrMany,
    OneOrManyIntoIter, Partition, PartitionId, Record, RecordId, RoutingEpoch, Sequence, Stored,
    Timestamp,
};
use crate::{Error, ErrorKind};

/// The unit of ordering: a group within a partition of a log. Keys are compared by their bytes,
/// never by a hash. [`Order`](crate::Order) describes what a scope refers to in the other ordering
/// modes.
///
/// Records without a key share the scope with key `None` under
/// [`AbsentKey::Serial`](crate::AbsentKey::Serial). Under
/// [`AbsentKey::Spread`](crate::AbsentKey::Spread), no `Scope` refers to them.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Scope {
    /// The log and partition.
    pub partition: PartitionId,
    /// The group's key; `None` for records without a key.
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

/// Identifies an open turn. The generation distinguishes it from earlier turns with the same index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TurnId {
    /// A reusable slot in the executor. Must be below 2^31: the consumer reserves higher values for
    /// redrives.
    pub index: u32,
    /// How many times the slot was used before.
    pub generation: u32,
}

/// One handler invocation: the next record of a group, or its next few records.
///
/// A *group* is the records of one key, not a Kafka consumer group. The key is [`turn.key()`](Self::key), and the
/// value is [`turn.payload()`](Self::payload):
///
/// ```
/// # fn f(turn: procession_core::Turn) {
/// if let Some(key) = turn.key() {
///     println!("{key}: {} bytes at offset {}", turn.payload().len(), turn.offset());
/// }
/// # }
/// ```
///
/// A turn has one record unless [batching](crate::ChainsOptions::batch) is enabled. Accessors such
/// as [`record`](Self::record) and [`payload`](Self::payload) refer to the first record, the
/// *head*; a batch handler uses [`records`](Self::records). A success finishes only what the handler has
/// read: the head, or all records once it has asked for them. The others run next.
///
/// To call a handler in a unit test, make a turn with [`Turn::from(record)`](Self::from).
#[derive(Clone, Debug)]
pub struct Turn {
    id: TurnId,
    claim: Claim,
    attempt: NonZeroU32,
    log: LogUuid,
    lease: Option<NonZeroU64>,
    /// Set if the consumer has outputs.
    emitter: Option<Arc<Emitter>>,
    /// Whether the handler has asked for the records behind the head. Clones share it. `None` if nothing watches.
    is_rest_read: Option<Arc<AtomicBool>>,
    records: OneOrMany<Stored>,
}

impl TurnId {
    /// Whether this turn redrives a dead letter.
    pub(crate) const fn is_redrive(self) -> bool {
        self.index >= Turn::REDRIVEN
    }
}

impl Turn {
    /// Creates a turn, for executors and for tests that need more than [`Turn::from(record)`](Self::from). `records`
    /// must not be empty.
    #[must_use]
    pub const fn new(
        id: TurnId,
        claim: Claim,
        attempt: NonZeroU32,
        records: OneOrMany<Stored>,
    ) -> Self {
        Self {
            id,
            claim,
            attempt,
            log: LogUuid::from_u128(0),
            lease: None,
            emitter: None,
            is_rest_read: None,
            records,
        }
    }

    /// Sets the log that [`record_id`](Self::record_id) names, which is zero in a new turn. The consumer
    /// does this before a handler sees the turn; call it when you build turns yourself, as in a test.
    pub const fn set_log(&mut self, log: LogUuid) {
        self.log = log;
    }

    crate::internal! {
        /// Sets the serial number of the [`fencing_token`](Self::fencing_token), for lease servers and tests.
        pub const fn set_lease(&mut self, serial: Option<NonZeroU64>) {
            self.lease = serial;
        }
    }

    pub(crate) fn set_emitter(&mut self, emitter: Arc<Emitter>) {
        self.emitter = Some(emitter);
    }

    /// Counts the records behind the head as unread from now on. Call it just before the handler gets the turn.
    #[inline]
    pub(crate) fn watch_reads(&mut self) {
        if self.record_count() > 1 {
            self.is_rest_read.get_or_insert_default().store(false, Relaxed);
        }
    }

    /// The state of [`watch_reads`](Self::watch_reads), for whoever judges the turn after it is gone.
    #[inline]
    pub(crate) fn reads(&self) -> Reads {
        Reads(self.is_rest_read.clone())
    }

    /// The records, for the consumer's own use. This does not count as reading them.
    #[inline]
    pub(crate) const fn peek_records(&self) -> &[Stored] {
        self.records.as_slice()
    }

    /// The turns for a handler that must get through all records: this one, and then each further record alone, if the
    /// handler has read only the head. Take the next when the previous one has succeeded.
    #[cfg(feature = "_internal")]
    #[doc(hidden)]
    pub fn until_read(mut self) -> impl Iterator<Item = Self> {
        self.watch_reads();
        let (reads, batch) = (self.reads(), (self.record_count() > 1).then(|| self.clone()));
        let unread = batch.into_iter().filter(move |_| reads.is_only_head());
        std::iter::once(self).chain(unread.flat_map(|batch| batch.singly().skip(1)))
    }

    /// Keeps only the head record. The others run again after the turn ends.
    #[must_use]
    pub(crate) fn into_head(self) -> Self {
        match self.records {
            OneOrMany::One(_) => self,
            OneOrMany::Many(ref many) => Self { records: many[0].clone().into(), ..self },
        }
    }

    /// Keeps only the key and the position of the head, for a turn that will not run. It then shares no buffer.
    #[must_use]
    pub(crate) fn without_payloads(self) -> Self {
        let record =
            Record::from_parts(self.group().map(GroupKey::detached), None, Headers::EMPTY, None);
        Self { records: Stored { record, ..*self.record() }.into(), ..self }
    }

    /// Keeps only the first `count` records, at least one. The others run again after the turn ends.
    #[must_use]
    pub(crate) fn into_first(mut self, count: usize) -> Self {
        if let OneOrMany::Many(many) = &mut self.records {
            many.truncate(count);
        }
        self
    }

    /// A turn with the same id and the records at these positions, at least one.
    pub(crate) fn select(&self, positions: &[u32]) -> Self {
        let record = |position: &u32| self.records()[*position as usize].clone();
        let records = match positions {
            [one] => OneOrMany::One(record(one)),
            _ => OneOrMany::Many(positions.iter().map(record).collect()),
        };
        Self { records, emitter: self.emitter.clone(), is_rest_read: None, ..*self }
    }

    /// The partition and group of the turn.
    pub(crate) fn scope(&self) -> Scope {
        Scope { partition: self.partition(), key: self.group().cloned() }
    }

    /// The turn's id, unique among open turns.
    #[must_use]
    pub const fn id(&self) -> TurnId {
        self.id
    }

    /// The claim under which the turn runs.
    #[must_use]
    pub const fn claim(&self) -> Claim {
        self.claim
    }

    /// The log and partition of its records.
    #[must_use]
    pub const fn partition(&self) -> PartitionId {
        self.claim.partition
    }

    /// The [name](crate::LogInfo::name) of the log that its records come from, such as the Kafka topic. It is looked
    /// up by this call, so turns that do not ask pay nothing.
    ///
    /// It is empty if no consumer of this process has read that log, as in a worker process.
    #[must_use]
    #[doc(alias = "topic")]
    pub fn log_name(&self) -> Arc<str> {
        KnownName::of(self.log)
    }

    /// The claim's epoch. Pass it with every write to a sink that fences older owners.
    ///
    /// With [`hand_over_after`](crate::ConsumerBuilder::hand_over_after), the sink must compare epochs per key, because
    /// a turn can end after other keys of its partition have run in a newer epoch.
    #[must_use]
    pub const fn epoch(&self) -> Epoch {
        self.claim.epoch
    }

    /// The token of the lease under which a worker process runs this turn. `None` in the consumer's own process, and
    /// for records that run in any order.
    #[must_use]
    pub fn fencing_token(&self) -> Option<FencingToken> {
        self.lease.map(|serial| FencingToken { epoch: self.epoch(), serial })
    }

    /// The head record's key; `None` for a record without one. It can be printed, and compared with a string.
    /// [`as_ref`](GroupKey::as_ref) gives the bytes, as rdkafka's `key` does.
    ///
    /// **With an [`ordering_key`](crate::ConsumerBuilder::ordering_key), it is the extracted key.** So it is always
    /// the key that [`Stored::key`], [`Handle`](crate::Handle), warnings and the CLI use. The producer's key is in the
    /// [original](Stored::original) record:
    ///
    /// ```
    /// # let turn = procession_core::Turn::from(procession_core::Record::new("order-7", "paid"));
    /// let bytes: Option<&[u8]> = turn.key().map(AsRef::as_ref);
    /// let sent_with = turn.record().original().key().cloned();
    /// # assert_eq!((bytes, sent_with.as_ref()), (Some(&b"order-7"[..]), turn.key()));
    /// ```
    #[must_use]
    #[inline]
    pub fn key(&self) -> Option<&GroupKey> {
        self.record().key()
    }

    /// The same as [`key`](Self::key), which names the group.
    #[must_use]
    #[inline]
    pub fn group(&self) -> Option<&GroupKey> {
        self.key()
    }

    /// The head record's timestamp, which its producer set. As in rdkafka, it is the broker's time if a Kafka topic
    /// uses `LogAppendTime`. See also [`Stored::log_time`].
    #[must_use]
    pub fn timestamp(&self) -> Timestamp {
        let stored = self.record();
        stored.record.timestamp().unwrap_or(stored.log_time)
    }

    /// The attempt number, starting at 1. Cancelled and released turns are not counted.
    #[must_use]
    pub const fn attempt(&self) -> u32 {
        self.attempt.get()
    }

    /// Whether the record is being redriven from a dead-letter or park log, including retries of a
    /// redrive.
    ///
    /// The committed progress already covers such a record, so deduplicating by committed offset
    /// would wrongly drop it.
    #[must_use]
    pub const fn is_redriven(&self) -> bool {
        self.id.is_redrive()
    }

    /// The lowest [`TurnId::index`] of a redriven turn.
    pub(crate) const REDRIVEN: u32 = 1 << 31;

    /// The head record.
    ///
    /// # Panics
    /// Panics if the turn was created without records.
    #[must_use]
    #[inline]
    pub fn record(&self) -> &Stored {
        &self.records.as_slice()[0]
    }

    /// The head record's identity. Use it together with the record's [`log_time`](Stored::log_time) as the key for
    /// idempotent effects, because a restored log reuses ids.
    #[must_use]
    pub fn record_id(&self) -> RecordId {
        RecordId::new(self.log, self.partition().partition, self.offset())
    }

    /// The identity of each of the [`records`](Self::records), in the same order. This counts as reading them.
    pub fn record_ids(&self) -> impl ExactSizeIterator<Item = RecordId> + '_ {
        let partition = self.partition().partition;
        self.records().iter().map(move |stored| RecordId::new(self.log, partition, stored.offset))
    }

    /// The head record's position in its partition. A recreated log reuses offsets, so deduplicate as
    /// [`record_id`](Self::record_id) says.
    #[must_use]
    #[inline]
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
    #[inline]
    #[doc(alias = "value")]
    pub fn payload(&self) -> &[u8] {
        self.record().payload()
    }

    /// The head record's headers.
    #[must_use]
    pub fn headers(&self) -> &Headers {
        self.record().headers()
    }

    /// All records of the turn: consecutive records of one scope, in offset order. They have the
    /// same key, except under [`Order::PerPartition`](crate::Order::PerPartition).
    ///
    /// After this call, on the turn or a clone, a success finishes all of them.
    #[must_use]
    #[inline]
    pub fn records(&self) -> &[Stored] {
        if let Some(is_rest_read) = &self.is_rest_read {
            is_rest_read.store(true, Relaxed);
        }
        self.records.as_slice()
    }

    /// The number of [`records`](Self::records). This does not count as reading them, so use it in logs and middleware.
    #[must_use]
    #[inline]
    pub const fn record_count(&self) -> usize {
        self.peek_records().len()
    }

    /// Adds a record to those that are sent to `output` if this turn succeeds. It does not wait: the consumer sends the
    /// record with its next commit, and progress does not pass this turn before the record is stored.
    ///
    /// The record gets the current time, the trace context and an [event id](crate::EVENT_ID_HEADER), unless it has its
    /// own. The id depends on the subscription, the turn's record and the number of its earlier outputs, so it is the
    /// same when the turn is repeated. A record without a key goes to the partition of the turn's key.
    ///
    /// In a batch that was read, the output belongs to all records, and a repeat has the same id only if the batch is the same. If
    /// only [part of the batch](Failure::after_first) succeeds, its records run again, one per turn. Prefer
    /// [`emit_for`](Self::emit_for) there.
    ///
    /// # Ordering
    /// The outputs of one source key are sent in the order of the calls.
    ///
    /// # Errors
    /// A permanent failure, whose source is an [`Error`]. Nothing is added.
    /// - [`TooLarge`](ErrorKind::TooLarge) if the record exceeds the log's limit, or the turn's outputs the
    ///   [budget](crate::ConsumerBuilder::budget).
    /// - [`Config`](ErrorKind::Config) if the consumer has not [declared](crate::ConsumerBuilder::output) the output,
    ///   and in a worker process.
    /// - [`Closed`](ErrorKind::Closed) if the turn has ended.
    /// - The log's error, if it refused this output when the record last ran.
    pub fn emit(&self, output: &Output, record: Record) -> Result<(), Failure> {
        let read = self.reads().count(self.record_count());
        self.emit_of(&self.peek_records()[..read], output, record)
    }

    /// Like [`emit`](Self::emit), for an output of `source`, which is one of the turn's [`records`](Self::records). It is
    /// sent if that record succeeds, and has the same event id however the batches are cut.
    ///
    /// # Errors
    /// Those of `emit`, and [`Config`](ErrorKind::Config) if `source` is not in this turn.
    pub fn emit_for(
        &self,
        source: &Stored,
        output: &Output,
        record: Record,
    ) -> Result<(), Failure> {
        let records = self.peek_records();
        let Ok(at) = records.binary_search_by_key(&source.offset, |it| it.offset) else {
            let error = Error::new(ErrorKind::Config, "emit an output").at_offset(source.offset);
            return Err(Failure::permanent(
                error.with_hint("the source record is not in this turn"),
            ));
        };
        self.emit_of(&records[at..=at], output, record)
    }

    /// The records that this turn and its clones have emitted to `output`, until the turn ends. It is meant for a unit
    /// test:
    ///
    /// ```
    /// # use procession_core::*;
    /// # fn f(shipments: Output) -> Result<(), Failure> {
    /// let turn = Turn::from(Record::new("order-7", "paid"));
    /// turn.clone().emit(&shipments, Record::new("order-7", "requested"))?;
    /// assert_eq!(turn.emitted(&shipments)[0].payload().unwrap(), "requested");
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn emitted(&self, output: &Output) -> Vec<Record> {
        self.emitter.as_ref().map(|emitter| emitter.emitted(output)).unwrap_or_default()
    }

    fn emit_of(&self, sources: &[Stored], output: &Output, record: Record) -> Result<(), Failure> {
        let origin = (self.log, self.partition().partition);
        let emitter = self.emitter.as_ref().ok_or_else(|| not_declared(output));
        emitter.and_then(|it| it.emit(origin, sources, output, record)).map_err(Failure::permanent)
    }

    /// Splits the turn into one turn per record, which counts as reading them.
    pub(crate) fn singly(self) -> Singly {
        let Self { id, claim, attempt, log, lease, emitter, is_rest_read, records } = self;
        if let Some(is_rest_read) = is_rest_read {
            is_rest_read.store(true, Relaxed);
        }
        Singly { id, claim, attempt, log, lease, emitter, records: records.into_iter() }
    }
}

impl From<Record> for Turn {
    /// The first attempt at `record`, in partition 0, for a handler's unit test.
    ///
    /// Each such turn has a higher offset than the last, and so its own [`record_id`](Turn::record_id). Clone a turn to
    /// test a repeat. A record without a timestamp gets the Unix epoch. [`emit`](Turn::emit) sends nothing, and
    /// [`emitted`](Turn::emitted) returns its records.
    ///
    /// ```
    /// # use procession_core::{Record, Turn};
    /// let turn = Turn::from(Record::new("order-7", "paid"));
    /// assert_eq!(turn.key().unwrap(), "order-7");
    /// assert_eq!(turn.payload(), b"paid");
    /// ```
    fn from(record: Record) -> Self {
        static NEXT_OFFSET: AtomicU64 = AtomicU64::new(0);
        let log_time = record.timestamp().unwrap_or_default();
        let stored = Stored {
            offset: Offset::new(NEXT_OFFSET.fetch_add(1, Relaxed)),
            sequence: None,
            log_time,
            routing: RoutingEpoch::FIRST,
            record: record.with_timestamp(log_time),
        };
        let partition = PartitionId::new(LogId::new(0), Partition::new(0));
        let claim = Claim { partition, epoch: Epoch::FIRST };
        let id = TurnId { index: 0, generation: 0 };
        let emitter = Some(Arc::new(Emitter::without_consumer()));
        Self { emitter, ..Self::new(id, claim, NonZeroU32::MIN, stored.into()) }
    }
}

/// How much of a turn its handler has read.
#[derive(Debug)]
pub(crate) struct Reads(Option<Arc<AtomicBool>>);

impl Reads {
    /// Whether the turn is a batch of which the handler has not asked for more than the head.
    #[inline]
    pub(crate) fn is_only_head(&self) -> bool {
        self.0.as_ref().is_some_and(|is_rest_read| !is_rest_read.load(Relaxed))
    }

    /// How many of the turn's first `records` were read.
    #[inline]
    pub(crate) fn count(&self, records: usize) -> usize {
        if self.is_only_head() { 1 } else { records }
    }
}

/// See [`Turn::singly`].
#[derive(Debug)]
pub(crate) struct Singly {
    id: TurnId,
    claim: Claim,
    attempt: NonZeroU32,
    log: LogUuid,
    lease: Option<NonZeroU64>,
    emitter: Option<Arc<Emitter>>,
    records: OneOrManyIntoIter<Stored>,
}

impl Iterator for Singly {
    type Item = Turn;

    fn next(&mut self) -> Option<Turn> {
        let record = self.records.next()?;
        // Only the head can have earlier attempts.
        let attempt = std::mem::replace(&mut self.attempt, NonZeroU32::MIN);
        let Self { id, claim, log, lease, .. } = *self;
        let emitter = self.emitter.clone();
        Some(Turn {
            id,
            claim,
            attempt,
            log,
            lease,
            emitter,
            is_rest_read: None,
            records: OneOrMany::One(record),
        })
    }
}

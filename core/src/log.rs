//! The [`Log`] trait and its request and result types.

use std::fmt;
use std::future::Future;
use std::num::NonZeroU32;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use async_trait::async_trait;

pub use crate::log_info::{Durability, LogInfo};
use crate::resize::{Barrier, Growth, Resize};
use crate::runtime::BoxFuture;
use crate::store::OffsetStore;
use crate::sync::{Mutex, lock};
use crate::types::{
    Budget, Epoch, LogUuid, Offset, OneOrMany, Partition, Permit, ProducerId, Record, RoutingEpoch,
    Sequence, Stored, Timestamp,
};
use crate::{Error, ErrorKind};

/// Partitioned, append-only storage that is read by offset.
///
/// A log knows nothing about consumers or progress. It accepts batches in call order, reports an
/// outcome for each record, and serves the records that have reached [`LogInfo::delivers`]. No
/// method but [`append_blocking`](Self::append_blocking) may block its thread for long: a backend that
/// does blocking I/O needs its own thread.
///
/// **`append` is not async.** The order is fixed *at the call*, so records that one thread appends
/// in order are stored in order, however their futures are polled, joined or dropped:
///
/// ```
/// # use procession_core::{Batch, Log, Partition, Record};
/// # fn f(log: &dyn Log) {
/// // Both appends are in flight, in this order, before either future is polled.
/// let first = log.append(Batch::one(Partition::new(0), Record::new("case-7", "opened")));
/// let second = log.append(Batch::one(Partition::new(0), Record::new("case-7", "closed")));
/// # let _ = (first, second);
/// # }
/// ```
///
/// # Ordering
/// Within a partition, offsets follow the order of the calls to [`append`](Self::append), and
/// within a batch the order of its records. [`read`](Self::read) returns ascending offsets, which
/// may have gaps.
///
/// # Durability
/// A receipt states the level reached. Only records at [`LogInfo::delivers`] are returned by `read`
/// or counted by [`ends`](Self::ends). After a restart, the next offset is above every offset that
/// was ever read.
///
/// # Cancel safety
/// Dropping an [`Appending`] does not cancel the append. `read`, `ends`, `end` and `changed` have
/// no side effects and may be dropped at any time. A dropped `enlist` may have taken effect.
///
/// # For implementors
/// Run `log_suite!` from `procession-conformance`. It checks each of these rules:
/// - `appends_in_call_order_however_futures_are_polled`
/// - `a_batch_keeps_its_order_and_its_partitions`
/// - `receipts_name_the_place_and_the_level`
/// - `reads_back_every_part_of_a_record`: absent and empty keys, payloads, header values
/// - `reads_only_what_was_asked_for`: partitions, from an offset on, in ascending order
/// - `read_respects_its_budget_but_always_gives_one_record`
/// - `next_leads_to_the_end_across_gaps`
/// - `reading_at_the_end_is_empty_and_beyond_it_is_not_yet_written`
/// - `ends_answer_earliest_end_and_time`
/// - `changed_never_loses_a_wake_up`
/// - `an_unknown_partition_is_refused`: the record is returned; the rest of the batch is stored
/// - `an_oversize_record_comes_back`
/// - `sequences_count_each_group_without_gaps`: where [`LogInfo::sequences`] says so
/// - `dropping_an_append_cancels_nothing`
/// - `log_time_never_falls`
/// - `survives_a_reopen`: where the factory can reopen
/// - `a_permit_comes_home_whatever_became_of_its_batch`: drop it outside any lock, because
///   that may call `append`
/// - `a_stamped_batch_is_absorbed_or_refused`: as [`LogInfo::absorbs`] says
/// - `reading_below_the_earliest_is_trimmed`: where the factory can trim
///
/// Refuse a durability level that the log cannot reach with
/// [`Unsupported`](ErrorKind::Unsupported); never substitute a lower one. Give a record without a
/// timestamp the log's time.
///
/// # Wrappers
/// A wrapper must implement every method, including those with defaults. Put
/// `#[deny(clippy::missing_trait_methods)]` on its `impl`, because these defaults cause no error:
///
/// | Not forwarded | Effect |
/// |---|---|
/// | [`pinned`](Self::pinned) | An outbox relay can lose records in a failover of PostgreSQL |
/// | [`cleanup_policy`](Self::cleanup_policy) | Retention and compaction are neither reported nor refused |
/// | That, or [`own_store`](Self::own_store) | Retention does not wait for a subscription in another store, and finished letters never expire |
/// | [`growth`](Self::growth), [`has_barriers`](Self::has_barriers), [`barriers`](Self::barriers), [`resizes`](Self::resizes) | Keys can be reordered when the partition count changes |
/// | [`readable_partitions`](Self::readable_partitions) | After a log shrinks, its former partitions are not read |
/// | [`uncommitted`](Self::uncommitted) | Lag and seeks miss the records behind an open transaction |
/// | [`former_uuid`](Self::former_uuid) | Letters from before a Kafka topic had an id are not recognized |
/// | [`end`](Self::end), [`append_blocking`](Self::append_blocking), [`appends_without_gaps`](Self::appends_without_gaps) | Only speed |
///
/// `pinned` and `uncommitted` return views of the inner log: wrap those too. See also [`as_any`](Self::as_any).
///
/// Call the inner `append` inside your own. If another task makes that call, a consumer's outputs and dead letters are
/// not fenced against a failover of PostgreSQL.
#[async_trait]
pub trait Log: Send + Sync {
    /// The properties of the log. Must be cheap.
    fn info(&self) -> Arc<LogInfo>;

    /// When this log deletes records on its own, as far as the backend knows. Cheap.
    ///
    /// A consumer checks its dead-letter and park logs at start: it refuses compaction, and limits that may delete
    /// unfinished letters. It asks again after a read that lacks a record, so a backend whose policy can change should
    /// refresh it in such a read. The default reports no limit.
    fn cleanup_policy(&self) -> CleanupPolicy {
        CleanupPolicy::default()
    }

    /// The backend's own handle, through any wrappers. A subscription over several logs uses it to find the progress
    /// store of each. The default is `None`.
    ///
    /// A wrapper should forward it, unless it changes records: [`exactly_once`](crate::ConsumerBuilder::exactly_once)
    /// writes through this handle, and so bypasses the wrapper. It refuses an output log that has none.
    fn as_any(&self) -> Option<&dyn std::any::Any> {
        None
    }

    /// The progress store that this log's retention and seeks use, if it has one. A consumer with another store tells
    /// it so; see [`ConsumerBuilder::store`](crate::ConsumerBuilder::store). A wrapper should forward it; the default
    /// is `None`.
    fn own_store(&self) -> Option<Arc<dyn OffsetStore>> {
        None
    }

    /// A view of this log that also has the records of transactions, and those that wait behind an open one. `None`,
    /// the default, if the log has no transactions. Must be cheap.
    ///
    /// [`Position::End`] stops at the first record of the oldest open transaction. Lag, seeks and explanations use
    /// the view, because they concern every acknowledged record.
    fn uncommitted(&self) -> Option<Arc<dyn Log>> {
        None
    }

    /// The [`LogInfo::uuid`] that this log may have had before its storage was upgraded. A consumer accepts it as
    /// the name of a dead-letter log in its progress. `None` by default. Must be cheap.
    fn former_uuid(&self) -> Option<LogUuid> {
        None
    }

    /// A view whose appends fail with [`Fenced`](ErrorKind::Fenced) once the log's database has restarted or failed
    /// over, for a writer whose source may be in that database. `None`, the default, if the log cannot tell.
    ///
    /// An outbox relay appends through the view, and then deletes no row whose record a failover has lost. A wrapper
    /// must return the inner log's view inside a new wrapper, or the relay bypasses it.
    ///
    /// # Cancel safety
    /// Cancel safe: it has no side effects.
    ///
    /// # Errors
    /// If the backend cannot be queried.
    async fn pinned(&self) -> Result<Option<Arc<dyn Log>>, Error> {
        Ok(None)
    }

    /// Whether a valid record of a batch is stored only if the batch's earlier valid records with its key are. A record
    /// is valid if it fits [`LogInfo`]. `false` by default: [outputs](crate::Output), an outbox and a spool then append
    /// one record of a key at a time. Must be cheap.
    fn appends_without_gaps(&self) -> bool {
        false
    }

    /// Appends a batch, in call order. The returned future resolves with one outcome per record.
    /// The append proceeds even if the future is never polled. For an async client, see [`Appending::from_future`].
    ///
    /// # Errors
    /// The call itself cannot fail. Each record's [`Outcome`] is stored, refused (with the record)
    /// or unknown.
    ///
    /// A refusal has the kind [`TooLarge`](ErrorKind::TooLarge), [`Corrupt`](ErrorKind::Corrupt),
    /// [`Config`](ErrorKind::Config) or [`Unsupported`](ErrorKind::Unsupported) only if the cause lies in the record
    /// or its batch. Callers set such a record aside, and treat other errors as an outage.
    fn append(&self, batch: Batch) -> Appending;

    /// Like [`append`](Self::append), for a caller that will block its thread until the outcomes are
    /// known. The log may write and sync on that thread before it returns, so never call this from async
    /// code. The returned future may still be pending.
    ///
    /// # For implementors
    /// The default calls `append`, which is always correct. Override it to save the hand-over to another
    /// thread. Both methods share one call order.
    fn append_blocking(&self, batch: Batch) -> Appending {
        self.append(batch)
    }

    /// Reads from several partitions, up to `max` in total and up to each [`Want::max`]. If any
    /// requested partition has records, at least one is returned, even if it exceeds the budgets.
    ///
    /// A want at the end of its partition yields no chunk, or an empty one whose `next` says how
    /// far the partition is known to be empty. Gaps left by deleted records are skipped.
    ///
    /// # Cancel safety
    /// Cancel safe: it has no side effects.
    ///
    /// # Errors
    /// - [`Trimmed`](ErrorKind::Trimmed) below the earliest offset.
    /// - [`NotYetWritten`](ErrorKind::NotYetWritten) beyond the end.
    /// - [`NotFound`](ErrorKind::NotFound) for a partition that does not exist.
    /// - [`Corrupt`](ErrorKind::Corrupt) if a checksum does not match.
    async fn read(&self, wants: &[Want], max: Budget) -> Result<Vec<Chunk>, Error>;

    /// The offset of position `at` in each partition, indexed by partition number.
    ///
    /// # Cancel safety
    /// Cancel safe: it has no side effects.
    ///
    /// # Errors
    /// If the backend cannot be queried.
    async fn ends(&self, at: Position) -> Result<Vec<Offset>, Error>;

    /// The offset of position `at` in one partition; `None` if the partition does not exist.
    ///
    /// The default calls [`ends`](Self::ends). A distributed log should override it, so that one
    /// unavailable partition does not delay the others.
    ///
    /// # Cancel safety
    /// Cancel safe: it has no side effects.
    ///
    /// # Errors
    /// If the backend cannot be queried.
    async fn end(&self, partition: Partition, at: Position) -> Result<Option<Offset>, Error> {
        Ok(self.ends(at).await?.get(partition.get() as usize).copied())
    }

    /// Registers the idempotent producer `name`: durably claims its next epoch and fences the
    /// earlier ones. Only logs that [deduplicate](LogInfo::absorbs) support this; the default
    /// returns an error.
    ///
    /// # Cancel safety
    /// If the future is dropped, the epoch may have been claimed. The call can be repeated.
    ///
    /// # Errors
    /// [`Unsupported`](ErrorKind::Unsupported) if the log does not deduplicate;
    /// [`Full`](ErrorKind::Full) if it has reached its limit of producers.
    async fn enlist(&self, name: &str) -> Result<Enlisted, Error> {
        let operation = format!("register producer \"{name}\" in log \"{}\"", self.info().name);
        Err(Error::new(ErrorKind::Unsupported, operation)
            .with_hint("this log does not support idempotent producers; omit `id`"))
    }

    /// Changes the number of partitions that producers route to. Existing records stay where they are, and
    /// consumers keep the order of each group. Does nothing if the log already has this count.
    ///
    /// # For implementors
    /// Before the first record of the new routing epoch is readable, [`info`](Self::info) has the new count and
    /// epoch, and [`changed`](Self::changed) reports a change. Place each later record with
    /// [`LogInfo::reroute`], because a producer may have routed it before the resize.
    ///
    /// # Cancel safety
    /// If the future is dropped, the log may have been resized. The call can be repeated.
    ///
    /// # Errors
    /// [`Unsupported`](ErrorKind::Unsupported) by default; [`Config`](ErrorKind::Config) for a count that the log
    /// does not allow, or if it could not keep the order of unfinished records.
    ///
    /// # Limits
    /// - A skip or a seek cannot pass a record that may still wait at a barrier. Seek all partitions to the earliest
    ///   offset or to a time instead. While dead letters are being replayed, let that replay finish first.
    /// - A live seek to before a resize, or to before the growth of a Kafka topic, is refused
    ///   unless one member owns all partitions.
    /// - A reset of one partition with `OffsetStore::forget` or another tool is not checked against the barriers.
    /// - A wrapper around the log must forward `barriers`, `has_barriers`, `resizes` and `readable_partitions`.
    async fn resize(&self, partitions: u32) -> Result<(), Error> {
        let operation = format!("resize log \"{}\" to {partitions} partitions", self.info().name);
        Err(Error::new(ErrorKind::Unsupported, operation)
            .with_hint("this log cannot change its partition count"))
    }

    /// What added partitions mean for order. Unless this is the default, a consumer keeps the order itself, and reports
    /// them with [`Warning::PartitionsChanged`](crate::Warning::PartitionsChanged). Must be cheap.
    fn growth(&self) -> Growth {
        Growth::Coordinated
    }

    /// The number of partitions that can be read, which [`ends`](Self::ends) covers. It never decreases, so it
    /// exceeds [`LogInfo::partitions`] after a log has shrunk. Must be cheap.
    fn readable_partitions(&self) -> NonZeroU32 {
        self.info().partitions
    }

    /// The past calls of [`resize`](Self::resize), oldest first. It includes the one that started the routing
    /// epoch of any record that has been read.
    ///
    /// A log whose [`growth`](Self::growth) is `Unordered` lists none, and brings [`LogInfo::partitions`] up to date
    /// instead. A consumer calls it every second.
    ///
    /// # Cancel safety
    /// Cancel safe: it has no side effects.
    ///
    /// # Errors
    /// If the backend cannot be queried.
    async fn resizes(&self) -> Result<Vec<Resize>, Error> {
        Ok(Vec::new())
    }

    /// Whether a consumer must call [`barriers`](Self::barriers) before it starts records of this chunk. It is
    /// called for every chunk, so it must be cheap. By default, whether the chunk has records that were appended
    /// after a resize.
    fn has_barriers(&self, chunk: &Chunk) -> bool {
        chunk.follows_resize()
    }

    /// What must be terminal in other partitions before the records of `chunk` may start, in any order. A record
    /// may have several barriers. The chunk has consecutive records as they were read, with their own keys.
    ///
    /// # For implementors
    /// - A log that knows the predecessors returns [`Barrier::after_record`] for each record whose key's previous
    ///   record is in another partition. For other orderings than by record key, the consumer derives the barriers
    ///   from [`resizes`](Self::resizes).
    ///   If retention has removed that record, or the log has forgotten the key, it adds
    ///   [`Barrier::after_removed`] for each other partition that the key may have had.
    /// - Any other log returns [`Barrier::after_all`], which applies to every ordering.
    /// - Records must not wait for each other in a cycle. With `after_all`, partitions must not, unless each routing
    ///   epoch waits for the ends of the resize that started it.
    ///
    /// # Cancel safety
    /// Cancel safe: it has no side effects.
    ///
    /// # Errors
    /// If the backend cannot be queried. The consumer retries a [retryable](Error::is_retryable) error, and stops
    /// on any other. By default, [`Unsupported`](ErrorKind::Unsupported) for records that were appended after a
    /// resize, so that a wrapper that does not forward this method cannot reorder them.
    async fn barriers(&self, chunk: &Chunk) -> Result<Vec<Barrier>, Error> {
        if !chunk.follows_resize() {
            return Ok(Vec::new());
        }
        let operation = format!("keep order across a resize of log \"{}\"", self.info().name);
        Err(Error::new(ErrorKind::Unsupported, operation).with_hint(
            "implement or forward `Log::barriers`, `Log::resizes` and `Log::readable_partitions`",
        ))
    }

    /// Waits until records have become readable since version `seen`, and returns the current
    /// version. Start with [`Version::NEVER`].
    ///
    /// # Cancel safety
    /// Cancel safe: the next call with the same `seen` reports the change.
    ///
    /// # Errors
    /// [`Closed`](ErrorKind::Closed) or [`Poisoned`](ErrorKind::Poisoned) if no more records can
    /// arrive.
    async fn changed(&self, seen: Version) -> Result<Version, Error>;
}

macro_rules! forward_log {
    ($($ty:ty),*) => {$(
        #[async_trait]
        #[deny(clippy::missing_trait_methods)]
        impl<L: Log + ?Sized> Log for $ty {
            fn info(&self) -> Arc<LogInfo> { (**self).info() }
            fn cleanup_policy(&self) -> CleanupPolicy { (**self).cleanup_policy() }
            fn as_any(&self) -> Option<&dyn std::any::Any> { (**self).as_any() }
            fn own_store(&self) -> Option<Arc<dyn OffsetStore>> { (**self).own_store() }
            fn uncommitted(&self) -> Option<Arc<dyn Log>> { (**self).uncommitted() }
            fn appends_without_gaps(&self) -> bool { (**self).appends_without_gaps() }
            fn former_uuid(&self) -> Option<LogUuid> { (**self).former_uuid() }
            async fn pinned(&self) -> Result<Option<Arc<dyn Log>>, Error> { (**self).pinned().await }
            fn append(&self, batch: Batch) -> Appending { (**self).append(batch) }
            fn append_blocking(&self, batch: Batch) -> Appending { (**self).append_blocking(batch) }
            async fn read(&self, wants: &[Want], max: Budget) -> Result<Vec<Chunk>, Error> {
                (**self).read(wants, max).await
            }
            async fn ends(&self, at: Position) -> Result<Vec<Offset>, Error> { (**self).ends(at).await }
            async fn end(&self, partition: Partition, at: Position) -> Result<Option<Offset>, Error> {
                (**self).end(partition, at).await
            }
            async fn enlist(&self, name: &str) -> Result<Enlisted, Error> { (**self).enlist(name).await }
            async fn resize(&self, partitions: u32) -> Result<(), Error> { (**self).resize(partitions).await }
            fn growth(&self) -> Growth { (**self).growth() }
            fn readable_partitions(&self) -> NonZeroU32 { (**self).readable_partitions() }
            async fn resizes(&self) -> Result<Vec<Resize>, Error> { (**self).resizes().await }
            fn has_barriers(&self, chunk: &Chunk) -> bool { (**self).has_barriers(chunk) }
            async fn barriers(&self, chunk: &Chunk) -> Result<Vec<Barrier>, Error> { (**self).barriers(chunk).await }
            async fn changed(&self, seen: Version) -> Result<Version, Error> { (**self).changed(seen).await }
        }
    )*};
}
forward_log!(Arc<L>, Box<L>);

/// When a log deletes records on its own. The default never deletes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CleanupPolicy {
    /// Records older than this may be deleted.
    pub retain_for: Option<Duration>,
    /// The oldest records may be deleted beyond this many bytes.
    pub retain_bytes: Option<u64>,
    /// A record may be deleted once a newer record has the same key.
    pub compacts: bool,
    /// The limits do not apply to records that a subscription in the log's own store has not finished.
    pub keeps_unfinished: bool,
    /// `retain_bytes` applies to each partition, and not to the whole log.
    pub limits_each_partition: bool,
    /// The log could not determine its policy, so it may delete or compact whatever the other fields say.
    pub is_unknown: bool,
    /// The time for which the user expects this log to keep dead letters and parked records; [`Duration::MAX`] is
    /// unlimited. Without it, a consumer refuses such a log if it has a time limit or an unknown policy.
    pub park_retention: Option<Duration>,
}

/// Records to append, each with its partition.
#[derive(Debug)]
pub struct Batch {
    /// The records in order.
    pub records: OneOrMany<(Partition, Record)>,
    /// The level that the receipts wait for; `None` selects the log's default.
    pub durability: Option<Durability>,
    /// The producer and record numbers, for logs that deduplicate.
    pub stamp: Option<Stamp>,
    /// The log must drop this once it no longer holds the batch, whatever the outcome. Only the batches of a
    /// [`Producer`](crate::Producer) have one, and a log may route those again.
    pub permit: Option<Permit>,
}

impl Batch {
    /// A batch of one record.
    #[must_use]
    pub const fn one(partition: Partition, record: Record) -> Self {
        let records = OneOrMany::One((partition, record));
        Self { records, durability: None, stamp: None, permit: None }
    }

    /// A batch of these records, in order.
    pub fn many(records: impl IntoIterator<Item = (Partition, Record)>) -> Self {
        let records = records.into_iter().collect();
        Self { records, durability: None, stamp: None, permit: None }
    }
}

/// The producer of a batch and the numbers of its records, for deduplication. A log with
/// [`absorbs`](LogInfo::absorbs) stores each number of a producer once. Other logs refuse a stamped
/// batch with [`Unsupported`](ErrorKind::Unsupported).
///
/// A producer numbers its records from 0 and continues across restarts; each restart gets a new
/// epoch. For a record with number *n*, where *next* is the lowest number not yet stored:
///
/// | Case | Outcome |
/// |---|---|
/// | *n* = *next* | Stored |
/// | *n* < *next* | A duplicate: the original receipt is returned. Refused with [`Mismatch`](ErrorKind::Mismatch) if the bytes differ, or with [`Repeated`](ErrorKind::Repeated) if the receipt is no longer available |
/// | *n* > *next* | A gap: refused with [`NotYetWritten`](ErrorKind::NotYetWritten) |
/// | Older epoch | Refused with [`Fenced`](ErrorKind::Fenced) |
///
/// A refused record is returned to the caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp {
    /// The producer.
    pub producer: ProducerId,
    /// The producer's epoch.
    pub epoch: Epoch,
    /// The number of the first record (the *base sequence*); the others follow consecutively. With
    /// `None`, the log assigns the next numbers; see [`Appending::base`].
    pub base: Option<u64>,
}

/// The state of an idempotent producer when it registered; see [`Log::enlist`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Enlisted {
    /// The id that the log assigned to the name.
    pub producer: ProducerId,
    /// The newly claimed epoch.
    pub epoch: Epoch,
    /// The number of the next record. All lower numbers are stored.
    pub next: u64,
}

impl Enlisted {
    /// Creates the value. For backends.
    #[must_use]
    pub const fn new(producer: ProducerId, epoch: Epoch, next: u64) -> Self {
        Self { producer, epoch, next }
    }
}

/// The position and durability of a stored record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Receipt {
    /// The partition.
    pub partition: Partition,
    /// The offset in that partition.
    pub offset: Offset,
    /// The number within the group, if the log assigns sequences.
    pub sequence: Option<Sequence>,
    /// The level that the record had reached when the receipt was issued.
    pub durability: Durability,
}

impl Receipt {
    /// Creates a receipt. For backends.
    #[must_use]
    pub const fn new(
        partition: Partition,
        offset: Offset,
        sequence: Option<Sequence>,
        durability: Durability,
    ) -> Self {
        Self { partition, offset, sequence, durability }
    }
}

/// The result of appending one record.
#[derive(Debug)]
#[non_exhaustive]
pub enum Outcome {
    /// The record is stored.
    Stored(Receipt),
    /// The record is not stored and never will be. It is returned with the reason.
    Refused(Record, Error),
    /// The record may have been stored. Sending it again may duplicate it, unless it is sent with
    /// the same [`Stamp`] number.
    Unknown(Error),
}

/// A future that resolves with one [`Outcome`] per record of a batch, in order.
///
/// # Cancel safety
/// Dropping it does not cancel the append; only the outcomes are lost.
#[must_use = "the outcome of an append is only known by awaiting it"]
pub struct Appending(AppendingState);

enum AppendingState {
    Ready(Option<OneOrMany<Outcome>>),
    Waiting { receipts: Arc<dyn Receipts>, first: u32, count: u32 },
}

/// The outcomes of one write, shared by all appends in it. An [`Appending`] is a reference to one
/// and an index range, so an append needs no allocation of its own.
///
/// # For implementors
/// Several tasks may poll different ranges at once. Keep the waker of each, and wake it when its
/// outcomes are known. A range is not polled again after it was ready.
pub trait Receipts: Send + Sync {
    /// Polls for the outcomes of `count` records, starting at index `first`.
    fn poll(&self, first: u32, count: u32, cx: &mut Context<'_>) -> Poll<OneOrMany<Outcome>>;

    /// The number of the first record of a stamped batch, once it has one.
    fn base(&self) -> Option<u64> {
        None
    }
}

impl Appending {
    /// Creates a future whose outcomes are already known.
    pub fn ready(outcomes: impl Into<OneOrMany<Outcome>>) -> Self {
        Self(AppendingState::Ready(Some(outcomes.into())))
    }

    /// Creates a future for the outcomes of `count` records of `receipts`, starting at index
    /// `first`.
    pub const fn waiting(receipts: Arc<dyn Receipts>, first: u32, count: u32) -> Self {
        Self(AppendingState::Waiting { receipts, first, count })
    }

    /// Wraps a future that waits for the outcomes of a batch: one per record, in order. [`base`](Self::base) is `None`.
    ///
    /// **The future must not do the write.** The caller may poll it late, in any order, or never. Before `append`
    /// returns, queue the batch with its [`permit`](Batch::permit) for a task or thread that writes in queue order.
    /// Spawning a task per batch does not keep the order.
    ///
    /// ```
    /// # use procession_core::*;
    /// use futures::channel::{mpsc, oneshot};
    ///
    /// type Job = (Batch, oneshot::Sender<OneOrMany<Outcome>>);
    ///
    /// // The producer bounds the queue, as long as the writer keeps each permit until its batch is written.
    /// fn append(writer: &mpsc::UnboundedSender<Job>, batch: Batch) -> Appending {
    ///     let count = batch.records.len();
    ///     let (reply, outcomes) = oneshot::channel();
    ///     // If the writer has stopped, this drops `reply`.
    ///     let _ = writer.unbounded_send((batch, reply));
    ///     Appending::from_future(async move {
    ///         let unknown = |_| Outcome::Unknown(Error::new(ErrorKind::Closed, "append"));
    ///         outcomes.await.unwrap_or_else(|_| (0..count).map(unknown).collect())
    ///     })
    /// }
    /// ```
    pub fn from_future(
        outcomes: impl Future<Output = OneOrMany<Outcome>> + Send + 'static,
    ) -> Self {
        Self::waiting(Arc::new(FutureReceipts(Mutex::new(Box::pin(outcomes)))), 0, 0)
    }

    /// The number of the first record of a stamped batch, as given or as assigned by the log.
    /// `None` before the log has accepted the batch, after the future has resolved, and for
    /// unstamped batches.
    #[must_use]
    pub fn base(&self) -> Option<u64> {
        match &self.0 {
            AppendingState::Ready(_) => None,
            AppendingState::Waiting { receipts, .. } => receipts.base(),
        }
    }
}

/// Belongs to one [`Appending`], so it ignores the range. The lock only makes it `Sync`.
struct FutureReceipts(Mutex<BoxFuture<'static, OneOrMany<Outcome>>>);

impl Receipts for FutureReceipts {
    fn poll(&self, _: u32, _: u32, cx: &mut Context<'_>) -> Poll<OneOrMany<Outcome>> {
        lock(&self.0).as_mut().poll(cx)
    }
}

impl Future for Appending {
    type Output = OneOrMany<Outcome>;

    /// # Panics
    /// If polled again after it was ready.
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        match &mut self.0 {
            AppendingState::Ready(outcomes) => {
                Poll::Ready(outcomes.take().expect("`Appending` polled after it was ready"))
            }
            AppendingState::Waiting { receipts, first, count } => {
                let outcomes = std::task::ready!(receipts.poll(*first, *count, cx));
                self.0 = AppendingState::Ready(None);
                Poll::Ready(outcomes)
            }
        }
    }
}

impl fmt::Debug for Appending {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            AppendingState::Ready(_) => f.write_str("Appending(ready)"),
            AppendingState::Waiting { count: 0, .. } => f.write_str("Appending(waiting)"),
            AppendingState::Waiting { first, count, .. } => {
                write!(f, "Appending(waiting for {count} from {first})")
            }
        }
    }
}

/// A read request for one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Want {
    /// The partition.
    pub partition: Partition,
    /// The lowest offset to return. A record need not exist there.
    pub from: Offset,
    /// The limit. Reading stops before the record that would exceed it, but the first record is
    /// always returned.
    pub max: Budget,
}

/// Records read from one partition, in ascending order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chunk {
    /// The partition.
    pub partition: Partition,
    /// The records.
    pub records: Vec<Stored>,
    /// The offset to read next: after the last record and any gap that follows it.
    pub next: Offset,
}

impl Chunk {
    /// Whether any record was appended after a resize.
    #[must_use]
    pub fn follows_resize(&self) -> bool {
        self.records.last().is_some_and(|last| last.routing > RoutingEpoch::FIRST)
    }
}

/// A position that is resolved to an offset in each partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Position {
    /// The lowest readable offset.
    Earliest,
    /// The offset after the last readable record. On Kafka, an open transaction hides the records behind it; to read
    /// them all, use [`Records`](crate::Records).
    End,
    /// The first record with a log time at or after this time, or the end if there is none.
    Time(Timestamp),
}

/// A counter that increases whenever new records become readable; see [`Log::changed`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version(pub u64);

impl Version {
    /// Lower than any version of a log, so `changed(NEVER)` returns at once.
    pub const NEVER: Self = Self(0);
}

//! The log.

mod production;
mod siblings;
mod transactions;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::fmt;
use std::future::Future;
use std::num::NonZeroU32;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::SystemTime;

use async_trait::async_trait;
use procession_core::{
    Appending, BackendParts, Barrier, Batch, Budget, Chunk, ConsumerBuilder, Error, ErrorKind,
    GroupKey, LETTER_HEADER, LocalMembership, Log, LogId, LogInfo, Offset, OffsetStore, OneOrMany,
    Outcome, Partition, PartitionId, Position, Producer, Receipt, Record, Records, Resize,
    RoutingEpoch, Sequence, Stored, SubscriptionOffsets, Timestamp, Version, Want,
};

use self::siblings::Siblings;
use self::transactions::Transactions;
use crate::store::MemoryStore;
use crate::waiters::Waiters;

/// The source of log time.
pub(crate) type Clock = Arc<dyn Fn() -> SystemTime + Send + Sync>;

/// How far a dead letter may exceed `record_bytes_max`. A consumer adds headers with the origin,
/// the subscription's name and up to 4 KiB of error text.
const LETTER_HEADROOM: usize = 16 << 10;

/// The most partitions that a resize can ask for.
const RESIZE_MAX: u32 = 1 << 16;

/// A log in memory. Clones are handles to the same log.
///
/// # Ordering
/// One lock orders all appends. An append is complete when the call returns.
///
/// # Durability
/// *Buffered*: records do not survive the process. A batch is refused with
/// [`ErrorKind::Unsupported`] if it asks for a higher durability or has a
/// [`Stamp`](procession_core::Stamp), because this log does not deduplicate sends.
#[derive(Clone)]
pub struct MemoryLog(Arc<Shared>, Arc<Siblings>);

pub(crate) struct Shared {
    /// As of the creation. The state has the current partition count and routing epoch.
    info: Arc<LogInfo>,
    /// Until this is set, `info` needs no lock.
    is_resized: AtomicBool,
    capacity_bytes: u64,
    clock: Clock,
    state: Mutex<State>,
    store: MemoryStore,
    membership: LocalMembership,
}

struct State {
    info: Arc<LogInfo>,
    resizes: Vec<Resize>,
    partitions: Vec<PartitionState>,
    /// The groups whose last record is here: bounded by the records.
    groups: HashMap<GroupKey, Group>,
    /// Where the sequence of every other group starts: above those of all forgotten groups.
    first_sequence: u64,
    /// The number of calls to `trim`.
    removals: u64,
    held_bytes: u64,
    log_time: Timestamp,
    version: u64,
    waiters: Waiters,
}

struct Group {
    next_sequence: u64,
    last: (Partition, Offset),
}

#[derive(Default)]
struct PartitionState {
    /// For each record whose group's previous record is in another partition, the position of that one.
    predecessors: BTreeMap<Offset, (Partition, Offset)>,
    /// The records whose group may have been forgotten, in a log that was resized.
    restarted: BTreeSet<Offset>,
    records: VecDeque<Stored>,
    next: u64,
}

/// The capacity that a record uses in addition to its bytes.
const RECORD_COST_BYTES: u64 = 128;

impl Shared {
    pub(crate) fn new(info: LogInfo, capacity_bytes: u64, clock: Clock) -> Self {
        let info = Arc::new(info);
        let state = State {
            info: Arc::clone(&info),
            resizes: Vec::new(),
            partitions: (0..info.partitions.get()).map(|_| PartitionState::default()).collect(),
            groups: HashMap::new(),
            first_sequence: 0,
            removals: 0,
            held_bytes: 0,
            log_time: Timestamp::from_millis(i64::MIN),
            version: 1,
            waiters: Waiters::default(),
        };
        let state = Mutex::new(state);
        Self {
            info,
            is_resized: AtomicBool::new(false),
            capacity_bytes,
            clock,
            state,
            store: MemoryStore::new(),
            membership: LocalMembership::new(),
        }
    }
}

impl MemoryLog {
    pub(crate) fn open(shared: Shared) -> Self {
        let shared = Arc::new(shared);
        Self(Arc::clone(&shared), Arc::new(Siblings::of(shared)))
    }

    /// A producer with the default settings. Use [`Producer::builder`] to change them.
    #[must_use]
    pub fn producer(&self) -> Producer {
        Producer::new(self.clone())
    }

    /// Reads all records as a stream, without a subscription.
    pub fn records(&self) -> Records {
        Records::new(self.clone())
    }

    /// A consumer of the subscription `name`.
    ///
    /// Progress is kept in this log's [`store`](Self::store), so a later run resumes from the last
    /// commit. Consumers of one subscription that run at the same time share the partitions.
    /// [`exactly_once`](ConsumerBuilder::exactly_once) works with outputs in any memory logs.
    pub fn subscribe(&self, name: impl Into<Arc<str>>) -> ConsumerBuilder {
        let builder = ConsumerBuilder::new(name, self.clone(), self.store());
        let store = self.store();
        let builder = builder.transactions(move |logs| Transactions::open(store, logs));
        let parts = BackendParts::new().own_store(|first, added| {
            let logs = Self::of(first).zip(Self::of(added));
            logs.is_some_and(|(first, added)| first.0.store.is_same(&added.0.store))
        });
        let parts = parts.copies_progress(|log| {
            let log: &Self = log.downcast_ref()?;
            let membership = log.membership();
            Some((Arc::new(log.store()), Some(Arc::new(move |name| membership.guest(name)))))
        });
        builder.membership(self.membership()).backend(parts)
    }

    /// Reads and changes the progress of the subscription `name` in this log's [`store`](Self::store): seek or
    /// skip. Changes are refused while a consumer from [`subscribe`](Self::subscribe) runs.
    #[must_use]
    pub fn offsets(&self, name: impl Into<Arc<str>>) -> SubscriptionOffsets {
        let offsets = SubscriptionOffsets::new(name, self.clone(), self.store());
        offsets.own_store().membership(self.membership())
    }

    /// The offset store that [`subscribe`](Self::subscribe) uses, shared by all clones of this log.
    #[must_use]
    pub fn store(&self) -> MemoryStore {
        self.0.store.clone()
    }

    /// The membership that [`subscribe`](Self::subscribe) uses, shared by all clones of this log.
    #[must_use]
    pub fn membership(&self) -> LocalMembership {
        self.0.membership.clone()
    }

    /// Deletes a partition's records below `offset` and frees their capacity. Reading them then
    /// fails with [`Trimmed`](ErrorKind::Trimmed). An offset past the end deletes all of the
    /// partition's records.
    ///
    /// After a [resize](Log::resize), trim the oldest records of all partitions first. A group's records that are
    /// left on both sides of deleted ones may run out of order.
    ///
    /// # Errors
    /// [`NotFound`](ErrorKind::NotFound) for a partition that does not exist.
    pub fn trim(&self, partition: Partition, offset: Offset) -> Result<(), Error> {
        let mut state = self.lock();
        let State { partitions, groups, first_sequence, held_bytes, removals, .. } = &mut *state;
        let Some(PartitionState { records, predecessors, restarted, .. }) =
            partitions.get_mut(partition.get() as usize)
        else {
            return Err(self.error(ErrorKind::NotFound, "trim", partition));
        };
        *predecessors = predecessors.split_off(&offset);
        *restarted = restarted.split_off(&offset);
        *removals += 1;
        let keep_from = records.partition_point(|stored| stored.offset < offset);
        for Stored { sequence, record, .. } in records.drain(..keep_from) {
            *held_bytes -= cost(&record);
            if let (Some(key), Some(sequence)) = (record.key(), sequence)
                && groups.get(key).is_some_and(|group| group.next_sequence == sequence.get() + 1)
            {
                groups.remove(key);
                *first_sequence = (*first_sequence).max(sequence.get() + 1);
            }
        }
        Ok(())
    }

    fn of(log: &dyn Log) -> Option<&Self> {
        log.as_any()?.downcast_ref()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // The state stays consistent even if a holder of the lock panics.
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn error(&self, kind: ErrorKind, doing: &str, partition: Partition) -> Error {
        // A log does not know its index in a subscription, so it reports index 0.
        let partition = PartitionId::new(LogId::new(0), partition);
        Error::new(kind, format!("{doing} \"{}\"", self.0.info.name)).in_partition(partition)
    }

    fn refusal(&self, kind: ErrorKind, partition: Partition, record: &Record) -> Error {
        let error = self.error(kind, "append to log", partition);
        if kind != ErrorKind::TooLarge {
            return error;
        }
        error.with_hint(format!(
            "the record has {} bytes, the limit is {}; raise `record_bytes_max` or store the payload elsewhere",
            record.size_bytes(),
            self.0.info.record_bytes_max
        ))
    }

    /// Why the record cannot be stored, if so.
    fn check(&self, state: &State, partition: Partition, record: &Record) -> Option<ErrorKind> {
        let Shared { info, capacity_bytes, .. } = &*self.0;
        let excess = record.size_bytes().saturating_sub(info.record_bytes_max);
        let is_letter = || record.headers().get(LETTER_HEADER).is_some();
        if partition.get() >= state.readable().get() {
            Some(ErrorKind::NotFound)
        } else if excess > 0 && (excess > LETTER_HEADROOM || !is_letter()) {
            Some(ErrorKind::TooLarge)
        } else if state.held_bytes.saturating_add(cost(record)) > *capacity_bytes {
            Some(ErrorKind::Full)
        } else {
            None
        }
    }
}

#[async_trait]
impl Log for MemoryLog {
    fn info(&self) -> Arc<LogInfo> {
        match self.0.is_resized.load(Ordering::Acquire) {
            true => Arc::clone(&self.lock().info),
            false => Arc::clone(&self.0.info),
        }
    }

    fn append(&self, batch: Batch) -> Appending {
        let Batch { records, durability, stamp, permit } = batch;
        let info = &self.0.info;
        // An error that applies to the rest of the batch. If only the record that does not fit were
        // refused, a smaller record of its group could overtake it.
        let beyond = stamp.is_some() || durability.is_some_and(|d| d > info.delivers);
        let mut all = beyond.then_some(ErrorKind::Unsupported);
        let now = Timestamp::from((self.0.clock)());
        let mut state = self.lock();
        state.log_time = state.log_time.max(now);
        let version = state.version;
        let outcomes = records.into_iter().map(|(partition, record)| {
            let partition = state.info.reroute(partition, &record, state.readable());
            match all.or_else(|| self.check(&state, partition, &record)) {
                None => {
                    state.version = version + 1;
                    Outcome::Stored(state.store(partition, record))
                }
                Some(kind) => {
                    if kind == ErrorKind::Full {
                        all = Some(kind);
                    }
                    let error = self.refusal(kind, partition, &record);
                    Outcome::Refused(record, error)
                }
            }
        });
        let outcomes: OneOrMany<Outcome> = outcomes.collect();
        let waiters = (state.version > version).then(|| state.waiters.take());
        // Waking and dropping the permit can call back into the log, so unlock first.
        drop(state);
        drop(permit);
        waiters.into_iter().flatten().for_each(std::task::Waker::wake);
        Appending::ready(outcomes)
    }

    async fn read(&self, wants: &[Want], max: Budget) -> Result<Vec<Chunk>, Error> {
        let state = self.lock();
        let (mut chunks, mut left) = (Vec::new(), max);
        for want in wants {
            let error = |kind| self.error(kind, "read log", want.partition).at_offset(want.from);
            let partition = state
                .partitions
                .get(want.partition.get() as usize)
                .ok_or_else(|| error(ErrorKind::NotFound))?;
            if want.from < partition.earliest() {
                return Err(error(ErrorKind::Trimmed));
            }
            if want.from > partition.end() {
                return Err(error(ErrorKind::NotYetWritten));
            }
            let records = partition.read(want, &mut left, chunks.is_empty());
            if let Some(last) = records.last() {
                let next = last.offset.after();
                chunks.push(Chunk { partition: want.partition, records, next });
            }
        }
        Ok(chunks)
    }

    async fn ends(&self, at: Position) -> Result<Vec<Offset>, Error> {
        let state = self.lock();
        let end = |partition: &PartitionState| match at {
            Position::Earliest => Ok(partition.earliest()),
            Position::End => Ok(partition.end()),
            Position::Time(time) => Ok(partition.at(time)),
            _ => Err(Error::new(ErrorKind::Unsupported, "look up this position in a memory log")),
        };
        state.partitions.iter().map(end).collect()
    }

    async fn resize(&self, partitions: u32) -> Result<(), Error> {
        let Some(to) = NonZeroU32::new(partitions).filter(|it| it.get() <= RESIZE_MAX) else {
            let operation =
                format!("resize log \"{}\" to {partitions} partitions", self.0.info.name);
            return Err(Error::new(ErrorKind::Config, operation)
                .with_hint(format!("use 1 to {RESIZE_MAX} partitions")));
        };
        let mut state = self.lock();
        if to == state.info.partitions {
            return Ok(());
        }
        self.0.is_resized.store(true, Ordering::Release);
        state.resize(to);
        let waiters = state.waiters.take();
        drop(state);
        waiters.into_iter().for_each(std::task::Waker::wake);
        Ok(())
    }

    fn as_any(&self) -> Option<&dyn std::any::Any> {
        Some(self)
    }

    fn own_store(&self) -> Option<Arc<dyn OffsetStore>> {
        Some(Arc::new(self.store()))
    }

    fn readable_partitions(&self) -> NonZeroU32 {
        self.lock().readable()
    }

    async fn resizes(&self) -> Result<Vec<Resize>, Error> {
        Ok(self.lock().resizes.clone())
    }

    async fn barriers(&self, chunk: &Chunk) -> Result<Vec<Barrier>, Error> {
        let state = self.lock();
        let partition = state.partitions.get(chunk.partition.get() as usize);
        let Some((partition, first)) = partition.zip(chunk.records.first()) else {
            return Ok(Vec::new());
        };
        let moved =
            partition.predecessors.range(first.offset..).take_while(|(at, _)| **at < chunk.next);
        let moved = moved.map(|(at, (from, last))| Barrier::after_record(*at, *from, *last));
        let restarted = chunk.records.iter().filter(|it| partition.restarted.contains(&it.offset));
        Ok(moved.chain(restarted.flat_map(|it| state.removed_links(chunk.partition, it))).collect())
    }

    async fn changed(&self, seen: Version) -> Result<Version, Error> {
        Ok(Changed { log: self, seen, id: None }.await)
    }
}

impl State {
    fn readable(&self) -> NonZeroU32 {
        NonZeroU32::new(self.partitions.len() as u32).unwrap_or(self.info.partitions)
    }

    /// A barrier for each other partition that the record's key was routed to in an earlier epoch.
    fn removed_links(&self, own: Partition, stored: &Stored) -> Vec<Barrier> {
        let earlier =
            &self.resizes[..self.resizes.partition_point(|it| it.routing <= stored.routing)];
        let Some((key, last)) = stored.key().zip(earlier.last()) else { return Vec::new() };
        let routes: BTreeSet<_> =
            earlier.iter().map(|it| self.info.router.route(key.as_ref(), it.from)).collect();
        let link = |route: u32| {
            let end = *last.ends.get(route as usize).filter(|_| route != own.get())?;
            Some(Barrier::after_removed(stored.offset, Partition::new(route), end, self.removals))
        };
        routes.into_iter().filter_map(link).collect()
    }

    fn resize(&mut self, to: NonZeroU32) {
        let routing = RoutingEpoch::new(self.info.routing.get() + 1);
        let ends = self.partitions.iter().map(PartitionState::end).collect();
        self.resizes.push(Resize::new(routing, self.info.partitions, to, ends));
        self.partitions
            .resize_with(self.readable().max(to).get() as usize, PartitionState::default);
        self.info = Arc::new(LogInfo { partitions: to, routing, ..LogInfo::clone(&self.info) });
        self.version += 1;
    }

    fn store(&mut self, partition: Partition, record: Record) -> Receipt {
        let (log_time, record) = (self.log_time, record.with_serial(false));
        let record = match record.timestamp() {
            Some(_) => record,
            None => record.with_timestamp(log_time),
        };
        let (info, into) = (&self.info, &mut self.partitions[partition.get() as usize]);
        let offset = into.end();
        let sequence = record.key().map(|key| {
            let last = (partition, offset);
            let new = Group { next_sequence: self.first_sequence, last };
            if self.removals > 0
                && info.routing > RoutingEpoch::FIRST
                && !self.groups.contains_key(key)
            {
                into.restarted.insert(offset);
            }
            let group = self.groups.entry(key.clone()).or_insert(new);
            let previous = std::mem::replace(&mut group.last, last);
            if previous.0 != partition && info.routing > RoutingEpoch::FIRST {
                into.predecessors.insert(offset, previous);
            }
            group.next_sequence += 1;
            Sequence::new(group.next_sequence - 1)
        });
        self.held_bytes += cost(&record);
        into.next += 1;
        into.records.push_back(Stored {
            offset,
            sequence,
            log_time,
            routing: info.routing,
            record,
        });
        Receipt::new(partition, offset, sequence, info.delivers)
    }
}

impl PartitionState {
    fn earliest(&self) -> Offset {
        self.records.front().map_or_else(|| self.end(), |first| first.offset)
    }

    const fn end(&self) -> Offset {
        Offset::new(self.next)
    }

    fn at(&self, time: Timestamp) -> Offset {
        let index = self.records.partition_point(|stored| stored.log_time < time);
        self.records.get(index).map_or_else(|| self.end(), |stored| stored.offset)
    }

    /// Reads up to the want's budget and to what is `left` of the whole read's. The first record of
    /// a want may go over its own budget, and over the whole one if it is the `first` of the read.
    fn read(&self, want: &Want, left: &mut Budget, first: bool) -> Vec<Stored> {
        let mut records = Vec::new();
        let mut own = want.max;
        let start = self.records.partition_point(|stored| stored.offset < want.from);
        for stored in self.records.range(start..) {
            let size = Budget::new(1, stored.record.size_bytes() as u64);
            let fits = |b: Budget| size.records <= b.records && size.bytes <= b.bytes;
            let free = records.is_empty();
            if !(fits(own) || free) || !(fits(*left) || free && first) {
                break;
            }
            (own, *left) = (own.minus(size), left.minus(size));
            records.push(stored.clone());
        }
        records
    }
}

/// Waits until the log's version is above `seen`.
struct Changed<'a> {
    log: &'a MemoryLog,
    seen: Version,
    id: Option<u64>,
}

impl Future for Changed<'_> {
    type Output = Version;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Version> {
        let log = self.log;
        // Check and register under one lock, so that no change is missed.
        let mut state = log.lock();
        if state.version > self.seen.0 {
            return Poll::Ready(Version(state.version));
        }
        state.waiters.keep(&mut self.id, cx.waker());
        Poll::Pending
    }
}

impl Drop for Changed<'_> {
    fn drop(&mut self) {
        if let Some(id) = self.id {
            self.log.lock().waiters.remove(id);
        }
    }
}

fn cost(record: &Record) -> u64 {
    record.size_bytes() as u64 + RECORD_COST_BYTES
}

impl fmt::Debug for MemoryLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let held_bytes = self.lock().held_bytes;
        f.debug_struct("MemoryLog")
            .field("info", &self.info())
            .field("held_bytes", &held_bytes)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;

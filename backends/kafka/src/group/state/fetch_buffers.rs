//! Per-partition read-ahead buffers, and the flow control that pauses and resumes fetching.
//!
//! librdkafka interleaves all partitions in one queue and discards a partition's prefetched records
//! when it is paused. So a claim whose window is spent first buffers records here. When its buffer
//! is full, polling stops briefly, which is enough for fast handlers. Otherwise the buffer grows to
//! its share, and then the partition is paused.
//!
//! Memory must not grow with the partition count or record size. Once all buffers hold
//! [`ALL_BUFFERS`], memory is *low*: polls take few records, and a partition is paused before a record
//! can exceed its share. Polled records are never dropped, so there is no seek back.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use procession_core::{Budget, Chunk, Claim, Offset, PartitionId, Ranges, Stored};

use super::leader_epochs::LeaderEpochs;

/// The normal size of one buffer, on top of the consumer's budget. It always fits one record. A
/// larger buffer would only cause cache misses.
const BUFFER: Budget = Budget::new(1024, 256 << 10);
/// A window that opens in large steps, such as the batches of `Slots`, needs that many steps prefetched.
/// Otherwise its buffer runs empty while polling has stopped for another partition.
const STEPS_AHEAD: u64 = 8;
/// The largest multiple of [`BUFFER`] that prefetching those steps may take.
const BUFFER_SCALE_MAX: u64 = 4;
/// How long polling stops for a full buffer, once each time it fills. This delays all partitions.
const FULL_WAIT: Duration = Duration::from_millis(50);
/// A slow partition may hold an equal share of this. It is paused above its share and resumed at
/// half, which must last until the pending fetch returns (up to `fetch.wait.max.ms`).
const ALL_BUFFERS: Budget = Budget::new(64 << 10, 16 << 20);
/// The most that is polled between two flow control decisions.
const BATCH: Budget = Budget::new(512, 4 << 20);
/// After a wait for room has timed out, this much is polled before the next wait.
const BETWEEN_WAITS: Budget = Budget::new(512, 16 << 20);
/// How long [`Fetching::Others`] lasts: several times `fetch.wait.max.ms`.
const OTHERS_FIRST_FOR: Duration = Duration::from_millis(500);
/// The smallest finished range that is worth a seek, which discards one fetch and waits for another.
const JUMP_MIN: Budget = Budget::new(32 << 10, 2 << 20);

#[derive(Debug, Default)]
pub(crate) struct FetchBuffers {
    /// By log, then by partition number.
    logs: Vec<Vec<Option<PartitionBuffer>>>,
    /// The number of started partitions.
    count: u64,
    /// Partitions that may need to be paused or resumed.
    touched: Vec<PartitionId>,
    /// Until when polling stops for a full buffer.
    full_until: Option<Instant>,
    /// What is left of [`BETWEEN_WAITS`].
    before_next_wait: Budget,
    /// Partitions that can deliver a chunk, longest waiting first.
    ready: VecDeque<PartitionId>,
    /// The total in all buffers.
    held: Budget,
    /// The expected size of the next record: a maximum that decays with each record.
    record_bytes: u64,
    /// Set when `held` reaches [`ALL_BUFFERS`], and cleared at half of that.
    is_low: bool,
    fetching: Fetching,
}

/// Which partitions may be fetched, if their buffers have room.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Fetching {
    #[default]
    All,
    /// Memory is low and the consumer accepts no records.
    None,
    /// Until then, only those that have not exceeded their windows. librdkafka always resumes with the same
    /// partitions, which would otherwise use up the budget every time.
    Others(Instant),
}

/// What decides whether a partition is paused.
#[derive(Clone, Copy)]
struct Limits {
    share: Budget,
    /// The smaller share that applies while memory is low.
    low_share: Option<Budget>,
    record_bytes: u64,
    may_wait: bool,
    fetching: Fetching,
}

/// The buffer and position of one started claim.
#[derive(Debug)]
pub(crate) struct PartitionBuffer {
    claim: Claim,
    /// The fetch position.
    next: Offset,
    /// The offset and leader epoch of the last fetched record.
    last: Option<(Offset, i32)>,
    epochs: LeaderEpochs,
    /// The ranges ahead that earlier owners have finished.
    skippable: VecDeque<(Offset, Offset)>,
    /// The cumulative credit, and how much of it has been used.
    window: Budget,
    used: Budget,
    /// By how many records the window last grew.
    step: u64,
    /// Everything below this offset has been delivered.
    delivered: Offset,
    records: VecDeque<Stored>,
    bytes: u64,
    paused: bool,
    /// Since when polling has been waiting for room in this buffer.
    full_since: Option<Instant>,
    /// A wait for room timed out since the buffer was last empty, so it may grow to its share.
    is_slow: bool,
    /// It received more bytes than its window since [`Fetching::Others`] last ended.
    has_exceeded: bool,
    is_ready: bool,
    touched: bool,
}

/// A flow control call to make on the client.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum FlowControl {
    Pause(PartitionId),
    Resume(PartitionId),
}

impl FetchBuffers {
    /// Starts a claim at `from`, replacing an older one. Returns `false` if the claim is not newer.
    pub(crate) fn start(&mut self, claim: Claim, from: Offset) -> bool {
        let slot = self.slot(claim.partition);
        if slot.as_ref().is_some_and(|buffer| buffer.claim.epoch >= claim.epoch) {
            return false;
        }
        let paused = slot.as_ref().is_some_and(|buffer| buffer.paused);
        self.stop(claim.partition);
        *self.slot(claim.partition) = Some(PartitionBuffer {
            claim,
            next: from,
            last: None,
            epochs: LeaderEpochs::default(),
            skippable: VecDeque::new(),
            window: Budget::ZERO,
            used: Budget::ZERO,
            step: 0,
            delivered: from,
            records: VecDeque::new(),
            bytes: 0,
            // librdkafka keeps a pause across assignments.
            paused,
            full_since: None,
            is_slow: false,
            has_exceeded: false,
            is_ready: false,
            touched: false,
        });
        self.count += 1;
        true
    }

    /// Lets a started partition [jump](Self::jump) over these offsets.
    pub(crate) fn set_skippable(&mut self, partition: PartitionId, ranges: &Ranges) {
        if let Some(buffer) = self.get_mut(partition) {
            buffer.skippable = ranges.iter().collect();
        }
    }

    /// If the position is in a long finished range, moves it to the last offset of that range, and returns it. The
    /// leader epoch of the record there shows whether the range was truncated and written again.
    pub(crate) fn jump(&mut self, partition: PartitionId) -> Option<Offset> {
        let record_bytes = self.record_bytes;
        let buffer = self.get_mut(partition)?;
        while buffer.skippable.front()?.1 <= buffer.next {
            buffer.skippable.pop_front();
        }
        let (_, to) = buffer.skippable.front().filter(|(from, _)| *from <= buffer.next)?;
        let last = Offset::new(to.get() - 1);
        let records = last.get() - buffer.next.get();
        if !reaches(Budget::new(records, records.saturating_mul(record_bytes)), JUMP_MIN) {
            return None;
        }
        buffer.epochs.restart(true);
        self.advance(partition, last);
        Some(last)
    }

    /// Raises a claim's cumulative window. It never shrinks.
    pub(crate) fn credit(&mut self, claim: Claim, window: Budget) {
        if let Some(buffer) = self.get_mut(claim.partition)
            && buffer.claim == claim
        {
            if window.records > buffer.window.records {
                buffer.step = window.records - buffer.window.records;
                buffer.window.records = window.records;
            }
            buffer.window.bytes = buffer.window.bytes.max(window.bytes);
            self.touch(claim.partition);
        }
    }

    /// Discards a partition's buffer. Returns whether it was started.
    pub(crate) fn stop(&mut self, partition: PartitionId) -> bool {
        let Some(buffer) = self.slot(partition).take() else { return false };
        self.count -= 1;
        self.held = self.held.minus(buffer.held());
        if buffer.is_ready {
            self.ready.retain(|ready| *ready != partition);
        }
        true
    }

    /// Bytes in all buffers.
    pub(crate) const fn held_bytes(&self) -> u64 {
        self.held.bytes
    }

    /// How many records may be polled before [`flow_control`](Self::flow_control) is called again; at least one.
    pub(crate) fn batch_max(&self) -> usize {
        let max = self.low_share().map_or(BATCH, |share| divide(share, 2));
        let fit = max.bytes.min(BATCH.bytes).checked_div(self.record_bytes).unwrap_or(1);
        fit.min(max.records).clamp(1, BATCH.records) as usize
    }

    fn low_share(&self) -> Option<Budget> {
        self.is_low.then(|| divide(ALL_BUFFERS.plus(ALL_BUFFERS), self.count.max(1)))
    }

    /// What a slow partition may hold.
    fn share(&self) -> Budget {
        let count = self.count.max(1);
        Budget::new(
            (ALL_BUFFERS.records / count).max(BUFFER.records),
            (ALL_BUFFERS.bytes / count).max(BUFFER.bytes),
        )
    }

    /// Whether the partition is started and `offset` is not below its position.
    pub(crate) fn wants(&self, partition: PartitionId, offset: Offset) -> bool {
        self.get(partition).is_some_and(|buffer| offset >= buffer.next)
    }

    /// The leader epochs of a started partition.
    pub(crate) fn epochs(&mut self, partition: PartitionId) -> Option<&mut LeaderEpochs> {
        self.get_mut(partition).map(|buffer| &mut buffer.epochs)
    }

    /// Buffers a [wanted](Self::wants) record.
    pub(crate) fn push(&mut self, partition: PartitionId, record: Stored, leader_epoch: i32) {
        let Some(buffer) = self.get_mut(partition) else { return };
        buffer.last = Some((record.offset, leader_epoch));
        buffer.next = record.offset.after();
        let size = Budget::new(1, record.record.size_bytes() as u64);
        buffer.bytes += size.bytes;
        buffer.records.push_back(record);
        self.held = self.held.plus(size);
        self.before_next_wait = self.before_next_wait.minus(size);
        let decayed = self.record_bytes - self.record_bytes.div_ceil(1024);
        self.record_bytes = decayed.max(size.bytes).max(1);
        self.touch(partition);
    }

    /// Advances the position to `next`, past a gap.
    pub(crate) fn advance(&mut self, partition: PartitionId, next: Offset) {
        if let Some(buffer) = self.get_mut(partition)
            && next > buffer.next
        {
            buffer.next = next;
            self.touch(partition);
        }
    }

    /// The next chunk that its window allows, if the consumer `accepts` one.
    pub(crate) fn next_chunk(&mut self, accepts: impl FnOnce() -> bool) -> Option<(Claim, Chunk)> {
        if self.ready.is_empty() || !accepts() {
            return None;
        }
        let partition = self.ready.pop_front()?;
        let capacity_max = (ALL_BUFFERS.records / self.count) as usize;
        let buffer = self.get_mut(partition)?;
        let (claim, before) = (buffer.claim, buffer.held());
        let chunk = buffer.next_chunk(capacity_max);
        let used = before.minus(buffer.held());
        self.held = self.held.minus(used);
        self.touch(partition);
        Some((claim, chunk))
    }

    /// Appends the partitions to pause or resume. Call it after [`next_chunk`](Self::next_chunk) returns
    /// `None`.
    pub(crate) fn flow_control(&mut self, now: Instant, flow_control: &mut Vec<FlowControl>) {
        if self.full_until.take().is_some_and(|until| until <= now) {
            self.before_next_wait = BETWEEN_WAITS;
        }
        self.update_memory_state(now);
        let limits = Limits {
            share: self.share(),
            low_share: self.low_share(),
            record_bytes: self.record_bytes,
            may_wait: self.before_next_wait.is_spent(),
            fetching: self.fetching,
        };
        for partition in std::mem::take(&mut self.touched) {
            let Some(buffer) = self.get_mut(partition) else { continue };
            buffer.touched = false;
            flow_control.extend(buffer.pause_or_resume(limits, now));
            if let Some(since) = buffer.full_since {
                let until = since + FULL_WAIT;
                self.full_until = Some(self.full_until.map_or(until, |other| other.min(until)));
                self.touch(partition);
            }
        }
    }

    /// Updates the state that all partitions share. They are visited only when it changes.
    fn update_memory_state(&mut self, now: Instant) {
        let before = (self.is_low, self.fetching);
        self.is_low =
            reaches(self.held, if self.is_low { divide(ALL_BUFFERS, 2) } else { ALL_BUFFERS });
        self.fetching = match self.fetching {
            _ if self.is_low && !self.ready.is_empty() => Fetching::None,
            Fetching::None if self.all().any(|buffer| !buffer.has_exceeded) => {
                Fetching::Others(now + OTHERS_FIRST_FOR)
            }
            Fetching::Others(until) if now < until => self.fetching,
            _ => Fetching::All,
        };
        if before == (self.is_low, self.fetching) {
            return;
        }
        let is_new_round = self.fetching == Fetching::All && before.1 != Fetching::All;
        for buffer in self.logs.iter_mut().flatten().flatten() {
            buffer.has_exceeded &= !is_new_round;
            if !std::mem::replace(&mut buffer.touched, true) {
                self.touched.push(buffer.claim.partition);
            }
        }
    }

    /// When [`flow_control`](Self::flow_control) is due even if nothing else happens.
    pub(crate) const fn resumes_at(&self) -> Option<Instant> {
        match self.fetching {
            Fetching::Others(until) => Some(until),
            Fetching::All | Fetching::None => None,
        }
    }

    /// Until when polling should stop, because a full buffer may soon have room.
    pub(crate) const fn full_until(&self) -> Option<Instant> {
        self.full_until
    }

    /// Where each partition is fetched from, if its fetcher starts now.
    pub(crate) fn positions(&self) -> impl Iterator<Item = (PartitionId, Offset)> + '_ {
        self.all().map(|buffer| (buffer.claim.partition, buffer.epochs.fetch_from(buffer.next)))
    }

    /// The fetch position of each partition that is not paused.
    pub(crate) fn unpaused(&self) -> impl Iterator<Item = (PartitionId, Offset)> + '_ {
        self.all().filter(|buffer| !buffer.paused).map(|it| (it.claim.partition, it.next))
    }

    pub(crate) fn position(&self, partition: PartitionId) -> Option<(Claim, Offset)> {
        self.get(partition).map(|buffer| (buffer.claim, buffer.next))
    }

    /// The offset and leader epoch of the last fetched record, if both are known.
    pub(crate) fn last(&self, partition: PartitionId) -> Option<(Offset, i32)> {
        self.get(partition)?.last.filter(|(_, leader_epoch)| *leader_epoch >= 0)
    }

    fn all(&self) -> impl Iterator<Item = &PartitionBuffer> + '_ {
        self.logs.iter().flatten().flatten()
    }

    fn get(&self, partition: PartitionId) -> Option<&PartitionBuffer> {
        let log = self.logs.get(partition.log.get() as usize)?;
        log.get(partition.partition.get() as usize)?.as_ref()
    }

    fn get_mut(&mut self, partition: PartitionId) -> Option<&mut PartitionBuffer> {
        let log = self.logs.get_mut(partition.log.get() as usize)?;
        log.get_mut(partition.partition.get() as usize)?.as_mut()
    }

    fn slot(&mut self, partition: PartitionId) -> &mut Option<PartitionBuffer> {
        let (log, number) = (partition.log.get() as usize, partition.partition.get() as usize);
        if self.logs.len() <= log {
            self.logs.resize_with(log + 1, Vec::new);
        }
        let log = &mut self.logs[log];
        if log.len() <= number {
            log.resize_with(number + 1, || None);
        }
        &mut log[number]
    }

    fn touch(&mut self, partition: PartitionId) {
        let Some(buffer) = self.get_mut(partition) else { return };
        let becomes_ready = !buffer.is_ready && buffer.has_chunk();
        buffer.is_ready |= becomes_ready;
        if !std::mem::replace(&mut buffer.touched, true) {
            self.touched.push(partition);
        }
        if becomes_ready {
            self.ready.push_back(partition);
        }
    }
}

impl PartitionBuffer {
    const fn is_spent(&self) -> bool {
        self.window.minus(self.used).is_spent()
    }

    fn has_chunk(&self) -> bool {
        if self.records.is_empty() { self.next > self.delivered } else { !self.is_spent() }
    }

    fn next_chunk(&mut self, capacity_max: usize) -> Chunk {
        self.is_ready = false;
        let records = self.take_window(capacity_max);
        self.has_exceeded |= self.used.bytes > self.window.bytes;
        // A gap may follow the last record.
        self.delivered = match self.records.front() {
            None => self.next,
            Some(_) => records.last().map_or(self.delivered, |last| last.offset.after()),
        };
        Chunk { partition: self.claim.partition.partition, records, next: self.delivered }
    }

    /// Takes as many records as the window allows; at least one unless it is spent.
    fn take_window(&mut self, capacity_max: usize) -> Vec<Stored> {
        let (all, room) = (self.held(), self.window.minus(self.used));
        if all.records <= room.records && all.bytes <= room.bytes {
            self.used = self.used.plus(all);
            self.bytes = 0;
            // The next chunk will probably be no larger.
            let next = VecDeque::with_capacity(self.records.len().min(capacity_max));
            return std::mem::replace(&mut self.records, next).into();
        }
        let mut records = Vec::new();
        while !self.is_spent()
            && let Some(record) = self.records.pop_front()
        {
            let bytes = record.record.size_bytes() as u64;
            self.bytes -= bytes;
            self.used = self.used.plus(Budget::new(1, bytes));
            records.push(record);
        }
        records
    }

    fn held(&self) -> Budget {
        Budget::new(self.records.len() as u64, self.bytes)
    }

    /// The size at which polling waits for room. It exceeds [`BUFFER`] only within half of the `share`.
    fn normal_size(&self, share: Budget) -> Budget {
        let records = self.step.saturating_mul(STEPS_AHEAD).min(share.records / 2);
        let scale = (records / BUFFER.records).clamp(1, BUFFER_SCALE_MAX);
        Budget::new(BUFFER.records * scale, BUFFER.bytes * scale)
    }

    fn pause_or_resume(&mut self, limits: Limits, now: Instant) -> Option<FlowControl> {
        let held = self.held();
        // A paused partition resumes at half of what paused it.
        let parts = if self.paused { 2 } else { 1 };
        let with_next = held.plus(Budget::new(1, limits.record_bytes));
        let lacks_room = self.is_spent()
            && limits.low_share.is_some_and(|share| reaches(with_next, divide(share, parts)));
        self.is_slow &= held.records > 0 || lacks_room;
        let since = self.full_since.take().unwrap_or(now);
        if !self.is_slow && (lacks_room || reaches(held, self.normal_size(limits.share))) {
            if limits.may_wait && !self.paused && now < since + FULL_WAIT {
                self.full_since = Some(since);
                return None;
            }
            self.is_slow = true;
        }
        let is_fetched = match limits.fetching {
            Fetching::All => true,
            Fetching::None => false,
            Fetching::Others(_) => !self.has_exceeded,
        };
        let pauses = !is_fetched || lacks_room || reaches(held, divide(limits.share, parts));
        match (std::mem::replace(&mut self.paused, pauses), pauses) {
            (false, true) => Some(FlowControl::Pause(self.claim.partition)),
            (true, false) => Some(FlowControl::Resume(self.claim.partition)),
            _ => None,
        }
    }
}

const fn reaches(held: Budget, max: Budget) -> bool {
    max.minus(held).is_spent()
}

const fn divide(whole: Budget, parts: u64) -> Budget {
    Budget::new(whole.records / parts, whole.bytes / parts)
}

#[cfg(test)]
mod tests;

//! Assigns offsets and sequences, and buffers frames in write groups. Runs under the append lock.
//!
//! ```text
//!  append ──> backlog ──> open ──> ready ──> writer
//!          (in futures) (filling) (full; at most one)
//! ```
//!
//! Memory is bounded: at most one write group is open, one ready and one being written, each of at
//! most `round_bytes_max`. Further batches stay in their callers' futures. A resize adds one more
//! and its mark.

use std::collections::VecDeque;
use std::io;
use std::num::NonZeroU32;
use std::sync::Arc;

use procession_core::{Durability, Error, ErrorKind, Partition, Permit, Record, Timestamp};

use super::placement::Placement;
use super::producers::{Change, Producers};
use super::sealed::{RouteChange, SealedWrite, Section, SegmentRoll};
use super::write_group::{Entry, NO_SEQUENCE, WriteGroup};
use crate::format::Salt;
use crate::format::batch::{BATCH_HEADER, BatchStamp};
use crate::format::frame::{self, Frame, RecordPosition};
use crate::format::producers::{ProducerEntry, StampedRecord};
use crate::format::segment::SegmentHeader;
use crate::segment::groups::Groups;
use crate::segment::lookup::GroupHash;
use crate::segment::routes::Routes;

/// Full write groups that may wait for the writer.
const READY_MAX: usize = 1;

#[derive(Debug)]
pub(crate) struct AppendQueue {
    open: OpenWrite,
    ready: VecDeque<SealedWrite>,
    /// The next offset of each partition.
    next: Vec<u64>,
    /// Log number of the next record.
    log_number: u64,
    /// Includes a resize that is only queued. `None` if the log was never resized.
    routes: Option<Arc<Routes>>,
    groups: Groups,
    producers: Producers,
    position: WritePosition,
    /// Log time of the last write group.
    time: i64,
    state: State,
    /// The last write found the disk full.
    full: bool,
    spare: Vec<Vec<u8>>,
    limits: Limits,
}

#[derive(Clone, Debug)]
pub(crate) enum State {
    Open,
    /// Appends are refused; queued records are still written.
    Closing,
    /// The log is poisoned by this error.
    Failed(Error),
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub(crate) log: u128,
    pub(crate) open_count: u64,
    pub(crate) round_bytes_max: usize,
    pub(crate) segment_bytes: u64,
    /// Bytes of a segment's header.
    pub(crate) segment_header: u64,
}

/// Where the open write group will be written if all earlier ones succeed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WritePosition {
    pub(crate) segment: u64,
    pub(crate) salt: Salt,
    pub(crate) byte: u64,
}

/// The write group that accepts records.
#[derive(Debug, Default)]
struct OpenWrite {
    write_group: Arc<WriteGroup>,
    bytes: Vec<u8>,
    entries: Vec<Entry>,
    sections: Vec<Section>,
    permits: Vec<Permit>,
    first_log_number: u64,
    time: i64,
    wants_sync: bool,
    roll: Option<SegmentRoll>,
}

/// A record with the hashes that are computed outside the append lock.
#[derive(Debug)]
pub(crate) struct PreparedRecord {
    pub(crate) partition: Partition,
    pub(crate) record: Record,
    pub(crate) hash: u64,
    /// The content checksum for deduplication; 0 if its batch has no stamp.
    pub(crate) content: u32,
}

impl PreparedRecord {
    pub(crate) fn new(partition: Partition, record: Record, hash: GroupHash) -> Self {
        let hash = record.key().map_or(0, |key| hash.hash(partition.get(), key.as_ref()));
        Self { partition, record, hash, content: 0 }
    }

    /// Computes the content checksum if the batch is stamped.
    pub(crate) fn stamped(mut self, stamped: bool) -> Self {
        if stamped {
            self.content = frame::content_of(&self.record);
        }
        self
    }
}

impl AppendQueue {
    pub(crate) fn new(
        limits: Limits,
        next: Vec<u64>,
        log_number: u64,
        time: i64,
        groups: Groups,
        producers: Producers,
        position: WritePosition,
    ) -> Self {
        Self {
            open: OpenWrite::default(),
            ready: VecDeque::new(),
            routes: None,
            next,
            log_number,
            groups,
            producers,
            position,
            time,
            state: State::Open,
            full: false,
            spare: Vec::new(),
            limits,
        }
    }

    /// Makes room for `bytes` of frames, sealing the open write group or rolling the segment if
    /// necessary. Returns `false` if the queue is full. `bytes` must fit into an empty write group.
    pub(crate) fn make_room(&mut self, bytes: usize) -> bool {
        loop {
            // A stamped batch is followed by another header.
            let header = match self.open.sections.last() {
                Some(last) if !last.is_plain() => BATCH_HEADER,
                _ => 0,
            };
            let bytes = bytes + header;
            let used = self.open.bytes.len().max(BATCH_HEADER);
            // Always leave room for the closing mark.
            let end = self.position.byte + (used + bytes + BATCH_HEADER) as u64;
            let fits_round = used + bytes <= self.limits.round_bytes_max;
            let fits_segment = end <= self.limits.segment_bytes;
            if fits_round && fits_segment {
                return true;
            }
            if !self.open.bytes.is_empty() {
                if self.ready.len() >= READY_MAX {
                    return false;
                }
                self.seal();
            } else if fits_segment {
                // A write group holds at least one batch.
                return true;
            } else {
                self.roll();
            }
        }
    }

    /// Assigns the record's offset and sequence, and appends its frame. Call `make_room` first.
    /// `now` is called once per write group.
    ///
    /// # Errors
    /// If the group's last sequence cannot be read. The queue is then unchanged.
    pub(crate) fn push(
        &mut self,
        prepared: &PreparedRecord,
        stamp: Option<BatchStamp>,
        now: impl FnOnce() -> Timestamp,
    ) -> io::Result<()> {
        let partition = prepared.partition.get();
        let offset = self.next[partition as usize];
        let place = match (&self.routes, prepared.record.key()) {
            (None, Some(key)) => {
                self.groups.next(prepared.hash, partition, key.as_ref(), offset, self.log_number)?
            }
            (None, None) => RecordPosition::first(partition, offset),
            (Some(routes), _) => Placement {
                routes,
                groups: &mut self.groups,
                hash: GroupHash::of(self.limits.log),
                next: &self.next,
                log_number: self.log_number,
            }
            .place(prepared.partition, prepared.hash, &prepared.record)?,
        };
        let RecordPosition { partition, offset, .. } = place;
        let first = self.open.entries.len();
        let accepts = |last: &Section| last.accepts(stamp, first - last.first);
        if !self.open.sections.last().is_some_and(accepts) {
            self.begin_section(stamp, None, now);
        }
        let at = self.open.bytes.len() as u32;
        let time = Timestamp::from_millis(self.open.time);
        frame::encode(&mut self.open.bytes, self.position.salt, place, time, &prepared.record);
        let sequence = if prepared.record.key().is_some() { place.sequence } else { NO_SEQUENCE };
        self.open.entries.push(Entry { offset, sequence, partition, at });
        if let Some(stamp) = stamp {
            let place = StampedRecord { partition, offset, sequence, content: prepared.content };
            self.producers.queued(stamp.producer, place, &self.open.write_group, first as u32);
        }
        self.next[partition as usize] = offset + 1;
        self.log_number += 1;
        Ok(())
    }

    fn begin_section(
        &mut self,
        stamp: Option<BatchStamp>,
        change: Option<Change>,
        now: impl FnOnce() -> Timestamp,
    ) {
        if self.open.bytes.is_empty() {
            // Log time never decreases, even if the clock does.
            self.time = self.time.max(now().as_millis());
            self.open.time = self.time;
            self.open.first_log_number = self.log_number;
        }
        let (at, first) = (self.open.bytes.len(), self.open.entries.len());
        self.open.bytes.resize(at + BATCH_HEADER, 0);
        self.open.sections.push(Section { at, first, stamp, change });
    }

    /// Appends a change to the producer table. Call `make_room` first. Returns the write group and
    /// a waiter id within it.
    pub(crate) fn push_table(
        &mut self,
        entry: ProducerEntry,
        change: Change,
        now: impl FnOnce() -> Timestamp,
    ) -> (Arc<WriteGroup>, u32) {
        self.begin_section(None, Some(change), now);
        let table = self.producers.table(entry);
        self.open.bytes.extend_from_slice(&table);
        self.open.wants_sync = true;
        (Arc::clone(&self.open.write_group), self.open.sections.len() as u32)
    }

    /// Queues the mark of a resize as a write group of its own. Later records are placed by the new routes.
    /// `from` must be the routes in use.
    pub(crate) fn push_resize(
        &mut self,
        from: Arc<Routes>,
        count: NonZeroU32,
        now: impl FnOnce() -> Timestamp,
    ) {
        if !self.open.bytes.is_empty() {
            self.seal();
        }
        // An empty write group always gets room.
        self.make_room(0);
        self.begin_section(None, None, now);
        self.seal();
        let to = Arc::new(from.resized(count, &self.next));
        self.set_routes(Arc::clone(&to));
        if let Some(mark) = self.ready.back_mut() {
            mark.resize = Some(RouteChange { from, to });
        }
    }

    /// Queues an empty write group that starts a new segment, unless `active` is no longer the segment that takes
    /// records, or writes are waiting.
    pub(crate) fn push_roll(&mut self, active: u64, now: impl FnOnce() -> Timestamp) {
        if matches!(self.state, State::Open) && self.is_empty() && self.position.segment == active {
            self.roll();
            self.begin_section(None, None, now);
            self.open.wants_sync = true;
            self.seal();
        }
    }

    pub(crate) fn set_routes(&mut self, routes: Arc<Routes>) {
        let width = routes.meta().width().get() as usize;
        self.next.resize(width, 0);
        self.limits.segment_header = SegmentHeader::size(width) as u64;
        self.routes = routes.is_resized().then_some(routes);
    }

    /// Attaches the durability level and permit of the batch that was just pushed.
    pub(crate) fn attach(&mut self, level: Durability, permit: Option<Permit>) {
        self.open.wants_sync |= level >= Durability::Synced;
        let Some(mut permit) = permit else { return };
        for kept in &mut self.open.permits {
            match kept.merge(permit) {
                None => return,
                Some(other) => permit = other,
            }
        }
        self.open.permits.push(permit);
    }

    /// Bytes of frames that fit into an empty write group.
    pub(crate) const fn write_capacity(&self) -> usize {
        self.limits.round_bytes_max - BATCH_HEADER
    }

    /// The open write group and its record count.
    pub(crate) fn current(&self) -> (&Arc<WriteGroup>, u32) {
        (&self.open.write_group, self.open.entries.len() as u32)
    }

    pub(crate) fn receipt(&self, at: u32, level: Durability) -> procession_core::Receipt {
        self.open.entries[at as usize].receipt(level)
    }

    /// The next write group to write, if there is one.
    pub(crate) fn take(&mut self) -> Option<SealedWrite> {
        if self.ready.is_empty() && !self.open.bytes.is_empty() {
            self.seal();
        }
        self.ready.pop_front()
    }

    /// The next log number, and the log time of the last write group.
    pub(crate) const fn last(&self) -> (u64, i64) {
        (self.log_number, self.time)
    }

    /// The next offset of each partition.
    pub(crate) fn ends(&self) -> &[u64] {
        &self.next
    }

    pub(crate) const fn state(&self) -> &State {
        &self.state
    }

    /// Stops accepting appends. Queued records are still written.
    pub(crate) fn close(&mut self) {
        if matches!(self.state, State::Open) {
            self.state = State::Closing;
        }
    }

    /// Enters the failed state and returns everything unwritten.
    pub(crate) fn fail(&mut self, error: Error) -> Vec<SealedWrite> {
        self.state = State::Failed(error);
        self.take_all()
    }

    pub(crate) const fn groups(&mut self) -> &mut Groups {
        &mut self.groups
    }

    pub(crate) const fn producers(&mut self) -> &mut Producers {
        &mut self.producers
    }

    /// Reserves space for a mark at `byte` of the active segment. Fails if records are queued or
    /// the segment is full.
    pub(crate) fn reserve_mark(&mut self, segment: u64, byte: u64) -> bool {
        let end = byte + BATCH_HEADER as u64;
        let reserved = self.is_empty() && end <= self.limits.segment_bytes;
        if reserved && self.position.segment == segment {
            self.position.byte = end;
        }
        reserved
    }

    #[cfg(test)]
    pub(crate) const fn position(&self) -> WritePosition {
        self.position
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.ready.is_empty() && self.open.bytes.is_empty()
    }

    /// Whether the last write found the disk full.
    pub(crate) const fn is_full(&self) -> bool {
        self.full
    }

    /// Everything that is not written yet, oldest first.
    fn take_all(&mut self) -> Vec<SealedWrite> {
        std::iter::from_fn(|| self.take()).collect()
    }

    /// Whether appends at this level are acknowledged before the write. Not while the disk is full:
    /// the sender would never learn that its records are being dropped.
    pub(crate) fn acks_immediately(&self, level: Durability) -> bool {
        level == Durability::Buffered && !self.full
    }

    /// Records a successful write, and recycles its buffer.
    pub(crate) fn written(&mut self, mut bytes: Vec<u8>) {
        self.full = false;
        if self.spare.len() < READY_MAX + 1 {
            bytes.clear();
            self.spare.push(bytes);
        }
    }

    /// Compression saved `bytes` in `segment`.
    pub(crate) fn shrunk(&mut self, segment: u64, bytes: u64) {
        if self.position.segment == segment {
            self.position.byte -= bytes;
        }
    }

    /// Rolls back `failed` and all later write groups after a full disk, and returns them, oldest
    /// first. Writing resumes at `position`, and their offsets and sequences are reused.
    pub(crate) fn undo(
        &mut self,
        failed: SealedWrite,
        position: WritePosition,
    ) -> Vec<SealedWrite> {
        let mut write_groups = vec![failed];
        write_groups.extend(self.take_all());
        let hash = GroupHash::of(self.limits.log);
        // Newest first: the open write group's segment was begun after all of these.
        if let Some(roll) = self.open.roll.take() {
            self.groups.unroll(roll.rolled);
        }
        for sealed in write_groups.iter_mut().rev() {
            for entry in sealed.entries.iter().rev() {
                let bytes = &sealed.bytes[entry.at as usize..];
                let Some(frame) = Frame::peek(bytes, bytes.len()) else { continue };
                if frame.has_key() {
                    let key = &bytes[frame.key()];
                    self.groups.undo(hash.hash(entry.partition, key), key, frame.place);
                    if let Some(from) = frame.place.moved_from {
                        self.groups.set_moved(hash.hash(from, key), from, key, false);
                    }
                }
                self.next[entry.partition as usize] = entry.offset;
            }
            for section in sealed.sections.drain(..).rev() {
                if let Some(stamp) = section.stamp {
                    self.producers.undo(stamp);
                }
                if let Some(change) = section.change {
                    self.producers.undo_change(change);
                }
            }
            if let Some(resize) = sealed.resize.take() {
                self.set_routes(resize.from);
            }
            self.log_number = sealed.first_log_number;
            if let Some(roll) = sealed.roll.take() {
                self.groups.unroll(roll.rolled);
            }
        }
        self.position = position;
        self.full = true;
        write_groups
    }

    fn roll(&mut self) {
        let segment = self.position.segment + 1;
        let rolled = self.groups.roll(segment);
        let table = self.producers.snapshot();
        let table_bytes = table.as_ref().map_or(0, |table| (BATCH_HEADER + table.len()) as u64);
        let (base, log_number) = (self.next.clone(), self.log_number);
        self.open.roll = Some(SegmentRoll { rolled, base, log_number, table });
        self.position = WritePosition {
            segment,
            salt: Salt::of(self.limits.log, segment, self.limits.open_count),
            byte: self.limits.segment_header + table_bytes,
        };
    }

    fn seal(&mut self) {
        let mut bytes = self.spare.pop().unwrap_or_default();
        bytes.clear();
        let entries = Vec::with_capacity(self.open.entries.len());
        let open =
            std::mem::replace(&mut self.open, OpenWrite { bytes, entries, ..OpenWrite::default() });
        self.position.byte += open.bytes.len() as u64;
        self.ready.push_back(SealedWrite {
            write_group: open.write_group,
            bytes: open.bytes,
            entries: open.entries,
            sections: open.sections,
            permits: open.permits,
            first_log_number: open.first_log_number,
            time: open.time,
            wants_sync: open.wants_sync,
            salt: self.position.salt,
            ends: self.next.clone(),
            roll: open.roll,
            resize: None,
        });
    }
}

impl State {
    /// The error for an append in this state, if it is refused.
    pub(crate) fn refusal(&self, name: &str) -> Option<Error> {
        match self {
            Self::Open => None,
            Self::Closing => {
                Some(Error::new(ErrorKind::Closed, format!("append to log \"{name}\"")))
            }
            Self::Failed(error) => Some(error.clone()),
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// One partition. A write group holds two records of [`record`], a segment five.
    pub(in crate::append) fn queue() -> AppendQueue {
        let limits = Limits {
            log: 1,
            open_count: 1,
            round_bytes_max: 2200,
            segment_bytes: 5500,
            segment_header: 0,
        };
        let position = WritePosition { segment: 1, salt: Salt::of(1, 1, 1), byte: 0 };
        let groups = Groups::new(8, 1, Vec::new(), false);
        AppendQueue::new(limits, vec![0], 0, 0, groups, Producers::new(1 << 20), position)
    }

    /// A record with a frame of 1,000 bytes.
    pub(in crate::append) fn record() -> PreparedRecord {
        let record = Record::new("k", vec![0; 999 - frame::FRAME_HEADER]);
        PreparedRecord::new(Partition::new(0), record, GroupHash::of(1))
    }

    fn push(queue: &mut AppendQueue, now: i64) -> bool {
        queue.make_room(1000) && queue.push(&record(), None, || Timestamp::from_millis(now)).is_ok()
    }

    fn numbers(sealed: &SealedWrite) -> Vec<(u64, u64)> {
        sealed.entries.iter().map(|entry| (entry.offset, entry.sequence)).collect()
    }

    #[test]
    fn at_most_two_write_groups_are_buffered_and_log_time_never_decreases() {
        let mut queue = queue();
        assert_eq!(
            [9, 9, 5, 5, 5].map(|now| push(&mut queue, now)),
            [true, true, true, true, false]
        );
        let [first, second] = &queue.take_all()[..] else { panic!("expected two write groups") };
        assert_eq!((numbers(first), numbers(second)), (vec![(0, 0), (1, 1)], vec![(2, 2), (3, 3)]));
        assert_eq!((first.time, second.time), (9, 9));
    }

    #[test]
    fn the_write_group_that_overflows_a_segment_starts_the_next_one() {
        let mut queue = queue();
        let rolls: Vec<_> = (0..6)
            .map(|_| {
                assert!(push(&mut queue, 0));
                queue.take().unwrap().roll.map(|roll| roll.base)
            })
            .collect();
        assert_eq!(rolls, [None, None, None, None, None, Some(vec![5])]);
    }

    #[test]
    fn undo_reuses_the_numbers_and_defers_buffered_receipts_until_a_write_succeeds() {
        let mut queue = queue();
        let start = queue.position();
        assert!((0..3).all(|_| push(&mut queue, 0)));
        let failed = queue.take().unwrap();
        assert_eq!(queue.undo(failed, start).len(), 2);
        assert!(!queue.acks_immediately(Durability::Buffered) && push(&mut queue, 0));
        let retried = queue.take().unwrap();
        assert_eq!(numbers(&retried), [(0, 0)]);
        queue.written(retried.bytes);
        assert!(queue.acks_immediately(Durability::Buffered));
    }

    #[test]
    fn close_does_not_hide_a_failure() {
        let mut queue = queue();
        assert!(push(&mut queue, 0) && !queue.reserve_mark(1, 0));
        assert_eq!(queue.fail(Error::new(ErrorKind::Poisoned, "test")).len(), 1);
        queue.close();
        assert_eq!(queue.state().refusal("log").unwrap().kind(), ErrorKind::Poisoned);
    }
}

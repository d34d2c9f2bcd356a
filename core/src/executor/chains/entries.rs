//! Stores the unfinished records of one claim.

use std::num::NonZeroU64;

use bytes::Bytes;

use crate::types::{GroupKey, Headers, Offset, Record, RoutingEpoch, Sequence, Stored, Timestamp};

/// The null index for entries, chains and turns.
pub(super) const NIL: u32 = u32::MAX;

/// The records of one claim, indexed by their window slots so that one free list serves both. A
/// chain's records form a ring through `next`, so the chain stores only its tail.
///
/// Links are stored apart from bodies, so walking a long chain touches only eight bytes per record.
#[derive(Debug, Default)]
pub(super) struct Entries {
    links: Vec<Link>,
    entries: Vec<Entry>,
    /// Grows only as far as the slots that have held headers, because many logs have none.
    headers: Vec<Headers>,
    /// The number of evicted records, and the bytes of those of them that were reloaded.
    evicted: u64,
    reloaded_bytes: u64,
}

#[derive(Clone, Copy, Debug)]
struct Link {
    next: u32,
    /// Its chain; `NIL` once a drain has dropped it.
    chain: u32,
}

/// An unfinished record, within two cache lines. Smaller than a [`Stored`], because the offset and
/// the headers are stored elsewhere and there is no padding.
#[derive(Debug)]
#[repr(align(32))]
pub(super) struct Entry {
    key: Option<GroupKey>,
    payload: Option<Bytes>,
    timestamp: Timestamp,
    /// The sequence's complement: never zero, since no group has 2^64 - 1 predecessors.
    sequence: Option<NonZeroU64>,
    log_time: Timestamp,
    routing: RoutingEpoch,
    /// Counted attempts that have ended, times [`ATTEMPT`], and the flags.
    flags: u32,
}

/// The body is in memory.
const BODY: u32 = 1;
/// The record has a timestamp.
const TIMED: u32 = 2;
/// The record must be diverted, regardless of its group's hold.
const DIVERTED: u32 = 4;
/// The record has headers.
const HEADERS: u32 = 8;
/// Its reader is not charged for the body. If it has one, that was reloaded.
const EVICTED: u32 = 16;
/// A turn has left it unfinished.
const RETRY: u32 = 32;
/// It was evicted while it waited for its tenant.
const QUEUED: u32 = 64;
/// Its handler has failed, which may not have counted as an attempt. It must be the highest flag.
const FAILED: u32 = 128;
const ATTEMPT: u32 = 256;

impl Entries {
    /// Puts a record into `slot`, moving its body out of `stored`; without it if `keep` is false.
    #[inline]
    pub(super) fn put(&mut self, slot: u32, stored: &mut Stored, chain: u32, keep: bool) {
        if slot as usize == self.entries.len() {
            self.entries.push(Entry::FREE);
            self.links.push(Link { next: NIL, chain: NIL });
        }
        self.links[slot as usize] = Link { next: NIL, chain };
        let entry = &mut self.entries[slot as usize];
        entry.flags = 0;
        if keep {
            self.fill(slot, stored);
        } else {
            (entry.log_time, entry.flags) = (stored.log_time, EVICTED);
            self.evicted += 1;
        }
    }

    /// Frees a slot; returns its [bytes](Self::bytes).
    #[inline]
    pub(super) fn clear(&mut self, slot: u32) -> u64 {
        self.links[slot as usize].chain = NIL;
        if self.get(slot).is_evicted() {
            self.evict(slot);
            self.evicted -= 1;
            return 0;
        }
        self.drop_body(slot)
    }

    /// Drops the body and keeps the entry; returns its [bytes](Self::bytes).
    #[inline(never)]
    pub(super) fn evict(&mut self, slot: u32) -> u64 {
        let bytes = self.drop_body(slot);
        if self.get(slot).is_evicted() {
            self.reloaded_bytes -= bytes;
            return 0;
        }
        self.get_mut(slot).flags |= EVICTED;
        self.evicted += 1;
        bytes
    }

    /// Gives a record without a body the one that was read again.
    pub(super) fn reload(&mut self, slot: u32, stored: &mut Stored) {
        self.fill(slot, stored);
        self.reloaded_bytes += self.body_bytes(slot);
    }

    pub(super) const fn evicted(&self) -> u64 {
        self.evicted
    }

    pub(super) const fn reloaded_bytes(&self) -> u64 {
        self.reloaded_bytes
    }

    /// The slots that hold records, in no particular order.
    pub(super) fn used(&self) -> impl Iterator<Item = u32> {
        (0..self.links.len() as u32).filter(|slot| self.chain_of(*slot) != NIL)
    }

    /// Moves the body out of `stored` into a slot.
    #[inline(always)]
    fn fill(&mut self, slot: u32, stored: &mut Stored) {
        let (entry, timestamp) = (&mut self.entries[slot as usize], stored.record.timestamp());
        (entry.key, entry.payload) = stored.record.take_key_and_payload();
        entry.timestamp = timestamp.unwrap_or_default();
        // Only `u64::MAX` has a zero complement, and no group reaches it.
        entry.sequence = stored.sequence.and_then(|sequence| NonZeroU64::new(!sequence.get()));
        entry.log_time = stored.log_time;
        entry.routing = stored.routing;
        entry.flags |= BODY | if timestamp.is_some() { TIMED } else { 0 };
        if !stored.headers().is_empty() {
            entry.flags |= HEADERS;
            if self.headers.len() <= slot as usize {
                self.headers.resize(slot as usize + 1, Headers::EMPTY);
            }
            self.headers[slot as usize] = stored.record.take_headers();
        }
    }

    /// Drops the body in a slot; returns its bytes.
    #[inline]
    fn drop_body(&mut self, slot: u32) -> u64 {
        let bytes = self.body_bytes(slot);
        let entry = &mut self.entries[slot as usize];
        (entry.key, entry.payload) = (None, None);
        if entry.flags & HEADERS != 0 {
            self.headers[slot as usize] = Headers::EMPTY;
        }
        entry.flags &= !(BODY | TIMED | HEADERS);
        bytes
    }

    /// The bytes for which the record's reader is charged.
    pub(super) fn bytes(&self, slot: u32) -> u64 {
        if self.get(slot).is_evicted() { 0 } else { self.body_bytes(slot) }
    }

    #[inline]
    pub(super) fn body_bytes(&self, slot: u32) -> u64 {
        let entry = self.get(slot);
        let key = entry.key.as_ref().map_or(0, |key| key.as_bytes().len());
        let headers = self.headers(slot).map_or(0, |headers| headers.encoded().len());
        (key + entry.payload.as_ref().map_or(0, Bytes::len) + headers) as u64
    }

    /// Rebuilds the record in a slot, sharing its buffers: the entry keeps them for a retry. Requires a body.
    #[inline(always)]
    pub(super) fn stored(&self, slot: u32, offset: Offset) -> Stored {
        let entry = self.get(slot);
        let headers = self.headers(slot).map_or(Headers::EMPTY, Headers::clone);
        let timestamp = (entry.flags & TIMED != 0).then_some(entry.timestamp);
        Stored {
            offset,
            sequence: entry.sequence.map(|complement| Sequence::new(!complement.get())),
            log_time: entry.log_time,
            routing: entry.routing,
            record: Record::from_parts(
                entry.key.clone(),
                entry.payload.clone(),
                headers,
                timestamp,
            ),
        }
    }

    #[inline]
    fn headers(&self, slot: u32) -> Option<&Headers> {
        (self.get(slot).flags & HEADERS != 0).then(|| &self.headers[slot as usize])
    }

    #[inline]
    pub(super) fn get(&self, slot: u32) -> &Entry {
        &self.entries[slot as usize]
    }

    #[inline]
    pub(super) fn get_mut(&mut self, slot: u32) -> &mut Entry {
        &mut self.entries[slot as usize]
    }

    /// The first of the ring that ends with `tail`.
    #[inline]
    pub(super) fn first(&self, tail: u32) -> u32 {
        self.links[tail as usize].next
    }

    /// Appends `slot` after `tail` (`NIL` for an empty ring), making it the new tail.
    #[inline]
    pub(super) fn push(&mut self, tail: u32, slot: u32) {
        let first = if tail == NIL {
            slot
        } else {
            std::mem::replace(&mut self.links[tail as usize].next, slot)
        };
        self.links[slot as usize].next = first;
    }

    /// Takes the first one out of the ring that ends with `tail`; returns it, and the new tail.
    #[inline]
    pub(super) fn pop(&mut self, tail: u32) -> (u32, u32) {
        let first = self.first(tail);
        if first == tail {
            return (first, NIL);
        }
        self.links[tail as usize].next = self.links[first as usize].next;
        (first, tail)
    }

    /// Truncates the ring of `tail` to its first `keep` entries, at least one. Returns the new tail
    /// and the first removed entry, from which `next_of` leads to the old tail.
    pub(super) fn cut(&mut self, tail: u32, keep: u32) -> (u32, u32) {
        let first = self.first(tail);
        let mut last = first;
        for _ in 1..keep {
            last = self.links[last as usize].next;
        }
        let rest = std::mem::replace(&mut self.links[last as usize].next, first);
        (last, rest)
    }

    /// The `len` entries of the ring that ends with `tail`, from the first.
    pub(super) fn ring(&self, tail: u32, len: u32) -> impl Iterator<Item = u32> {
        (0..len).scan(tail, |entry, _| {
            *entry = self.next_of(*entry);
            Some(*entry)
        })
    }

    /// Follows the window, which has `moved` its slots. `moved_in_chain` gets each chain with an entry's old and
    /// new slot, in ascending order.
    pub(super) fn compact(
        &mut self,
        moved: &[Option<u32>],
        mut moved_in_chain: impl FnMut(u32, u32, u32),
    ) {
        let Self { links, entries, headers, evicted, reloaded_bytes } = std::mem::take(self);
        (self.evicted, self.reloaded_bytes) = (evicted, reloaded_bytes);
        self.headers =
            headers.into_iter().zip(moved).filter_map(|(it, new)| new.and(Some(it))).collect();
        self.headers.shrink_to_fit();
        let used = moved.iter().flatten().count();
        self.links.reserve_exact(used);
        self.entries.reserve_exact(used);
        for (old, (link, entry)) in (0..).zip(links.into_iter().zip(entries)) {
            let Some(new) = moved[old as usize] else { continue };
            self.links.push(Link { next: moved[link.next as usize].unwrap_or(NIL), ..link });
            self.entries.push(entry);
            moved_in_chain(link.chain, old, new);
        }
    }

    /// The chain of a record; `NIL` once it was dropped.
    pub(super) fn chain_of(&self, slot: u32) -> u32 {
        self.links[slot as usize].chain
    }

    pub(super) fn next_of(&self, slot: u32) -> u32 {
        self.links[slot as usize].next
    }
}

impl Entry {
    const FREE: Self = Self {
        key: None,
        payload: None,
        timestamp: Timestamp::from_millis(0),
        sequence: None,
        log_time: Timestamp::from_millis(0),
        routing: RoutingEpoch::new(0),
        flags: 0,
    };

    pub(super) const fn log_time(&self) -> Timestamp {
        self.log_time
    }

    pub(super) const fn has_body(&self) -> bool {
        self.flags & BODY != 0
    }

    pub(super) const fn is_evicted(&self) -> bool {
        self.flags & EVICTED != 0
    }

    pub(super) const fn is_reloaded(&self) -> bool {
        self.is_evicted() && self.has_body()
    }

    pub(super) const fn is_retry(&self) -> bool {
        self.flags & RETRY != 0
    }

    pub(super) const fn set_retry(&mut self) {
        self.flags = self.flags & !QUEUED | RETRY;
    }

    /// Also true after a failure that was blamed on an outage.
    pub(super) const fn has_failed(&self) -> bool {
        self.flags >= FAILED
    }

    pub(super) const fn set_failed(&mut self) {
        self.flags |= FAILED;
    }

    pub(super) const fn is_queued(&self) -> bool {
        self.flags & QUEUED != 0
    }

    pub(super) const fn set_queued(&mut self) {
        self.flags |= QUEUED;
    }

    /// Counted attempts that have ended.
    pub(super) const fn attempts(&self) -> u32 {
        self.flags / ATTEMPT
    }

    pub(super) const fn set_attempts(&mut self, attempts: u32) {
        self.flags = attempts * ATTEMPT + self.flags % ATTEMPT;
    }

    /// Counts an attempt, saturating at about 16 million.
    pub(super) const fn count_attempt(&mut self) {
        if self.flags < u32::MAX - ATTEMPT {
            self.flags += ATTEMPT;
        }
    }

    /// Marks the record to be diverted instead of run.
    pub(super) const fn divert(&mut self) {
        self.flags |= DIVERTED;
    }

    pub(super) const fn is_diverted(&self) -> bool {
        self.flags & DIVERTED != 0
    }
}

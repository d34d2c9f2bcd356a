//! The last sequence and offset of each group, exact and in bounded memory.
//!
//! Groups of the segment being written are in memory. When a segment is sealed its groups go into
//! that segment's index file, and from then on they may be evicted (in turn, at
//! `groups_max`, or earlier if their keys are long); a group that is not in memory is looked up in the index files, newest first,
//! behind one small filter each. So memory holds at most `groups_max` groups, or those of the
//! segments whose index is not written yet, if these are more.
//! A [`Summary`] in front of the index files answers for keys that are in none of them.

use std::collections::BTreeSet;

use std::io;
use std::sync::Arc;

use hashbrown::HashTable;

use super::lookup::{GroupLast, Lookup};
use crate::format::frame::{NO_PREVIOUS, RecordPosition};
use crate::segment::summary::{Summary, Update};

/// The keys in the table take at most this much for each of `groups_max`, on average.
const KEY_BYTES_PER_GROUP: usize = 64;
/// A new key pays for one more round of eviction per this many bytes. So the hand passes every slot while the keys
/// grow by a few bytes for each.
const KEY_BYTES_PER_ROUND: usize = 256;

#[derive(Debug)]
pub(crate) struct Groups {
    table: HashTable<u32>,
    slots: Vec<Slot>,
    hand: usize,
    /// Slots that were evicted and are not reused yet.
    free: Vec<usize>,
    groups_max: usize,
    /// The length of all keys in `slots`. Free slots can have one too.
    key_bytes: usize,
    /// The segment that new records go to.
    current: u64,
    /// Slots with a record in `current`.
    touched: Vec<u32>,
    /// Index files hold the groups of all segments up to this one.
    indexed: u64,
    /// Later segments that are already indexed or removed.
    ahead: BTreeSet<u64>,
    /// The indexes, oldest first. Those of removed segments stay while an older segment exists,
    /// because a group may have records in both.
    older: Vec<(u64, Arc<dyn Lookup>)>,
    summary: Summary,
    /// Probes of indexes that the summary does not cover, since its last update.
    probes: u64,
    /// No update is worth its cost below this many probes.
    probes_min: u64,
    /// Whether retention removed groups, so that an unknown group may have had records.
    trimmed: bool,
}

#[derive(Debug)]
struct Slot {
    hash: u64,
    key: Box<[u8]>,
    /// `NOTHING` if the group's only records were undone.
    sequence: u64,
    offset: u64,
    segment: u64,
    partition: u32,
    /// The group has continued in another partition.
    moved: bool,
}

/// The last record of a group in one partition.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Last {
    pub(crate) partition: u32,
    pub(crate) offset: u64,
    pub(super) sequence: u64,
    pub(super) moved: bool,
}

const NOTHING: u64 = u64::MAX;

impl Groups {
    pub(crate) fn new(
        groups_max: usize,
        current: u64,
        older: Vec<(u64, Arc<dyn Lookup>)>,
        trimmed: bool,
    ) -> Self {
        Self {
            table: HashTable::new(),
            slots: Vec::new(),
            hand: 0,
            free: Vec::new(),
            groups_max,
            key_bytes: 0,
            current,
            touched: Vec::new(),
            indexed: current.saturating_sub(1),
            ahead: BTreeSet::new(),
            older,
            summary: Summary::default(),
            probes: 0,
            probes_min: 1,
            trimmed,
        }
    }

    /// The number of the group's next record, which gets `offset` and `log_number`.
    ///
    /// # Errors
    /// If the group is not in memory and an index file cannot be read; nothing has changed then.
    pub(crate) fn next(
        &mut self,
        hash: u64,
        partition: u32,
        key: &[u8],
        offset: u64,
        log_number: u64,
    ) -> io::Result<RecordPosition> {
        let at = match self.at(hash, partition, key) {
            Some(at) => at,
            None => {
                self.probes += self.summary.uncovered(&self.older).len() as u64;
                let (sequence, last) =
                    self.look_up(hash, partition, key)?.unwrap_or((NOTHING, NO_PREVIOUS));
                self.insert(hash, partition, key, sequence, last)
            }
        };
        let current = self.current;
        let slot = &mut self.slots[at];
        let (sequence, previous, restarted) = match slot.sequence {
            // Log numbers bound the sequences of every group, so it stays monotone.
            NOTHING if self.trimmed => (log_number, NO_PREVIOUS, true),
            NOTHING => (0, NO_PREVIOUS, false),
            last => (last + 1, slot.offset, false),
        };
        slot.sequence = sequence;
        slot.offset = offset;
        if slot.segment != current {
            slot.segment = current;
            self.touched.push(at as u32);
        }
        Ok(RecordPosition { partition, offset, sequence, previous, moved_from: None, restarted })
    }

    /// The last record of a group in one partition, for an append.
    ///
    /// # Errors
    /// If the group is not in memory and an index file cannot be read.
    pub(crate) fn find(
        &mut self,
        hash: u64,
        partition: u32,
        key: &[u8],
    ) -> io::Result<Option<Last>> {
        if let Some(at) = self.at(hash, partition, key) {
            let Slot { sequence, offset, moved, .. } = self.slots[at];
            return Ok((sequence != NOTHING).then_some(Last {
                partition,
                offset,
                sequence,
                moved,
            }));
        }
        self.probes += self.summary.uncovered(&self.older).len() as u64;
        let found = self.look_up(hash, partition, key)?;
        Ok(found.map(|(sequence, offset)| Last { partition, offset, sequence, moved: false }))
    }

    /// The position of a record whose group's newest known record, in any partition, is `last`.
    pub(crate) fn after(
        &self,
        last: Option<Last>,
        partition: u32,
        offset: u64,
        log_number: u64,
    ) -> RecordPosition {
        let first = RecordPosition::first(partition, offset);
        // If the newest known record has a successor, retention removed that and the table has evicted it.
        match last.filter(|last| !last.moved) {
            Some(last) => RecordPosition {
                sequence: last.sequence + 1,
                previous: last.offset,
                moved_from: (last.partition != partition).then_some(last.partition),
                ..first
            },
            None if self.trimmed => {
                RecordPosition { sequence: log_number, restarted: true, ..first }
            }
            None => first,
        }
    }

    /// Records whether a group has continued in another partition. Indexes need no such flag, because they are
    /// dropped oldest first.
    pub(crate) fn set_moved(&mut self, hash: u64, partition: u32, key: &[u8], moved: bool) {
        if let Some(at) = self.at(hash, partition, key) {
            self.slots[at].moved = moved;
        }
    }

    /// Undoes the group's last record, which had this position.
    pub(crate) fn undo(&mut self, hash: u64, key: &[u8], place: RecordPosition) {
        if let Some(at) = self.at(hash, place.partition, key) {
            let slot = &mut self.slots[at];
            slot.offset = place.previous;
            let is_first = place.previous == NO_PREVIOUS || place.moved_from.is_some();
            slot.sequence = if is_first { NOTHING } else { place.sequence - 1 };
        }
    }

    /// Stores a record that is already numbered, by recovery or by [`after`](Self::after).
    #[inline]
    pub(crate) fn recovered(&mut self, hash: u64, key: &[u8], place: RecordPosition) {
        let at = match self.at(hash, place.partition, key) {
            Some(at) => at,
            None => self.insert(hash, place.partition, key, NOTHING, NO_PREVIOUS),
        };
        let current = self.current;
        let slot = &mut self.slots[at];
        slot.sequence = place.sequence;
        slot.offset = place.offset;
        slot.moved = false;
        if slot.segment != current {
            slot.segment = current;
            self.touched.push(at as u32);
        }
    }

    /// The segment that new records go to.
    pub(crate) const fn current(&self) -> u64 {
        self.current
    }

    /// The hash, key and last record of each group that has a record in the current segment.
    pub(crate) fn in_current_segment(&self) -> impl Iterator<Item = (u64, &[u8], Last)> {
        let slots = self.touched.iter().map(|at| &self.slots[*at as usize]);
        slots.filter(|slot| slot.sequence != NOTHING).map(|slot| {
            let Slot { hash, partition, offset, sequence, moved, .. } = *slot;
            (hash, &*slot.key, Last { partition, offset, sequence, moved })
        })
    }

    /// Makes room for `more` groups.
    pub(crate) fn reserve(&mut self, more: usize) {
        self.table.reserve(more, |at| self.slots[*at as usize].hash);
        self.slots.reserve(more);
        self.touched.reserve(more);
    }

    /// Starts segment `to`. Returns the groups for the index of the previous segment.
    pub(crate) fn roll(&mut self, to: u64) -> Rolled {
        let from = std::mem::replace(&mut self.current, to);
        let touched = std::mem::take(&mut self.touched);
        let groups = touched
            .iter()
            .map(|at| &self.slots[*at as usize])
            .filter(|slot| slot.sequence != NOTHING)
            .map(|slot| GroupLast {
                hash: slot.hash,
                partition: slot.partition,
                key: slot.key.clone(),
                sequence: slot.sequence,
                offset: slot.offset,
            })
            .collect();
        Rolled { from, touched, groups }
    }

    /// Undoes a roll.
    pub(crate) fn unroll(&mut self, rolled: Rolled) {
        self.touched.extend(rolled.touched);
        self.touched.sort_unstable();
        self.touched.dedup();
        self.current = rolled.from;
        for at in &self.touched {
            self.slots[*at as usize].segment = rolled.from;
        }
    }

    /// The index file of `segment` is written.
    pub(crate) fn indexed(&mut self, segment: u64, lookup: Arc<dyn Lookup>) {
        self.settle([segment]);
        // The summary covers a prefix, so indexes must arrive in order.
        debug_assert!(self.older.last().is_none_or(|(id, _)| *id < segment));
        self.older.push((segment, lookup));
    }

    /// The update of the summary, if it is worth its cost by now. No other is due until
    /// [`summarised`](Self::summarised) is called.
    pub(crate) fn due_update(&mut self) -> Option<Update> {
        if self.probes < self.probes_min {
            return None;
        }
        let update = self.summary.update(&self.older);
        // With its false positives, a probe costs about as much as adding eight groups.
        let cost = update.groups() / 8;
        let due = self.probes >= cost;
        self.probes_min = if due { u64::MAX } else { cost };
        due.then_some(update)
    }

    /// The update has ended; `None` if it failed.
    pub(crate) fn summarised(&mut self, summary: Option<Summary>) {
        (self.probes, self.probes_min) = (0, 1);
        if let Some(summary) = summary {
            self.summary = summary;
        }
    }

    /// Records that `segments` were removed and `oldest` is now the first. Groups whose last record
    /// precedes it are forgotten once evicted. Returns the segments whose indexes are obsolete.
    pub(crate) fn removed(&mut self, segments: &[u64], oldest: u64) -> Vec<u64> {
        let below = segments.iter().copied().filter(|id| *id < oldest);
        self.trimmed |= segments.iter().any(|id| *id < oldest);
        let mut lost: BTreeSet<u64> = below.clone().collect();
        self.settle(below);
        let kept = self.older.partition_point(|(id, _)| *id < oldest);
        lost.extend(self.older.drain(..kept).map(|(id, _)| id));
        lost.into_iter().collect()
    }

    /// Allows the groups of these segments to be evicted, once all earlier segments are indexed
    /// too.
    fn settle(&mut self, segments: impl IntoIterator<Item = u64>) {
        self.ahead.extend(segments);
        while self.ahead.first().is_some_and(|first| *first <= self.indexed + 1) {
            self.indexed = self.indexed.max(self.ahead.pop_first().unwrap_or_default());
        }
    }

    /// The offset of a group's last record; `None` if it has none.
    ///
    /// # Errors
    /// If the group is not in memory and an index file cannot be read.
    pub(crate) fn last(&self, hash: u64, partition: u32, key: &[u8]) -> io::Result<Option<u64>> {
        match self.at(hash, partition, key).map(|at| &self.slots[at]) {
            Some(slot) => Ok((slot.sequence != NOTHING).then_some(slot.offset)),
            None => Ok(self.look_up(hash, partition, key)?.map(|(_, offset)| offset)),
        }
    }

    fn at(&self, hash: u64, partition: u32, key: &[u8]) -> Option<usize> {
        let same = |at: &u32| {
            let slot = &self.slots[*at as usize];
            slot.hash == hash && slot.partition == partition && *slot.key == *key
        };
        self.table.find(hash, same).map(|at| *at as usize)
    }

    fn look_up(&self, hash: u64, partition: u32, key: &[u8]) -> io::Result<Option<(u64, u64)>> {
        for (_, older) in self.summary.candidates(&self.older, hash).iter().rev() {
            if let Some(found) = older.find(hash, partition, key)? {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    fn insert(
        &mut self,
        hash: u64,
        partition: u32,
        key: &[u8],
        sequence: u64,
        offset: u64,
    ) -> usize {
        if self.free.is_empty() && self.slots.len() >= self.groups_max {
            self.evict();
        }
        self.make_room(key.len());
        let free = self.free.pop();
        // Keys often have one length, so the evicted key's allocation fits.
        let key = match free.map(|at| std::mem::take(&mut self.slots[at].key)) {
            Some(mut old) if old.len() == key.len() => {
                old.copy_from_slice(key);
                old
            }
            old => {
                self.key_bytes = self.key_bytes + key.len() - old.map_or(0, |old| old.len());
                key.into()
            }
        };
        // Segment 0 does not exist: the slot counts as untouched.
        let slot = Slot { hash, key, sequence, offset, segment: 0, partition, moved: false };
        let at = match free {
            Some(at) => {
                self.slots[at] = slot;
                at
            }
            None => {
                self.slots.push(slot);
                self.slots.len() - 1
            }
        };
        let slots = &self.slots;
        self.table.insert_unique(hash, at as u32, |at| slots[*at as usize].hash);
        at
    }

    /// Evicts groups and frees their keys, if a new key of this length exceeds the bound in bytes.
    fn make_room(&mut self, bytes: usize) {
        let bytes_max = self.groups_max.saturating_mul(KEY_BYTES_PER_GROUP);
        for _ in 0..=bytes / KEY_BYTES_PER_ROUND {
            if self.key_bytes + bytes <= bytes_max {
                return;
            }
            let before = self.free.len();
            self.evict();
            for at in &self.free[before..] {
                self.key_bytes -= std::mem::take(&mut self.slots[*at].key).len();
            }
        }
    }

    /// Evicts the indexed groups among the next 64 slots; in a batch, their cache misses overlap.
    /// Groups in use are safe: their last record is in a segment without an index.
    fn evict(&mut self) {
        for _ in 0..self.slots.len().min(64) {
            let at = self.hand;
            self.hand = (self.hand + 1) % self.slots.len();
            let slot = &self.slots[at];
            if slot.segment <= self.indexed
                && let Ok(entry) = self.table.find_entry(slot.hash, |i| *i as usize == at)
            {
                entry.remove();
                self.free.push(at);
            }
        }
    }
}

/// What a roll took out of the table.
#[derive(Debug)]
pub(crate) struct Rolled {
    from: u64,
    touched: Vec<u32>,
    pub(crate) groups: Vec<GroupLast>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::segment::index::GroupsList;
    use crate::segment::lookup::GroupHash;

    fn next(groups: &mut Groups, key: &str, offset: u64) -> RecordPosition {
        groups
            .next(GroupHash::of(1).hash(0, key.as_bytes()), 0, key.as_bytes(), offset, offset)
            .unwrap()
    }

    #[test]
    fn unique_keys_grow_neither_the_table_nor_the_probes_per_key() {
        let mut groups = Groups::new(300, 1, Vec::new(), false);
        let mut probes = 0;
        for segment in 1..=200 {
            for offset in segment * 100..(segment + 1) * 100 {
                let key = offset.to_string();
                let hash = GroupHash::of(1).hash(0, key.as_bytes());
                probes += groups.summary.candidates(&groups.older, hash).len();
                next(&mut groups, &key, offset);
                if let Some(mut update) = groups.due_update() {
                    groups.summarised(
                        std::iter::repeat_with(|| update.step().unwrap()).flatten().next(),
                    );
                }
            }
            let mut sealed = groups.roll(segment + 1).groups;
            sealed.sort_by_key(|group| group.hash);
            groups.indexed(segment, Arc::new(GroupsList::new(sealed)));
        }
        assert!(probes < 3 * 20_000, "{probes} probes for 20,000 keys");
        assert_eq!(groups.slots.len(), 300);
    }

    #[test]
    fn an_evicted_group_goes_on_counting_from_its_index() {
        let mut groups = Groups::new(2, 1, Vec::new(), false);
        next(&mut groups, "a", 0);
        next(&mut groups, "a", 1);
        let rolled = groups.roll(2);
        groups.indexed(1, Arc::new(GroupsList::new(rolled.groups)));
        for (i, key) in ["b", "c", "d", "e", "f", "g"].iter().enumerate() {
            next(&mut groups, key, 2 + i as u64);
        }
        let place = next(&mut groups, "a", 9);
        assert_eq!((place.sequence, place.previous), (2, 1));
    }

    #[test]
    fn groups_without_an_index_are_never_evicted() {
        let mut groups = Groups::new(1, 1, Vec::new(), false);
        for i in 0..100 {
            next(&mut groups, &i.to_string(), i);
        }
        for i in 0..100 {
            assert_eq!(next(&mut groups, &i.to_string(), 100 + i).sequence, 1);
        }
    }

    #[test]
    fn what_was_taken_back_is_counted_again() {
        let mut groups = Groups::new(9, 1, Vec::new(), false);
        next(&mut groups, "a", 0);
        let rolled = groups.roll(2);
        let second = next(&mut groups, "a", 1);
        let hash = GroupHash::of(1).hash(0, b"a");
        groups.undo(hash, b"a", second);
        groups.unroll(rolled);
        assert_eq!(next(&mut groups, "a", 1), second);
        assert_eq!(groups.roll(2).groups.len(), 1);
    }

    #[test]
    fn an_unknown_group_of_a_trimmed_log_restarts_at_its_log_number() {
        let mut groups = Groups::new(9, 1, Vec::new(), true);
        let place = groups.next(5, 0, b"a", 3, 77).unwrap();
        assert!(place.restarted && place.sequence == 77);
        assert_eq!(groups.next(5, 0, b"a", 4, 90).unwrap().sequence, 78);
    }
}

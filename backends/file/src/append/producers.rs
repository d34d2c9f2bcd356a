//! The producer table, which deduplicates the records of idempotent producers.
//!
//! It holds at most [`PRODUCERS_MAX`] producers, fewer with small segments, and the last
//! [`RECENT_MAX`] records of each. Every segment starts with a snapshot, which later tables and
//! stamps update, so recovery needs only the last segment. A snapshot takes at most a sixteenth of
//! a segment, so a reopened log may remember fewer records.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Weak};

use crate::append::write_group::WriteGroup;
use crate::format::batch::BatchStamp;
use crate::format::producers::{ENTRY, PLACE, ProducerEntry, StampedRecord, encode};

/// Producers of a log with segments of 4 MiB and more.
const PRODUCERS_MAX: usize = 1000;
/// Records of one producer of which the receipts are remembered.
pub(crate) const RECENT_MAX: usize = if cfg!(test) { 64 } else { 1024 };
/// The longest name, in bytes.
pub(crate) const NAME_BYTES_MAX: usize = 100;

#[derive(Debug, Default)]
pub(crate) struct Producers {
    by_number: HashMap<u32, Producer>,
    by_name: HashMap<Box<str>, u32>,
    /// Producer ids are never reused.
    highest: u32,
    producers_max: usize,
    table_bytes_max: usize,
}

#[derive(Clone, Debug)]
struct Producer {
    name: Box<str>,
    epoch: u32,
    next: u64,
    /// The last records before `next`, without a gap.
    places: VecDeque<RecentRecord>,
}

#[derive(Clone, Debug)]
struct RecentRecord {
    place: StampedRecord,
    /// Alive while the record is in flight. `at` is its index in the write group.
    write_group: Weak<WriteGroup>,
    at: u32,
}

/// The result of checking a stamped record.
#[derive(Debug)]
pub(crate) enum StampCheck {
    /// It has the next sequence number.
    Next(BatchStamp),
    /// It duplicates a stored record.
    Repeat(StampedRecord),
    /// It duplicates a record in flight, and shares that record's outcome.
    InFlight(Arc<WriteGroup>, u32),
    /// It duplicates a record whose receipt is no longer cached.
    Expired,
    /// A different record has this sequence number.
    Conflict,
    /// The next number is this.
    Gap(u64),
    /// The latest epoch is this.
    Fenced(u32),
    /// No such producer, or no such epoch.
    Unknown,
}

/// A change to the table, with the state needed to undo it.
#[derive(Debug)]
pub(crate) struct Change {
    number: u32,
    before: Option<Producer>,
    highest: u32,
}

/// Why a producer cannot be enlisted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EnlistError {
    Producers(usize),
    Epochs,
}

impl Producers {
    pub(crate) fn new(segment_bytes: u64) -> Self {
        // Half of what the table may take is for names and numbers.
        let bytes = usize::try_from(segment_bytes / 32).unwrap_or(usize::MAX);
        let producers_max = (bytes / (ENTRY + NAME_BYTES_MAX)).clamp(1, PRODUCERS_MAX);
        let table_bytes_max = bytes.saturating_mul(2);
        Self { producers_max, table_bytes_max, ..Self::default() }
    }

    /// Checks a record with this content checksum. `number` is `None` for the next sequence number.
    pub(crate) fn check_stamp(
        &self,
        producer: u64,
        epoch: u64,
        number: Option<u64>,
        content: u32,
    ) -> StampCheck {
        let found = u32::try_from(producer).ok().and_then(|n| Some((n, self.by_number.get(&n)?)));
        let Some((producer, known)) = found else { return StampCheck::Unknown };
        if epoch < known.epoch.into() {
            return StampCheck::Fenced(known.epoch);
        } else if epoch > known.epoch.into() {
            return StampCheck::Unknown;
        }
        let number = number.unwrap_or(known.next);
        if number > known.next {
            return StampCheck::Gap(known.next);
        }
        if number == known.next {
            return StampCheck::Next(BatchStamp { producer, epoch: known.epoch, base: number });
        }
        let back = usize::try_from(known.next - number).unwrap_or(usize::MAX);
        let Some(at) = known.places.len().checked_sub(back) else { return StampCheck::Expired };
        let recent = &known.places[at];
        if recent.place.content != content {
            return StampCheck::Conflict;
        }
        match recent.write_group.upgrade() {
            // It may still fail: not stored before its write group is.
            Some(write_group) => StampCheck::InFlight(write_group, recent.at),
            None => StampCheck::Repeat(recent.place),
        }
    }

    /// The record was queued.
    pub(crate) fn queued(
        &mut self,
        producer: u32,
        place: StampedRecord,
        write_group: &Arc<WriteGroup>,
        at: u32,
    ) {
        if let Some(known) = self.by_number.get_mut(&producer) {
            known.remember(RecentRecord { place, write_group: Arc::downgrade(write_group), at });
        }
    }

    /// Records from `base` on were not stored after all.
    pub(crate) fn undo(&mut self, stamp: BatchStamp) {
        if let Some(known) = self.by_number.get_mut(&stamp.producer) {
            while known.next > stamp.base {
                known.places.pop_back();
                known.next -= 1;
            }
        }
    }

    /// Starts the next epoch of a producer. Returns the change and the entry to store.
    pub(crate) fn enlist(&mut self, name: &str) -> Result<(Change, ProducerEntry), EnlistError> {
        let (number, highest) = match self.by_name.get(name) {
            Some(number) => (*number, self.highest),
            None if self.by_number.len() >= self.producers_max => {
                return Err(EnlistError::Producers(self.producers_max));
            }
            None => (self.highest.checked_add(1).ok_or(EnlistError::Epochs)?, self.highest),
        };
        let before = self.by_number.get(&number).cloned();
        let epoch = before.as_ref().map_or(0, |producer| producer.epoch);
        let epoch = epoch.checked_add(1).ok_or(EnlistError::Epochs)?;
        let known = self.by_number.entry(number).or_insert_with(|| Producer::new(name));
        known.epoch = epoch;
        let next = known.next;
        self.by_name.insert(name.into(), number);
        self.highest = self.highest.max(number);
        let entry = ProducerEntry { number, epoch, next, name: name.into(), places: Vec::new() };
        Ok((Change { number, before, highest }, entry))
    }

    /// Forgets a producer, if there is one of this name.
    pub(crate) fn forget(&mut self, name: &str) -> Option<(Change, ProducerEntry)> {
        let number = self.by_name.remove(name)?;
        let before = self.by_number.remove(&number);
        let next = before.as_ref().map_or(0, |producer| producer.next);
        let places = Vec::new();
        let entry = ProducerEntry { number, epoch: 0, next, name: name.into(), places };
        Some((Change { number, before, highest: self.highest }, entry))
    }

    /// The change was not stored after all.
    pub(crate) fn undo_change(&mut self, change: Change) {
        if let Some(now) = self.by_number.remove(&change.number) {
            self.by_name.remove(&now.name);
        }
        if let Some(before) = change.before {
            self.by_name.insert(before.name.clone(), change.number);
            self.by_number.insert(change.number, before);
        }
        self.highest = change.highest;
    }

    pub(crate) fn table(&self, entry: ProducerEntry) -> Vec<u8> {
        encode(self.highest, &[entry])
    }

    /// The whole table, for the start of a segment; `None` if there never was a producer.
    pub(crate) fn snapshot(&self) -> Option<Vec<u8>> {
        if self.highest == 0 {
            return None;
        }
        let fixed: usize = self.by_number.values().map(|known| ENTRY + known.name.len()).sum();
        let share = self.table_bytes_max.saturating_sub(fixed) / self.by_number.len().max(1);
        let (highest, entries) = self.entries(share / PLACE);
        Some(encode(highest, &entries))
    }

    /// The highest id, and every producer with its last `most` records.
    pub(crate) fn entries(&self, most: usize) -> (u32, Vec<ProducerEntry>) {
        let mut entries: Vec<_> = self
            .by_number
            .iter()
            .map(|(number, known)| {
                let skip = known.places.len().saturating_sub(most);
                ProducerEntry {
                    number: *number,
                    epoch: known.epoch,
                    next: known.next,
                    name: known.name.clone(),
                    places: known.places.iter().skip(skip).map(|kept| kept.place).collect(),
                }
            })
            .collect();
        entries.sort_unstable_by_key(|entry| entry.number);
        (self.highest, entries)
    }

    /// Merges a table found by recovery. It may be older than the current state.
    pub(crate) fn recovered(&mut self, highest: u32, entries: Vec<ProducerEntry>) {
        self.highest = self.highest.max(highest);
        for entry in entries {
            if entry.epoch == 0 {
                self.by_number.remove(&entry.number);
                self.by_name.remove(&entry.name);
                continue;
            }
            let fresh = || Producer::new(&entry.name);
            let known = self.by_number.entry(entry.number).or_insert_with(fresh);
            self.by_name.insert(entry.name.clone(), entry.number);
            known.epoch = known.epoch.max(entry.epoch);
            if entry.next > known.next || (entry.next == known.next && known.places.is_empty()) {
                known.next = entry.next;
                known.places = entry.places.into_iter().map(RecentRecord::settled).collect();
            }
        }
    }

    /// A record found by recovery.
    pub(crate) fn replayed(&mut self, producer: u32, number: u64, place: StampedRecord) {
        let Some(known) = self.by_number.get_mut(&producer) else { return };
        if number < known.next {
            return;
        }
        if number > known.next {
            // The records in between were lost to corruption.
            known.places.clear();
            known.next = number;
        }
        known.remember(RecentRecord::settled(place));
    }

    /// The names that are known, in order.
    pub(crate) fn names(&self) -> Vec<String> {
        let mut names: Vec<String> = self.by_name.keys().map(|name| name.to_string()).collect();
        names.sort_unstable();
        names
    }
}

impl Producer {
    fn new(name: &str) -> Self {
        Self { name: name.into(), epoch: 0, next: 0, places: VecDeque::new() }
    }

    fn remember(&mut self, place: RecentRecord) {
        if self.places.len() >= RECENT_MAX {
            self.places.pop_front();
        }
        self.places.push_back(place);
        self.next += 1;
    }
}

impl RecentRecord {
    const fn settled(place: StampedRecord) -> Self {
        Self { place, write_group: Weak::new(), at: 0 }
    }
}

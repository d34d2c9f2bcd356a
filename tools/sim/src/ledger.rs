//! What a run knows of its records by itself, beside the history: who was promised what.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use procession_core::{Offset, Partition, Record, Stored};

/// Carries a record's number.
const HEADER: &str = "simulated";

/// A place in the log.
type Spot = (Partition, Offset);

/// What was acknowledged, and what was seen. Clones are the same.
///
/// It knows three promises: a record that was acknowledged as synced, or given to a handler, is in
/// the log at the end; an offset means one record for ever; and nothing else is in the log but what
/// was sent.
#[derive(Clone, Default)]
pub(crate) struct Ledger(Arc<Mutex<Books>>);

#[derive(Default)]
struct Books {
    sent: BTreeMap<u32, Record>,
    /// What each offset is known to hold, and how it is known.
    held: BTreeMap<Spot, (u32, &'static str)>,
    /// By subscription: what its handlers were given.
    given: BTreeSet<(Arc<str>, Partition, Offset)>,
    broken: Option<String>,
}

impl Ledger {
    /// A record is about to be sent; it comes back with its number on it.
    pub(crate) fn sent(&self, number: u32, record: Record) -> Record {
        self.lock().sent.insert(number, record.clone());
        record.with_header(HEADER, number.to_string())
    }

    /// A receipt says that it is stored there, and synced.
    pub(crate) fn acknowledged(&self, number: u32, partition: Partition, offset: Offset) {
        self.note((partition, offset), number, "acknowledged");
    }

    /// A handler was given this record. Says whether more of its group was stored by then that the
    /// subscription was not given yet.
    pub(crate) fn given(
        &self,
        subscription: &Arc<str>,
        partition: Partition,
        stored: &Stored,
    ) -> bool {
        self.look_at(partition, stored, "given to a handler");
        let mut books = self.lock();
        let Books { sent, held, given, .. } = &mut *books;
        given.insert((Arc::clone(subscription), partition, stored.offset));
        let group = stored.key();
        let above = (partition, stored.offset.after())..=(partition, Offset::new(u64::MAX));
        held.range(above).any(|((partition, offset), (number, _))| {
            let waits = !given.contains(&(Arc::clone(subscription), *partition, *offset));
            waits && sent.get(number).and_then(Record::key) == group
        })
    }

    /// The log is read once more at the end: what must be there, must be there.
    pub(crate) fn compare(&self, found: &[(Partition, Stored)]) {
        let mut there = BTreeMap::new();
        for (partition, stored) in found {
            self.look_at(*partition, stored, "found in the log at the end");
            there.insert((*partition, stored.offset), ());
        }
        let lost = {
            let books = self.lock();
            let lost = books.held.iter().find(|(spot, _)| !there.contains_key(spot));
            lost.map(|((partition, offset), (number, how))| {
                format!("record {number}, {how}, is not in the log: partition {partition} offset {offset}")
            })
        };
        if let Some(lost) = lost {
            self.broken(lost);
        }
    }

    /// A promise is broken; the first one counts.
    pub(crate) fn broken(&self, why: String) {
        self.lock().broken.get_or_insert(why);
    }

    pub(crate) fn verdict(&self) -> Option<String> {
        self.lock().broken.clone()
    }

    fn look_at(&self, partition: Partition, stored: &Stored, how: &'static str) {
        let at = format!("partition {partition} offset {}", stored.offset);
        let Some(number) = number_of(stored) else {
            return self.broken(format!("{at} holds something that nobody sent"));
        };
        let same =
            |sent: &Record| sent.key() == stored.key() && sent.payload() == stored.record.payload();
        if !self.lock().sent.get(&number).is_some_and(same) {
            self.broken(format!("{at} holds record {number}, and not as it was sent"));
        }
        self.note((partition, stored.offset), number, how);
    }

    fn note(&self, spot: Spot, number: u32, how: &'static str) {
        let known = *self.lock().held.entry(spot).or_insert((number, how));
        if known.0 != number {
            self.broken(format!(
                "partition {} offset {} is record {number}, {how}, and was record {}, {}",
                spot.0, spot.1, known.0, known.1
            ));
        }
    }

    fn lock(&self) -> MutexGuard<'_, Books> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A payload: the record's number, and what makes it as long as it is to be.
pub(crate) fn payload_of(number: u32, bytes: usize) -> Vec<u8> {
    let mut payload = number.to_string().into_bytes();
    payload.push(b' ');
    let filler = (0..bytes.saturating_sub(payload.len())).map(|at| b'a' + (at % 23) as u8);
    payload.extend(filler);
    payload
}

/// Which record this is, as far as it says.
fn number_of(stored: &Stored) -> Option<u32> {
    std::str::from_utf8(stored.headers().get(HEADER)?).ok()?.parse().ok()
}

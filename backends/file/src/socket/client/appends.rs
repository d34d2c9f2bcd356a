//! Numbers the records of a client, and repeats them after a takeover (go-back-N).
//!
//! Every record is sent with a producer's number, so a new primary stores a repeated one only once. Records without a
//! stamp use the client's own producer. After a failure the primary refuses the rest of the generation, which is then
//! numbered and sent again.

use std::collections::{HashMap, VecDeque};

use procession_core::{Enlisted, Epoch, Error, ErrorKind, Outcome, ProducerId, Stamp};

use super::primary::OPERATION;
use super::receipts::{Entry, Slot};
use crate::append::producers::RECENT_MAX;
use crate::socket::protocol::{Append, AppendResult};

/// The log remembers the receipts of this many records of a producer, so that it can answer their repeats.
const WINDOW_RECORDS: usize = RECENT_MAX;
/// The primary reads this much ahead, so a renewal never waits behind appends. With one more record, it fits a frame.
const WINDOW_BYTES: usize = 2 << 20;

#[derive(Default)]
pub(super) struct Appends {
    queue: VecDeque<Entry>,
    /// The primary answers them in order.
    sent: VecDeque<Part>,
    sent_records: usize,
    sent_bytes: usize,
    generation: u64,
    /// Set from a failure until all of `sent` is answered.
    rewind: Option<Rewind>,
    /// The producers that enlisted through this client, while their numbers are certain.
    producers: HashMap<ProducerId, Numbers>,
    own: Option<(ProducerId, Epoch)>,
}

struct Part {
    append: Append,
    slots: Vec<Slot>,
    bytes: usize,
}

struct Numbers {
    epoch: Epoch,
    /// All lower numbers have a receipt.
    confirmed: u64,
    /// Also counts the records in flight.
    next: u64,
}

struct Rewind {
    /// The first failure.
    error: Error,
    /// Records that were refused only because they followed it.
    again: Vec<Entry>,
}

/// What to send next.
pub(super) enum Next<'a> {
    Append(&'a Append),
    /// The client's own producer must enlist first.
    Enlist,
}

impl Appends {
    pub(super) fn extend(&mut self, entries: impl IntoIterator<Item = Entry>) {
        self.queue.extend(entries);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty() && self.sent.is_empty()
    }

    pub(super) fn enlisted(
        &mut self,
        Enlisted { producer, epoch, next, .. }: Enlisted,
        is_own: bool,
    ) {
        self.producers.insert(producer, Numbers { epoch, confirmed: next, next });
        if is_own {
            self.own = Some((producer, epoch));
        }
    }

    /// Joins consecutive records of one producer, as far as the window allows.
    pub(super) fn next(&mut self) -> Option<Next<'_>> {
        let has_room = |records, bytes| {
            self.sent_records + records < WINDOW_RECORDS && self.sent_bytes + bytes < WINDOW_BYTES
        };
        let asked =
            self.queue.front().filter(|_| self.rewind.is_none() && has_room(0, 0))?.slot.stamp;
        let own = self.own.map(|(producer, epoch)| Stamp { producer, epoch, base: None });
        let Some(mut stamp) = asked.or(own) else { return Some(Next::Enlist) };
        let numbers = self.producers.get_mut(&stamp.producer).filter(|it| it.epoch == stamp.epoch);
        stamp.base = stamp.base.or_else(|| numbers.as_ref().map(|it| it.next));
        let (mut records, mut slots, mut bytes) = (Vec::new(), Vec::new(), 0);
        let after = |count: usize| {
            asked.map(|it| Stamp {
                base: it.base.map(|base| base.saturating_add(count as u64)),
                ..it
            })
        };
        while has_room(slots.len(), bytes)
            && self.queue.front().is_some_and(|entry| entry.slot.stamp == after(slots.len()))
            && let Some(Entry { partition, record, slot }) = self.queue.pop_front()
        {
            bytes += record.size_bytes();
            records.push((partition, record));
            slots.push(slot);
        }
        if let (Some(numbers), Some(base)) = (numbers, stamp.base)
            && base <= numbers.next
        {
            numbers.next = numbers.next.max(base + slots.len() as u64);
        }
        self.sent_records += slots.len();
        self.sent_bytes += bytes;
        let append =
            Append { generation: self.generation, durability: None, stamp: Some(stamp), records };
        self.sent.push_back(Part { append, slots, bytes });
        self.sent.back().map(|part| Next::Append(&part.append))
    }

    /// The primary has stored no record of the oldest request.
    pub(super) fn refuse(&mut self, error: &Error) {
        let count = self.sent.front().map_or(0, |part| part.slots.len());
        self.answer(
            None,
            (0..count).map(|_| AppendResult::Refused { error: error.clone() }).collect(),
        );
    }

    /// Takes the results of the oldest request. `base` is the number of its first record.
    pub(super) fn answer(&mut self, base: Option<u64>, results: Vec<AppendResult>) {
        let Some(Part { append, slots, bytes }) = self.sent.pop_front() else { return };
        self.sent_records -= slots.len();
        self.sent_bytes -= bytes;
        let Some(stamp) = append.stamp else { return };
        let missing = std::iter::repeat_with(|| AppendResult::Unknown {
            error: Error::new(ErrorKind::Corrupt, OPERATION),
        });
        let records = append.records.into_iter().zip(slots).zip(results.into_iter().chain(missing));
        let mut confirmed = None;
        for (index, (((partition, record), slot), result)) in (0..).zip(records) {
            let number = stamp.base.or(base).map(|base| base.saturating_add(index));
            if !result.is_failure() {
                confirmed = number.map(|number| number.saturating_add(1));
            }
            match result {
                AppendResult::Stored { receipt } => slot.finish(Outcome::Stored(receipt), number),
                AppendResult::Refused { error } if error.kind() == ErrorKind::Repeated => {
                    // A refusal would tell a caller without a producer id to send the record again.
                    let outcome = match slot.stamp {
                        Some(_) => Outcome::Refused(record, error),
                        None => Outcome::Unknown(error),
                    };
                    slot.finish(outcome, number);
                }
                AppendResult::Refused { error } => {
                    self.refused(Entry { partition, record, slot }, stamp, number, error);
                }
                AppendResult::Unknown { error } => {
                    self.failed(stamp, true, &error);
                    slot.finish(Outcome::Unknown(error), number);
                }
            }
        }
        let numbers = self.producers.get_mut(&stamp.producer).filter(|it| it.epoch == stamp.epoch);
        if let (Some(numbers), Some(confirmed)) = (numbers, confirmed) {
            numbers.confirmed = numbers.confirmed.max(confirmed);
        }
        if self.sent.is_empty() && self.rewind.is_some() {
            self.restart();
        }
    }

    /// The connection was lost: the records in flight are sent again, with the same numbers.
    pub(super) fn disconnected(&mut self, error: &Error) {
        (self.sent_records, self.sent_bytes) = (0, 0);
        while let Some(Part { append, slots, .. }) = self.sent.pop_back() {
            let is_numbered = append.stamp.is_some_and(|stamp| stamp.base.is_some());
            for ((partition, record), mut slot) in append.records.into_iter().zip(slots).rev() {
                slot.is_in_doubt = true;
                let entry = Entry { partition, record, slot };
                if is_numbered { self.queue.push_front(entry) } else { entry.fail(error) }
            }
        }
        self.restart();
    }

    /// Fails the records that are not in flight.
    pub(super) fn fail_queued(&mut self, error: &Error) {
        for entry in std::mem::take(&mut self.queue) {
            if entry.slot.is_in_doubt {
                self.forget(entry.slot.stamp.map(|stamp| stamp.producer));
            }
            entry.fail(error);
        }
    }

    fn refused(&mut self, entry: Entry, stamp: Stamp, number: Option<u64>, error: Error) {
        let is_numbered_here = entry.slot.stamp.is_none_or(|stamp| stamp.base.is_none());
        let only_follows = error.kind() == ErrorKind::Unavailable
            || error.kind() == ErrorKind::NotYetWritten && is_numbered_here;
        if let Some(rewind) = self.rewind.as_mut().filter(|_| only_follows) {
            return rewind.again.push(entry);
        }
        self.failed(stamp, entry.slot.is_in_doubt, &error);
        match entry.slot.is_in_doubt {
            true => entry.slot.finish(Outcome::Unknown(error), number),
            false => entry.fail(&error),
        }
    }

    fn failed(&mut self, stamp: Stamp, is_in_doubt: bool, error: &Error) {
        self.rewind.get_or_insert_with(|| Rewind { error: error.clone(), again: Vec::new() });
        // The own producer enlists again after any failure, in case the log has forgotten it.
        if is_in_doubt || self.own == Some((stamp.producer, stamp.epoch)) {
            self.forget(Some(stamp.producer));
        }
    }

    /// The next number of a producer, by default the own one, is no longer certain.
    fn forget(&mut self, producer: Option<ProducerId>) {
        if let Some(producer) = producer.or_else(|| self.own.map(|(own, _)| own)) {
            self.producers.remove(&producer);
            self.own.take_if(|(own, _)| *own == producer);
        }
    }

    /// Continues with the first record without an outcome, once nothing is in flight.
    fn restart(&mut self) {
        self.producers.values_mut().for_each(|numbers| numbers.next = numbers.confirmed);
        let Some(Rewind { error, again }) = self.rewind.take() else { return };
        self.generation += 1;
        again.into_iter().rev().for_each(|entry| self.queue.push_front(entry));
        // As in the primary, no waiting record overtakes one that found the disk full. A record in doubt may have been
        // stored under a number that it would not get again.
        if matches!(error.kind(), ErrorKind::Full | ErrorKind::Poisoned)
            || self.queue.iter().any(|entry| entry.slot.is_in_doubt)
        {
            self.fail_queued(&error);
        }
    }
}

//! Generates numbered records, and checks that each is handled once and in order.

use std::cell::Cell;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::ops::Range;

use anyhow::{Context, Result, ensure};
use procession::Record;
use serde::{Deserialize, Serialize};

/// The prefix of every key of [`Keys::Cycle`].
pub(crate) const CYCLE_PREFIX: &str = "group-";

/// A deterministic sequence of records. Each payload starts with the record's number.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) struct Records {
    pub(crate) count: u64,
    pub(crate) payload_bytes: usize,
    pub(crate) keys: Keys,
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) enum Keys {
    /// This many keys, round robin.
    Cycle(u64),
    /// A new key for every record.
    Uuid,
}

impl Records {
    pub(crate) fn get(&self, number: u64) -> Record {
        let mut payload = vec![b'x'; self.payload_bytes];
        payload[..8].copy_from_slice(&number.to_le_bytes());
        let key = match self.keys {
            Keys::Cycle(keys) => format!("{CYCLE_PREFIX}{:06}", number % keys),
            Keys::Uuid => uuid(number),
        };
        Record::new(key, payload)
    }
}

fn uuid(number: u64) -> String {
    let half = |half: u8| BuildHasherDefault::<DefaultHasher>::new().hash_one((number, half));
    let hex = format!("{:016x}{:016x}", half(0), half(1));
    [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-")
}

/// Detects gaps, repeats, reordering and overlapping turns, with 8 bytes of state per key.
pub(crate) struct Checker {
    numbers: Range<u64>,
    payload_bytes: usize,
    /// For each key, the number of its next record, or [`RUNNING`].
    next: Vec<Cell<u64>>,
    handled: Cell<u64>,
}

const RUNNING: u64 = u64::MAX;

impl Checker {
    pub(crate) fn new(records: Records, numbers: Range<u64>) -> Self {
        let keys = match records.keys {
            Keys::Cycle(keys) => keys,
            Keys::Uuid => records.count,
        };
        let next = (numbers.start..numbers.start + keys).map(Cell::new).collect();
        Self { numbers, payload_bytes: records.payload_bytes, next, handled: Cell::new(0) }
    }

    /// Checks the start of a turn. Returns the record's number, for [`end`](Self::end).
    pub(crate) fn start(&self, payload: &[u8]) -> Result<u64> {
        let number = u64::from_le_bytes(*payload.first_chunk().context("a payload is truncated")?);
        ensure!(payload.len() == self.payload_bytes, "record {number} has the wrong length");
        self.start_number(number)
    }

    /// As [`start`](Self::start), for a record whose number is stored in another way.
    pub(crate) fn start_number(&self, number: u64) -> Result<u64> {
        ensure!(self.numbers.contains(&number), "record {number} is not in {:?}", self.numbers);
        let expected = self.next_of(number).replace(RUNNING);
        ensure!(expected != RUNNING, "record {number} started during another turn of its key");
        ensure!(expected == number, "record {number} started, but {expected} is next for its key");
        Ok(number)
    }

    pub(crate) fn end(&self, number: u64) {
        self.next_of(number).set(number + self.next.len() as u64);
        self.handled.set(self.handled.get() + 1);
    }

    /// Ends a turn that failed. The same record must be its key's next one.
    pub(crate) fn fail(&self, number: u64) {
        self.next_of(number).set(number);
    }

    pub(crate) fn handled(&self) -> u64 {
        self.handled.get()
    }

    pub(crate) fn missing(&self) -> u64 {
        self.numbers.end - self.numbers.start - self.handled()
    }

    fn next_of(&self, number: u64) -> &Cell<u64> {
        &self.next[(number - self.numbers.start) as usize % self.next.len()]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RECORDS: Records = Records { count: 7, payload_bytes: 8, keys: Keys::Cycle(2) };

    fn missing_after(numbers: &[u64]) -> Result<u64> {
        let checker = Checker::new(RECORDS, 3..7);
        for &number in numbers {
            checker.end(checker.start(RECORDS.get(number).payload().unwrap())?);
        }
        Ok(checker.missing())
    }

    #[test]
    fn keys_may_overtake_each_other() {
        assert_eq!(missing_after(&[4, 6, 3, 5]).unwrap(), 0);
    }

    #[test]
    fn a_lost_last_record_is_counted() {
        assert_eq!(missing_after(&[3, 4, 5]).unwrap(), 1);
    }

    #[test]
    fn gaps_repeats_and_records_outside_the_range_are_errors() {
        for numbers in [&[5][..], &[3, 3], &[2], &[3, 5, 7]] {
            assert!(missing_after(numbers).is_err(), "{numbers:?}");
        }
    }

    #[test]
    fn a_failed_record_must_run_again() {
        for (next, allowed) in [(0, true), (2, false)] {
            let checker = Checker::new(RECORDS, 0..7);
            checker.fail(checker.start_number(0).unwrap());
            assert_eq!(checker.start_number(next).is_ok(), allowed);
        }
    }

    #[test]
    fn overlapping_turns_of_a_key_are_an_error() {
        let checker = Checker::new(RECORDS, 0..7);
        checker.start(&0_u64.to_le_bytes()).unwrap();
        assert!(checker.start(&2_u64.to_le_bytes()).is_err());
    }
}

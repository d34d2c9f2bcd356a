//! What the log holds in the end, beside what the history says it holds.

use std::collections::BTreeMap;
use std::path::Path;

use futures::executor::block_on;
use procession_core::{Budget, Error, Log, NUMBER_HEADER, Partition, Position, Stored, Want};
use procession_file::FileLog;
use procession_ordercheck::Group;

/// What a partition holds, by offset: the group and the number of the record.
pub(crate) type Held = BTreeMap<i64, (Group, Option<i64>)>;

/// Where the two differ.
#[derive(Debug, Default)]
pub(crate) struct Difference {
    /// Told as stored, by a receipt or a reader, and not there, or another one is.
    pub(crate) missing: u64,
    /// There, and never seen by any reader: its handlers never ran.
    pub(crate) unseen: u64,
    /// Told as stored, and removed by retention since.
    pub(crate) trimmed: u64,
    /// Some of them, at most [`EXAMPLES`].
    pub(crate) examples: Vec<String>,
}

const EXAMPLES: usize = 20;

/// Reads the whole log, which nobody has open. A log that `retains` only some of its records may
/// have gaps, wherever a later record is there.
pub(crate) fn compare(
    log: &Path,
    told: &BTreeMap<i64, Held>,
    retains: bool,
) -> Result<Difference, Error> {
    let reader = FileLog::open(log).read_only().open_blocking()?;
    let (mut difference, nothing) = (Difference::default(), Held::new());
    for (index, (start, held)) in hold(&reader)?.into_iter().enumerate() {
        let told = told.get(&(index as i64)).unwrap_or(&nothing);
        // Below the start nothing is there. That it was finished is for the order checker to see.
        let start = if retains { start } else { 0 };
        difference.partition(index, start, told, &held, retains);
    }
    Ok(difference)
}

/// All that a log holds: for each partition, where it begins, and its records.
pub(crate) fn hold(log: &dyn Log) -> Result<Vec<(i64, Held)>, Error> {
    let entry = |stored: &Stored| {
        let group = stored.key().map_or_else(Vec::new, |key| key.as_bytes().to_vec());
        (stored.offset.get() as i64, (group, number(stored)))
    };
    let partitions = read_all(log)?.into_iter();
    Ok(partitions.map(|(start, records)| (start, records.iter().map(entry).collect())).collect())
}

/// Each partition's first offset and records.
pub(crate) fn read_all(log: &dyn Log) -> Result<Vec<(i64, Vec<Stored>)>, Error> {
    let starts = block_on(log.ends(Position::Earliest))?;
    let ends = block_on(log.ends(Position::End))?;
    let mut partitions = Vec::new();
    for (index, (start, end)) in (0..).zip(starts.into_iter().zip(ends)) {
        let (mut from, mut records) = (start, Vec::new());
        while from < end {
            let want =
                Want { partition: Partition::new(index), from, max: Budget::new(10_000, 8 << 20) };
            for chunk in block_on(log.read(&[want], Budget::MAX))? {
                records.extend(chunk.records);
                from = chunk.next;
            }
        }
        partitions.push((start.get() as i64, records));
    }
    Ok(partitions)
}

/// The number that the producer's recorder gave the record within its group.
pub(crate) fn number(stored: &Stored) -> Option<i64> {
    std::str::from_utf8(stored.headers().get(NUMBER_HEADER)?).ok()?.parse().ok()
}

impl Difference {
    pub(crate) fn partition(
        &mut self,
        index: usize,
        start: i64,
        told: &Held,
        held: &Held,
        retains: bool,
    ) {
        let last = held.keys().next_back().copied().unwrap_or(-1);
        for (offset, record) in told {
            let what = match held.get(offset) {
                Some(there) if there == record => continue,
                Some(_) => "another record is there",
                None if retains && (*offset < start || *offset < last) => {
                    self.trimmed += 1;
                    continue;
                }
                None => "is not there",
            };
            self.missing += 1;
            self.note(index, *offset, record, what);
        }
        for (offset, record) in held.iter().filter(|(offset, _)| !told.contains_key(offset)) {
            self.unseen += 1;
            self.note(index, *offset, record, "was never seen");
        }
    }

    fn note(&mut self, partition: usize, offset: i64, record: &(Group, Option<i64>), what: &str) {
        if self.examples.len() < EXAMPLES {
            let (group, number) = (String::from_utf8_lossy(&record.0), record.1);
            let line = format!(
                "partition={partition} offset={offset} group={group} number={number:?}: {what}"
            );
            self.examples.push(line);
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test that cannot go on should panic")]
mod tests {
    use super::*;
    use procession_core::Record;

    fn held(records: &[(i64, i64)]) -> Held {
        records.iter().map(|(offset, n)| (*offset, (b"a".to_vec(), Some(*n)))).collect()
    }

    #[test]
    fn a_record_that_is_missing_other_or_unseen_is_a_difference() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("log");
        let log = FileLog::open(&path).partitions(1).segment_bytes(64 << 10);
        let log = log.round_bytes_max(16 << 10).record_bytes_max(4 << 10).open_blocking().unwrap();
        let producer = log.producer();
        for number in ["0", "1"] {
            let record = Record::new("a", "x").with_header(NUMBER_HEADER, number);
            block_on(producer.send(record)).unwrap();
        }
        drop(producer);
        block_on(log.close()).unwrap();
        let told = |records: &[(i64, i64)]| {
            let difference = compare(&path, &BTreeMap::from([(0, held(records))]), false).unwrap();
            (difference.missing, difference.unseen, difference.examples.len())
        };
        assert_eq!(told(&[(0, 0), (1, 1)]), (0, 0, 0));
        assert_eq!(told(&[(0, 0)]), (0, 1, 1), "unseen");
        assert_eq!(told(&[(0, 0), (1, 1), (2, 2)]), (1, 0, 1), "missing");
        assert_eq!(told(&[(0, 0), (1, 7)]), (1, 0, 1), "another one");
    }

    #[test]
    fn only_a_log_that_removes_records_may_have_gaps_and_none_at_its_end() {
        let told = held(&[(0, 0), (1, 1), (2, 2), (3, 3)]);
        let judged = |there: &[(i64, i64)], start, retains| {
            let mut difference = Difference::default();
            difference.partition(0, start, &told, &held(there), retains);
            (difference.trimmed, difference.missing)
        };
        assert_eq!(judged(&[(1, 1), (3, 3)], 1, true), (2, 0));
        assert_eq!(judged(&[(1, 1), (3, 3)], 1, false), (0, 2));
        assert_eq!(judged(&[(1, 1)], 1, true), (1, 2), "the end is not there");
        assert_eq!(judged(&[], 4, true), (4, 0), "all of it was removed");
    }
}

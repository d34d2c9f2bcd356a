//! The records that a resized log holds at the end of a run, as the first events of its history.

use std::collections::{BTreeMap, HashSet};
use std::io;
use std::path::Path;

use procession_core::{BoxError, Stored};
use procession_file::FileLog;

use crate::compare::{number, read_all};
use crate::history::CombinedHistory;

/// Each group's records with their partitions, in the order in which they were stored.
#[derive(Debug)]
pub(super) struct Contents(BTreeMap<String, Vec<(i64, Stored)>>);

impl Contents {
    pub(super) fn read(log: &Path) -> Result<Self, BoxError> {
        let reader = FileLog::open(log).read_only().open_blocking()?;
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for (partition, (_, records)) in (0..).zip(read_all(&reader)?) {
            for stored in records {
                let key = stored.key().map(|key| key.as_bytes().to_vec()).unwrap_or_default();
                groups.entry(String::from_utf8(key)?).or_default().push((partition, stored));
            }
        }
        for records in groups.values_mut() {
            records.sort_by_key(|(_, stored)| (stored.routing, stored.offset));
        }
        Ok(Self(groups))
    }

    /// Records that are stored twice, and sequences that do not continue.
    pub(super) fn faults(&self) -> Vec<String> {
        let mut faults = Vec::new();
        for (group, records) in &self.0 {
            let mut numbers = HashSet::new();
            let first = records[0].1.sequence.map_or(0, |sequence| sequence.get());
            for (expected, (partition, stored)) in (first..).zip(records) {
                let at = format!("group {group}, partition {partition}, offset {}", stored.offset);
                if !numbers.insert(number(stored)) {
                    faults.push(format!("{at}: the record is stored twice"));
                }
                if stored.sequence.map(|sequence| sequence.get()) != Some(expected) {
                    faults.push(format!("{at}: sequence {:?}, not {expected}", stored.sequence));
                }
            }
        }
        faults
    }

    /// Adds a `stored` event for each record, and a `route` wherever its group moves. Returns the
    /// number of moves.
    pub(super) fn add_to(&self, history: &mut CombinedHistory) -> io::Result<u64> {
        let mut moves = 0;
        for (group, records) in &self.0 {
            let mut current = records[0].0;
            for (partition, stored) in records {
                let of = format!(r#""g":"{group}","p":{partition}"#);
                if std::mem::replace(&mut current, *partition) != *partition {
                    moves += 1;
                    history.add(&format!(r#""e":"route",{of},"re":{}"#, stored.routing.get()))?;
                }
                let seq = number(stored).unwrap_or(-1);
                history.add(&format!(r#""e":"stored",{of},"o":{},"seq":{seq}"#, stored.offset))?;
            }
        }
        Ok(moves)
    }
}

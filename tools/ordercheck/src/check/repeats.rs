//! Offsets stored more than once: what a line after the first adds to it, or says against it.

use std::collections::BTreeMap;

use super::log::Record;

/// A `stored` line of an offset that a line before it stored already, where it says something new.
#[derive(Clone, Copy, Debug)]
pub(super) struct Again {
    pub(super) group: u32,
    pub(super) seq: Option<i64>,
    pub(super) line: u64,
    /// Where it would stand in its group.
    pub(super) rank: i64,
}

/// By partition and offset. A line that only repeats what is known costs nothing.
#[derive(Debug, Default)]
pub(super) struct Repeats(BTreeMap<(i64, i64), Vec<Again>>);

impl Repeats {
    /// The seq of a record and the line that gives it: its first line, or else the next one of its
    /// group that has a seq.
    pub(super) fn seq(&self, partition: i64, offset: i64, held: &Record) -> Option<(i64, u64)> {
        if let Some(seq) = held.seq {
            return Some((seq, held.line));
        }
        let lines = self.0.get(&(partition, offset))?;
        let mut own = lines.iter().filter(|again| again.group == held.group);
        own.find_map(|again| Some((again.seq?, again.line)))
    }

    /// Whether no line said the same of the offset before.
    pub(super) fn add(&mut self, partition: i64, offset: i64, again: Again) -> bool {
        let lines = self.0.entry((partition, offset)).or_default();
        let said = lines.iter().any(|line| (line.group, line.seq) == (again.group, again.seq));
        if !said {
            lines.push(again);
        }
        !said
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (i64, i64, Again)> + '_ {
        let all = self.0.iter();
        all.flat_map(|((partition, offset), lines)| {
            lines.iter().map(|again| (*partition, *offset, *again))
        })
    }
}

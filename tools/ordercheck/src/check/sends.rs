//! What producers said of one group's sends, held against what was stored.

use std::collections::{BTreeMap, BTreeSet};

use super::log::Pos;
use crate::packed::Bound;
use crate::queue::Queue;
use crate::ranges::Ranges;

/// Stored records of a group that wait for the line of their send to be noted beside them. Those
/// beyond it, and those that are packed by then, have it in a map of their own.
const WAITING: Bound = Bound { normal: 16, in_tests: 2 };

#[derive(Debug, Default)]
pub(super) struct Sends {
    /// The seqs of sends that went well.
    pub(super) ok: Ranges,
    /// Of those, the ones that nothing stored answers, with their lines.
    pub(super) open: Queue<i64, u64>,
    /// The seqs of stored records.
    stored: Ranges,
    /// Where those are stored whose send has not been seen.
    waiting: Queue<i64, (i64, i64)>,
    /// Stored records without a seq.
    pub(super) nameless: usize,
    last: Option<(Pos, i64)>,
    rare: Option<Box<Rare>>,
}

#[derive(Debug, Default)]
struct Rare {
    failed: BTreeMap<i64, u64>,
    unknown: BTreeSet<i64>,
    late: BTreeMap<i64, u64>,
    disorderly: bool,
}

/// Where the line of a send is to be noted.
pub(super) enum Note {
    Nowhere,
    At(i64, i64),
}

impl Sends {
    /// A send went well.
    pub(super) fn ok(&mut self, seq: i64, line: u64) -> Note {
        if self.ok.contains(seq) {
            return Note::Nowhere;
        }
        self.ok.insert(seq);
        if !self.stored.contains(seq) {
            self.open.insert(seq, line);
            return Note::Nowhere;
        }
        let Some((partition, offset)) = self.waiting.remove(&seq) else {
            self.late(seq, line);
            return Note::Nowhere;
        };
        Note::At(partition, offset)
    }

    /// The line has no room beside the record.
    pub(super) fn late(&mut self, seq: i64, line: u64) {
        self.rare().late.insert(seq, line);
    }

    pub(super) fn failed(&mut self, seq: i64, line: u64) {
        self.rare().failed.entry(seq).or_insert(line);
    }

    pub(super) fn unknown(&mut self, seq: i64) {
        self.rare().unknown.insert(seq);
    }

    /// A record is stored, the highest of its partition so far or not. The line of its send, if that
    /// is to be noted beside it.
    pub(super) fn stored(&mut self, pos: Pos, seq: Option<i64>, is_highest: bool) -> Option<u64> {
        let Some(seq) = seq else {
            self.nameless += 1;
            return None;
        };
        let in_order = self.last.is_none_or(|(last, before)| {
            let behind = if last.partition == pos.partition {
                last.rank <= pos.rank
            } else {
                last.rank < pos.rank
            };
            behind && is_highest && before < seq
        });
        if !in_order {
            self.rare().disorderly = true;
        }
        self.last = Some((pos, seq));
        if self.stored.contains(seq) {
            return None;
        }
        self.stored.insert(seq);
        let sent = self.open.remove(&seq);
        if sent.is_none() {
            self.waiting.insert(seq, (pos.partition, pos.offset));
            if self.waiting.len() > WAITING.get() {
                self.waiting.pop_first();
            }
        }
        sent
    }

    /// A line after the first of its offset names a seq, perhaps one that the record lacked so far.
    pub(super) fn again(&mut self, seq: i64, was_nameless: bool) {
        self.nameless -= usize::from(was_nameless);
        self.rare().disorderly = true;
        if self.stored.contains(seq) {
            return;
        }
        self.stored.insert(seq);
        if let Some(sent) = self.open.remove(&seq) {
            self.late(seq, sent);
        }
    }

    /// Whether the records must be looked at one by one for inversions: as they came, they were not
    /// in the order of their seqs, or not in that of their places.
    pub(super) fn is_disorderly(&self) -> bool {
        !self.ok.is_empty() && self.rare.as_ref().is_some_and(|rare| rare.disorderly)
    }

    /// The line of the send of a stored record that failed, and of which nothing else was said.
    pub(super) fn failure(&self, seq: i64) -> Option<u64> {
        let rare = self.rare.as_ref()?;
        let failed = rare.failed.get(&seq)?;
        (!self.ok.contains(seq) && !rare.unknown.contains(&seq)).then_some(*failed)
    }

    /// Whether some stored record's send failed.
    pub(super) fn has_failures(&self) -> bool {
        let Some(rare) = &self.rare else { return false };
        let mut failed = rare.failed.keys();
        failed.any(|seq| self.stored.contains(*seq) && self.failure(*seq).is_some())
    }

    /// The line of a send that is not noted beside its record.
    pub(super) fn line(&self, seq: i64) -> Option<u64> {
        self.rare.as_ref()?.late.get(&seq).copied()
    }

    fn rare(&mut self) -> &mut Rare {
        self.rare.get_or_insert_default()
    }
}

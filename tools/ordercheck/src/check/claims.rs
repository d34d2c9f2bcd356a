//! What turns and effects say of records, held against what is stored (A10).
//!
//! A record without a seq may be given one by a later line, so what effects said of its seq is kept.

use std::collections::HashMap;

use super::log::Record;
use super::{At, Checker};
use crate::hash::Map;
use crate::packed::Table;

/// What a turn or an effect said of an offset.
#[derive(Clone, Copy, Debug)]
pub(super) struct Claim {
    pub(super) group: u32,
    pub(super) seq: Option<i64>,
    pub(super) line: u64,
}

/// Claims that cannot be judged yet.
#[derive(Debug, Default)]
pub(super) struct Claims {
    /// Of offsets that no line has stored.
    unstored: HashMap<(i64, i64), Vec<Claim>>,
    /// Of records without a seq, by partition: the first seq named, and the line.
    first: Map<i64, Table<2>>,
    /// The other seqs named of the same record.
    others: HashMap<(i64, i64), Vec<(i64, u64)>>,
}

impl Claims {
    /// What was said of an offset before anything was stored there.
    pub(super) fn take(&mut self, partition: i64, offset: i64) -> Vec<Claim> {
        if self.unstored.is_empty() {
            return Vec::new();
        }
        self.unstored.remove(&(partition, offset)).unwrap_or_default()
    }

    /// What nothing is stored for, at the end.
    pub(super) fn left(&mut self) -> HashMap<(i64, i64), Vec<Claim>> {
        std::mem::take(&mut self.unstored)
    }

    fn wait(&mut self, partition: i64, offset: i64, claim: Claim) {
        let claims = self.unstored.entry((partition, offset)).or_default();
        if !claims.iter().any(|other| (other.group, other.seq) == (claim.group, claim.seq)) {
            claims.push(claim);
        }
    }

    fn wait_for_seq(&mut self, partition: i64, offset: i64, seq: i64, line: u64) {
        let table = self.first.entry(partition).or_default();
        let Some([first, _]) = table.get(offset) else {
            table.insert(offset, [seq as u64, line]);
            return;
        };
        if first as i64 == seq {
            return;
        }
        let others = self.others.entry((partition, offset)).or_default();
        if !others.iter().any(|(other, _)| *other == seq) {
            others.push((seq, line));
        }
    }

    /// The line that first named another seq than the one the record turns out to have.
    fn against(&self, partition: i64, offset: i64, seq: i64) -> Option<u64> {
        let [first, line] = self.first.get(&partition)?.get(offset)?;
        if first as i64 != seq {
            return Some(line);
        }
        let others = self.others.get(&(partition, offset))?;
        others.first().map(|(_, line)| *line)
    }
}

impl Checker {
    /// Holds what a turn or an effect says of a record against what was stored.
    pub(super) fn claim(
        &mut self,
        partition: i64,
        offset: i64,
        held: Option<&Record>,
        claim: Claim,
    ) {
        let Some(held) = held else {
            self.claims.wait(partition, offset, claim);
            return;
        };
        if held.group != claim.group {
            self.contradict(partition, offset, claim.group, "group", vec![held.line, claim.line]);
            return;
        }
        let Some(seq) = claim.seq.filter(|seq| held.seq != Some(*seq)) else { return };
        match self.log.repeats.seq(partition, offset, held) {
            None => self.claims.wait_for_seq(partition, offset, seq, claim.line),
            Some((known, since)) if known != seq => {
                self.contradict(partition, offset, held.group, "seq", vec![since, claim.line]);
            }
            Some(_) => {}
        }
    }

    /// A record that was stored without a seq has one now.
    pub(super) fn named(&mut self, partition: i64, offset: i64, group: u32, seq: i64) {
        if let Some(claimed) = self.claims.against(partition, offset, seq) {
            self.contradict(partition, offset, group, "seq", vec![self.line, claimed]);
        }
    }

    fn contradict(&mut self, partition: i64, offset: i64, group: u32, what: &str, lines: Vec<u64>) {
        if self.contradicted.insert((partition, offset, group)) {
            let why = format!("the offset was stored under another {what}");
            self.report(10, Some(group), At::Log(Some(partition), Some(offset)), lines, why);
        }
    }
}

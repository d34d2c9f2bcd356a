//! What only the end shows of sends: lost ones (A4), send inversions (A9), records of sends that
//! failed (A10).

use std::collections::{BTreeMap, HashMap, HashSet};

use super::log::Pos;
use super::{At, Checker};

/// A `stored` line that names a seq.
#[derive(Clone, Copy, Debug)]
struct Named {
    pos: Pos,
    seq: i64,
    line: u64,
    /// The line of its send, where that is noted beside the record.
    sent: Option<u64>,
}

impl Checker {
    pub(super) fn judge_sends(&mut self) {
        let mut gathered = self.gather();
        for group in 0..self.log.groups.len() as u32 {
            self.judge_unanswered(group);
            let Some(mut stored) = gathered.remove(&group) else { continue };
            stored.sort_unstable_by_key(|named| named.line);
            self.judge_failed(group, &stored);
            if !self.options.partition_scope {
                self.judge_send_order(group, &stored);
            }
        }
    }

    /// Only of groups where something may be wrong: what is stored.
    fn gather(&self) -> BTreeMap<u32, Vec<Named>> {
        let mut gathered: BTreeMap<u32, Vec<Named>> = BTreeMap::new();
        for (group, state) in self.log.groups.iter().enumerate() {
            let inversions = state.sends.is_disorderly() && !self.options.partition_scope;
            if inversions || state.sends.has_failures() {
                gathered.insert(group as u32, Vec::new());
            }
        }
        if gathered.is_empty() {
            return gathered;
        }
        for (partition, part) in self.log.partitions() {
            for (offset, record) in part.records() {
                let named = gathered.get_mut(&record.group).zip(record.seq);
                if let Some((named, seq)) = named {
                    let pos = Pos { rank: record.rank, partition, offset };
                    named.push(Named { pos, seq, line: record.line, sent: record.sent });
                }
            }
        }
        for (partition, offset, again) in self.log.repeats.iter() {
            if let Some((named, seq)) = gathered.get_mut(&again.group).zip(again.seq) {
                let pos = Pos { rank: again.rank, partition, offset };
                named.push(Named { pos, seq, line: again.line, sent: None });
            }
        }
        gathered
    }

    /// A send `ok` that no `stored` answers. A `stored` without a seq answers one of its group.
    fn judge_unanswered(&mut self, group: u32) {
        if self.finished.is_none() {
            return;
        }
        let sends = &self.log.groups[group as usize].sends;
        let open: Vec<_> = sends.open.iter().skip(sends.nameless).copied().collect();
        for (seq, line) in open {
            let why = format!("the send of seq {seq} went well and nothing is stored");
            self.report(4, Some(group), At::Log(None, None), vec![line], why);
        }
    }

    /// A record is named once, however many of its lines name a send that failed.
    fn judge_failed(&mut self, group: u32, stored: &[Named]) {
        let mut named = HashSet::new();
        for Named { pos, seq, line, .. } in stored {
            let sends = &self.log.groups[group as usize].sends;
            let Some(failed) = sends.failure(*seq) else { continue };
            if named.insert((pos.partition, pos.offset)) {
                let at = At::Log(Some(pos.partition), Some(pos.offset));
                let why = format!("stored although the send of seq {seq} failed");
                self.report(10, Some(group), at, vec![failed, *line], why);
            }
        }
    }

    /// Each seq counts where it is stored first; a second copy of it inverts nothing. Of all that a
    /// record comes behind, the highest seq is named.
    fn judge_send_order(&mut self, group: u32, stored: &[Named]) {
        let sends = &self.log.groups[group as usize].sends;
        let noted = stored.iter().filter_map(|named| Some((named.seq, named.sent?)));
        let noted: HashMap<i64, u64> = noted.collect();
        let sent = |seq| noted.get(&seq).copied().or_else(|| sends.line(seq));
        let stored = stored.iter().filter(|named| sends.ok.contains(named.seq));
        let mut found = Vec::new();
        for (late, early) in inversions(firsts(stored.copied())) {
            let lines = [sent(late.seq), sent(early.seq)].into_iter().flatten();
            let lines = lines.chain([late.line, early.line]).collect();
            let why = format!("seq {} is stored behind seq {}", late.seq, early.seq);
            found.push((At::Log(Some(late.pos.partition), Some(late.pos.offset)), lines, why));
        }
        for (at, lines, why) in found {
            self.report(9, Some(group), at, lines, why);
        }
    }
}

/// Of each seq the copy that is earliest in the group, by offset within a partition.
fn firsts(stored: impl Iterator<Item = Named>) -> Vec<Named> {
    let mut firsts: HashMap<i64, Named> = HashMap::new();
    for named in stored {
        let first = firsts.entry(named.seq).or_insert(named);
        if named.pos.before(&first.pos) {
            *first = named;
        }
    }
    let mut firsts: Vec<Named> = firsts.into_values().collect();
    firsts.sort_unstable_by_key(|named| (named.pos.partition, named.pos.offset, named.seq));
    firsts
}

/// Each that comes behind a higher seq, with the highest of those.
fn inversions(firsts: Vec<Named>) -> Vec<(Named, Named)> {
    // The highest of a partition and routing epoch stands for all there, for other partitions.
    let mut peaks: BTreeMap<(i64, i64), Named> = BTreeMap::new();
    for named in &firsts {
        let peak = peaks.entry((named.pos.rank, named.pos.partition)).or_insert(*named);
        if peak.seq < named.seq {
            *peak = *named;
        }
    }
    let mut found = Vec::new();
    // The highest at this offset, and the highest below it in the partition.
    let (mut here, mut below): (Option<Named>, Option<Named>) = (None, None);
    for named in firsts {
        if here.is_some_and(|here| here.pos.partition != named.pos.partition) {
            (here, below) = (None, None);
        }
        if let Some(last) = here.filter(|here| here.pos.offset < named.pos.offset) {
            below = below.filter(|below| below.seq > last.seq).or(Some(last));
        }
        here = Some(named);
        let epochs = peaks.range(..(named.pos.rank, i64::MIN)).map(|(_, peak)| *peak);
        let elsewhere = epochs.filter(|peak| peak.pos.partition != named.pos.partition);
        let highest = elsewhere.chain(below).max_by_key(|before| before.seq);
        if let Some(before) = highest.filter(|before| before.seq > named.seq) {
            found.push((named, before));
        }
    }
    found
}

//! What only the end shows: lost records (A4), send inversions (A9), phantoms (A10) and silent
//! drops (A14).

use std::collections::{BTreeMap, HashMap, HashSet};

use super::log::Pos;
use super::records::Claim;
use super::{At, Checker};

impl Checker {
    pub(super) fn judge_end(&mut self) {
        self.judge_claims();
        self.judge_sends();
        if self.finished.is_some() {
            self.judge_drained();
        }
    }

    /// What a turn or an effect says of an offset that no line stored, or stored as another.
    fn judge_claims(&mut self) {
        for ((partition, offset), claims) in std::mem::take(&mut self.claims) {
            let held = self.log.record(partition, offset).copied();
            for Claim { group, seq, line } in claims {
                let (lines, why) = match held {
                    None => (vec![line], "no line stored the offset"),
                    Some(held) if held.group != group => {
                        (vec![held.line, line], "the offset was stored under another group")
                    }
                    Some(held) => match held.seq.zip(seq) {
                        Some(((known, since), seq)) if known != seq => {
                            (vec![since, line], "the offset was stored under another seq")
                        }
                        _ => continue,
                    },
                };
                if self.contradicted.insert((partition, offset, group)) {
                    let at = At::Log(Some(partition), Some(offset));
                    self.report(10, Some(group), at, lines, why.to_owned());
                }
            }
        }
    }

    fn judge_sends(&mut self) {
        // Every line that names a seq, by group; and how many records have none.
        let mut named: HashMap<u32, Vec<(Pos, i64, u64)>> = HashMap::new();
        let mut nameless: HashMap<u32, usize> = HashMap::new();
        for (partition, part) in &self.log.partitions {
            for (offset, record) in &part.records {
                let pos = Pos { rank: record.rank, partition: *partition, offset: *offset };
                match record.seq {
                    Some((seq, line)) => {
                        named.entry(record.group).or_default().push((pos, seq, line));
                    }
                    None => *nameless.entry(record.group).or_default() += 1,
                }
            }
        }
        for again in &self.log.again {
            let Some(seq) = again.seq else { continue };
            named.entry(again.group).or_default().push((again.pos, seq, again.line));
        }
        for group in 0..self.log.groups.len() as u32 {
            let mut named = named.remove(&group).unwrap_or_default();
            named.sort_unstable_by_key(|(_, _, line)| *line);
            self.judge_unanswered(group, &named, nameless.get(&group).copied().unwrap_or(0));
            self.judge_failed(group, &named);
            if !self.options.partition_scope {
                self.judge_send_order(group, &named);
            }
        }
    }

    /// A send `ok` that no `stored` answers. A `stored` without a seq answers one of its group.
    fn judge_unanswered(&mut self, group: u32, named: &[(Pos, i64, u64)], nameless: usize) {
        if self.finished.is_none() {
            return;
        }
        let mut open = self.log.groups[group as usize].sent.clone();
        for (_, seq, _) in named {
            open.remove(seq);
        }
        for (seq, line) in open.into_iter().skip(nameless) {
            let why = format!("the send of seq {seq} went well and nothing is stored");
            self.report(4, Some(group), At::Log(None, None), vec![line], why);
        }
    }

    fn judge_failed(&mut self, group: u32, named: &[(Pos, i64, u64)]) {
        let mut said = HashSet::new();
        for (pos, seq, line) in named {
            let state = &self.log.groups[group as usize];
            let Some(failed) = state.failed.get(seq).copied() else { continue };
            let otherwise = state.sent.contains_key(seq) || state.unknown.contains(seq);
            if otherwise || !said.insert((pos.partition, pos.offset)) {
                continue;
            }
            let at = At::Log(Some(pos.partition), Some(pos.offset));
            let why = format!("stored although the send of seq {seq} failed");
            self.report(10, Some(group), at, vec![failed, *line], why);
        }
    }

    /// Each seq counts where it is stored first; a second copy of it inverts nothing.
    fn judge_send_order(&mut self, group: u32, named: &[(Pos, i64, u64)]) {
        let sent = self.log.groups[group as usize].sent.clone();
        let mut firsts: BTreeMap<i64, (Pos, u64)> = BTreeMap::new();
        for (pos, seq, line) in named.iter().filter(|(_, seq, _)| sent.contains_key(seq)) {
            let first = firsts.entry(*seq).or_insert((*pos, *line));
            if pos.before(&first.0) {
                *first = (*pos, *line);
            }
        }
        for (seq, (pos, line)) in &firsts {
            let mut above = firsts.range(seq + 1..).rev();
            let Some((above, (_, above_line))) = above.find(|(_, (other, _))| other.before(pos))
            else {
                continue;
            };
            let lines = vec![sent[seq], *line, sent[above], *above_line];
            let at = At::Log(Some(pos.partition), Some(pos.offset));
            let why = format!("seq {seq} is stored behind seq {above}");
            self.report(9, Some(group), at, lines, why);
        }
    }

    /// Every stored record, as every subscription left it.
    fn judge_drained(&mut self) {
        let finished = self.finished.take().unwrap_or_default();
        let mut left: Vec<(usize, usize, i64, i64)> = Vec::new();
        for (sub, state) in self.subs.iter().enumerate() {
            for (partition, part) in &self.log.partitions {
                let seen = state.parts.get(partition);
                let standing = finished.standings.get(sub).and_then(|parts| parts.get(partition));
                let trim = finished.trims.get(partition).copied().unwrap_or(i64::MIN);
                for (&offset, record) in &part.records {
                    let group = &self.log.groups[record.group as usize].name;
                    let lost = seen.is_some_and(|seen| {
                        seen.last_ok.as_ref().is_some_and(|commit| commit.covers(offset, group))
                            && !seen.closed_once.contains(offset)
                            && offset >= part.trim.max(seen.highest_reset())
                    });
                    let terminal = match standing {
                        Some(standing) => standing.is_terminal(offset, trim),
                        None => offset < trim,
                    };
                    let backlog = self.options.allow_backlog
                        && seen.is_none_or(|seen| {
                            seen.covered_to.is_none_or(|end| end <= offset)
                                && !seen.begun.contains(offset)
                        });
                    if lost {
                        left.push((4, sub, *partition, offset));
                    } else if !terminal && !backlog {
                        left.push((14, sub, *partition, offset));
                    }
                }
            }
        }
        for (code, sub, partition, offset) in left {
            self.report_left(code, sub, partition, offset);
        }
    }

    fn report_left(&mut self, code: usize, sub: usize, partition: i64, offset: i64) {
        let Some(record) = self.log.record(partition, offset).copied() else { return };
        let mut lines = vec![record.line];
        let why = if code == 4 {
            let commit = self.subs[sub].part(partition).last_ok.as_ref();
            lines.extend(commit.map(|commit| commit.line));
            "committed and never done"
        } else {
            "never done, and nothing says so"
        };
        let at = At::Sub(sub, partition, Some(offset));
        self.report(code, Some(record.group), at, lines, why.to_owned());
    }
}

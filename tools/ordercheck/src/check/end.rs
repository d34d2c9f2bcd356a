//! What only the end shows of records: lost ones (A4), phantoms (A10) and silent drops (A14).

use super::{At, Checker};

impl Checker {
    pub(super) fn judge_end(&mut self) {
        self.judge_claims();
        self.judge_sends();
        if self.finished.is_some() {
            self.judge_drained();
        }
    }

    /// A turn or an effect of an offset that no line stored.
    fn judge_claims(&mut self) {
        for ((partition, offset), claims) in self.claims.left() {
            for claim in claims {
                if self.contradicted.insert((partition, offset, claim.group)) {
                    let at = At::Log(Some(partition), Some(offset));
                    let why = "no line stored the offset".to_owned();
                    self.report(10, Some(claim.group), at, vec![claim.line], why);
                }
            }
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
                // What was done, and never put back, is neither lost nor left.
                let done = |first, last| {
                    seen.is_some_and(|seen| seen.closed_once.covers(first, last))
                        && standing.is_some_and(|standing| {
                            standing.closed.covers(first, last)
                                && standing.redriven.range(first..=last).next().is_none()
                        })
                };
                for offset in part.offsets(done) {
                    let group =
                        || part.record(offset).map_or(&[][..], |it| self.log.name(it.group));
                    let lost = seen.is_some_and(|seen| {
                        seen.last_ok.as_ref().is_some_and(|commit| commit.covers(offset, group))
                            && !seen.closed_once.contains(offset)
                            && offset >= part.trim.max(seen.highest_reset)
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
        left.sort_unstable_by_key(|(_, sub, partition, offset)| (*sub, *partition, *offset));
        for (code, sub, partition, offset) in left {
            self.report_left(code, sub, partition, offset);
        }
    }

    fn report_left(&mut self, code: usize, sub: usize, partition: i64, offset: i64) {
        let Some(record) = self.log.record(partition, offset) else { return };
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

//! Progress: commits ahead (A5), commits that regress (A6), zombie commits (A7); resets, trims.

use super::{At, Checker};
use crate::event::Committed;
use crate::isolated::Isolated;

/// What one commit covers, and its line.
#[derive(Clone, Debug)]
pub(super) struct Progress {
    pub(super) next: i64,
    pub(super) done: Vec<(i64, i64)>,
    pub(super) isolated: Option<Isolated>,
    pub(super) line: u64,
}

impl Progress {
    /// Whether it covers the record at `offset`. Its group is looked up only if there are cursors.
    pub(super) fn covers<'a>(&self, offset: i64, group: impl FnOnce() -> &'a [u8]) -> bool {
        let within = |next: i64, done: &[(i64, i64)]| {
            let at = done.partition_point(|(_, to)| *to <= offset);
            offset < next || done.get(at).is_some_and(|(from, _)| *from <= offset)
        };
        within(self.next, &self.done)
            || self.isolated.as_ref().is_some_and(|isolated| {
                let cursor = isolated.cursor(isolated.hash(group()));
                cursor.map_or_else(|| within(isolated.next, &isolated.done), |next| offset < next)
            })
    }

    /// The hash of the group, if it has a cursor.
    fn cursor_of(&self, group: &[u8]) -> Option<u64> {
        let isolated = self.isolated.as_ref()?;
        Some(isolated.hash(group)).filter(|hash| isolated.cursor(*hash).is_some())
    }

    /// Ranges that include every record that `before` covers and this does not, each for the group of one
    /// cursor or for all groups without one.
    fn suspects(&self, before: &Self) -> Vec<(Option<u64>, i64, i64)> {
        let isolated = self.isolated.as_ref();
        let (mut from, done) = isolated.map_or((self.next, &self.done), |it| (it.next, &it.done));
        let mut ranges = Vec::new();
        for (start, end) in done {
            ranges.push((None, std::mem::replace(&mut from, *end), *start));
        }
        ranges.push((None, from, before.end()));
        let Some(isolated) = isolated else { return ranges };
        // A cursor that both have bounds what was covered of its group, so its backlog is not scanned.
        let earlier = before.isolated.as_ref();
        let earlier = earlier.filter(|it| it.prefix == isolated.prefix && before.done.is_empty());
        for (group, next) in &isolated.cursors {
            let bound = earlier.and_then(|earlier| earlier.cursor(*group));
            ranges.push((Some(*group), *next, bound.unwrap_or_else(|| before.end())));
        }
        ranges
    }

    fn end(&self) -> i64 {
        let end = self.done.last().map_or(self.next, |(_, to)| *to);
        self.isolated.as_ref().map_or(end, |isolated| isolated.end().max(end))
    }

    /// The offset it no longer covers although the one before it did.
    fn regress(&self, before: &Self) -> Option<i64> {
        if self.next < before.next {
            return Some(self.next);
        }
        before.done.iter().find_map(|(from, to)| {
            let from = (*from).max(self.next);
            let held = self.done.iter().find(|(start, end)| *start <= from && from < *end);
            let reach = held.map_or(from, |(_, end)| *end);
            (from < *to && reach < *to).then_some(reach)
        })
    }
}

impl Checker {
    pub(super) fn commit(
        &mut self,
        sub: &str,
        partition: i64,
        progress: Progress,
        epoch: i64,
        result: Committed,
    ) {
        let sub = self.sub(sub);
        if result == Committed::Refused {
            return;
        }
        let part = self.subs[sub].part(partition);
        part.covered_to = part.covered_to.max(Some(progress.end()));
        self.judge_ahead(sub, partition, &progress);
        if result != Committed::Ok {
            return;
        }
        let line = self.line;
        let part = self.subs[sub].part(partition);
        let top = part.top.filter(|(top, _)| epoch < *top);
        let before = part.last_ok.replace(progress.clone());
        let before = before.filter(|_| !part.reset_since_ok);
        part.reset_since_ok = false;
        if let Some((top, since)) = top {
            let why = format!("committed with epoch {epoch} after epoch {top}");
            self.report(7, None, At::Sub(sub, partition, None), vec![since, line], why);
        }
        let lost = before.and_then(|before| {
            let by_offset = progress.next < before.next
                || (progress.isolated.is_none() && before.isolated.is_none());
            let offset = if by_offset {
                progress.regress(&before)
            } else if progress.isolated.as_ref().is_some_and(|it| it.tenants > 0) {
                None
            } else {
                self.uncovered(partition, &before, &progress)
            };
            Some((offset?, before.line))
        });
        if let Some((offset, since)) = lost {
            let why = "the commit before covered it and this one does not".to_owned();
            self.report(6, None, At::Sub(sub, partition, Some(offset)), vec![since, line], why);
        }
    }

    /// The first stored record that `before` covers and `now` does not. A cursor cannot describe finished
    /// records behind an unfinished one, so of its group only the first uncovered record counts.
    fn uncovered(&self, partition: i64, before: &Progress, now: &Progress) -> Option<i64> {
        let part = self.log.partitions.get(&partition)?;
        let first_in = |(cursor, from, to): (Option<u64>, i64, i64)| {
            let records = part.records_from(from).take_while(|(offset, _)| *offset < to);
            records
                .map(|(offset, record)| (offset, self.log.name(record.group)))
                .filter(|(offset, group)| {
                    now.cursor_of(group) == cursor && !now.covers(*offset, || group)
                })
                .take(if cursor.is_some() { 1 } else { usize::MAX })
                .find_map(|(offset, group)| before.covers(offset, || group).then_some(offset))
        };
        now.suspects(before).into_iter().filter_map(first_in).min()
    }

    /// A record is named once, at the first commit that covers it too early.
    fn judge_ahead(&mut self, sub: usize, partition: i64, progress: &Progress) {
        let part = self.subs[sub].part(partition);
        let mut ahead = Vec::new();
        if progress.isolated.is_some() {
            for (offset, (lane, _)) in part.pending.range(..progress.end()) {
                if progress.covers(*offset, || self.log.name(self.log.group_of(*lane))) {
                    ahead.push(*offset);
                }
            }
        } else {
            for (from, to) in [(i64::MIN, progress.next)].iter().chain(&progress.done) {
                ahead.extend(part.pending.range(*from..*to).map(|(at, _)| *at));
            }
        }
        for offset in ahead {
            let part = self.subs[sub].part(partition);
            if let Some(place) = part.pending.remove(&offset) {
                part.ahead.insert(offset, place);
            }
            let Some(record) = self.log.record(partition, offset) else { continue };
            let why = "covered by a commit before it was terminal".to_owned();
            let lines = vec![record.line, self.line];
            self.report(5, Some(record.group), At::Sub(sub, partition, Some(offset)), lines, why);
        }
    }

    pub(super) fn reset(&mut self, sub: &str, partition: i64, offset: i64) {
        let line = self.line;
        let sub = self.sub(sub);
        let part = self.subs[sub].part(partition);
        part.resets.push((line, offset));
        part.highest_reset = part.highest_reset.max(offset);
        part.standing.reset = offset;
        part.reset_since_ok = true;
        part.ended_ok.cut(offset);
        self.subs[sub].settle_below(partition, offset);
    }

    pub(super) fn trim(&mut self, partition: i64, offset: i64) {
        let part = self.log.partitions.entry(partition).or_default();
        part.trim = part.trim.max(offset);
        for sub in &mut self.subs {
            sub.settle_below(partition, offset);
        }
    }
}

//! Effects: inversion (A2), zombies (A7) and dedup leaks (A12).

use super::claims::Claim;
use super::{At, Checker, Located, Spot};
use crate::event::{Applied, Owner};

impl Checker {
    pub(super) fn effect(
        &mut self,
        place: &Spot<'_>,
        seq: Option<i64>,
        owner: &Owner<&str>,
        result: Applied,
    ) {
        let line = self.line;
        let located = self.locate(place);
        let Located { sub, group, lane, pos, .. } = located;
        let member = self.member(owner.member);
        let claim = Claim { group, seq, line };
        self.claim(place.partition, place.offset, located.record.as_ref(), claim);
        if result != Applied::Applied {
            return;
        }
        let at = || At::Sub(sub, pos.partition, Some(pos.offset));
        let part = self.subs[sub].part(pos.partition);
        let first = part.applied.get(pos.offset).map(|[line, ..]| line);
        if first.is_none() {
            // Its group is that of the record, which need not be kept twice.
            let as_stored = located.record.as_ref().is_some_and(|record| record.group == group);
            let named = if as_stored { 0 } else { u64::from(group) + 1 };
            part.applied.insert(pos.offset, [line, named, pos.rank as u64]);
        }
        if let Some((top, since)) = part.top.filter(|(top, _)| owner.epoch < *top)
            && !self.subs[sub].runs_on(lane, pos.partition, member, owner.epoch)
        {
            let why = format!("applied with epoch {} after epoch {top}", owner.epoch);
            self.report(7, Some(group), at(), vec![since, line], why);
        }
        match first {
            None => self.judge_inversion(&located),
            Some(first) if self.options.dedup => {
                self.report(12, Some(group), at(), vec![first, line], "applied twice".to_owned());
            }
            Some(_) => {}
        }
    }

    fn judge_inversion(&mut self, located: &Located) {
        let Located { sub, group, lane, pos, .. } = *located;
        let line = self.line;
        self.subs[sub].group(lane);
        let later = self.subs[sub].peaks(lane).later(pos, |rank| {
            self.earliest_applied_above(sub, group, rank, pos.partition, pos.offset)
        });
        self.subs[sub].group(lane).peaks.apply(pos, line);
        let Some((offset, since)) = later else { return };

        let part = self.subs[sub].part(pos.partition);
        let parted = part.parted.get(&pos.offset).copied();
        let passed = part.resets.iter().find(|(_, offset)| pos.offset < *offset);
        let excused = [parted, passed.map(|(line, _)| *line)].into_iter().flatten().min();
        if excused.is_none_or(|excused| since < excused) {
            let why = format!("applied after offset {offset}, which is later in the group");
            let at = At::Sub(sub, pos.partition, Some(pos.offset));
            self.report(2, Some(group), at, vec![since, line], why);
        }
    }

    /// Looks through all that was applied above an offset: only for inversions over a distance.
    fn earliest_applied_above(
        &self,
        sub: usize,
        group: u32,
        rank: i64,
        partition: i64,
        offset: i64,
    ) -> Option<(i64, u64)> {
        let log = self.log.partitions.get(&partition);
        let of_group = |offset, named: u64| match named.checked_sub(1) {
            Some(named) => named == u64::from(group),
            None => {
                let record = log.and_then(|log| log.record(offset));
                record.is_some_and(|record| record.group == group)
            }
        };
        let rows = self.subs[sub].parts.get(&partition)?.applied.from(offset.checked_add(1)?);
        let mut earliest: Option<(i64, u64)> = None;
        for (offset, [line, named, row_rank]) in rows {
            let earlier = earliest.is_none_or(|(_, before)| line < before);
            if earlier && row_rank as i64 == rank && of_group(offset, named) {
                earliest = Some((offset, line));
            }
        }
        earliest
    }
}

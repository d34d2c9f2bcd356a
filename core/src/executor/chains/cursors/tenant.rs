//! The cursor of an isolated tenant.
//!
//! ```text
//!  ..x...xx.x....x.xxxxxxxx|uuuu..uu.x.uuuuuuuuuu      x: in memory   .: finished   u: only in the log
//!    ^ head                ^ cursor
//! ```
//!
//! Its records finish in any order. Below the cursor, every one that is not in memory is finished. Above it, some may
//! be finished or running too, from before the isolation or the claim. Groups with a cursor of their own do not count.

use std::collections::VecDeque;
use std::sync::Arc;

use super::{Cursors, Group};
use crate::executor::chains::entries::NIL;
use crate::executor::chains::plan::loans::Loan;
use crate::executor::chains::plan::tuning::{LAST_SPLIT_FREES, SHORT, SPLIT_FREES};
use crate::executor::chains::timers::Nanos;
use crate::types::{Budget, GroupKey, Offset, Progress, Ranges, TenantCursor};

/// What a tenant's cursor has beside that of a group.
#[derive(Debug, Default)]
pub(super) struct TenantPart {
    /// `None` after a claim, until one of its records is read.
    name: Option<GroupKey>,
    /// The chain of each record in memory.
    chains: VecDeque<u32>,
    /// Finished ranges, ascending. Those below the cursor are dropped as it moves.
    ahead: VecDeque<(Offset, Offset)>,
    /// What it may hold, and the bytes that its ranges may take.
    max: Budget,
    bytes_max: usize,
    /// It has refused a record, and has finished none since.
    is_full: bool,
    loan: Loan,
}

/// The records of a tenant that stay in memory.
#[derive(Debug, Default)]
pub(in super::super) struct KeptRecords {
    /// Their offsets and chains, ascending.
    pub(in super::super) records: Vec<(Offset, u32)>,
    pub(in super::super) bytes: u64,
}

/// A tenant that is about to be isolated.
#[derive(Debug)]
pub(in super::super) struct NewTenant {
    pub(in super::super) name: GroupKey,
    pub(in super::super) hash: u64,
    pub(in super::super) kept: KeptRecords,
    pub(in super::super) cursor: Offset,
    /// Finished ranges. Only those above the cursor count.
    pub(in super::super) done: Ranges,
    pub(in super::super) finished_below: Offset,
}

impl NewTenant {
    /// The most that its ranges can take if it gets no more records.
    pub(in super::super) fn bytes_needed(&self) -> usize {
        self.to_group().bytes_needed(None)
    }

    fn to_group(&self) -> Group {
        let (unfinished, chains) = self.kept.records.iter().copied().unzip();
        let ahead: VecDeque<_> = self.done.iter().filter(|(_, to)| *to > self.cursor).collect();
        let finished_below = ahead.back().map_or(Offset::ZERO, |it| it.1).max(self.finished_below);
        let part =
            TenantPart { name: Some(self.name.clone()), chains, ahead, ..TenantPart::default() };
        Group {
            unfinished,
            bytes: self.kept.bytes,
            finished_below,
            tenant: Some(Box::new(part)),
            ..Group::new(self.hash, NIL, self.cursor)
        }
    }
}

impl Cursors {
    /// The number of isolated tenants.
    #[inline]
    pub(in super::super) fn tenant_count(&self) -> usize {
        self.tenants.len()
    }

    pub(in super::super) fn tenant_indexes(&self) -> Vec<u32> {
        self.tenants.values().copied().collect()
    }

    pub(in super::super) fn find_tenant(&self, hash: u64) -> Option<u32> {
        self.tenants.get(&hash).copied()
    }

    pub(in super::super) fn is_tenant(&self, index: u32) -> bool {
        self.get(index).tenant.is_some()
    }

    pub(in super::super) fn tenant_name(&self, index: u32) -> Option<&GroupKey> {
        self.get(index).tenant.as_ref()?.name.as_ref()
    }

    /// The chain of each record that a tenant has in memory. A drain leaves stale ones.
    pub(in super::super) fn tenant_chains(&self, index: u32) -> impl Iterator<Item = u32> {
        self.get(index).tenant.iter().flat_map(|part| &part.chains).copied()
    }

    /// The offset and the chain of each of those records.
    pub(in super::super) fn tenant_records(
        &self,
        index: u32,
    ) -> impl Iterator<Item = (Offset, u32)> {
        self.get(index).unfinished.iter().copied().zip(self.tenant_chains(index))
    }

    pub(in super::super) fn tenant_progress(&self, index: u32) -> Progress {
        self.get(index).progress(self.position)
    }

    pub(in super::super) fn tenant_snapshot(&self) -> Vec<TenantCursor> {
        let cursor =
            |(&tenant, &index)| TenantCursor { tenant, progress: self.tenant_progress(index) };
        self.tenants.iter().map(cursor).collect()
    }

    /// Whether any tenant has more records in the log. Their groups may be able to run, whatever those in memory do.
    pub(in super::super) fn is_any_tenant_behind(&self) -> bool {
        self.tenants.values().any(|index| self.is_behind(*index))
    }

    /// Whether a tenant has more records in the log.
    pub(in super::super) fn is_behind(&self, index: u32) -> bool {
        self.cursor(index) < self.position
    }

    /// Whether a tenant has more records in the log, and no room for them.
    pub(in super::super) fn is_tenant_full(&self, index: u32) -> bool {
        self.is_behind(index) && self.quarters(index, Budget::MAX) == 4
    }

    pub(in super::super) fn restore_tenant(
        &mut self,
        TenantCursor { tenant, progress }: &TenantCursor,
    ) {
        let part = TenantPart { ahead: progress.done.iter().collect(), ..TenantPart::default() };
        let group = Group::new(*tenant, NIL, progress.next);
        self.insert(Group {
            finished_below: progress.end(),
            tenant: Some(Box::new(part)),
            ..group
        });
    }

    /// Its [limits](Self::limit_tenant) must be set next.
    pub(in super::super) fn add_tenant(&mut self, new: &NewTenant, now: Nanos) -> u32 {
        let mut group = new.to_group();
        let needed = group.bytes_needed(None);
        if let Some(part) = &mut group.tenant {
            part.bytes_max = needed;
        }
        group.pace.start(now);
        self.insert(group)
    }

    /// Leaves the tenant's records from `cursor` on in the log, except for those that are `kept`.
    pub(in super::super) fn rewind_tenant(
        &mut self,
        index: u32,
        cursor: Offset,
        kept: KeptRecords,
    ) {
        self.unlist(index);
        let (done, group) = (self.tenant_progress(index).done, &mut self.groups[index as usize]);
        let before = group.held();
        let Some(part) = &mut group.tenant else { return };
        group.cursor = group.cursor.min(cursor);
        (group.unfinished, part.chains) = kept.records.into_iter().unzip();
        part.ahead = done.iter().filter(|(_, to)| *to > group.cursor).collect();
        group.finished_below =
            part.ahead.back().map_or(Offset::ZERO, |it| it.1).max(group.finished_below);
        group.bytes = kept.bytes;
        self.held = self.held.minus_exact(before).plus(group.held());
        self.list(index);
    }

    /// The bytes that a tenant's ranges may take, and the most that they can take now.
    pub(in super::super) fn tenant_bytes(&self, index: u32) -> (usize, usize) {
        let group = self.get(index);
        (group.tenant.as_ref().map_or(0, |part| part.bytes_max), group.bytes_needed(None))
    }

    pub(in super::super) fn limit_tenant(&mut self, index: u32, max: Budget, bytes_max: usize) {
        let Some(part) = &mut self.groups[index as usize].tenant else { return };
        part.is_full &= (part.max, part.bytes_max) == (max, bytes_max);
        (part.max, part.bytes_max) = (max, bytes_max);
        self.note_if_low(index);
    }

    /// Whether a tenant has ample room for records, in the budget and in the progress.
    pub(in super::super) fn lacks_only_bytes(&self, index: u32) -> bool {
        let (allowed, needed) = self.tenant_bytes(index);
        let (held, max) = (self.held_by(index), self.get(index).max(self.max));
        held.records < SHORT.of(max.records) && (needed as u64) < SHORT.of(allowed as u64)
    }

    pub(in super::super) fn loan(&self, index: u32) -> Loan {
        self.get(index).tenant.as_ref().map_or_else(Loan::default, |part| part.loan)
    }

    /// It takes effect with the tenant's next [limits](Self::limit_tenant).
    pub(in super::super) fn set_loan(&mut self, index: u32, loan: Loan) {
        if let Some(part) = &mut self.groups[index as usize].tenant {
            part.loan = loan;
        }
    }

    /// No finished record of the tenant is at or above this offset.
    pub(in super::super) fn finished_below(&self, index: u32) -> Offset {
        self.get(index).finished_below
    }

    /// Names the chain and the tenant of the record that was just [taken](Self::offer).
    pub(in super::super) fn took(
        &mut self,
        index: u32,
        offset: Offset,
        chain: u32,
        name: Option<&GroupKey>,
    ) {
        let group = &mut self.groups[index as usize];
        let Some(part) = &mut group.tenant else { return };
        part.chains.insert(group.unfinished.partition_point(|it| *it < offset), chain);
        if part.name.is_none() {
            part.name = name.map(GroupKey::detached);
        }
    }

    /// Takes out the records of these chains, which get cursors of their own. Returns the tenant's cursor, and what is
    /// finished above it.
    pub(in super::super) fn split_off(
        &mut self,
        index: u32,
        is_chosen: impl Fn(u32) -> bool,
        bytes: u64,
    ) -> (Offset, Arc<Ranges>) {
        let (group, mut done) = (&mut self.groups[index as usize], Ranges::default());
        let before = group.held();
        if let Some(part) = &mut group.tenant {
            let records = group.unfinished.iter().copied().zip(part.chains.iter().copied());
            (group.unfinished, part.chains) = records.filter(|(_, it)| !is_chosen(*it)).unzip();
            part.ahead.iter().for_each(|(from, to)| done.push(*from, *to));
            (group.bytes, part.is_full) = (group.bytes - bytes, false);
        }
        self.held = self.held.minus_exact(before).plus(group.held());
        self.note_if_low(index);
        (self.cursor(index), Arc::new(done))
    }

    /// A group that is finished below `end` can rejoin only if the cursor of its tenant has passed that. Returns
    /// whether these tenants' cursors have, and makes them cover the group's records.
    pub(in super::super) fn cover_in_tenants(&mut self, tenants: &[u32], end: Offset) -> bool {
        // After a claim, a tenant can have finished ranges above the fetch position. Those ignore the groups that have
        // their own cursors, so they may span unfinished records of this group, which would be skipped once it rejoins.
        let has_passed = |index: &u32| {
            (end..=self.position).contains(&self.cursor(*index))
                && !self.get(*index).is_finished_above(self.position)
        };
        if !tenants.iter().all(has_passed) {
            return false;
        }
        for index in tenants {
            let group = &mut self.groups[*index as usize];
            group.finished_below = group.finished_below.max(end);
        }
        true
    }
}

impl Group {
    /// Whether the tenant has finished this record, which is at or above its cursor, or holds it.
    pub(super) fn tenant_has(&mut self, offset: Offset) -> bool {
        self.forget_passed(offset);
        let Some(part) = &self.tenant else { return false };
        part.ahead.front().is_some_and(|(from, _)| *from <= offset)
            || self.unfinished.back().is_some_and(|last| offset <= *last)
                && self.unfinished.binary_search(&offset).is_ok()
    }

    /// Moves a tenant's cursor to `cursor`, and drops the ranges below it.
    pub(super) fn forget_passed(&mut self, cursor: Offset) {
        let Some(part) = &mut self.tenant else { return };
        self.cursor = cursor;
        while part.ahead.front().is_some_and(|(_, to)| *to <= cursor) {
            part.ahead.pop_front();
        }
    }

    /// A tenant always takes its first unfinished record.
    pub(super) fn tenant_refuses(&mut self, offset: Offset) -> bool {
        let (held, bytes) = (self.held(), self.bytes_needed(Some(offset)));
        let Some(max) = self.tenant.as_ref().map(|part| self.limit(part.max)) else { return false };
        let has_earlier = self.unfinished.front().is_some_and(|first| *first < offset);
        let Some(part) = &mut self.tenant else { return false };
        part.is_full = has_earlier && (max.minus(held).is_spent() || bytes > part.bytes_max);
        part.is_full
    }

    pub(super) fn forget_refusal(&mut self) {
        if let Some(part) = &mut self.tenant {
            part.is_full = false;
        }
    }

    /// Returns the distance between the tenant's records.
    pub(super) fn finish_in_tenant(&mut self, offset: Offset, cursor: Offset) -> Option<u64> {
        let (part, at) = (self.tenant.as_mut()?, self.unfinished.binary_search(&offset).ok()?);
        let mut last = self.unfinished.iter().rev().map(|it| it.get());
        let step = last.next().zip(last.next()).map(|(last, before)| last - before);
        self.unfinished.remove(at);
        part.chains.remove(at);
        part.is_full = false;
        part.loan.stuck.take_if(|it| cursor < it.cursor);
        if offset >= cursor {
            let at = part.ahead.partition_point(|(from, _)| *from < offset);
            part.ahead.insert(at, (offset, offset.after()));
        }
        step
    }

    /// Some of a tenant's records may be stuck, so it is read as soon as a quarter of its room is free, or a
    /// sixteenth of a loan.
    pub(super) fn tenant_quarters(&self, part: &TenantPart) -> u64 {
        let free = if part.loan.wanted == Budget::ZERO { SPLIT_FREES } else { LAST_SPLIT_FREES };
        let is_over = |used: u64, max: u64| used > free.rest_of(max);
        if self.unfinished.front().is_none_or(|first| self.cursor <= *first) {
            0
        } else if part.is_full
            || is_over(self.held().records, part.max.records)
            || is_over(self.bytes, self.limit(part.max).bytes)
            || is_over(self.bytes_needed(None) as u64, part.bytes_max as u64)
        {
            4
        } else {
            1
        }
    }

    /// What the tenant may hold, or else `of_groups`.
    pub(super) fn max(&self, of_groups: Budget) -> Budget {
        let Some(part) = &self.tenant else { return of_groups };
        Budget::new(part.max.records.min(part.bytes_max as u64), part.max.bytes)
    }

    /// Whether a tenant has finished records at or above `cursor`.
    pub(super) fn is_finished_above(&self, cursor: Offset) -> bool {
        self.tenant.as_ref().is_some_and(|it| it.ahead.back().is_some_and(|it| it.1 > cursor))
    }

    /// The most that a tenant's ranges can take, in whatever order its records and the `new` one finish.
    fn bytes_needed(&self, new: Option<Offset>) -> usize {
        let Some(TenantPart { ahead, .. }) = self.tenant.as_deref() else { return 0 };
        let first = self.unfinished.front().map_or(self.cursor, |first| self.cursor.min(*first));
        let last = self.unfinished.back().copied().max(ahead.back().map(|it| it.1)).max(new);
        let span = last.map_or(0, |last| last.after().get().saturating_sub(first.get()));
        let ranges = (self.unfinished.len() + usize::from(new.is_some())).max(1) + ahead.len();
        Progress::bytes_max(ranges.min(span as usize / 2 + 1), span)
    }

    fn progress(&self, position: Offset) -> Progress {
        let (cursor, mut done) = (self.cursor(position), Ranges::default());
        let below = self.unfinished.iter().copied().take_while(|offset| *offset < cursor);
        let gaps = below.clone().zip(below.skip(1).chain([cursor]));
        // The later gaps hold only records of other tenants.
        for (offset, next) in gaps.take_while(|(offset, _)| *offset < self.finished_below) {
            if offset.after() < next {
                done.push(offset.after(), next);
            }
        }
        let ahead = self.tenant.iter().flat_map(|part| &part.ahead);
        ahead.filter(|it| it.1 > cursor).for_each(|&(from, to)| done.push(from.max(cursor), to));
        Progress::with_done(self.head(position), done).and([])
    }
}

//! Gives isolated groups their records, from the claim's reader or from a second read of the log.

use std::time::Instant;

use super::Chains;
use super::cursors::{Feed, Need};
use super::flow::Lookup;
use super::live_claim::LiveClaim;
use super::timers::Nanos;
use crate::log::Chunk;
use crate::types::{Budget, Claim, GroupCursor, GroupKey, LogId, Offset, Stored, TenantRule};

impl Chains {
    /// Returns true once after a change that may call for a read.
    #[inline]
    pub(crate) fn take_backlog_wanted(&mut self) -> bool {
        std::mem::take(&mut self.backlog_wanted)
    }

    /// Where to read in the partitions of a log, and how much. `None` if there is nothing to read until
    /// [a change](Self::take_backlog_wanted). If the list is empty, the passing of time may add to it.
    ///
    /// A group asks when it is down to a quarter of what it may hold. Other partitions then join a quarter earlier,
    /// because one pass over a file log serves them all.
    pub(crate) fn backlog_reads(
        &mut self,
        log: LogId,
        now: Instant,
    ) -> Option<Vec<(Claim, Offset, Budget)>> {
        if self.isolating.is_empty() {
            return None;
        }
        let (max, now) = (self.claims.pool().per_group(), self.time.observe(now));
        let refill = self.claims.pool().refill_quarters();
        let claims = self.isolating.iter().filter_map(|slot| self.claims.live(*slot));
        let claims = claims.filter(|live| !live.draining && live.claim.partition.log == log);
        let need = |live: &LiveClaim, quarters| live.cursors.next_read(max, quarters, now);
        let needs: Vec<_> = claims.map(|live| (live, need(live, refill))).collect();
        if !needs.iter().any(|(_, need)| matches!(need, Need::Read(..))) {
            return needs.iter().any(|(_, need)| *need == Need::Waiting).then(Vec::new);
        }
        let read = |(live, urgent)| {
            let need = if urgent == Need::Nothing { need(live, refill + 1) } else { urgent };
            let Need::Read(from, max) = need else { return None };
            Some((live.claim, from, max))
        };
        Some(needs.into_iter().filter_map(read).collect())
    }

    /// Takes the answer to one of the [reads](Self::backlog_reads). It must not go beyond what was admitted.
    pub(crate) fn admit_backlog(&mut self, claim: Claim, from: Offset, chunk: Chunk, now: Instant) {
        let now = self.time.observe(now);
        let Some(slot) = self.claims.find_live(claim) else { return };
        let (max, refill) = (self.claims.pool().per_group(), self.claims.pool().refill_quarters());
        self.admissions += 1;
        let Some(live) = self.claims.live_mut(slot).filter(|live| !live.draining) else { return };
        let (before, end) = (live.held, chunk.next.min(live.window.fetch_position()));
        live.cursors.set_max(max, refill);
        live.cursors.begin_pass(from, end);
        for mut stored in chunk.records.into_iter().take_while(|stored| stored.offset < end) {
            let lookup = self.look_up(slot, stored.key());
            self.offer_isolated(slot, Feed::Pass, &mut stored, lookup, now);
        }
        let Some(live) = self.claims.live_mut(slot) else { return };
        live.cursors.end_pass(end);
        self.held = self.held.plus(live.held.minus(before));
    }

    /// Admits the new records of a claim that has isolated groups.
    pub(super) fn admit_beside_isolated(
        &mut self,
        slot: u32,
        records: &mut [Stored],
        end: Offset,
        now: Nanos,
    ) {
        let (max, refill) = (self.claims.pool().per_group(), self.claims.pool().refill_quarters());
        let Some(live) = self.claims.live_mut(slot) else { return };
        live.cursors.set_max(max, refill);
        live.cursors.advance(end);
        let mut isolated = Budget::ZERO;
        for stored in records {
            let (lookup, bytes) = (self.look_up(slot, stored.key()), stored.record.size_bytes());
            if self.offer_isolated(slot, Feed::Main, stored, lookup, now) {
                isolated = isolated.plus(Budget::new(1, bytes as u64));
            } else {
                self.admit_record(slot, stored, lookup, now);
            }
        }
        let Some(live) = self.claims.live_mut(slot) else { return };
        live.delivered = live.delivered.plus(isolated);
        self.backlog_wanted |= live.cursors.is_any_short(max, refill);
    }

    /// Returns false if the record's group is not isolated.
    #[inline]
    fn offer_isolated(
        &mut self,
        slot: u32,
        reader: Feed,
        stored: &mut Stored,
        lookup: Lookup,
        now: Nanos,
    ) -> bool {
        let known = lookup.chain().filter(|chain| self.groups.get(*chain).is_isolated());
        let chain = known.or_else(|| self.resolve(slot, stored.key()));
        let own = chain.map(|chain| (self.groups.get(chain).cursor_index(), None));
        let Some((index, tenant)) = own.or_else(|| self.find_tenant_cursor(slot, stored, lookup))
        else {
            return false;
        };
        let (offset, bytes) = (stored.offset, stored.record.size_bytes() as u64);
        // Only the next record may change the cursor's limit. If a larger one behind it lifted the limit, the cursor
        // would ask for a read and refuse its first record, without end.
        if !self.claims.live_mut(slot).is_some_and(|it| it.cursors.needs(index, reader, offset)) {
            return true;
        }
        let evicts = self.evicts_on_arrival(slot, index, bytes, now);
        let Some(live) = self.claims.live_mut(slot) else { return true };
        if !live.cursors.offer(index, (offset, bytes), now) {
            return true;
        }
        let chain = chain.unwrap_or_else(|| self.find_or_add_empty(slot, stored.key()));
        if tenant.is_some() {
            self.groups.get_mut(chain).set_tenant_cursor(index);
        }
        let Some(live) = self.claims.live_mut(slot) else { return true };
        live.cursors.took(index, offset, chain, tenant.as_ref());
        let entry = live.window.deliver_detached(offset);
        self.append(slot, entry, stored, lookup, bytes, now);
        let Some(live) = self.claims.live_mut(slot) else { return true };
        if !live.dropped_attempts.is_empty()
            && let Some(attempts) = live.dropped_attempts.remove(&offset)
        {
            live.entries.get_mut(entry).set_attempts(attempts);
        }
        if evicts {
            let freed = live.entries.evict(entry);
            live.count_evicted(Some(index), freed);
            if live.cursors.is_tenant(index) {
                live.entries.get_mut(entry).set_queued();
            }
            self.groups.get_mut(chain).detach_name();
            self.evicting.insert(slot);
        } else if !self.evicting.is_empty() && live.cursors.is_tenant(index) {
            self.evict_new_record(slot, entry, now);
        }
        true
    }

    /// The cursor of the record's tenant, and its name, if that is isolated.
    #[inline]
    fn find_tenant_cursor(
        &mut self,
        slot: u32,
        stored: &Stored,
        lookup: Lookup,
    ) -> Option<(u32, Option<GroupKey>)> {
        let (tenants, cursors) = (self.tenants.as_mut()?, &self.claims.live(slot)?.cursors);
        let is_in_window = lookup.chain().is_some_and(|chain| self.groups.get(chain).len > 0);
        let key = stored.key().filter(|_| cursors.tenant_count() > 0 && !is_in_window)?;
        let name = tenants.name_of(Some(key));
        Some((cursors.find_tenant(TenantRule::hash(&name))?, Some(name)))
    }

    /// The chain of a group that was isolated before the claim, if this is its first record since.
    #[inline]
    fn resolve(&mut self, slot: u32, key: Option<&GroupKey>) -> Option<u32> {
        let hash = || GroupCursor::hash_of(key);
        let index = self.claims.live(slot)?.cursors.find_unresolved(hash)?;
        let chain = self.find_or_add_empty(slot, key);
        self.claims.live_mut(slot)?.cursors.resolve(index, chain);
        self.groups.get_mut(chain).set_cursor_index(Some(index));
        Some(chain)
    }

    /// Retention has deleted the records below `earliest`. Moves the cursors there to `to`, or to the fetch position
    /// if that is lower, and returns the skipped offsets.
    pub(crate) fn skip_backlog(
        &mut self,
        claim: Claim,
        earliest: Offset,
        to: Offset,
    ) -> Option<(Offset, Offset)> {
        let live = self.claims.live_mut(self.claims.find_live(claim)?)?;
        let to = to.min(live.window.fetch_position());
        live.dropped_attempts.retain(|offset, _| *offset >= earliest);
        Some((live.cursors.skip(earliest, to)?, to))
    }

    /// Whether an isolated group has no record in memory and more in the log, or an isolated tenant has more there.
    pub(crate) fn awaits_backlog(&self) -> bool {
        let mut claims = self.isolating.iter().filter_map(|slot| self.claims.live(*slot));
        claims
            .any(|it| it.cursors.is_any_short(Budget::MAX, 0) || it.cursors.is_any_tenant_behind())
    }

    /// The claims that have isolated or evicted groups.
    pub(crate) fn isolating_claims(&self) -> impl Iterator<Item = Claim> {
        self.isolating.union(&self.evicting).filter_map(|slot| Some(self.claims.live(*slot)?.claim))
    }
}

//! Describes groups and partitions.

use super::Chains;
use super::chain::State;
use super::live_claim::LiveClaim;
use crate::executor::{Explain, GroupState, Hold, PartitionExplain, Scope, Stall, TenantState};
use crate::types::{Claim, GroupCursor};

impl Chains {
    pub(super) fn explain_scope(&self, scope: &Scope) -> Option<Explain> {
        if let Some(explain) = self.find(scope).and_then(|chain| self.explain_chain(chain)) {
            return Some(explain);
        }
        let live = self.claims.live(self.claims.find(scope.partition)?)?;
        let hash = || GroupCursor::hash_of(scope.key.as_ref());
        if let Some(index) = live.cursors.find_unresolved(hash) {
            return self.explain_unread(live, index, GroupState::Loading);
        }
        // Whether another group has records in its tenant's backlog is known only from the log.
        self.find(scope).filter(|chain| self.groups.get(*chain).is_blocked())?;
        let index = self.tenant_cursor_of(live, scope.key.as_ref())?;
        self.explain_unread(live, index, GroupState::Held(Hold::Blocked))
    }

    fn explain_chain(&self, index: u32) -> Option<Explain> {
        let chain = self.groups.get(index);
        let since = self.time.instant(chain.since)?;
        if chain.len == 0 && chain.state == State::Shut {
            let turn = self.turns.zombie(chain.link.0)?;
            let (state, attempt) = (GroupState::Shut, turn.attempt);
            let records = self.turns.records(chain.link.0) as usize;
            return Some(Explain::new(turn.claim, turn.head, state, since, attempt, records));
        }
        let live = self.claims.live(chain.slot)?;
        if chain.len == 0 {
            // Otherwise only a hold or an interval is left.
            let index = chain.is_isolated().then_some(chain.cursor_index())?;
            let state = chain.hold.map_or(GroupState::Loading, GroupState::Held);
            return self.explain_unread(live, index, state);
        }
        let head = live.entries.first(chain.tail);
        let running = chain.state == State::Running;
        let attempts = live.entries.get(head).attempts() + u32::from(running);
        let state = match (chain.state, chain.hold) {
            (State::Running, _) => GroupState::Running,
            (State::Shut, _) => GroupState::Shut,
            (_, Some(hold)) => GroupState::Held(hold),
            (State::BackingOff, None) => {
                GroupState::BackingOff { until: self.time.instant(chain.until())? }
            }
            (State::Paced, None) => GroupState::Paced { until: self.time.instant(chain.until())? },
            (State::Lingering, None) => {
                GroupState::Lingering { until: self.time.instant(chain.until())? }
            }
            (State::Loading, None) => GroupState::Loading,
            (State::Aside, None) => GroupState::Aside,
            (State::Ready | State::Waiting, None) => self.state_of_ready(index)?,
        };
        let offset = live.window.offset(head);
        let explain = Explain::new(live.claim, offset, state, since, attempts, chain.len as usize);
        let cursor = chain.is_isolated().then(|| live.cursors.cursor(chain.cursor_index()));
        Some(Explain { cursor, ..explain })
    }

    /// The state of a chain that waits only for a worker or its tenant.
    fn state_of_ready(&self, chain: u32) -> Option<GroupState> {
        let Some(tenants) = &self.tenants else { return Some(GroupState::Ready) };
        let id = tenants.of(chain);
        Some(match (tenants.state(id), tenants.postponed_until(id)) {
            (TenantState::Paused, _) => GroupState::Paused,
            (_, Some(until)) => GroupState::Postponed { until: self.time.instant(until)? },
            (TenantState::Active, None) => GroupState::Ready,
            (TenantState::Limited, None) => GroupState::TenantLimit,
            (TenantState::CircuitOpen, None) => GroupState::CircuitOpen,
        })
    }

    /// An isolated group without records in memory; `None` if it has none in the log either.
    fn explain_unread(&self, live: &LiveClaim, index: u32, state: GroupState) -> Option<Explain> {
        let (head, since) = (live.cursors.cursor(index), self.time.instant(self.time.now())?);
        let explain = Explain::new(live.claim, head, state, since, 0, 0);
        (head < live.window.fetch_position()).then_some(Explain { cursor: Some(head), ..explain })
    }

    /// Takes time linear in the claim's records if it is stalled.
    pub(crate) fn explain_claim(&self, claim: Claim) -> Option<PartitionExplain> {
        let slot = self.claims.find_live(claim)?;
        let live = self.claims.live(slot)?;
        let describe = |chain| Some((self.scope_of(chain), self.explain_chain(chain)?));
        let stall = live.stall(self.claims.ranges_max());
        let cause = stall.and_then(|stall| match stall {
            Stall::Budget => live.chains(&self.groups).min_by_key(|(_, len)| u32::MAX - len),
            Stall::Progress => live.chains(&self.groups).next(),
        });
        let mut isolated: Vec<_> =
            self.isolated_chains(slot).into_iter().filter_map(describe).collect();
        isolated.sort_unstable_by_key(|(_, explain)| explain.head);
        Some(PartitionExplain {
            claim,
            position: live.window.fetch_position(),
            held: live.held,
            stall,
            cause: cause.and_then(|(chain, _)| describe(chain)),
            isolated,
        })
    }

    /// The chains with cursors of their own, and the oldest of each isolated tenant.
    pub(super) fn lagging_chains(&self, slot: u32) -> Vec<u32> {
        let Some(live) = self.claims.live(slot).filter(|live| !live.draining) else {
            return self.isolated_chains(slot);
        };
        let first =
            |index| live.cursors.chain(index).or_else(|| live.cursors.tenant_chains(index).next());
        live.cursors.indexes().filter_map(first).collect()
    }

    /// The group of the claim that is furthest behind, among those with a backlog or a payload only in the log.
    pub(crate) fn oldest_isolated(&self, claim: Claim) -> Option<(Scope, Explain)> {
        let slot = self.claims.find_live(claim)?;
        let live = self.claims.live(slot)?;
        let (entries, position) = (&live.entries, live.window.fetch_position());
        let evicted = entries.used().filter(|entry| entries.get(*entry).is_evicted());
        let evicted =
            evicted.min_by_key(|it| live.window.offset(*it)).map(|it| entries.chain_of(it));
        let explain = |chain| Some((chain, self.explain_chain(chain)?));
        let groups = self.lagging_chains(slot).into_iter().filter_map(explain);
        let behind = groups.filter(|(_, it)| it.cursor.is_some_and(|cursor| cursor < position));
        let behind = behind.chain(evicted.and_then(explain));
        let (chain, explain) = behind.min_by_key(|(_, it)| it.head)?;
        Some((self.scope_of(chain), explain))
    }
}

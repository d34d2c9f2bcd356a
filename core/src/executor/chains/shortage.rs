//! Tells the health and `park_when_full` which readers lack room.

use std::collections::HashMap;
use std::time::Instant;

use super::Chains;
use super::plan::tuning::FREED_MIN;
use super::timers::Nanos;
use crate::executor::Scope;
use crate::types::{Budget, Claim, Offset};

/// A claim counts as blocked after this time.
const BLOCKED_AFTER: Nanos = 1_000_000_000;
/// A tenant has far less room, which ordinary retries can fill for a while. So have reloads.
const TENANT_BLOCKED_AFTER: Nanos = 60_000_000_000;

impl Chains {
    /// Whether the claim is not read, because more groups lag than can be isolated.
    pub(crate) fn is_blocked(&self, claim: Claim, now: Instant) -> bool {
        let live = self.claims.find_live(claim).and_then(|slot| self.claims.live(slot));
        let since = live.filter(|it| it.stall(self.claims.ranges_max()).is_some());
        let from = since.and_then(|it| self.time.instant(it.blocked_since? + BLOCKED_AFTER));
        from.is_some_and(|from| from <= now)
    }

    /// Whether a tenant of the claim has long been unable to read past its stuck groups. An open circuit breaker
    /// explains that by itself, unless no group is left to probe with.
    pub(crate) fn has_blocked_tenant(&self, claim: Claim, now: Instant) -> bool {
        self.claims.find_live(claim).and_then(|slot| self.claims.live(slot)).is_some_and(|live| {
            let stuck_since = |index| {
                let loan = live.cursors.loan(index);
                let since = loan.stuck?.since;
                let mut chains = live.cursors.tenant_chains(index);
                (!loan.is_down || chains.all(|it| self.groups.get(it).is_blocked()))
                    .then_some(since)
            };
            let since = live.cursors.tenant_indexes().into_iter().filter_map(stuck_since).min();
            since
                .and_then(|it| self.time.instant(it + TENANT_BLOCKED_AFTER))
                .is_some_and(|from| from <= now)
        })
    }

    /// Whether the claim or one of its isolated tenants has no room for more records.
    pub(crate) fn is_crowded(&self, claim: Claim) -> bool {
        self.claims.find_live(claim).and_then(|slot| self.claims.live(slot)).is_some_and(|live| {
            let is_full = |index| live.cursors.is_tenant_full(index);
            live.stall(self.claims.ranges_max()).is_some()
                || live.cursors.tenant_indexes().into_iter().any(is_full)
        })
    }

    /// Of these groups of a claim, keeps those that stop a read for which isolation can make no room: that of their
    /// tenant, or that of the claim if it `is_blocked`. Together they must hold an eighth of its records.
    pub(crate) fn retain_obstacles<T>(
        &self,
        claim: Claim,
        is_blocked: bool,
        groups: &mut Vec<(Scope, T)>,
    ) {
        let Some(live) = self.claims.find_live(claim).and_then(|slot| self.claims.live(slot))
        else {
            return groups.clear();
        };
        let cursor_and_len = |scope: &Scope| {
            let it = self.groups.get(self.find(scope)?);
            let cursor = it.is_isolated().then(|| it.cursor_index());
            let is_stuck =
                cursor.map_or(is_blocked, |index| live.cursors.loan(index).stuck.is_some());
            is_stuck.then_some((cursor, u64::from(it.len)))
        };
        let mut records = HashMap::<_, u64>::new();
        for (cursor, len) in groups.iter().filter_map(|(scope, _)| cursor_and_len(scope)) {
            *records.entry(cursor).or_default() += len;
        }
        groups.retain(|(scope, _)| {
            cursor_and_len(scope).is_some_and(|(cursor, _)| {
                let held = cursor.map_or_else(|| live.main_held(), |it| live.cursors.held_by(it));
                records[&cursor] >= FREED_MIN.of(held.records)
            })
        });
    }

    /// The most that the claim can hold now.
    pub(crate) fn ceiling(&self, claim: Claim) -> Option<Budget> {
        Some(self.claims.live(self.claims.find_live(claim)?)?.ceiling(self.claims.pool()))
    }

    /// Whether records of the claim have long waited for their payloads, because running turns fill the reload share.
    pub(crate) fn has_blocked_reloads(&self, claim: Claim, now: Instant) -> bool {
        let from =
            self.reloads_blocked_since.and_then(|it| self.time.instant(it + TENANT_BLOCKED_AFTER));
        from.is_some_and(|from| from <= now)
            && self.claims.find_live(claim).is_some_and(|slot| {
                self.loading.range((slot, Offset::ZERO)..(slot + 1, Offset::ZERO)).next().is_some()
            })
    }
}

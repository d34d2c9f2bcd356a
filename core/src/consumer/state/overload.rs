//! Lowers the concurrency after timeouts, and raises it again with successes.
//!
//! A service usually keeps working on a call that has timed out, so each retry adds to its queue. The turns that
//! succeeded while one timed out show how many it can finish in that time.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use crate::executor::TurnId;
use crate::runtime::later;
use crate::types::GroupKey;

/// The part of the timeout that a turn would take with one more in the queue, above which the limit grows slowly.
const NEAR_TIMEOUT: f64 = 0.85;
/// It then grows this much more slowly, because passing the timeout repeats every queued call.
const SLOW_GROWTH: f64 = 32.0;
/// The most groups, and tenants, that are remembered as timed out.
const TIMED_OUT_MAX: usize = 100_000;

#[derive(Default)]
pub(super) struct Overload {
    /// The latest start of a turn that has succeeded.
    newest_success: Option<Instant>,
    /// The hashes of the groups that have timed out and not succeeded since. They outlast a limit, or under the next
    /// one each hung group would take the place of the others again.
    groups: HashSet<u64>,
    limit: Option<Box<Limit>>,
}

struct Limit {
    turns: f64,
    since: Instant,
    /// How long the latest turn that lowered it had run.
    timeout: Duration,
    /// While only one tenant has had timeouts, the limit applies to that alone.
    tenant: Option<GroupKey>,
    /// The tenants of which a new record has timed out under this limit, and none has succeeded since.
    tenants: HashSet<GroupKey>,
    /// The running turns of such tenants and groups.
    running: HashSet<TurnId>,
    /// Those may hang. That is false once one of them has succeeded, until nothing succeeds during a timeout.
    may_hang: bool,
    /// Until then the next place is for a first attempt. Otherwise retries could take it each time.
    reserved_until: Option<Instant>,
}

/// A turn that has timed out.
#[derive(Clone, Copy)]
pub(super) struct TimedOut<'a> {
    pub(super) group: u64,
    pub(super) tenant: Option<&'a GroupKey>,
    pub(super) since: Instant,
    /// The turns that have succeeded since then.
    pub(super) successes: u64,
    pub(super) is_alone: bool,
}

impl Overload {
    #[inline]
    pub(super) const fn is_limited(&self) -> bool {
        self.limit.is_some()
    }

    /// The most turns that the consumer may run.
    #[inline]
    pub(super) fn turns_max(&self) -> usize {
        self.limit.as_ref().filter(|it| it.tenant.is_none()).map_or(usize::MAX, |it| it.places())
    }

    /// The most turns that one tenant may run.
    pub(super) fn tenant_cap(&self) -> Option<(GroupKey, usize)> {
        let limit = self.limit.as_ref()?;
        Some((limit.tenant.clone()?, limit.places()))
    }

    /// How long a turn must wait, if the free place is the one for records that have not timed out.
    pub(super) fn delay(
        &mut self,
        group: u64,
        tenant: Option<&GroupKey>,
        is_retry: bool,
        now: Instant,
    ) -> Option<Duration> {
        let has_timed_out = self.groups.contains(&group);
        let limit = self.limit.as_mut().filter(|it| it.restricts(has_timed_out, tenant))?;
        let delay = (limit.timeout / 4).max(Duration::from_millis(1));
        let is_full = limit.running.len() >= limit.turns as usize;
        if is_retry || has_timed_out {
            return (is_full || limit.reserved_until.is_some_and(|at| now < at)).then_some(delay);
        }
        if is_full {
            limit.reserved_until = Some(later(now, 2 * delay));
        }
        is_full.then_some(delay)
    }

    pub(super) fn started(&mut self, turn: TurnId, group: u64, tenant: Option<&GroupKey>) {
        let has_timed_out = self.groups.contains(&group);
        if let Some(limit) = self.limit.as_mut().filter(|it| it.restricts(has_timed_out, tenant)) {
            limit.running.insert(turn);
        }
    }

    #[inline]
    pub(super) fn ended(&mut self, turn: TurnId) {
        if let Some(limit) = &mut self.limit {
            limit.running.remove(&turn);
        }
    }

    /// Returns the limit, if there was none before.
    pub(super) fn timed_out(
        &mut self,
        turn: TimedOut<'_>,
        concurrency: usize,
        now: Instant,
    ) -> Option<usize> {
        let TimedOut { group, tenant, since, successes, is_alone } = turn;
        let (timeout, turns) =
            (now.saturating_duration_since(since), (successes as f64 / 2.0).max(1.0));
        // If a turn that started clearly later has succeeded, this record is slow, and not the queue.
        let was_queued = self.newest_success.is_none_or(|start| start <= later(since, timeout / 4));
        let is_new = self.limit.is_none() && was_queued && !is_alone && turns < concurrency as f64;
        if is_new {
            let (tenants, running) = Default::default();
            self.limit = Some(Box::new(Limit {
                since: now,
                may_hang: true,
                reserved_until: None,
                turns,
                timeout,
                tenant: tenant.cloned(),
                tenants,
                running,
            }));
        }
        if self.groups.len() == TIMED_OUT_MAX {
            // Those that went to the failure policy never succeed.
            self.groups.clear();
        }
        let is_first = self.groups.insert(group);
        let limit = self.limit.as_mut()?;
        limit.may_hang |= successes == 0 || !was_queued;
        if was_queued {
            (limit.turns, limit.timeout) = (limit.turns.min(turns), timeout);
            limit.tenant.take_if(|only| Some(&*only) != tenant);
        }
        if is_first
            && limit.tenants.len() < TIMED_OUT_MAX
            && (limit.tenant.is_none() || limit.tenant.as_ref() == tenant)
            && since >= limit.since
        {
            limit.tenants.extend(tenant.cloned());
        }
        is_new.then_some(turns as usize)
    }

    /// A turn that ran `since` then has succeeded.
    #[inline]
    pub(super) fn succeeded(
        &mut self,
        (group, tenant): (impl FnOnce() -> u64, Option<&GroupKey>),
        since: Instant,
        concurrency: usize,
        now: Instant,
    ) {
        self.newest_success = self.newest_success.max(Some(since));
        let had_timed_out = !self.groups.is_empty() && self.groups.remove(&group());
        let Some(limit) = &mut self.limit else { return };
        limit.may_hang &= !(had_timed_out && limit.restricts(true, tenant));
        if let Some(tenant) = tenant {
            limit.tenants.remove(tenant);
        }
        let used = now.saturating_duration_since(since).div_duration_f64(limit.timeout);
        limit.turns += if !(0.25..1.25).contains(&used) {
            // It was quick, or so slow that the gateway's error cannot have been a timeout.
            1.0
        } else if used + used / limit.turns.floor() < NEAR_TIMEOUT {
            1.0 / limit.turns
        } else {
            1.0 / limit.turns / SLOW_GROWTH
        };
        self.limit.take_if(|limit| limit.turns >= concurrency as f64);
    }
}

impl Limit {
    /// One place is left for records that have not timed out, or one hung key could stop all others.
    fn places(&self) -> usize {
        (self.turns as usize).max(self.running.len() + usize::from(self.may_hang))
    }

    /// Whether a turn may not use the extra place.
    fn restricts(&self, has_group_timed_out: bool, tenant: Option<&GroupKey>) -> bool {
        match &self.tenant {
            Some(only) => has_group_timed_out && tenant == Some(only),
            None => has_group_timed_out || tenant.is_some_and(|it| self.tenants.contains(it)),
        }
    }
}

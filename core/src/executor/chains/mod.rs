//! The default executor: one queue (a *chain*) of unfinished records per active scope.

mod accounts;
mod aside;
mod backlog;
mod bodies;
mod bulk_window;
mod chain;
mod claims;
mod collected;
mod cursors;
mod entries;
mod evict;
mod explain;
mod flow;
mod full_tenant;
mod hold;
mod isolate;
mod isolate_tenants;
mod live_claim;
mod loans;
mod monitor;
mod options;
mod ordering_key;
mod overview;
mod pace;
mod plan;
mod progress_limit;
mod read_ahead;
mod ready;
mod reload;
mod revoke;
mod shortage;
mod tenant_monitor;
mod tenants;
mod timers;
mod turns;
mod wait;
mod watermark;

pub use options::ChainsOptions;
pub(crate) use plan::eviction::Evictable;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt;
use std::time::Instant;

use self::bulk_window::BulkWindow;
use self::chain::{ChainTable, State};
use self::claims::Claims;
use self::collected::Collected;
use self::live_claim::LiveClaim;
use self::ordering_key::{OrderingKey, OrderingRule};
use self::plan::pool::Pool;
use self::plan::schedule::LagCheck;
use self::read_ahead::ReadAhead;
use self::ready::{Ready, Successes, Work};
use self::tenants::Tenants;
use self::timers::{Nanos, Timeline, TimerHeap};
use self::turns::Turns;
use super::{
    Completed, Explain, GroupExecutor, Hold, LagEvent, Load, Next, Revoke, Scope, TenantOptions,
    TurnId, Verdict,
};
use crate::log::Chunk;
use crate::types::{AbsentKey, Budget, Claim, Offset, Progress};

/// The default [`GroupExecutor`]. It keeps one queue of records, a *chain*, for each active scope
/// (see [`Order`](super::Order)).
///
/// ```text
///  scope ─hash─> chain ──> record ─> record ─> record
///                  │
///                  ├── ready: in rotation, with a second queue for the longest
///                  ├── aside: chains that could exceed the size limit of progress
///                  ├── timers: back-offs, lingers and group intervals
///                  └── turns: open turns, by generational id
///  claim: the window of unfinished offsets, its records, its share of the budget
/// ```
///
/// Two groups never share a chain, and idle groups take no memory. A [hold](GroupExecutor::hold)
/// stays until it is released, even if its partition is revoked and assigned again.
///
/// # Cost
/// Each step is O(1) per record. Starting a back-off, linger or interval is O(log n), and revoking
/// a partition is linear in its records. In steady state, only the record list of a multi-record
/// turn is allocated. An active group with one record takes about 210 bytes plus the payload.
/// Memory is kept for reuse, within the budget; a claim's record storage is freed with the claim.
///
/// # Ordering
/// Chains are identified by partition and key, not by claim. A running turn of a fenced claim
/// therefore blocks its group until it ends, however often the partition is reassigned.
///
/// # Isolation
/// The executor that a [`ConsumerBuilder`](crate::ConsumerBuilder) creates also shares its budget among the claims
/// and [isolates](crate::ConsumerBuilder::isolated_groups_max) lagging groups. One created here does neither.
pub struct Chains {
    ordering: OrderingRule,
    /// How many records of a chain keep their bodies.
    bodies_max: u32,
    bodies_strict: bool,
    turn_records_max: u32,
    takes_all: bool,
    linger: Nanos,
    /// With it, all chains linger together, and `turn_records_max` and `linger` are its limits.
    bulk_window: Option<Box<BulkWindow>>,
    interval: Nanos,
    groups: ChainTable,
    /// The number of chains without records, kept only for a hold or an interval.
    empty_chains: usize,
    /// The chains of standalone records that a zombie still runs. A redelivery waits in that chain.
    standalone_zombies: HashMap<(u32, Offset), u32>,
    /// The chain of each head with a pending `Load`.
    loading: BTreeMap<(u32, Offset), u32>,
    /// The bytes of reloaded payloads, which are not part of `held`.
    reloaded_bytes: u64,
    /// Since when running turns have left no room for reloads.
    reloads_blocked_since: Option<Nanos>,
    /// Whether waiting groups may be evicted, and the slots of the claims in which some are.
    evicts: bool,
    evicting: BTreeSet<u32>,
    /// The last check could not evict enough, so reading must not wait for the next.
    is_unevictable: bool,
    horizon_questions: Vec<Claim>,
    claims: Claims,
    progress_bytes_max: usize,
    /// The number of records that a claim may always hold.
    ahead_min: u64,
    /// The number of chains in [`State::Aside`].
    aside: usize,
    /// Entries next to records that just finished. Collected only while a chain is set aside.
    neighbors: Vec<u32>,
    /// The claim of the last started turn, until its set-aside chains have been checked again.
    started: Option<u32>,
    /// Unused with tenants, which have their own.
    ready: Ready,
    tenants: Option<Box<Tenants>>,
    read_ahead: ReadAhead,
    timers: TimerHeap,
    /// Removes empty chains once their interval ends. These timers need no wake-up.
    expiry: TimerHeap,
    turns: Turns,
    time: Timeline,
    held: Budget,
    /// The number of records that turns have finished.
    finished: u64,
    /// The number of calls that added records.
    admissions: u64,
    /// The number of turns that were deferred, or have left records unfinished.
    setbacks: u64,
    successes: Successes,
    /// The limit of isolated groups per claim.
    isolated_max: usize,
    ordering_id: u32,
    /// The slots of the claims that have isolated groups.
    isolating: BTreeSet<u32>,
    /// An isolated group has run short of records.
    backlog_wanted: bool,
    lag_check: LagCheck,
    /// When the claims were last checked while turns were ready, and the finished records then.
    busy_check: (Nanos, u64),
    lag_events: Vec<LagEvent>,
}

impl Chains {
    /// Creates an executor without claims.
    #[must_use]
    pub fn new(options: ChainsOptions) -> Self {
        Self {
            ordering: OrderingRule { order: options.order, absent_key: options.absent_key },
            bodies_strict: options.bodies_strict,
            bodies_max: if options.rereadable { options.bodies_max } else { u32::MAX },
            turn_records_max: options.turn_records_max,
            takes_all: options.takes_all,
            linger: Timeline::span(options.linger),
            bulk_window: None,
            interval: Timeline::span(options.group_interval),
            groups: ChainTable::new(options.seed),
            empty_chains: 0,
            standalone_zombies: HashMap::new(),
            loading: BTreeMap::new(),
            reloaded_bytes: 0,
            reloads_blocked_since: None,
            // Isolation reads any log again.
            evicts: (options.rereadable || options.isolated_max > 0)
                && options.order != super::Order::PerPartition,
            evicting: BTreeSet::new(),
            is_unevictable: false,
            horizon_questions: Vec::new(),
            claims: Claims::new(
                Pool::new(options.budget, options.lends, options.turn_records_max),
                options.ranges_max,
                options.batch_credit,
            ),
            progress_bytes_max: options.progress_bytes_max,
            ahead_min: progress_limit::ahead_min(
                options.progress_bytes_max,
                options.turn_records_max,
            ),
            aside: 0,
            neighbors: Vec::new(),
            started: None,
            ready: Ready::new(),
            tenants: None,
            // Batches fill up only if the reader is far ahead.
            read_ahead: ReadAhead::new(
                options.pauses_reading && options.turn_records_max == 1 && !options.takes_all,
            ),
            timers: TimerHeap::default(),
            expiry: TimerHeap::default(),
            turns: Turns::new(),
            time: Timeline::default(),
            held: Budget::ZERO,
            finished: 0,
            admissions: 0,
            setbacks: 0,
            successes: Successes::new(),
            isolated_max: options.isolated_max,
            ordering_id: options.ordering_id,
            isolating: BTreeSet::new(),
            backlog_wanted: false,
            lag_check: LagCheck::default(),
            busy_check: (0, 0),
            lag_events: Vec::new(),
        }
    }

    /// Shares the workers among tenants. The caller must report when turns start and end.
    pub(crate) fn with_tenants(self, options: Option<TenantOptions>) -> Self {
        Self { tenants: options.map(|it| Box::new(Tenants::new(it))), ..self }
    }

    fn find(&self, scope: &Scope) -> Option<u32> {
        let slot = self.claims.find(scope.partition)?;
        let OrderingKey::Shared(name) = self.ordering.of(scope.key.as_ref()) else { return None };
        self.groups.find(self.groups.hash(scope.partition, name), slot, name)
    }

    #[inline]
    fn work(&self) -> Work {
        let Load { groups, open, held } = self.load();
        Work { records: held.records, groups, turns: open }
    }

    /// Increases whenever a check for lag could find something new.
    const fn changes(&self) -> u64 {
        self.finished + self.admissions + self.setbacks
    }

    fn scope_of(&self, chain: u32) -> Scope {
        let it = self.groups.get(chain);
        Scope { partition: self.claims.get(it.slot).id, key: it.key() }
    }
}

impl Default for Chains {
    fn default() -> Self {
        Self::new(ChainsOptions::new())
    }
}

#[deny(clippy::missing_trait_methods)]
impl GroupExecutor for Chains {
    fn assign(&mut self, claim: Claim, progress: &Progress, now: Instant) {
        let now = self.time.observe(now);
        let slot = self.claims.slot(claim.partition);
        if let Some(live) = self.claims.live(slot) {
            if live.claim.epoch >= claim.epoch {
                return;
            }
            self.fence(slot);
        }
        let isolated = progress.isolated().filter(|_| self.isolated_max > 0);
        let mut live =
            LiveClaim::new(claim, progress, isolated, self.progress_bytes_max, self.ahead_min);
        live.collected = Collected::new(now);
        let (groups, tenants) = (live.cursors.group_count(), live.cursors.tenant_count());
        self.claims.get_mut(slot).live = Some(live);
        self.claims.divide_budget(true);
        if groups + tenants > 0 {
            self.claims.pool_mut().add_isolated(groups);
            self.claims.pool_mut().add_tenants(tenants);
            self.share_with_isolated(slot, now);
        }
    }

    fn admit(&mut self, claim: Claim, chunk: Chunk, now: Instant) {
        let now = self.time.observe(now);
        let Some(slot) = self.claims.find_live(claim) else { return };
        self.admissions += 1;
        self.claims.update_charges();
        self.close_window_if_due(now);
        self.read_ahead.admitted(chunk.records.len() as u64, now);
        self.admit_chunk(slot, chunk, now);
    }

    fn next(&mut self, instant: Instant) -> Next {
        let now = self.time.observe(instant);
        // Also while other claims keep every worker busy.
        self.claims.release_deferred(now);
        if self.expiry.has_any() {
            self.expire_empty(now);
        }
        if self.timers.has_any() {
            self.close_window_if_due(now);
            self.fire_timers(now);
        }
        if self.aside != 0
            && let Some(slot) = self.started.take()
        {
            self.resume_aside(slot, now);
        }
        while let Some(chain) = self.pop_ready(now) {
            match self.records_allowed(chain) {
                0 => self.set_aside_popped(chain, now),
                records => return self.start(chain, records, now),
            }
        }
        if self.bulk_window.is_some() && self.close_window_if_short(now) {
            return self.next(instant);
        }
        let groups = &self.groups;
        let timer = self.timers.peek(|timer| groups.waits_for(timer));
        let tenant = self.tenants.as_ref().and_then(|tenants| tenants.next_timer());
        let until = [timer.map(|timer| timer.at), tenant, self.claims.release_deferred(now)];
        let until = until.into_iter().flatten().min();
        Next::Idle { until: until.and_then(|at| self.time.instant(at)) }
    }

    fn complete(&mut self, id: TurnId, verdict: Verdict, now: Instant) -> Completed {
        let now = self.time.observe(now);
        let Some(turn) = self.turns.close(id) else { return Completed::default() };
        match turn.zombie {
            Some(zombie) => self.end_zombie(turn.chain, &zombie, now),
            None => self.end_turn(turn, verdict, now),
        }
    }

    fn gone(&mut self, claim: Claim, offset: Offset, now: Instant) -> Completed {
        let now = self.time.observe(now);
        let Some(slot) = self.claims.find_live(claim) else { return Completed::default() };
        self.skip_missing(slot, offset, now)
    }

    fn hold(&mut self, scope: &Scope, how: Option<Hold>) {
        self.hold_scope(scope, how);
    }

    fn revoke(&mut self, claim: Claim, how: Revoke) -> usize {
        let Some(slot) = self.claims.find_live(claim) else { return 0 };
        self.check_accounts(slot);
        self.check_totals();
        match how {
            Revoke::Drain => self.drain(slot),
            Revoke::Fence => self.fence(slot),
        }
    }

    fn progress(&mut self, claim: Claim) -> Option<Progress> {
        let slot = self.claims.find_live(claim).filter(|_| self.tenant_panic().is_none())?;
        self.rejoin(slot);
        if self.claims.live(slot)?.window.capacity() <= accounts::CHECKED_RECORDS_MAX {
            self.check_accounts(slot);
        }
        let share = self.claims.pool().share();
        let live = self.claims.live_mut(slot)?;
        live.compact(share, &mut self.groups);
        let tenants = self.tenants.as_ref().filter(|_| live.cursors.tenant_count() > 0);
        live.progress(
            tenants.map_or(self.ordering_id, |it| it.rule().ordering_id(self.ordering_id)),
        )
    }

    fn committed(&mut self, claim: Claim, progress: &Progress) {
        let Some(slot) = self.claims.find_live(claim) else { return };
        if let Some(live) = self.claims.live_mut(slot) {
            live.committed(progress);
        }
    }

    #[inline]
    fn credit(&mut self) -> Option<(Claim, Budget)> {
        self.claims.next_credit()
    }

    fn is_full(&self, claim: Claim) -> bool {
        self.claims.is_full(claim)
    }

    #[inline]
    fn is_over_budget(&mut self) -> bool {
        self.read_ahead.is_enough(self.ready_records(), self.held)
            || self.needs_eviction() && !self.is_unevictable
            || self.claims.is_over_budget(self.held, |live| bodies::is_active(live, &self.groups))
    }

    fn explain(&self, scope: &Scope) -> Option<Explain> {
        self.explain_scope(scope)
    }

    fn ordering(&self) -> super::Order {
        self.ordering.order
    }

    fn absent_key(&self) -> Option<AbsentKey> {
        Some(self.ordering.absent_key)
    }

    fn defer(&mut self, id: TurnId) {
        self.defer_turn(id);
    }

    fn read_past_failures(&mut self, _: Claim) {}

    #[inline]
    fn load(&self) -> Load {
        Load {
            groups: self.groups.len() - self.empty_chains,
            open: self.turns.len(),
            held: Budget::new(self.held.records, self.held.bytes + self.reloaded_bytes),
        }
    }

    fn held(&self, claim: Claim) -> Option<Budget> {
        let live = self.claims.live(self.claims.find_live(claim)?)?;
        Some(live.held.plus(Budget::new(0, live.reloaded_bytes)))
    }

    fn reload_max(&self, claim: Claim) -> Budget {
        self.reload_budget(self.claims.find_live(claim))
    }

    fn cancel_back_off(&mut self, scope: &Scope) {
        let Some(chain) = self.find(scope) else { return };
        let it = self.groups.get(chain);
        if it.state == State::BackingOff {
            // A blocked chain has no timer.
            if !it.is_blocked() {
                self.cancel_timer(chain);
            }
            self.make_ready(chain, self.time.now());
        }
    }
}

impl fmt::Debug for Chains {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Not the groups: there may be a million, and the seed of their hash is a secret.
        f.debug_struct("Chains").field("load", &self.load()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;

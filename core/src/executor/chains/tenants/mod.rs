//! Shares the workers among tenants.
//!
//! Each tenant has its own ready queues. Of the tenants that may start a turn, the one that has used the least worker
//! time for its weight is next. A tenant that must wait is in no queue, so its groups cost nothing meanwhile.
//!
//! A turn counts only once the consumer reports that it starts, because the consumer may keep or finish it instead.

mod circuit;
mod control;
mod share;

pub(crate) use circuit::TenantFailure;

use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};

use self::circuit::Circuit;
use self::share::{Share, Usage};
use super::chain::ChainTable;
use super::entries::NIL;
use super::ready::{Ready, Work};
use super::timers::Nanos;
use crate::executor::{TenantLimits, TenantOptions, TenantState, Turn, TurnId};
use crate::types::{GroupKey, Offset, TenantRule};

#[derive(Debug)]
pub(super) struct Tenants {
    options: TenantOptions,
    paused: HashSet<GroupKey>,
    concurrency: usize,
    /// The tenants that have chains or turns, or whose rate or circuit breaker still applies.
    ids: HashMap<GroupKey, u32>,
    all: Vec<Tenant>,
    free: Vec<u32>,
    /// The tenant of each chain that has records or an open turn; otherwise `NIL`.
    of_chain: Vec<u32>,
    /// The tenants that may start a turn and have a ready chain, by rank and arrival.
    queue: BTreeSet<(Usage, u64, u32)>,
    arrivals: u64,
    /// The rank of the last one that was chosen.
    floor: Usage,
    /// The ready records of the queued tenants.
    records: u64,
    /// The tenants that have redrive turns, and those of them that may start one.
    redriving: BTreeSet<u32>,
    redrives_due: BTreeSet<u32>,
    /// When a tenant may start a turn again, or can be forgotten.
    timers: BTreeSet<(Nanos, u32)>,
    /// The tenant and the start of each running turn.
    running: HashMap<TurnId, (u32, Nanos)>,
    /// The recent duration of all turns, with which a new tenant begins.
    estimate: Nanos,
    /// The first key for which the function panicked, and the message.
    panic: Option<(GroupKey, String)>,
    now: Nanos,
}

#[derive(Debug, Default)]
struct Tenant {
    name: GroupKey,
    is_paused: bool,
    share: Share,
    circuit: Circuit,
    /// When its last pause or outage ended.
    resumed_at: Option<Nanos>,
    chains: usize,
    ready: Ready,
    /// Turns of the redrive executor that wait for its limits.
    redrives: VecDeque<Turn>,
    /// By partition slot, ascending: none of its records at or above this offset is finished.
    finished_below: Vec<(u32, Offset)>,
    /// Its entries in [`Tenants::queue`], [`Tenants::records`] and [`Tenants::timers`].
    place: Option<(Usage, u64)>,
    counted: u64,
    timer: Option<Nanos>,
}

impl Tenants {
    pub(super) fn new(options: TenantOptions) -> Self {
        Self {
            options,
            paused: HashSet::new(),
            concurrency: usize::MAX,
            ids: HashMap::new(),
            all: Vec::new(),
            free: Vec::new(),
            of_chain: Vec::new(),
            queue: BTreeSet::new(),
            arrivals: 0,
            floor: 0,
            records: 0,
            redriving: BTreeSet::new(),
            redrives_due: BTreeSet::new(),
            timers: BTreeSet::new(),
            running: HashMap::new(),
            estimate: 0,
            panic: None,
            now: 0,
        }
    }

    pub(super) const fn rule(&self) -> &TenantRule {
        &self.options.rule
    }

    /// The tenant of a group. A panic is kept for [`panic`](Self::panic).
    pub(super) fn name_of(&mut self, key: Option<&GroupKey>) -> GroupKey {
        self.options.rule.tenant_of(key).unwrap_or_else(|message| {
            self.panic.get_or_insert_with(|| (key.cloned().unwrap_or_default(), message));
            GroupKey::default()
        })
    }

    /// After a panic, records may be under the wrong cursor, so the progress cannot be trusted.
    pub(super) const fn panic(&self) -> Option<&(GroupKey, String)> {
        self.panic.as_ref()
    }

    /// The tenant of a chain that has records.
    pub(super) fn of(&self, chain: u32) -> u32 {
        self.of_chain[chain as usize]
    }

    pub(super) fn name(&self, id: u32) -> &GroupKey {
        &self.all[id as usize].name
    }

    pub(super) fn state(&self, id: u32) -> TenantState {
        let tenant = &self.all[id as usize];
        if tenant.is_paused {
            TenantState::Paused
        } else if tenant.circuit.is_open() {
            TenantState::CircuitOpen
        } else if tenant.has_work() && self.not_before(tenant) > self.now {
            TenantState::Limited
        } else {
            TenantState::Active
        }
    }

    /// The chain is about to get a record with this key.
    #[inline(never)]
    pub(super) fn attach(&mut self, chain: u32, key: Option<&GroupKey>) {
        if self.of_chain.len() <= chain as usize {
            self.of_chain.resize(chain as usize + 1, NIL);
        }
        if self.of(chain) == NIL {
            let id = self.find_or_add(key);
            self.of_chain[chain as usize] = id;
            self.all[id as usize].chains += 1;
        }
    }

    /// The chain has no records and no open turn.
    pub(super) fn detach(&mut self, chain: u32) {
        let id = self.of_chain.get_mut(chain as usize).map_or(NIL, |it| std::mem::replace(it, NIL));
        if id != NIL {
            self.all[id as usize].chains -= 1;
            self.update(id);
        }
    }

    /// The tenant's record at `offset` is finished.
    pub(super) fn finished(&mut self, id: u32, slot: u32, offset: Offset) {
        let ends = &mut self.all[id as usize].finished_below;
        match ends.binary_search_by_key(&slot, |(slot, _)| *slot) {
            Ok(at) => ends[at].1 = ends[at].1.max(offset.after()),
            Err(at) => ends.insert(at, (slot, offset.after())),
        }
    }

    /// The record was finished before the claim. A tenant without records has none below it either.
    pub(super) fn finished_before(&mut self, slot: u32, offset: Offset, key: Option<&GroupKey>) {
        let name = self.name_of(key);
        if let Some(&id) = self.ids.get(&name) {
            self.finished(id, slot, offset);
        }
    }

    /// None of the tenant's records is finished between this offset and the claim's fetch position.
    pub(super) fn finished_below(&self, id: u32, slot: u32) -> Offset {
        let ends = &self.all[id as usize].finished_below;
        ends.binary_search_by_key(&slot, |(slot, _)| *slot).map_or(Offset::ZERO, |at| ends[at].1)
    }

    /// Changes the ready queues of a chain's tenant.
    #[inline(never)]
    pub(super) fn with_ready(&mut self, chain: u32, change: impl FnOnce(&mut Ready)) {
        let id = self.of(chain);
        change(&mut self.all[id as usize].ready);
        self.update(id);
    }

    pub(super) fn has_ready(&self, id: u32) -> bool {
        !self.all[id as usize].ready.is_empty()
    }

    /// Takes the next chain out.
    #[inline(never)]
    pub(super) fn pop(&mut self, groups: &mut ChainTable, now: Nanos) -> Option<u32> {
        self.advance(now);
        let &(rank, _, id) = self.next()?;
        self.floor = self.floor.max(rank);
        let chain = self.all[id as usize].ready.pop(groups);
        self.update(id);
        chain
    }

    /// As [`Ready::records`], for the tenants that may start a turn.
    pub(super) fn records(&self) -> u64 {
        self.next().map_or(0, |_| self.records)
    }

    /// The first queued tenant that may take a worker. Those that it passes have running turns, so they are few.
    fn next(&self) -> Option<&(Usage, u64, u32)> {
        // While all workers are busy, the turns that could take the next one count as ready.
        let free = self.concurrency.saturating_sub(self.running.len()).max(1);
        self.queue.iter().find(|it| self.all[it.2 as usize].share.may_take(free, self.concurrency))
    }

    pub(super) fn next_timer(&self) -> Option<Nanos> {
        self.timers.first().map(|(at, _)| *at)
    }

    fn advance(&mut self, now: Nanos) {
        self.now = self.now.max(now);
        while let Some(&(_, id)) = self.timers.first().filter(|(at, _)| *at <= self.now) {
            self.update(id);
        }
    }

    /// The caller must give a new tenant a chain or a turn.
    fn find_or_add(&mut self, key: Option<&GroupKey>) -> u32 {
        let name = self.name_of(key);
        if let Some(id) = self.ids.get(&name) {
            return *id;
        }
        let (name, id) = (name.detached(), self.free.pop().unwrap_or(self.all.len() as u32));
        let tenant = Tenant {
            is_paused: self.paused.contains(&name),
            share: Share::new(self.limits_of(&name), self.estimate),
            name: name.clone(),
            ..Tenant::default()
        };
        match self.all.get_mut(id as usize) {
            Some(free) => *free = tenant,
            None => self.all.push(tenant),
        }
        self.ids.insert(name, id);
        id
    }

    fn limits_of(&self, name: &GroupKey) -> TenantLimits {
        let defaults = self.options.defaults;
        self.options.overrides.get(name).map_or(defaults, |limits| limits.or(defaults))
    }

    /// When the tenant may start a turn; `Nanos::MAX` if that depends on more than time.
    fn not_before(&self, Tenant { is_paused, share, circuit, .. }: &Tenant) -> Nanos {
        if *is_paused || share.running() >= share.turns_max(self.concurrency) {
            return Nanos::MAX;
        }
        share.not_before().max(circuit.not_before())
    }

    /// Like [`update`](Self::update), after a change of the tenant's rank.
    fn requeue(&mut self, id: u32) {
        if let Some((rank, arrival)) = self.all[id as usize].place.take() {
            self.queue.remove(&(rank, arrival, id));
        }
        self.update(id);
    }

    /// Brings the sets up to date with a tenant, and forgets it if it is idle.
    fn update(&mut self, id: u32) {
        let not_before = self.not_before(&self.all[id as usize]);
        let (tenant, may_start) = (&mut self.all[id as usize], not_before <= self.now);
        let counted = if may_start { tenant.ready.records() } else { 0 };
        self.records = self.records + counted - std::mem::replace(&mut tenant.counted, counted);
        if let Some((rank, arrival)) = tenant.place.take_if(|_| counted == 0) {
            self.queue.remove(&(rank, arrival, id));
        } else if counted > 0 && tenant.place.is_none() {
            self.arrivals += 1;
            let (rank, arrival) =
                *tenant.place.insert((tenant.share.rank(self.floor), self.arrivals));
            self.queue.insert((rank, arrival, id));
        }
        if may_start && !tenant.redrives.is_empty() {
            self.redrives_due.insert(id);
        } else {
            self.redrives_due.remove(&id);
        }
        let is_idle = tenant.chains + tenant.share.running() + tenant.redrives.len() == 0;
        let wake_at = if is_idle {
            tenant.share.rested_at().max(tenant.circuit.needed_until())
        } else {
            not_before
        };
        let is_timed = (is_idle || tenant.has_work()) && self.now < wake_at && wake_at < Nanos::MAX;
        let timer = is_timed.then_some(wake_at);
        let before = std::mem::replace(&mut tenant.timer, timer);
        if before != timer {
            before.inspect(|at| _ = self.timers.remove(&(*at, id)));
            self.timers.extend(timer.map(|at| (at, id)));
        }
        if is_idle && !is_timed {
            self.ids.remove(&std::mem::take(tenant).name);
            self.free.push(id);
        }
    }
}

impl Tenant {
    fn has_work(&self) -> bool {
        !self.ready.is_empty() || !self.redrives.is_empty()
    }
}

impl super::Chains {
    /// Puts a chain at the end of its ready queue.
    #[inline]
    pub(super) fn push_ready(&mut self, chain: u32, work: Work) {
        match &mut self.tenants {
            None => self.ready.push(&mut self.groups, chain, work),
            Some(all) => all.with_ready(chain, |it| it.push(&mut self.groups, chain, work)),
        }
    }

    #[inline]
    pub(super) fn pop_ready(&mut self, now: Nanos) -> Option<u32> {
        match &mut self.tenants {
            None => self.ready.pop(&mut self.groups),
            Some(tenants) => tenants.pop(&mut self.groups, now),
        }
    }

    /// As [`Ready::records`], without those of tenants that must wait.
    #[inline]
    pub(super) fn ready_records(&self) -> u64 {
        self.tenants.as_ref().map_or_else(|| self.ready.records(), |tenants| tenants.records())
    }
}

//! Goal: `Chains` does what a naive model does, whatever happens. Method: random steps on both,
//! and every answer compared. The model keeps a plain list of records per scope and looks through
//! all of them at every question; it shares no code with the executor. The declared order, the records
//! of a turn, lingering and the interval are random, too. In half of the runs progress may take only so
//! many bytes: then the model does not foresee which group waits for room, but checks after every
//! step that whatever ends next leaves progress that fits, and that nothing waits without need.
//!
//! `PROCESSION_STEPS` sets the number of steps (50,000 by default), `PROCESSION_SEED` the first seed.
#![expect(clippy::unwrap_used, reason = "a test")]

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use procession_core::{
    AbsentKey, Budget, Chains, ChainsOptions, Claim, GroupExecutor, GroupKey, GroupState, Hold,
    Load, LogId, Offset, Order, Partition, PartitionId, Progress, Revoke, Scope, Stored, Turn,
    TurnId, Verdict,
};

mod owning;
mod progress;
mod reading;
mod turns;

const PARTITIONS: usize = 3;
const BODIES_MAX: usize = 3;
const DIVERTED_MAX: usize = 4096;
const STEPS_PER_SEED: u64 = 1_000;

#[test]
fn agrees_with_the_model() {
    let number =
        |name, default| std::env::var(name).map_or(default, |value: String| value.parse().unwrap());
    let (steps, first) = (number("PROCESSION_STEPS", 50_000_u64), number("PROCESSION_SEED", 0));
    for seed in first..first + steps.div_ceil(STEPS_PER_SEED) {
        let mut world = World::new(seed);
        for step in 0..STEPS_PER_SEED {
            world.at = format!("PROCESSION_SEED={seed} step {step}");
            world.step();
        }
        world.come_to_rest();
    }
}

/// A scope: a key, or one record without a key where those are spread.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Name {
    Key(usize, Option<Vec<u8>>),
    Loose(usize, u64),
}

impl Name {
    fn partition(&self) -> usize {
        let (Self::Key(p, _) | Self::Loose(p, _)) = self;
        *p
    }
}

#[derive(Default)]
struct Group {
    waiting: Vec<Waiting>,
    running: Option<TurnId>,
    zombie: Option<Zombie>,
    loading: bool,
    not_before: Option<Instant>,
    hold: Option<Hold>,
    /// Since when its head was the head with nothing open.
    since: Option<Instant>,
    /// The head does not linger.
    eager: bool,
}

impl Group {
    /// Another record is the head, and no turn is open.
    fn begins(&mut self, now: Instant) {
        self.since = Some(now);
        self.eager = self.is_diverted();
    }

    fn is_diverted(&self) -> bool {
        matches!(self.hold, Some(Hold::Parked | Hold::Cascading))
    }
}

struct Waiting {
    offset: u64,
    attempts: u32,
    body: bool,
    /// Its body counts against the share for reloads, and not against the credit.
    reloaded: bool,
    /// It must be diverted.
    diverted: bool,
}

struct Zombie {
    id: TurnId,
    claim: Claim,
    offset: u64,
    attempt: u32,
    records: usize,
}

struct Owned {
    claim: Claim,
    start: Progress,
    /// How many records of the log were read, and where reading goes on.
    read: usize,
    fetch: u64,
    /// Finished under this claim.
    done: BTreeSet<u64>,
    dropped: BTreeSet<u64>,
    draining: bool,
    delivered: Budget,
    allowed: Budget,
    committed: usize,
}

struct World {
    at: String,
    rng: fastrand::Rng,
    chains: Chains,
    spread: bool,
    order: Order,
    turn_max: usize,
    linger: Duration,
    interval: Duration,
    rereadable: bool,
    /// Near the lowest offset of each log.
    base: u64,
    budget: Budget,
    progress_bytes_max: Option<usize>,
    /// When the executor said that there is nothing to run, if nothing was done since.
    idle_at: Option<Instant>,
    now: Instant,
    /// The last time passed to the executor.
    told: Instant,
    logs: Vec<Vec<Stored>>,
    durable: Vec<Progress>,
    epochs: Vec<u64>,
    owned: Vec<Option<Owned>>,
    groups: BTreeMap<Name, Group>,
    /// When the next turn of a scope may begin, for the sake of its interval.
    free_at: BTreeMap<Name, Instant>,
    open: BTreeMap<TurnId, (Name, Turn)>,
    ended: Vec<TurnId>,
    loads: Vec<(Claim, u64)>,
    snapshots: Vec<(Claim, Progress, usize)>,
}

fn partition(p: usize) -> PartitionId {
    PartitionId::new(LogId::new(p as u32 % 2), Partition::new(p as u32))
}

fn index(claim: Claim) -> usize {
    claim.partition.partition.get() as usize
}

impl World {
    fn new(seed: u64) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed);
        let (spread, rereadable) = (rng.bool(), rng.bool());
        let budget = Budget::new(rng.u64(1..200), rng.u64(100..4_000));
        let order = *rng
            .choice(&[Order::PerGroup, Order::PerGroup, Order::PerPartition, Order::Unordered])
            .unwrap();
        let turn_max = if rng.bool() { 1 } else { rng.usize(2..6) };
        let mut some = |max| if rng.bool() { 0 } else { rng.u64(1..max) };
        let [linger, interval] = [some(30), some(60)].map(Duration::from_millis);
        // Numbers that take one byte in a snapshot, or as many as any can.
        let base = if rng.bool() { 0 } else { 1 << 63 };
        let progress_bytes_max = rng.bool().then(|| rng.usize(12..80));
        let now = Instant::now();
        let options = ChainsOptions::new()
            .progress_bytes_max(progress_bytes_max.unwrap_or(usize::MAX))
            .order(order)
            .batch(turn_max as u32, linger)
            .group_interval(interval)
            .budget(budget)
            .bodies_max(BODIES_MAX as u32)
            .rereadable(rereadable)
            .absent_key(if spread { AbsentKey::Spread } else { AbsentKey::Serial })
            .seed((seed, 1));
        Self {
            at: String::new(),
            chains: Chains::new(options),
            spread,
            order,
            turn_max,
            linger,
            interval,
            rereadable,
            base,
            budget,
            progress_bytes_max,
            idle_at: None,
            now,
            told: now,
            logs: vec![Vec::new(); PARTITIONS],
            durable: (0..PARTITIONS)
                .map(|_| Progress::at(Offset::new(base + rng.u64(0..9))))
                .collect(),
            epochs: vec![0; PARTITIONS],
            owned: (0..PARTITIONS).map(|_| None).collect(),
            groups: BTreeMap::new(),
            free_at: BTreeMap::new(),
            open: BTreeMap::new(),
            ended: Vec::new(),
            loads: Vec::new(),
            snapshots: Vec::new(),
            rng,
        }
    }

    fn step(&mut self) {
        let action = self.rng.u32(0..100);
        if !(50..84).contains(&action) {
            self.idle_at = None;
        }
        match action {
            0..2 => self.assign(),
            2..3 => self.revoke(),
            3..6 => self.hold(),
            6..18 => self.admit(),
            18..50 => drop(self.next()),
            50..78 => self.complete(),
            78..84 => self.answer_load(),
            84..90 => self.now += Duration::from_millis(self.rng.u64(0..40)),
            90..94 => self.progress(),
            94..96 => self.committed(),
            96..98 => self.credit(),
            _ => self.stale(),
        }
        self.check();
    }

    fn tidy(&mut self) {
        self.groups.retain(|name, group| {
            let busy = !group.waiting.is_empty() || group.zombie.is_some();
            busy || (group.hold.is_some() && matches!(name, Name::Key(..)))
        });
        let groups = &self.groups;
        let lasts = |name: &Name| matches!(name, Name::Key(..)) || groups.contains_key(name);
        self.free_at.retain(|name, _| lasts(name));
    }

    fn random_key(&mut self) -> Option<GroupKey> {
        let n = match self.rng.u8(0..10) {
            0 => return None,
            1..5 => self.rng.u32(0..2),
            _ => self.rng.u32(0..60),
        };
        Some(GroupKey::from(if n == 0 { String::new() } else { format!("k{n}") }))
    }

    /// The scope of a key; `None` where each record is its own.
    fn lane(&self, p: usize, key: Option<&GroupKey>) -> Option<Name> {
        match (self.order, key) {
            (Order::Unordered, _) => None,
            (Order::PerPartition, _) => Some(Name::Key(p, None)),
            (_, None) if self.spread => None,
            (_, key) => Some(Name::Key(p, key.map(|key| key.as_ref().to_vec()))),
        }
    }

    fn name(&self, p: usize, stored: &Stored) -> Name {
        let lane = self.lane(p, stored.record.key());
        lane.unwrap_or_else(|| Name::Loose(p, stored.offset.get()))
    }

    fn record(&self, p: usize, offset: u64) -> &Stored {
        let at = self.logs[p].binary_search_by_key(&offset, |stored| stored.offset.get());
        &self.logs[p][at.unwrap()]
    }

    fn check(&mut self) {
        let mut expected = Load { open: self.open.len(), ..Load::default() };
        for (name, group) in &self.groups {
            let busy = !group.waiting.is_empty() || group.zombie.is_some();
            expected.groups += usize::from(busy);
            for waiting in &group.waiting {
                let stored = self.record(name.partition(), waiting.offset);
                let bytes = if waiting.body { stored.record.size_bytes() } else { 0 };
                expected.held = expected.held.plus(Budget::new(1, bytes as u64));
            }
        }
        assert_eq!(self.chains.load(), expected, "{}", self.at);
        if let Some(bytes_max) = self.progress_bytes_max {
            self.check_progress_bytes(bytes_max);
        }
        let Some(name) = self.rng.choice(self.groups.keys()).cloned() else { return };
        let (p, key) = match &name {
            Name::Loose(..) => return,
            // Any key names it.
            Name::Key(p, None) if self.order == Order::PerPartition => (*p, self.random_key()),
            Name::Key(p, key) => (*p, key.clone().map(GroupKey::from)),
        };
        let scope = Scope { partition: partition(p), key };
        let explain = self.chains.explain(&scope);
        let group = &self.groups[&name];
        let Some(head) = group.waiting.first() else {
            let zombie = group.zombie.as_ref().map(|z| (z.claim, z.offset, z.attempt, z.records));
            let told = explain.map(|e| (e.claim, e.head.get(), e.attempts, e.records));
            assert_eq!(told, zombie, "{}", self.at);
            return;
        };
        let explain = explain.unwrap();
        let running = group.running.is_some();
        let expected = (head.offset, head.attempts + u32::from(running), group.waiting.len());
        let told = (explain.head.get(), explain.attempts, explain.records);
        assert_eq!(told, expected, "{}", self.at);
        assert_eq!(Some(explain.claim), self.owned[p].as_ref().map(|o| o.claim), "{}", self.at);
        let (first, second) = self.moments(&name).unwrap_or_default();
        let state = match (explain.state, group.hold) {
            _ if running => GroupState::Running,
            _ if group.zombie.is_some() => GroupState::Shut,
            (_, Some(hold)) => GroupState::Held(hold),
            _ if group.loading => GroupState::Loading,
            // The deadline has passed, but `next` has not been called since.
            (
                GroupState::BackingOff { until }
                | GroupState::Paced { until }
                | GroupState::Lingering { until },
                None,
            ) if until <= self.now && (Some(until) == first || Some(until) == second) => {
                explain.state
            }
            _ => match (first, second) {
                (Some(until), _) if until > self.now && group.not_before == first => {
                    GroupState::BackingOff { until }
                }
                (Some(until), _) if until > self.now => GroupState::Paced { until },
                (_, Some(until)) if until > self.now => GroupState::Lingering { until },
                // Whether without need is seen when nothing else can run.
                _ if self.progress_bytes_max.is_some() && explain.state == GroupState::Aside => {
                    GroupState::Aside
                }
                _ => GroupState::Ready,
            },
        };
        assert_eq!(explain.state, state, "{}", self.at);
        assert!(explain.since <= self.now, "{}", self.at);
    }

    /// Releases every group and ends every turn, which must leave nothing.
    fn come_to_rest(&mut self) {
        self.at.push_str(", coming to rest");
        let held: Vec<Name> = self.groups.keys().cloned().collect();
        for name in held {
            match name {
                Name::Key(p, key) => self.set_hold(p, key.map(GroupKey::from), None),
                Name::Loose(p, _) => self.set_hold(p, None, None),
            }
        }
        self.now += Duration::from_secs(3_600);
        loop {
            self.now += Duration::from_secs(1);
            self.next();
            self.answer_load();
            if let Some(id) = self.open.keys().next().copied() {
                let records = self.open[&id].1.records().len() as u32;
                self.end(id, Verdict::done(records));
            } else if self.loads.is_empty() && self.groups.is_empty() {
                break;
            }
        }
        self.check();
        assert_eq!(self.chains.load(), Load::default(), "{}", self.at);
        self.credit();
        for p in 0..PARTITIONS {
            let Some(owned) = self.owned[p].as_ref() else { continue };
            if !owned.draining {
                assert!(self.unfinished(p).is_empty(), "{}", self.at);
            }
            assert_eq!(self.chains.revoke(owned.claim, Revoke::Fence), 0, "{}", self.at);
        }
        assert_eq!(self.chains.load(), Load::default(), "{}", self.at);
    }
}

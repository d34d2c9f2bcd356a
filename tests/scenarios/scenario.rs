//! A scenario as data, drawn from a seed. Any subset of its steps and features is a scenario too.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use fastrand::Rng;
use serde::{Deserialize, Serialize};

use crate::handovers::{Point, Trouble, Victim};

/// Identifies a record. The records of a key are sent in ascending order.
pub(crate) type Id = u16;
/// An ordering key.
pub(crate) type Key = u8;

pub(crate) const KEYS_MAX: Key = 12;
pub(crate) const DELAY: Duration = Duration::from_millis(40);

pub(crate) const fn tenant_of(key: Key) -> &'static str {
    match key {
        1 => "small",
        4 | 8 => "medium",
        _ => "large",
    }
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Scenario {
    pub(crate) seed: u64,
    pub(crate) partitions: u32,
    pub(crate) policy: OnFailure,
    pub(crate) features: BTreeSet<Feature>,
    pub(crate) steps: Vec<Step>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) enum OnFailure {
    Stop,
    Skip,
    Block,
    DeadLetter,
    Cascade,
    Park,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub(crate) enum Feature {
    /// The ordering key is a header, and two ordering keys share each record key.
    Extractor,
    /// The ordering key is a header, and record keys are unique. The log starts with one partition.
    EventIds,
    Batches,
    Breaker,
    SmallBudget,
    LowConcurrency,
    ParkWhenFull,
    /// The progress has a small size limit, and an overflow log.
    Overflow,
    /// Keys belong to three tenants with tight limits.
    Tenants,
    /// Pausing a key pauses its tenant.
    TenantPauses,
    /// Operators store pauses and limits.
    StoredControls,
    /// The handler postpones a record in place of failing transiently.
    Postpone,
    Filter,
    KeepNewest,
    /// Records are handled [`DELAY`] after their log time.
    Delay,
    /// While members run, seeks and skips go through their handles.
    Live,
    Retention,
    Slots,
    Stream,
    Leases,
    Sharing,
    Kafka,
    Postgres,
    /// The handler emits a record for each attempt.
    Outputs,
    ExactlyOnce,
    /// The handler takes several keys at once, and its [sink](crate::sink) fails some calls.
    Bulk,
    /// Its calls are windows.
    Windows,
    /// Members have `hand_over_after`; see [`handovers`](crate::handovers).
    Handovers,
    /// Every third member lacks it.
    MixedSettings,
    /// A planted fault: loads of the controls omit the turns that still run.
    EarlyRelease,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) enum Step {
    /// Does not wait for the receipt.
    Send(Id, Key, Handling),
    WaitMs(u64),
    /// Every turn fails as unavailable for this long.
    OutageMs(u64),
    /// Adds a member.
    Start,
    /// Shuts the oldest member down.
    Stop,
    StopAll,
    /// Shuts the nth member down, modulo their number, and does not wait for it.
    Leave(usize),
    /// Kills a member when a handover next reaches this point.
    KillAt(Point, Victim),
    /// The stored controls of handovers have this trouble for this long.
    TroubleMs(Trouble, u64),
    /// Drops the oldest member.
    Crash,
    /// Closes the primary handle of a shared log.
    Takeover,
    /// Pauses a key, or everything, in the current members.
    Pause(Option<Key>),
    Resume(Option<Key>),
    /// Runs a command to its end.
    Run(Command),
    /// Runs a command beside the next steps. Commands do not overlap each other.
    Race(Command),
}

/// What the handler does with a record. It succeeds once the payload is superseded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) enum Handling {
    Works,
    TakesMs(u64),
    /// Fails transiently this many times.
    Fails(u8),
    /// Fails permanently this many times.
    Rejects(u8),
}

/// An operator's command. `None` selects all keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) enum Command {
    Discard(Option<Key>),
    Redrive(Option<Key>),
    /// For the tenant of this key.
    DiscardTenant(Key),
    RedriveTenant(Key),
    Release(Key),
    /// Skips the key's nth dead letter, modulo their number.
    SkipLetter(Key, usize),
    Supersede(Key, usize),
    /// Retries a blocked key.
    Unblock(Key),
    /// Skips a record in the subscription's progress.
    Skip(Id),
    SeekEarliest,
    SeekLatest,
    SeekBackMs(u64),
    Resize(u32),
    Trim,
    /// Stores a pause of the key, or of its tenant.
    Pause(Key),
    Resume(Key),
    /// Stores a concurrency for the key's tenant; 0 removes it.
    Limit(Key, usize),
}

/// The keys that a command concerns.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Keys {
    All,
    One(Key),
    Tenant(&'static str),
}

impl Keys {
    pub(crate) fn contains(self, key: Key) -> bool {
        match self {
            Self::All => true,
            Self::One(only) => key == only,
            Self::Tenant(tenant) => tenant_of(key) == tenant,
        }
    }
}

impl Scenario {
    pub(crate) fn draw(seed: u64, kafka: bool) -> Self {
        use Feature::*;
        use OnFailure::*;
        let mut random = Rng::with_seed(seed);
        let one_in = [
            (Extractor, 4),
            (EventIds, 10),
            (Batches, 4),
            (Breaker, 4),
            (SmallBudget, 3),
            (LowConcurrency, 4),
            (ParkWhenFull, 6),
            (Retention, 4),
            (Slots, 8),
            (Stream, 4),
            (Leases, 24),
            (Sharing, 24),
        ];
        let drawn = one_in.into_iter().filter(|(_, n)| random.u8(..*n) == 0);
        let mut features: BTreeSet<_> = drawn.map(|(feature, _)| feature).collect();
        let policy =
            pick(&mut random, &[Stop, Skip, Block, DeadLetter, Cascade, Park, Park, Park, Park]);
        if !matches!(policy, Block | Park) {
            features.remove(&ParkWhenFull);
        }
        if kafka {
            features.retain(|feature| !matches!(feature, Retention | Sharing));
            features.insert(Kafka);
        }
        let partitions = if features.contains(&EventIds) { 1 } else { random.u32(1..4) };
        let mut scenario = Self { seed, partitions, policy, features, steps: vec![Step::Start] };
        let keys = pick(&mut random, &[1, 2, 3, 5, KEYS_MAX]);
        let resizes = random.u8(..3) == 0;
        let mut author = Author { random, keys, resizes, sent: Vec::new(), count: partitions };
        for _ in 0..author.random.u8(10..50) {
            let steps = author.steps(&scenario);
            scenario.steps.extend(steps);
        }
        scenario
    }

    /// Like a scenario on Kafka, but the log can also shrink.
    #[cfg(feature = "postgres")]
    pub(crate) fn on_postgres(seed: u64) -> Self {
        let has_files = |it: &Self| it.has(Feature::Retention) || it.has(Feature::Sharing);
        let mut drawn = (0..).map(|n| Self::draw(seed + (n << 32), false));
        let mut scenario = drawn.find(|it| !has_files(it)).expect("most seeds have neither");
        scenario.features.insert(Feature::Postgres);
        Self { seed, ..scenario }
    }

    /// Adds the features that do not affect the steps.
    pub(crate) fn with_options(mut self) -> Self {
        use Feature::*;
        let mut random = Rng::with_seed(self.seed ^ (13 << 32));
        let options = [
            (Overflow, 5, !self.has(Kafka) && !self.has(Postgres) && !self.has(Sharing)),
            (Tenants, 3, !self.has(Slots)),
            (Postpone, 4, true),
            (Filter, 5, true),
            (KeepNewest, 8, !self.has(Slots) && !self.has(Batches)),
        ];
        let drawn = options.into_iter().filter(|(_, n, fits)| random.u8(..*n) == 0 && *fits);
        self.features.extend(drawn.map(|(feature, ..)| feature));
        self.features.extend((self.has(Tenants) && random.bool()).then_some(TenantPauses));
        self
    }

    pub(crate) fn with_bulks(mut self) -> Self {
        self.features.retain(|it| !matches!(it, Feature::Leases | Feature::Stream));
        self.features.insert(Feature::Bulk);
        self
    }

    pub(crate) fn with_windows(mut self) -> Self {
        use Feature::*;
        self.features.retain(|it| !matches!(it, Batches | KeepNewest | Slots));
        self.features.insert(Windows);
        self.with_bulks()
    }

    pub(crate) fn with_delay(mut self) -> Self {
        self.features.insert(Feature::Delay);
        self
    }

    /// Adds seeks and skips among the steps, and runs them live.
    pub(crate) fn with_live_commands(mut self) -> Self {
        let mut random = Rng::with_seed(self.seed ^ (17 << 32));
        self.features.insert(Feature::Live);
        // Each takes two seconds on real threads.
        for _ in 0..if self.is_simulated() { random.u8(2..8) } else { 2 } {
            let at = random.usize(1..=self.steps.len());
            let sent = self.steps[..at].iter().rev().filter_map(|step| match step {
                Step::Send(id, _, handling) => Some((*id, *handling)),
                _ => None,
            });
            let any = random.u8(..3) == 0;
            let recent: Vec<_> = sent.filter(|it| any || it.1 != Handling::Works).take(4).collect();
            let command = match (random.u8(..8), random.choice(recent)) {
                (0..4, Some((id, _))) => Command::Skip(id),
                (4, _) => Command::SeekLatest,
                (5 | 6, _) => Command::SeekBackMs(random.u64(..500)),
                _ => Command::SeekEarliest,
            };
            let step = if random.bool() { Step::Race(command) } else { Step::Run(command) };
            self.steps.insert(at, step);
        }
        self
    }

    /// Adds stored controls among the steps, often followed by a change of the members. With tenants, commands for a key
    /// take its tenant instead.
    pub(crate) fn with_stored_controls(mut self) -> Self {
        let mut random = Rng::with_seed(self.seed ^ (23 << 32));
        self.features.insert(Feature::StoredControls);
        if !self.has(Feature::Slots) && random.bool() {
            self.features.extend([Feature::Tenants, Feature::TenantPauses]);
        }
        let has_tenants = self.has(Feature::Tenants);
        for step in self.steps.iter_mut().filter(|_| has_tenants) {
            let (Step::Run(command) | Step::Race(command)) = step else { continue };
            *command = match *command {
                Command::Discard(Some(key)) => Command::DiscardTenant(key),
                Command::Redrive(Some(key)) => Command::RedriveTenant(key),
                other => other,
            };
        }
        for _ in 0..if self.is_simulated() { random.u8(3..10) } else { 3 } {
            let (at, key) = (random.usize(1..=self.steps.len()), random.u8(..5));
            let command = match random.u8(..6) {
                0..3 => Command::Pause(key),
                3 if has_tenants => Command::Limit(key, random.usize(..3)),
                _ => Command::Resume(key),
            };
            let mut steps =
                vec![if random.bool() { Step::Race(command) } else { Step::Run(command) }];
            steps.extend(match random.u8(..6) {
                0 => &[Step::Crash, Step::Start][..],
                1 => &[Step::StopAll, Step::Start],
                2 => &[Step::Start, Step::Stop],
                _ => &[],
            });
            self.steps.splice(at..at, steps);
        }
        let sent = self.steps.iter().filter(|it| matches!(it, Step::Send(..))).count() as Id;
        self.steps.extend((0..5).map(|key| Step::Send(sent + Id::from(key), key, Handling::Works)));
        self.steps.extend([Step::Start, Step::WaitMs(300)]);
        self
    }

    /// All keys that a pause of `key` pauses.
    pub(crate) fn paused_with(&self, key: Key) -> Vec<Key> {
        let Some(tenant) = self.paused_tenant(key) else { return vec![key] };
        (0..KEYS_MAX).filter(|key| tenant_of(*key) == tenant).collect()
    }

    /// The tenant that is paused in place of a key.
    pub(crate) fn paused_tenant(&self, key: Key) -> Option<&'static str> {
        (self.has(Feature::Tenants) && self.has(Feature::TenantPauses)).then(|| tenant_of(key))
    }

    /// Adds outputs and more crashes. Most such scenarios have no seeks, which excuse repeats and losses.
    pub(crate) fn with_outputs(mut self) -> Self {
        use Command::{SeekBackMs, SeekEarliest, SeekLatest};
        use Feature::*;
        let mut random = Rng::with_seed(self.seed ^ (19 << 32));
        self.features.retain(|feature| !matches!(feature, Leases | Sharing));
        // A newer record may replace one whose letter a crash has prevented, and the oracle does not see letters.
        if !matches!(self.policy, OnFailure::Stop | OnFailure::Skip | OnFailure::Block) {
            self.features.remove(&KeepNewest);
        }
        self.features.insert(Outputs);
        let is_exact = !self.has(Slots) && (random.bool() || !self.is_simulated());
        self.features.extend(is_exact.then_some(ExactlyOnce));
        // On real threads, each crash costs a lease.
        for _ in 0..if self.is_simulated() { random.u8(..4) } else { 0 } {
            let at = random.usize(1..=self.steps.len());
            self.steps.splice(at..at, [Step::Crash, Step::Start]);
        }
        match random.u8(..6) {
            0 => return self.with_live_commands(),
            1 => {}
            _ => self.steps.retain(|step| {
                let (Step::Run(command) | Step::Race(command)) = step else { return true };
                !matches!(command, SeekBackMs(_) | SeekEarliest | SeekLatest)
            }),
        }
        self
    }

    pub(crate) fn filters(&self, id: Id) -> bool {
        self.has(Feature::Filter) && id % 4 == 3
    }

    pub(crate) fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    pub(crate) fn has_extractor(&self) -> bool {
        self.has(Feature::Extractor) || self.has(Feature::EventIds)
    }

    /// Whether it runs on one thread in virtual time, and therefore replays exactly.
    pub(crate) fn is_simulated(&self) -> bool {
        ![Feature::Leases, Feature::Sharing, Feature::Kafka, Feature::Postgres]
            .iter()
            .any(|it| self.has(*it))
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { partitions, policy, features, steps, .. } = self;
        write!(f, "{partitions} partitions, policy {policy:?}, {features:?}: {steps:?}")
    }
}

/// Draws steps. It prefers targets that are likely to have dead letters.
struct Author {
    random: Rng,
    keys: Key,
    resizes: bool,
    sent: Vec<(Id, Key, Handling)>,
    /// The current partition count.
    count: u32,
}

impl Author {
    fn steps(&mut self, scenario: &Scenario) -> Vec<Step> {
        let key = self.key();
        let some = (self.random.u8(..4) > 0).then_some(key);
        match self.random.u8(..32) {
            0..8 => (0..self.random.u8(1..5)).map(|_| self.send(None)).collect(),
            8..10 => (0..self.random.u8(5..40)).map(|_| self.send(some)).collect(),
            10..17 => vec![self.wait()],
            17..21 => vec![Step::Run(self.command(scenario, false)), self.send(Some(key))],
            21..24 => {
                let command = Step::Race(self.command(scenario, false));
                vec![self.send(Some(key)), command, self.send(Some(key)), self.send(None)]
            }
            24..26 => {
                let mut steps = vec![Step::StopAll];
                for _ in 0..self.random.u8(1..4) {
                    let command = self.command(scenario, true);
                    let races = self.random.u8(..3) == 0;
                    steps.push(if races { Step::Race(command) } else { Step::Run(command) });
                    steps.extend(self.random.bool().then(|| self.send(None)));
                }
                steps.push(Step::Start);
                steps
            }
            26 => vec![Step::Start],
            27 => vec![Step::Start, self.wait(), Step::Stop],
            28 => vec![Step::Crash, Step::Start],
            29 => vec![Step::Pause(some), self.send(Some(key)), self.wait()],
            30 => vec![Step::Resume(None), Step::Resume(Some(key))],
            // Small segments keep too few receipts for the sends that a takeover repeats.
            _ if scenario.has(Feature::Sharing) && !scenario.has(Feature::Retention) => {
                vec![self.send(None), Step::Takeover]
            }
            _ => vec![Step::OutageMs(self.random.u64(10..400))],
        }
    }

    fn command(&mut self, scenario: &Scenario, stopped: bool) -> Command {
        let (key, nth) = (self.key(), self.random.usize(..3));
        let some = (self.random.u8(..4) > 0).then_some(key);
        if self.resizes && self.random.u8(..5) == 0 {
            let count = self.random.u32(1..6);
            // A topic cannot shrink.
            self.count =
                if scenario.has(Feature::Kafka) { (self.count + count).min(12) } else { count };
            return Command::Resize(self.count);
        }
        if scenario.has(Feature::Retention) && self.random.u8(..5) == 0 {
            return Command::Trim;
        }
        // These are refused while members run.
        if self.random.u8(..12) < if stopped { 9 } else { 1 } {
            return match self.random.u8(..8) {
                0..2 => Command::SeekEarliest,
                2 => Command::SeekLatest,
                3 => Command::SeekBackMs(self.random.u64(..500)),
                _ => Command::Skip(self.record().map_or(0, |(id, _)| id)),
            };
        }
        match self.random.u8(..10) {
            0..6 if scenario.policy == OnFailure::Block => Command::Unblock(key),
            0..3 => Command::Discard(some),
            3..7 => Command::Redrive(some),
            7 => Command::Release(key),
            8 => Command::SkipLetter(key, nth),
            _ => Command::Supersede(key, nth),
        }
    }

    fn send(&mut self, key: Option<Key>) -> Step {
        let (id, key) = (self.sent.len() as Id, key.unwrap_or_else(|| self.random.u8(..self.keys)));
        let handling = match self.random.u8(..40) {
            0..4 => Handling::Rejects(pick(&mut self.random, &[1, 1, 2, 99])),
            4..6 => Handling::Fails(self.random.u8(1..4)),
            6 => Handling::TakesMs(self.random.u64(100..700)),
            7..16 => Handling::TakesMs(self.random.u64(1..20)),
            _ => Handling::Works,
        };
        self.sent.push((id, key, handling));
        Step::Send(id, key, handling)
    }

    fn wait(&mut self) -> Step {
        Step::WaitMs(pick(&mut self.random, &[1, 2, 5, 10, 30, 100, 300]))
    }

    fn key(&mut self) -> Key {
        self.record().map_or(0, |(_, key)| key)
    }

    /// A recent record; half of the time, one that fails permanently.
    fn record(&mut self) -> Option<(Id, Key)> {
        let any = self.random.bool();
        let newest = self.sent.iter().rev();
        let fitting =
            newest.filter(|(.., handling)| any || matches!(handling, Handling::Rejects(_)));
        let recent: Vec<_> = fitting.take(if any { 20 } else { 3 }).collect();
        self.random.choice(recent).map(|(id, key, _)| (*id, *key))
    }
}

pub(crate) fn pick<T: Copy>(random: &mut Rng, choices: &[T]) -> T {
    choices[random.usize(..choices.len())]
}

//! Runs random schedules with isolation, and compares every snapshot with what has really finished.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::executor::{
    Chains, ChainsOptions, GroupExecutor, Hold, LagEvent, Next, Revoke, Scope, TenantLimits,
    TenantOptions, Turn, Verdict,
};
use crate::log::Chunk;
use crate::types::{
    Budget, Claim, Epoch, GroupKey, LogId, Offset, Partition, PartitionId, Progress, Record,
    RoutingEpoch, Stored, TenantRule, Timestamp,
};

const PARTITIONS: u32 = 3;
/// Groups below this number are slow, and have most of the records.
const SLOW: u64 = 5;

/// One partition: its log, its reader and what is known to be finished.
struct Part {
    log: Vec<Stored>,
    finished: Vec<bool>,
    claim: Claim,
    position: usize,
    window: Budget,
    delivered: Budget,
    committed: Progress,
}

struct World {
    rng: fastrand::Rng,
    chains: Chains,
    parts: Vec<Part>,
    running: Vec<(Instant, Turn)>,
    bytes_max: usize,
    budget: Budget,
    now: Instant,
    counts: BTreeMap<&'static str, u64>,
}

fn tenants() -> TenantRule {
    let tenant = |key: &GroupKey| Some((key.as_str()?.parse::<u64>().ok()? % 3).to_string().into());
    TenantRule::new("thirds".into(), Arc::new(tenant))
}

fn covers(progress: &Progress, stored: &Stored) -> bool {
    match progress.isolated_under(Some(&tenants())) {
        Some(isolated) => isolated.covers(stored.offset, stored.key()),
        None => progress.covers(stored.offset),
    }
}

impl Part {
    fn new(rng: &mut fastrand::Rng, number: u32, is_wide: bool) -> Self {
        let mut offset = 0;
        let mut record = |_| {
            offset += 1 + u64::from(rng.u8(..10) == 0);
            let is_slow = rng.u8(..4) > if is_wide { 2 } else { 0 };
            let group = if is_slow { rng.u64(..SLOW) } else { rng.u64(SLOW..40) };
            let record = Record::new(group.to_string(), vec![0; rng.usize(..40)]);
            let (log_time, routing) = (Timestamp::from_millis(0), RoutingEpoch::new(0));
            Stored { offset: Offset::new(offset), sequence: None, log_time, routing, record }
        };
        let log: Vec<_> = (0..300).map(&mut record).collect();
        let partition = PartitionId::new(LogId::new(0), Partition::new(number));
        Self {
            finished: vec![false; log.len()],
            log,
            claim: Claim { partition, epoch: Epoch::FIRST },
            position: 0,
            window: Budget::ZERO,
            delivered: Budget::ZERO,
            committed: Progress::default(),
        }
    }

    fn index(&self, offset: Offset) -> usize {
        self.log.partition_point(|stored| stored.offset < offset)
    }

    fn read(&self, from: usize, mut max: Budget) -> Chunk {
        let fits = |stored: &&Stored| {
            let fits = !max.is_spent();
            max = max.minus(Budget::new(1, stored.record.size_bytes() as u64));
            fits
        };
        let records: Vec<_> = self.log[from..].iter().take_while(fits).cloned().collect();
        let last = records.last().unwrap_or_else(|| &self.log[self.log.len() - 1]);
        Chunk { partition: self.claim.partition.partition, next: last.offset.after(), records }
    }
}

impl World {
    fn new(seed: u64, has_tenants: bool) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed);
        let budget = Budget::new(rng.u64(12..200), rng.u64(300..8_000));
        let bytes_max = if rng.bool() { usize::MAX } else { rng.usize(130..300) };
        let bytes_max = bytes_max.saturating_mul(if has_tenants { 3 } else { 1 });
        let options = ChainsOptions::new()
            .budget(budget)
            .progress_bytes_max(bytes_max)
            .batch(rng.u32(1..4), Duration::from_millis(rng.u64(..2) * 5))
            .group_interval(Duration::from_millis(rng.u64(..2) * 3))
            .isolating(rng.u8(3..8).into(), 0)
            .seed((seed, 1));
        let options =
            if rng.u8(..4) == 0 { options.rereadable(true).bodies_max(4) } else { options };
        let is_wide = has_tenants && rng.u8(..4) > 0;
        let parts: Vec<_> = (0..PARTITIONS).map(|it| Part::new(&mut rng, it, is_wide)).collect();
        let tenants = has_tenants.then(|| TenantOptions {
            rule: tenants(),
            defaults: TenantLimits::new().concurrency(rng.usize(1..20)),
            overrides: [("0".into(), TenantLimits::new().turns_per_second(rng.u32(20..100)))]
                .into(),
            breaker: None,
        });
        let (mut chains, now) = (Chains::new(options).with_tenants(tenants), Instant::now());
        parts.iter().for_each(|part| chains.assign(part.claim, &part.committed, now));
        Self {
            rng,
            chains,
            parts,
            running: Vec::new(),
            bytes_max,
            budget,
            now,
            counts: BTreeMap::new(),
        }
    }

    fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    fn read(&mut self) {
        while let Some((claim, window)) = self.chains.credit() {
            self.parts[claim.partition.number() as usize].window = window;
        }
        let part = &mut self.parts[self.rng.usize(..PARTITIONS as usize)];
        let max = part.window.minus(part.delivered).each(Budget::new(20, u64::MAX), u64::min);
        if !max.is_spent() && part.position < part.log.len() {
            let chunk = part.read(part.position, max);
            let bytes = chunk.records.iter().map(|it| it.record.size_bytes() as u64).sum();
            part.delivered = part.delivered.plus(Budget::new(chunk.records.len() as u64, bytes));
            part.position += chunk.records.len();
            self.chains.admit(part.claim, chunk, self.now);
        }
        for (claim, from, max) in
            self.chains.backlog_reads(LogId::new(0), self.now).unwrap_or_default()
        {
            let part = &self.parts[claim.partition.number() as usize];
            if self.rng.bool() {
                self.chains.admit_backlog(claim, from, part.read(part.index(from), max), self.now);
            }
        }
        // Each isolated group may hold one record above its bytes, and its open turn.
        assert!(self.chains.load().held.records <= self.budget.records * 3 / 2 + 45);
    }

    fn start_turns(&mut self) {
        loop {
            match self.chains.next(self.now) {
                Next::Run(turn) => self.start(turn),
                Next::Load { claim, offset } => {
                    let part = &self.parts[claim.partition.number() as usize];
                    self.chains.admit(
                        claim,
                        part.read(part.index(offset), Budget::new(1, 1)),
                        self.now,
                    );
                }
                _ => break,
            }
        }
        self.chains.check_lag(self.now, |_| true);
        for event in self.chains.take_lag_events().into_iter().flatten() {
            match event {
                LagEvent::Isolated { .. } => self.count("isolations"),
                LagEvent::Rejoined(_) => self.count("rejoins"),
                LagEvent::TenantIsolated { .. } => self.count("isolations of tenants"),
                LagEvent::TenantRejoined { .. } => self.count("rejoins of tenants"),
                _ => {}
            }
        }
    }

    fn start(&mut self, turn: Turn) {
        let part = &self.parts[turn.partition().number() as usize];
        let waiting = part
            .log
            .iter()
            .zip(&part.finished)
            .filter(|(it, done)| !**done && it.key() == turn.group());
        let expected: Vec<_> =
            waiting.map(|(it, _)| it.offset).take(turn.records().len()).collect();
        assert_eq!(turn.records().iter().map(|it| it.offset).collect::<Vec<_>>(), expected);
        assert!(self.running.iter().all(|(_, other)| other.scope() != turn.scope()));
        let is_slow =
            turn.group().and_then(|it| it.as_str()?.parse().ok()).is_some_and(|it: u64| it < SLOW);
        let millis = if self.rng.u8(..60) == 0 { 600 } else { u64::from(is_slow) * 20 };
        self.chains.tenant_turn_started(&turn, self.now);
        self.running.push((self.now + Duration::from_millis(millis), turn));
    }

    fn end_turns(&mut self) {
        let now = self.now;
        for (_, turn) in self.running.extract_if(.., |(at, _)| *at <= now) {
            let part = &mut self.parts[turn.partition().number() as usize];
            let all = turn.records().len() as u32;
            let terminal = if self.rng.u8(..8) == 0 { self.rng.u32(..all) } else { all };
            for stored in
                turn.records()[..terminal as usize].iter().filter(|_| turn.claim() == part.claim)
            {
                let index = part.index(stored.offset);
                part.finished[index] = true;
            }
            let verdict =
                Verdict { terminal, ..Verdict::again(now + Duration::from_millis(30), true) };
            self.chains.tenant_turn_ended(turn.id(), true, now);
            self.chains.complete(turn.id(), verdict, now);
        }
    }

    fn commit(&mut self, number: usize) {
        let part = &mut self.parts[number];
        if let Some(progress) = self.chains.progress(part.claim) {
            assert!(progress.to_bytes().len() <= self.bytes_max);
            assert!(progress.next >= part.committed.next);
            let is_kept =
                |it: &Stored| progress.covers(it.offset) || !part.committed.covers(it.offset);
            assert!(self.bytes_max < usize::MAX || part.log.iter().all(is_kept));
            self.chains.committed(part.claim, &progress);
            part.committed = progress;
        }
        let (progress, isolated) =
            (&part.committed, part.committed.isolated_under(Some(&tenants())));
        let without_rule = progress.isolated();
        for (stored, finished) in part.log.iter().zip(&part.finished) {
            let exact = isolated.as_ref().map(|it| it.covers(stored.offset, stored.key()));
            let covered = exact.unwrap_or_else(|| progress.covers(stored.offset));
            assert_eq!(covered, *finished, "offset {}: {progress:?} {isolated:?}", stored.offset);
            assert!(*finished || !progress.covers(stored.offset));
            assert!(
                *finished
                    || !without_rule
                        .as_ref()
                        .is_some_and(|it| it.covers(stored.offset, stored.key()))
            );
        }
    }

    /// Claims the partition again, after a drain or as after a crash.
    fn reassign(&mut self, number: usize) {
        let claim = self.parts[number].claim;
        if self.rng.bool() {
            while self.chains.revoke(claim, Revoke::Drain) > 0 {
                self.now += Duration::from_millis(20);
                self.end_turns();
            }
            self.commit(number);
        }
        let part = &mut self.parts[number];
        part.claim.epoch = claim.epoch.next().unwrap();
        part.finished = part.log.iter().map(|stored| covers(&part.committed, stored)).collect();
        let isolated = part.committed.isolated();
        part.position =
            part.index(isolated.as_ref().map_or(part.committed.next, |it| it.others.next));
        (part.window, part.delivered) = (Budget::ZERO, Budget::ZERO);
        self.chains.assign(part.claim, &part.committed, self.now);
        if let Some(isolated) = isolated {
            self.count(match (isolated.tenants.len(), isolated.cursors.len()) {
                (0, _) => "claims with cursors",
                (_, 0) => "claims with tenants",
                _ => "claims with both",
            });
        }
    }

    fn run(&mut self) {
        for step in 0..20_000 {
            self.now += Duration::from_millis(10);
            self.read();
            self.end_turns();
            self.start_turns();
            let number = self.rng.usize(..PARTITIONS as usize);
            let scope =
                Scope::new(self.parts[number].claim.partition, self.rng.u64(..SLOW).to_string());
            match self.rng.u8(..100) {
                0 if step < 300 => self.reassign(number),
                1 if step < 300 => self.chains.hold(&scope, Some(Hold::Blocked)),
                2..8 => self.chains.hold(&scope, None),
                8..16 => self.commit(number),
                what @ 16..20 => {
                    let (tenant, paused) = (number.to_string().into(), what == 16 && step < 300);
                    self.chains.set_tenant_paused(&tenant, paused, self.now);
                }
                _ => {}
            }
            if self
                .parts
                .iter()
                .all(|part| part.committed.next > part.log[part.log.len() - 1].offset)
            {
                assert!(self.parts.iter().all(|part| part.committed.marks.is_empty()));
                assert_eq!((self.chains.load().held, self.chains.load().groups), (Budget::ZERO, 0));
                assert_eq!(self.chains.tenant_overview(1, self.now).0, []);
                return;
            }
        }
        panic!("the records did not finish");
    }
}

/// Runs the seeds, and checks that this many kinds of events occurred often.
fn check(has_tenants: bool, kinds: usize, per_seed: f64) {
    let mut counts = BTreeMap::<_, u64>::new();
    let seeds = std::env::var("PROCESSION_ROUNDS").map_or(40, |seeds| seeds.parse().unwrap());
    for seed in 0..seeds {
        println!("seed {seed}");
        let mut world = World::new(seed, has_tenants);
        world.run();
        world
            .counts
            .into_iter()
            .for_each(|(what, count)| *counts.entry(what).or_default() += count);
    }
    println!("{counts:?}");
    let is_frequent = |count: &u64| *count as f64 >= seeds as f64 * per_seed;
    assert!(counts.len() == kinds && counts.values().all(is_frequent), "{counts:?}");
}

#[test]
fn snapshots_are_exact_and_groups_stay_in_order_through_isolation_and_new_claims() {
    check(false, 3, 1.0);
}

#[test]
fn snapshots_are_exact_and_groups_stay_in_order_while_tenants_are_isolated() {
    check(true, 7, 0.05);
}

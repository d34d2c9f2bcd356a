//! Plays a case, then lets every key succeed and waits for all records.

use std::collections::BTreeSet;
use std::hash::Hasher;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{self, Either};
use procession::backend::Runtime;
use procession::{Error, ErrorKind, Failure, GroupCondition, Letters, Offset, Producer, SeekTo};
use procession_sim::Machine;

use super::capacity::Backlog;
use super::case::{
    BUDGET_BYTES, Case, Condition, Layout, OnFailure, Setting, Step, TenantFunction,
};
use super::member::{Logs, Member};
use super::waits::{Facts, Overdue};
use super::world::World;
use crate::history::Fault;
use crate::support::Virtual;

/// A step gave up waiting for healthy records that had an excuse.
pub(super) const EXCUSED: &str = "excused to the end";
const TICK: Duration = Duration::from_millis(250);
/// How long a step waits for healthy records that have an excuse, and for those whose excuse does not pass.
const SETTLE_MAX: Duration = Duration::from_secs(150);
const LASTING_MAX: Duration = Duration::from_secs(5);
/// Longer than a shutdown, a backoff or a postponement.
const PATIENCE: Duration = Duration::from_secs(1_000);
/// Under `Stop`, a tenant that is down must not stop the consumer sooner.
const OUTAGE_MIN: Duration = Duration::from_secs(30);

pub(super) struct Outcome {
    pub(super) fault: Option<Fault>,
    /// The features that had an effect, and the excuses that were used.
    pub(super) fired: BTreeSet<String>,
    pub(super) longest_wait: Duration,
    pub(super) digest: u64,
}

pub(super) fn run(case: &Case) -> Outcome {
    let (mut machine, clock) = (Machine::new(case.seed), Virtual::new());
    // The machine's disk and scheduler are too slow for large cases.
    let is_on_disk = case.has(Setting::FileLog);
    let runtime: Arc<dyn Runtime> =
        if is_on_disk { machine.runtime() } else { Arc::new(clock.clone()) };
    let logs = match is_on_disk {
        true => Logs::on_disk(case, &mut machine),
        false => Logs::in_memory(case, &runtime),
    };
    let world = World::new(case, runtime);
    let play = Box::pin(Driver::new(&world, logs).play());
    let run = || if is_on_disk { machine.run(play) } else { Some(clock.block_on(play)) };
    let result = match catch_unwind(AssertUnwindSafe(run)) {
        Ok(result) => result.unwrap_or_else(|| Err(Fault::new("busy loop", "no end"))),
        Err(panic) => Err(Fault::new("panic", Failure::panic(&*panic).to_string())),
    };
    let mut state = world.state();
    let excuses = state.waits.excuses().iter().map(|it| format!("excuse {it:?}"));
    let fired = state.fired.iter().map(|it| (*it).to_owned()).chain(excuses).collect();
    // The first broken rule is usually the cause of a stall.
    let fault = match (state.fault.take(), result.err()) {
        (Some(first), Some(last)) if first.rule == last.rule => Some(last),
        (first, last) => first.or(last),
    };
    Outcome { fault, fired, longest_wait: state.waits.longest(), digest: state.digest.finish() }
}

struct Driver {
    world: Arc<World>,
    logs: Logs,
    member: Option<Member>,
    function: TenantFunction,
    /// No member has run with `function` yet.
    is_function_new: bool,
    /// The function before the last change, until the driver has gone back to it.
    previous: Option<TenantFunction>,
    is_resized: bool,
    kills: usize,
    backlog: Backlog,
    exceeds_limits: bool,
    /// How many keys were given up when `exceeds_limits` was set.
    given_up: usize,
    random: fastrand::Rng,
}

impl Driver {
    fn new(world: &Arc<World>, logs: Logs) -> Self {
        let function = match world.case.has(Setting::Tenants) {
            true => TenantFunction::Original,
            false => TenantFunction::Removed,
        };
        let (random, backlog) = (fastrand::Rng::with_seed(world.case.seed), Backlog::default());
        let world = Arc::clone(world);
        Self {
            world,
            logs,
            member: None,
            function,
            is_function_new: false,
            previous: None,
            is_resized: false,
            kills: 0,
            backlog,
            exceeds_limits: false,
            given_up: 0,
            random,
        }
    }

    async fn play(mut self) -> Result<(), Fault> {
        let world = Arc::clone(&self.world);
        if world.case.has(Setting::Retention) {
            // Retention keeps records only for subscriptions that exist.
            self.logs.offsets.seek(SeekTo::Earliest).execute().await?;
        }
        for (index, step) in world.case.steps.iter().enumerate() {
            let result = self.step(step).await;
            result.map_err(|it| Fault::new(it.rule, format!("step {index}: {}", it.detail)))?;
        }
        world.state().stuck = None;
        if let Some(member) = &self.member {
            member.restrict(&world, false)?;
        }
        // The second member must find nothing to do.
        for _ in 0..2 {
            self.drain().await?;
            self.stop().await?;
        }
        Ok(())
    }

    async fn step(&mut self, step: &Step) -> Result<(), Fault> {
        match step {
            Step::Send(parts, layout) => self.send(parts, *layout).await?,
            Step::WaitMs(ms) => {
                let until = self.world.elapsed() + Duration::from_millis(*ms);
                while let Some(left) =
                    until.checked_sub(self.world.elapsed()).filter(|it| !it.is_zero())
                {
                    self.tick(left.min(TICK)).await?;
                }
            }
            Step::Start => self.start()?,
            Step::Stop => self.stop().await?,
            Step::Kill => {
                if self.member.take().is_some() {
                    self.kills += 1;
                    let mut state = self.world.state();
                    state.member += 1;
                    state.ledger.allow_repeats();
                    state.fired.insert("kill");
                }
                self.world.sleep(TICK).await;
            }
            Step::Settle => self.settle().await?,
            Step::Resize(partitions) => {
                self.logs.source.resize(*partitions).await?;
                self.is_resized = true;
                self.world.state().fired.insert("resize");
            }
            Step::Trim => {
                if let Some(log) = &self.logs.file {
                    log.trim().await?;
                }
            }
            Step::Deploy(function) => {
                self.stop().await?;
                if self.function != *function {
                    self.previous = Some(self.function);
                    self.replay_with(*function);
                }
            }
        }
        Ok(())
    }

    async fn send(&mut self, parts: &[(usize, u32)], layout: Layout) -> Result<(), Fault> {
        let (world, mut indexes) = (Arc::clone(&self.world), Vec::new());
        for &(set, records) in parts {
            let keys = world.case.indexes_of(set);
            match layout {
                Layout::ByKey => {
                    indexes.extend(keys.flat_map(|key| (0..records).map(move |_| key)));
                }
                _ => indexes.extend((0..records).flat_map(|_| keys.clone())),
            }
        }
        if layout == Layout::Shuffled {
            self.random.shuffle(&mut indexes);
        }
        let producer = Producer::new(Arc::clone(&self.logs.source));
        for indexes in indexes.chunks(500) {
            let sends: Vec<_> =
                indexes.iter().map(|it| producer.send(world.new_record(*it))).collect();
            for (index, send) in indexes.iter().zip(sends) {
                let receipt =
                    send.await.map_err(|it| Fault::new("call failed", format!("{it:?}")))?;
                if world.keys[*index].condition != Condition::Healthy
                    || world.case.has(Setting::GiveUp)
                {
                    self.backlog.add(receipt.partition.get(), *index);
                }
            }
        }
        self.compare_with_limits();
        Ok(())
    }

    fn replay_with(&mut self, function: TenantFunction) {
        (self.function, self.is_function_new) = (function, true);
        self.world.state().ledger.allow_repeats();
        self.compare_with_limits();
    }

    fn compare_with_limits(&mut self) {
        let World { case, keys, .. } = &*self.world;
        let given_up = &self.world.state().given_up;
        self.given_up = given_up.len();
        self.exceeds_limits =
            self.backlog.exceeds_limits(case, (keys, given_up), self.has_tenants());
    }

    fn has_tenants(&self) -> bool {
        self.function != TenantFunction::Removed
    }

    fn start(&mut self) -> Result<(), Fault> {
        if self.member.is_none() {
            self.world.state().ledger.set_replaying(std::mem::take(&mut self.is_function_new));
            self.member = Some(Member::start(&self.world, &self.logs, self.function)?);
        }
        Ok(())
    }

    async fn stop(&mut self) -> Result<(), Fault> {
        let Some(Member { handle, ended, started_at, .. }) = self.member.take() else {
            return Ok(());
        };
        handle.request_shutdown();
        let world = Arc::clone(&self.world);
        match future::select(ended, pin!(world.sleep(PATIENCE))).await {
            Either::Left((result, _)) => self.judge_end(result.err(), started_at).await,
            Either::Right(_) => Err(Fault::new("call hangs", "the shutdown")),
        }
    }

    async fn judge_end(&mut self, error: Option<Error>, started_at: Duration) -> Result<(), Fault> {
        let Some(error) = error else { return Ok(()) };
        let is_replaying = self.world.state().ledger.is_replaying();
        let case = &self.world.case;
        let may_lack_records = case.has(Setting::Retention) && case.has(Setting::KafkaLimit);
        match error.kind() {
            ErrorKind::Exhausted
                if self.world.case.policy == OnFailure::Stop
                    && self.world.elapsed() >= started_at + OUTAGE_MIN =>
            {
                Ok(())
            }
            ErrorKind::Mismatch if is_replaying && (self.is_resized || may_lack_records) => {
                self.follow_refusal().await
            }
            _ => Err(Fault::new("consumer failed", error.to_string())),
        }
    }

    /// A repeat that would lack its successors was refused. This applies one of the two remedies that the error names.
    async fn follow_refusal(&mut self) -> Result<(), Fault> {
        self.world.state().fired.insert("refused repeat");
        // The ledger cannot follow a seek over the gaps that retention has left.
        let goes_back = self.world.case.has(Setting::Retention) || self.random.bool();
        let previous = self.previous.take().filter(|_| goes_back);
        if previous.is_none() {
            self.logs.offsets.seek(SeekTo::Earliest).execute().await?;
        }
        self.replay_with(previous.unwrap_or(self.function));
        Ok(())
    }

    async fn settle(&mut self) -> Result<(), Fault> {
        let (since, mut limit, mut lasted) = (self.world.elapsed(), SETTLE_MAX, Duration::ZERO);
        while self.world.elapsed() < since + limit && lasted < LASTING_MAX {
            self.start()?;
            self.tick(TICK).await?;
            let mut state = self.world.state();
            if state.waits.is_settled() {
                return Ok(());
            }
            lasted = if state.waits.is_lasting() { lasted + TICK } else { Duration::ZERO };
            // A search has a deadline, which the step must reach to check it.
            if state.waits.is_searching() {
                limit = PATIENCE.min(limit + TICK);
            }
            state.fired.insert("wait");
        }
        self.world.state().fired.insert(EXCUSED);
        Ok(())
    }

    /// Lets time pass, and applies the rules.
    async fn tick(&mut self, passed: Duration) -> Result<(), Fault> {
        self.world.sleep(passed).await;
        if let Some(fault) = &self.world.state().fault {
            return Err(fault.clone());
        }
        if self.world.state().given_up.len() != self.given_up {
            self.compare_with_limits();
        }
        let has_tenants = self.has_tenants();
        let Some(member) = &mut self.member else { return Ok(()) };
        if let Some(result) = (&mut member.ended).now_or_never() {
            let started_at = member.started_at;
            self.member = None;
            let error = result.expect_err("no shutdown was requested");
            return self.judge_end(Some(error), started_at).await;
        }
        let handle = member.handle.clone();
        let held = handle.load().held;
        if held.bytes > 2 * BUDGET_BYTES {
            return Err(Fault::new("over twice the budget", format!("{held:?}")));
        }
        // By name, so that this also compiles against releases that lack a variant.
        let problems: Vec<_> =
            handle.health().problems.iter().map(|it| format!("{it:?}")).collect();
        let lists = |name: &str| problems.iter().any(|it| it.starts_with(name));
        let facts = Facts {
            has_tenants,
            exceeds_limits: self.exceeds_limits,
            health_reports: ["PartitionsBlocked", "Stalled", "CircuitOpen"].into_iter().any(lists),
            is_guarded: lists("CrashGuard"),
            is_outage: lists("CircuitOpen"),
        };
        let (Overdue { key, number, rule }, waiting) = {
            let (now, state) = (self.world.elapsed(), &mut *self.world.state());
            if state.stuck.is_none() {
                return Ok(());
            }
            match state.waits.tick((now, passed), facts, &state.ledger) {
                Ok(()) => return Ok(()),
                Err(overdue) => (overdue, state.waits.waiting(&state.ledger)),
            }
        };
        let name = self.world.keys[key].name(key);
        let states = handle.explain_group(name.clone()).await.unwrap_or_default();
        let is_suspect = states.iter().any(|it| it.state == GroupCondition::Suspect);
        let may_excuse = self.kills >= 5 && !self.world.case.has(Setting::NoExcuses);
        if facts.is_guarded && is_suspect && may_excuse {
            self.world.state().waits.excuse_suspect(self.world.keys[key].tenant);
            return Ok(());
        }
        let report = self.describe(key).await;
        Err(Fault::new(rule, format!("record {number} of {name}, one of {waiting}; {report}")))
    }

    /// Redrives and retries until every key has ended on its last record, and stays there.
    async fn drain(&mut self) -> Result<(), Fault> {
        let (world, mut pause) = (Arc::clone(&self.world), Duration::from_secs(1));
        let (until, letters) = (world.elapsed() + PATIENCE, Letters::new(self.logs.parked.clone()));
        while world.elapsed() < until {
            self.start()?;
            let was_complete = world.state().ledger.is_complete();
            // It may be refused while an earlier one is carried out.
            if letters.redrive_all().await.is_ok_and(|count| count > 0) {
                world.state().fired.insert("redrive");
            }
            if let Some(member) =
                self.member.as_ref().filter(|_| world.case.policy == OnFailure::Block)
            {
                for (index, key) in world.keys.iter().enumerate() {
                    member.handle.retry_blocked(key.name(index));
                }
            }
            self.tick(pause).await?;
            if was_complete && world.state().ledger.is_complete() {
                return Ok(());
            }
            pause *= 2;
        }
        let Some((key, fault)) = world.state().ledger.first_unfinished() else { return Ok(()) };
        Err(Fault::new(fault.rule, format!("{}; {}", fault.detail, self.describe(key).await)))
    }

    /// What the consumer says about itself and a key. This is only for the message.
    async fn describe(&self, key: usize) -> String {
        let Some(Member { handle, .. }) = &self.member else { return "no member".to_owned() };
        let status = handle.status().await;
        let group = handle.explain_group(self.world.keys[key].name(key)).await.unwrap_or_default();
        let states: Vec<_> = group.iter().map(|it| (&it.state, it.isolated)).collect();
        let partitions: Vec<_> = status
            .partitions
            .iter()
            .map(|it| (it.position.get(), it.end.map(Offset::get), it.stall))
            .collect();
        format!(
            "at {:.1?}: key {states:?}, health {:?}, {} turns, {} records, {:?}, {:?}, read {partitions:?}",
            self.world.elapsed(),
            status.health.problems.iter().map(ToString::to_string).collect::<Vec<_>>(),
            status.usage.turns,
            status.usage.records,
            status.groups,
            status.tenant_counts,
        )
    }
}

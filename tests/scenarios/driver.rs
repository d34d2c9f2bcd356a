//! Plays a scenario, then removes every obstacle and waits for what is owed.

use std::collections::{BTreeSet, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{self, Either, RemoteHandle};
use procession::status::HealthProblem;
use procession::{Error, Failure, Log, Position, SeekTo};
use procession_sim::Machine;
use procession_tokio::Tokio;

use crate::coverage::PASSED_BY_SEEK;
use crate::history::{Event, Fault, Listed, Member};
use crate::logs::Logs;
use crate::member::{self, Running};
use crate::operator::Operator;
use crate::oracle::Model;
use crate::scenario::{Command, Feature, Handling, Id, Key, Scenario, Step};
use crate::world::World;
use crate::{controls, handovers};

/// A step or a wait that takes this long is a stall. It exceeds every timeout of the library.
const PATIENCE_MS: u64 = 120_000;
/// With handovers, it must also exceed several slow turns and a lease.
const HANDOVER_PATIENCE_MS: u64 = 400_000;
const MEMBERS_MAX: usize = 3;

pub(crate) struct Outcome {
    pub(crate) events: Vec<Event>,
    pub(crate) fired: BTreeSet<&'static str>,
    pub(crate) fault: Option<Fault>,
    /// The history for `ordercheck`, if the members have observers.
    pub(crate) observed: String,
}

pub(crate) fn run(scenario: &Scenario) -> Outcome {
    let (world, result) =
        if scenario.is_simulated() { simulate(scenario) } else { on_threads(scenario) };
    let events = world.state().events.clone();
    let observed = world.state().watch.recorder.lines();
    // The first broken rule is usually the cause of a stall.
    let fault = Model::replay(scenario, &events).err().or_else(|| result.err());
    let fault = fault.or_else(|| handovers::judge(&world, &events, &observed).err());
    let fired = std::mem::take(&mut world.state().fired);
    Outcome { events, fired, fault, observed }
}

fn simulate(scenario: &Scenario) -> (Arc<World>, Result<(), Fault>) {
    let mut machine = Machine::new(scenario.seed);
    let world = World::new(scenario, machine.runtime());
    let logs = Logs::simulated(scenario, &mut machine).expect("valid options");
    let driver = Driver::new(&world, logs, PathBuf::new(), None);
    let result = match catch_unwind(AssertUnwindSafe(|| machine.run(Box::pin(driver.play())))) {
        Ok(result) => result.unwrap_or_else(|| Err(Fault::new("busy loop", "no end"))),
        Err(panic) => Err(Fault::new("panic", Failure::panic(&*panic).to_string())),
    };
    (world, result)
}

fn on_threads(scenario: &Scenario) -> (Arc<World>, Result<(), Fault>) {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut tokio = tokio::runtime::Builder::new_multi_thread();
    let tokio = tokio.worker_threads(2).enable_time().build().expect("a runtime");
    let world = tokio.block_on(async { World::new(scenario, Arc::new(Tokio::current())) });
    let result = tokio.block_on(Box::pin(async {
        let open = || Logs::open(scenario, folder.path());
        let primary = if scenario.has(Feature::Sharing) { Some(open().await?) } else { None };
        Box::pin(Driver::new(&world, open().await?, folder.path().into(), primary).play()).await
    }));
    (world, result)
}

impl From<Error> for Fault {
    fn from(error: Error) -> Self {
        Self::new("call failed", format!("{error:?}"))
    }
}

struct Driver {
    world: Arc<World>,
    logs: Logs,
    folder: PathBuf,
    /// The handles that hold the locks of shared logs, until a takeover.
    primary: Option<Logs>,
    members: VecDeque<Running>,
    /// They shut down, and no step waits for that.
    leaving: Vec<Running>,
    started: Member,
    sends: Vec<RemoteHandle<()>>,
    command: Option<RemoteHandle<()>>,
}

impl Driver {
    fn new(world: &Arc<World>, logs: Logs, folder: PathBuf, primary: Option<Logs>) -> Self {
        let (world, members, sends) = (Arc::clone(world), VecDeque::new(), Vec::new());
        let leaving = Vec::new();
        Self { world, logs, folder, primary, members, leaving, started: 0, sends, command: None }
    }

    async fn play(mut self) -> Result<(), Fault> {
        let world = Arc::clone(&self.world);
        if world.scenario.has(Feature::Retention) {
            // Retention keeps records only for subscriptions that exist.
            self.logs.offsets.seek(SeekTo::Earliest).execute().await?;
        }
        for step in &world.scenario.steps {
            patiently(&world, step, self.step(*step)).await?;
        }
        patiently(&world, "the last calls", self.heal()).await?;
        self.wait_until(|model, letters| model.is_settled(letters), false).await?;
        self.wait_until(|model, letters| model.is_drained(letters), true).await?;
        self.wait_for_removals().await?;
        world.state().is_ending = true;
        // Another run must find nothing to do.
        let (wait, trim) = (Step::WaitMs(200), Step::Run(Command::Trim));
        for step in [wait, Step::StopAll, trim, Step::Start, wait, Step::StopAll] {
            patiently(&world, step, self.step(step)).await?;
        }
        if let Some(log) = &self.logs.overflow
            && log.ends(Position::End).await?.iter().any(|end| end.get() > 0)
        {
            world.fire("overflow");
        }
        if self.logs.has_claim_after_summary().await? {
            world.fire("summary");
        }
        let is_refused = Model::replay(&world.scenario, &world.state().events)?.is_refused();
        match &self.logs.outputs {
            Some(log) if !is_refused => crate::outputs::check(&world, &**log).await,
            _ => Ok(()),
        }
    }

    async fn step(&mut self, step: Step) -> Result<(), Fault> {
        self.forget_stopped();
        match step {
            Step::Send(id, key, handling) => self.send(id, key, handling),
            Step::WaitMs(ms) => self.world.sleep_ms(ms).await,
            Step::OutageMs(ms) => {
                let until = self.world.runtime.now() + Duration::from_millis(ms);
                self.world.state().outage_until = Some(until);
            }
            Step::Start => self.start().await?,
            Step::Stop => self.stop(1).await,
            Step::StopAll => {
                self.stop(MEMBERS_MAX).await;
                future::join_all(self.leaving.drain(..).map(|running| running.ended)).await;
            }
            Step::Leave(nth) => {
                let leaving = self.members.remove(nth % self.members.len().max(1));
                self.leaving.extend(leaving.inspect(|it| it.handle.request_shutdown()));
            }
            Step::KillAt(point, victim) => self.world.state().watch.kills.push((point, victim)),
            Step::TroubleMs(trouble, ms) => {
                let until = self.world.runtime.now() + Duration::from_millis(ms);
                self.world.state().controls.trouble = Some((trouble, until));
            }
            Step::Crash => {
                if let Some(Running { member, .. }) = self.members.front() {
                    self.world.record_of(*member, Event::Crashed(*member));
                }
                self.members.pop_front();
            }
            Step::Takeover => {
                if self.primary.take().is_some() {
                    self.world.fire("takeover");
                }
            }
            Step::Pause(key) => self.pause(key),
            Step::Resume(key) => self.resume(key),
            Step::Race(command) => self.issue(command).await,
            Step::Run(command) => {
                self.issue(command).await;
                self.join_command().await;
            }
        }
        Ok(())
    }

    fn send(&mut self, id: Id, key: Key, handling: Handling) {
        let world = Arc::clone(&self.world);
        world.state().handling.insert(id, handling);
        world.record(Event::Sent(id, key));
        let sending = self.logs.producer.send(world.new_record(id, key));
        self.sends.push(self.spawn(sending.map(move |result| {
            world.record(match result {
                Ok(receipt) => Event::Receipt(id, (receipt.partition, receipt.offset)),
                Err(error) => Event::Failed(format!("{error:?}")),
            });
        })));
    }

    async fn start(&mut self) -> Result<(), Fault> {
        self.join_command().await;
        if self.members.is_empty() && self.leaving.is_empty() {
            self.logs.pad_progress(&self.world.scenario).await?;
        }
        if self.members.len() < MEMBERS_MAX {
            let logs = if self.world.scenario.has(Feature::Sharing) {
                Box::pin(Logs::open(&self.world.scenario, &self.folder)).await?
            } else {
                self.logs.clone()
            };
            self.started += 1;
            let folder = self.folder.join(format!("leases-{}", self.started));
            self.members.extend(member::start(&self.world, &logs, self.started, folder));
        }
        Ok(())
    }

    async fn stop(&mut self, count: usize) {
        let leaving: Vec<_> = self.members.drain(..count.min(self.members.len())).collect();
        leaving.iter().for_each(|running| running.handle.request_shutdown());
        future::join_all(leaving.into_iter().map(|running| running.ended)).await;
    }

    fn forget_stopped(&mut self) {
        let runs = |running: &mut Running| (&mut running.ended).now_or_never().is_none();
        self.members.retain_mut(runs);
        self.leaving.retain_mut(runs);
    }

    fn pause(&self, key: Option<Key>) {
        for Running { member, handle, .. } in &self.members {
            let changed = match (key, self.paused_tenant(key)) {
                (_, Some(tenant)) => handle.pause_tenant(tenant).unwrap_or(false),
                (Some(key), None) => handle.pause_group(key.to_string()),
                (None, None) => handle.pause(),
            };
            for key in self.paused_with(key).into_iter().filter(|_| changed) {
                self.world.record(Event::Paused(*member, key));
            }
        }
    }

    fn resume(&self, key: Option<Key>) {
        for Running { member, handle, .. } in &self.members {
            for key in self.paused_with(key) {
                self.world.record(Event::Resumed(*member, key));
            }
            match (key, self.paused_tenant(key)) {
                (_, Some(tenant)) => handle.resume_tenant(tenant).unwrap_or(false),
                (Some(key), None) => handle.resume_group(key.to_string()),
                (None, None) => handle.resume(),
            };
        }
    }

    /// The tenant that is paused in place of a key.
    fn paused_tenant(&self, key: Option<Key>) -> Option<&'static str> {
        self.world.scenario.paused_tenant(key?)
    }

    /// All that a pause of `key` pauses.
    fn paused_with(&self, key: Option<Key>) -> Vec<Option<Key>> {
        let Some(key) = key else { return vec![None] };
        self.world.scenario.paused_with(key).into_iter().map(Some).collect()
    }

    async fn issue(&mut self, command: Command) {
        use Command::{SeekBackMs, SeekEarliest, SeekLatest, Skip};
        self.join_command().await;
        // A member that joins during a seek may leave it half done, as its errors say.
        let is_joining =
            |it: &Running| it.handle.health().problems.contains(&HealthProblem::Joining);
        while matches!(command, SeekBackMs(_) | SeekEarliest | SeekLatest | Skip(_))
            && self.members.iter().any(is_joining)
        {
            self.world.sleep_ms(5).await;
        }
        self.command = Some(self.spawn(self.operator().run(command)));
    }

    async fn join_command(&mut self) {
        if let Some(command) = self.command.take() {
            command.await;
        }
    }

    /// Ends the calls in flight, the failures and the pauses.
    async fn heal(&mut self) -> Result<(), Fault> {
        self.join_command().await;
        future::join_all(std::mem::take(&mut self.sends)).await;
        self.world.state().handling.clear();
        self.world.state().watch.kills.clear();
        for step in &self.world.scenario.steps {
            if let Step::Pause(key) = step {
                self.resume(*key);
            }
            if let Step::Run(Command::Pause(key)) | Step::Race(Command::Pause(key)) = step {
                controls::resume_at_end(&self.world, &self.logs, *key).await?;
            }
        }
        Ok(())
    }

    /// Keeps a member running and retries blocked keys until `goal` holds.
    async fn wait_until(
        &mut self,
        goal: fn(&Model<'_>, &[Listed]) -> Result<(), Fault>,
        redrives: bool,
    ) -> Result<(), Fault> {
        let world = Arc::clone(&self.world);
        let mut waited_ms = 0;
        loop {
            let operator = self.operator();
            let letters = patiently(&world, "listing", operator.list(None).map(Ok)).await?;
            let model = Model::replay(&world.scenario, &world.state().events)?;
            if model.is_refused() {
                return Ok(());
            }
            match goal(&model, &letters) {
                Err(_) if waited_ms < patience_ms(&world) => {}
                result => return result,
            }
            for key in model.failed_keys() {
                operator
                    .handles
                    .iter()
                    .for_each(|handle| _ = handle.retry_blocked(key.to_string()));
            }
            let is_refusal = |event: &Event| matches!(event, Event::RedriveRefused(_));
            if redrives && world.state().events.iter().any(is_refusal) {
                // The warning asks for a single member.
                self.stop(self.members.len().saturating_sub(1)).await;
            }
            // Other refusals end when an earlier command has been carried out.
            if redrives
                && let Err(error) = operator.letters().redrive_all().await
                && error.to_string().contains("beyond the parked records")
            {
                self.release_passed(&letters, &error).await?;
            }
            self.forget_stopped();
            if self.members.is_empty() {
                self.start().await?;
            }
            let ms = 50 + waited_ms / 3;
            world.sleep_ms(ms).await;
            waited_ms += ms;
        }
    }

    /// Keeps a member running until the controls have no entry of a handover.
    async fn wait_for_removals(&mut self) -> Result<(), Fault> {
        for second in 0.. {
            let Some(entries) = self.world.state().controls.leftovers() else { break };
            if Model::replay(&self.world.scenario, &self.world.state().events)?.is_refused() {
                break;
            }
            if second > HANDOVER_PATIENCE_MS / 1_000 {
                return Err(Fault::new("entry stays", entries));
            }
            self.forget_stopped();
            if self.members.is_empty() {
                self.start().await?;
            }
            self.world.sleep_ms(1_000).await;
        }
        Ok(())
    }

    /// Applies a remedy that the `refusal` names. If a crash precedes the commit that records a letter, and a seek then
    /// passes the letter, the consumer cannot tell that from a restored park log.
    async fn release_passed(&mut self, letters: &[Listed], refusal: &Error) -> Result<(), Fault> {
        if !self.world.has_seek_after_crash() {
            return Err(Fault::new("needless refusal", refusal.to_string()));
        }
        self.world.fire(PASSED_BY_SEEK);
        for key in letters.iter().map(|it| it.key).collect::<BTreeSet<_>>() {
            self.step(Step::Run(Command::Release(key))).await?;
        }
        Ok(())
    }

    fn operator(&self) -> Operator {
        let handles = self.members.iter().map(|running| running.handle.clone()).collect();
        let members = self.members.iter().map(|running| running.member).collect();
        Operator { world: Arc::clone(&self.world), logs: self.logs.clone(), handles, members }
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> RemoteHandle<()> {
        let (task, handle) = task.remote_handle();
        self.world.runtime.spawn(Box::pin(task));
        handle
    }
}

fn patience_ms(world: &World) -> u64 {
    if world.scenario.has(Feature::Handovers) { HANDOVER_PATIENCE_MS } else { PATIENCE_MS }
}

async fn patiently<T>(
    world: &World,
    what: impl std::fmt::Debug + Send,
    work: impl Future<Output = Result<T, Fault>> + Send,
) -> Result<T, Fault> {
    match future::select(Box::pin(work), pin!(world.sleep_ms(patience_ms(world)))).await {
        Either::Left((result, _)) => result,
        Either::Right(_) => Err(Fault::new("call hangs", format!("{what:?}"))),
    }
}

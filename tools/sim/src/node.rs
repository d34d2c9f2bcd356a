//! The process: everything that a kill ends.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use procession_core::{
    BoxFuture, Budget, CircuitBreaker, Consumer, ConsumerBuilder, Error, Handle, Letters,
    LocalMembership, Log, Partition, Policy, Position, Retry, Stored, Want,
};
use procession_file::{Crew, FileLog, Steps};
use procession_ordercheck::Member;

use crate::bug::Planted;
use crate::coordinator::Leases;
use crate::plan::PolicyPlan;
use crate::producer::send_all;
use crate::reads::UnreliableReads;
use crate::scheduler::{Life, SimRuntime};
use crate::store::FaultyStore;
use crate::work::{HandlerContext, Work};
use crate::world::World;

/// An open log, and who coordinates its members.
pub(crate) struct Node {
    pub(crate) log: FileLog,
    pub(crate) steps: Steps,
    /// Where records go that failed permanently.
    pub(crate) letters: Option<(FileLog, Steps)>,
    pub(crate) coordinators: Vec<Leases>,
    /// Replaces the log's own membership for consumers that read through a wrapper.
    membership: LocalMembership,
    pub(crate) life: Life,
    /// Unlike that of any other run, so that runs beside each other have nothing to do with each other.
    process: u64,
}

/// A member that runs.
pub(crate) struct Running {
    pub(crate) member: Member,
    pub(crate) handle: Handle,
    pub(crate) life: Life,
}

/// The folder of the log.
pub(crate) const FOLDER: &str = "/log";

/// The folder of what failed permanently.
const LETTERS: &str = "/letters";

pub(crate) fn subscription(index: usize) -> Arc<str> {
    ["main", "other"][index % 2].into()
}

/// Opens the log, and nothing else.
///
/// # Errors
/// As opening a log.
pub(crate) fn open(world: &World) -> Result<(FileLog, Steps), Error> {
    open_at(world, FOLDER)
}

fn open_at(world: &World, folder: &str) -> Result<(FileLog, Steps), Error> {
    let plan = &world.plan;
    FileLog::open(folder)
        .disk(Arc::new(world.disk.clone()))
        .clock(Arc::new(world.clock.clone()))
        .entropy(plan.seed ^ folder.len() as u64)
        .partitions(plan.partitions)
        .segment_bytes(plan.log.segment_bytes)
        .round_bytes_max(plan.log.round_bytes)
        // A letter has more headers than the record that it was.
        .record_bytes_max(if folder == FOLDER { 1 << 10 } else { 3 << 9 })
        .groups_max(plan.log.groups_max)
        .progress_bytes(16 << 10)
        .open_stepped()
}

impl Node {
    /// Starts the process: recovery, coordinators, producers.
    ///
    /// # Errors
    /// As opening a log.
    pub(crate) fn start(world: &Arc<World>, life: Life) -> Result<Self, Error> {
        let (log, steps) = open(world)?;
        let has_letters = world.plan.policy.has_log();
        let letters = has_letters.then(|| open_at(world, LETTERS)).transpose()?;
        if let Some(bug) = world.plan.planted {
            bug.plant_in(&world.disk);
        }
        let mut coordinators = Vec::new();
        if world.plan.coordinated {
            coordinators
                .resize_with(world.plan.subscriptions as usize, || Leases::new(Arc::clone(world)));
        }
        for producer in 0..world.plan.producers as usize {
            if !world.outbox.is_empty(producer) {
                let sending = send_all(Arc::clone(world), log.clone(), producer);
                world.scheduler.spawn(life, Box::pin(sending));
            }
        }
        static NODES: AtomicU64 = AtomicU64::new(1);
        let process = NODES.fetch_add(1, Ordering::Relaxed);
        Ok(Self {
            log,
            steps,
            letters,
            coordinators,
            membership: LocalMembership::new(),
            life,
            process,
        })
    }

    /// Who has work to do: of the log, and of that of the letters.
    pub(crate) fn ready(&self) -> Vec<(bool, Crew)> {
        let of = |steps: &Steps, letters| {
            steps.ready().into_iter().map(|worker| (letters, worker)).collect::<Vec<_>>()
        };
        let mut ready = of(&self.steps, false);
        if let Some((_, steps)) = &self.letters {
            ready.extend(of(steps, true));
        }
        ready
    }

    pub(crate) fn step(&mut self, (letters, worker): (bool, Crew)) {
        match &mut self.letters {
            Some((_, steps)) if letters => steps.step(worker),
            _ => self.steps.step(worker),
        };
    }

    pub(crate) fn next_due(&self) -> Option<Duration> {
        let letters = self.letters.as_ref().and_then(|(_, steps)| steps.next_due());
        self.steps.next_due().into_iter().chain(letters).min()
    }

    /// A person orders everything back.
    pub(crate) fn redrive(&self, world: &Arc<World>) {
        let Some((log, _)) = &self.letters else { return };
        world.counters.count(|c| c.redrives += 1);
        let letters = Letters::new(log.clone());
        let names = (0..world.plan.subscriptions as usize).map(subscription);
        let order = async move {
            for name in names {
                // Not there, or no room: the next person tries again.
                let _ = letters.of_subscription(&name).redrive_all().await;
            }
        };
        world.scheduler.spawn(self.life, Box::pin(order));
    }

    /// Starts a member of a subscription.
    ///
    /// # Errors
    /// If a setting makes no sense.
    pub(crate) fn join(
        &self,
        world: &Arc<World>,
        work: &Arc<dyn Work>,
        subscribed: usize,
        name: String,
        life: Life,
    ) -> Result<Running, Error> {
        let member = world.recorder.member(name);
        let consumer = self.consumer(world, &member, subscribed, life)?;
        let handle = consumer.handle();
        let subscription = subscription(subscribed);
        let context =
            HandlerContext { world: Arc::clone(world), member: member.clone(), life, subscription };
        let work = Arc::clone(work);
        let handler = move |turn| {
            context.begin(&turn);
            work.handle(turn, context.clone())
        };
        let workers = world.plan.consumer.workers;
        let world_of_task = Arc::clone(world);
        let run: BoxFuture<'static, ()> = Box::pin(async move {
            let result = if workers == 0 {
                consumer.run_local(handler).await
            } else {
                consumer.run(handler).await
            };
            world_of_task.member_ended(life, result);
        });
        world.scheduler.spawn(life, run);
        world.member_started(life, member.clone());
        Ok(Running { member, handle, life })
    }

    fn subscribe(&self, world: &Arc<World>, name: Arc<str>) -> ConsumerBuilder {
        let Some(plan) = world.plan.lag.reads else { return self.log.subscribe(name) };
        let log = UnreliableReads { inner: self.log.clone(), plan, world: Arc::clone(world) };
        ConsumerBuilder::new(name, log, self.log.store()).membership(self.membership.clone())
    }

    fn consumer(
        &self,
        world: &Arc<World>,
        member: &Member,
        subscribed: usize,
        life: Life,
    ) -> Result<Consumer, Error> {
        let plan = &world.plan.consumer;
        let (clock, scheduler) = (world.clock.clone(), world.scheduler.clone());
        let runtime = SimRuntime { clock, scheduler, life, process: self.process };
        let retry = Retry::exponential().attempts(plan.attempts).max(Duration::from_secs(1));
        let warned = Arc::clone(world);
        let mut builder = self
            .subscribe(world, subscription(subscribed))
            .on_warning(move |warning| warned.warned(warning))
            .store(FaultyStore { inner: self.log.store(), world: Arc::clone(world), life })
            .runtime(runtime.clone())
            .seed(world.plan.seed.wrapping_add(u64::from(life.0)))
            .concurrency(plan.concurrency)
            .commit_every(Duration::from_millis(plan.commit_ms))
            .drain_within(Duration::from_millis(plan.drain_ms))
            .retry(retry)
            .circuit_breaker(plan.circuit_breaker.then(CircuitBreaker::default))
            .fence(world.sink.clone())
            .observer(member.clone());
        builder = match world.plan.planted {
            Some(bug) if bug.is_in_the_executor() => builder.executor(Planted::new(plan, bug)),
            _ => builder
                .budget(Budget::new(plan.budget_records, plan.budget_bytes))
                .batch(plan.batch, Duration::from_millis(plan.linger_ms))
                .group_interval(Duration::from_millis(plan.interval_ms)),
        };
        let log = self.letters.as_ref().map(|(log, _)| log.clone());
        if let Some(log) = log.clone().filter(|_| plan.parks_when_full) {
            builder = builder.park_when_full(log);
        }
        builder = match (world.plan.policy, log) {
            (PolicyPlan::Skip, _) => builder.on_exhausted(Policy::Skip),
            (PolicyPlan::Block, _) => builder.on_exhausted(Policy::Block),
            (PolicyPlan::Dead, Some(log)) => builder.on_exhausted(Policy::dead_letter(log)),
            (PolicyPlan::Cascade, Some(log)) => builder.on_exhausted(Policy::cascade(log)),
            (PolicyPlan::Park, Some(log)) => builder.on_exhausted(Policy::park(log)),
            _ => builder,
        };
        if plan.workers > 0 {
            builder = builder.workers(plan.workers);
        }
        if let Some(turns) = plan.turns_per_second {
            builder = builder.turns_per_second(turns);
        }
        if let Some(bytes) = plan.progress_bytes_max {
            builder = builder.progress_bytes_max(bytes);
        }
        if let Some(groups) = plan.isolated_groups_max {
            builder = builder.isolated_groups_max(groups);
        }
        if let Some(ms) = plan.turn_timeout_ms {
            builder = builder.turn_timeout(Duration::from_millis(ms));
        }
        if let Some(coordinator) = self.coordinators.get(subscribed) {
            builder = builder.membership(coordinator.membership(runtime));
        }
        builder.build()
    }
}

/// Polls a future of the log to its end, doing the log's work meanwhile. `None` if nothing of the
/// log can ever bring it there.
pub(crate) fn drive<T>(steps: &mut Steps, future: impl Future<Output = T>) -> Option<T> {
    let mut future = std::pin::pin!(future);
    let mut cx = std::task::Context::from_waker(std::task::Waker::noop());
    loop {
        if let std::task::Poll::Ready(value) = future.as_mut().poll(&mut cx) {
            return Some(value);
        }
        let worker: Crew = *steps.ready().first()?;
        steps.step(worker);
    }
}

/// Everything that the log holds.
///
/// # Errors
/// As reading a log.
pub(crate) fn read_all(
    log: &FileLog,
    steps: &mut Steps,
) -> Result<Vec<(Partition, Stored)>, Error> {
    let stuck = || Error::new(procession_core::ErrorKind::Unknown, "read: the log never answers");
    let ends = drive(steps, log.ends(Position::End)).ok_or_else(stuck)??;
    let mut all = Vec::new();
    for (partition, end) in ends.into_iter().enumerate() {
        let partition = Partition::new(partition as u32);
        let mut from = procession_core::Offset::ZERO;
        while from < end {
            let wants = [Want { partition, from, max: Budget::MAX }];
            let chunks = drive(steps, log.read(&wants, Budget::MAX)).ok_or_else(stuck)??;
            let Some(chunk) = chunks.into_iter().next().filter(|chunk| chunk.next > from) else {
                return Err(stuck());
            };
            from = chunk.next;
            all.extend(chunk.records.into_iter().map(|stored| (partition, stored)));
        }
    }
    Ok(all)
}

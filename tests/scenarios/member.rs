//! Configures and runs one consumer, with a handler that records its turns.

use std::future::pending;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{self, Either, RemoteHandle};
use futures::{FutureExt, TryStreamExt};
use procession::leases::{LeaseServer, LeaseWorker};
use procession::{
    Budget, Bulk, CircuitBreaker, Consumer, ConsumerBuilder, Epoch, Error, ErrorKind, Failure,
    Fence, Handle, Output, Policy, Retry, TenantLimits, Timestamp, Turn, Warning,
};
use procession_slots::{Slots, SlotsOptions};

use crate::coverage::PASSED_BY_SEEK;
use crate::history::{Event, Member, Version};
use crate::logs::{Logs, PROGRESS_BYTES_MAX};
use crate::scenario::{DELAY, Feature, Handling, Id, Key, OnFailure, Step, tenant_of};
use crate::sink::Sink;
use crate::support::SimulatedProcess;
use crate::world::{KEY_HEADER, World, decode};
use crate::{handovers, outputs, transactions};

/// Longer than any run, so that no turn is cancelled because the machine is slow.
const LONG: Duration = Duration::from_secs(600);

/// A consumer that runs. Dropping this drops its future.
pub(crate) struct Running {
    pub(crate) member: Member,
    pub(crate) handle: Handle,
    pub(crate) ended: RemoteHandle<()>,
}

/// Starts a consumer, unless it is refused. Leases are served in `folder`.
pub(crate) fn start(
    world: &Arc<World>,
    logs: &Logs,
    member: Member,
    folder: PathBuf,
) -> Option<Running> {
    world.record(Event::Started(member));
    let describe = |error: Error| (error.kind(), format!("{error:?}"));
    let consumer = match configure(world, logs, member).build() {
        Ok(consumer) => consumer,
        Err(error) => {
            world.record(Event::Stopped(member, Err(describe(error))));
            return None;
        }
    };
    let (handle, owned) = (consumer.handle(), Arc::clone(world));
    let output = logs.outputs.clone().map(Output::new);
    let (task, abort) = future::abortable(async move {
        let run = Box::pin(run(Arc::clone(&owned), consumer, member, output, folder));
        let result = match AssertUnwindSafe(run).catch_unwind().await {
            Ok(result) => result.map_err(describe),
            Err(panic) => Err((ErrorKind::Unknown, Failure::panic(&*panic).to_string())),
        };
        owned.record_of(member, Event::Stopped(member, result));
    });
    world.state().tasks.insert(member, abort);
    let (task, ended) = task.map(drop).remote_handle();
    world.runtime.spawn(Box::pin(task));
    Some(Running { member, handle, ended })
}

fn configure(world: &Arc<World>, logs: &Logs, member: Member) -> ConsumerBuilder {
    let (scenario, letters, warned) =
        (&world.scenario, Arc::clone(&logs.letters), Arc::clone(world));
    let ms = Duration::from_millis;
    let budget = if scenario.has(Feature::SmallBudget) { 16 } else { 10_000 };
    let budget = Budget::new(budget, 64 << 20);
    let mut builder = (logs.subscribe)()
        .circuit_breaker(None)
        .runtime(SimulatedProcess::on(Arc::clone(&world.runtime)))
        .workers(2)
        .seed(scenario.seed)
        .drain_within(LONG)
        .retry(Retry::unlimited().initial(ms(10)).max(ms(100)))
        .on_warning(move |warning| note(&warned, warning))
        .on_exhausted(match scenario.policy {
            OnFailure::Stop => Policy::Stop,
            OnFailure::Skip => Policy::Skip,
            OnFailure::Block => Policy::Block,
            OnFailure::DeadLetter => Policy::dead_letter(letters),
            OnFailure::Cascade => Policy::cascade(letters),
            OnFailure::Park => Policy::park(letters),
        });
    if let Some(log) = &logs.overflow {
        builder = builder.progress_bytes_max(PROGRESS_BYTES_MAX).progress_overflow(log.clone());
    }
    if let Some(log) = &logs.outputs {
        builder = builder.output(&Output::new(Arc::clone(log)));
    }
    for feature in &scenario.features {
        builder = match feature {
            Feature::Extractor | Feature::EventIds => builder.ordering_header(KEY_HEADER),
            Feature::Batches => builder.batch(4, ms(3)),
            Feature::Breaker => builder.circuit_breaker(CircuitBreaker::default()),
            Feature::SmallBudget if !scenario.has(Feature::Slots) => builder.budget(budget),
            Feature::LowConcurrency => builder.concurrency(2),
            Feature::ParkWhenFull => builder.park_when_full(Arc::clone(&logs.letters)),
            Feature::Tenants => builder
                .tenant("by number", |key| Some(tenant_of(key.as_str()?.parse().ok()?).into()))
                .tenant_limits(TenantLimits::new().concurrency(2))
                .tenant_limits_of("large", TenantLimits::new().weight(3).turns_per_second(100)),
            Feature::Filter => {
                let scenario = scenario.clone();
                builder.filter(move |record| {
                    !scenario.filters(decode(record.payload().expect("a payload")).0)
                })
            }
            Feature::Live => builder.fence(ClaimGate(Arc::clone(world))),
            Feature::ExactlyOnce if logs.outputs.is_some() => match &logs.file {
                Some(source) => transactions::add(builder.exactly_once(), world, source),
                None => builder.exactly_once(),
            },
            Feature::Handovers => handovers::configure(builder, world, member),
            Feature::KeepNewest => builder.keep_newest(),
            Feature::Delay => builder.delay_by(DELAY),
            Feature::Slots => {
                let options = SlotsOptions::new().slots(3).budget(budget);
                builder.executor(Slots::new(options.seed((scenario.seed, member as u64))))
            }
            _ => builder,
        };
    }
    builder
}

/// Delays claims until the reply to a live command is in the history, so that it separates the old turns from the new.
struct ClaimGate(Arc<World>);

#[async_trait::async_trait]
impl Fence for ClaimGate {
    async fn raise(&self, _: &procession::Key, epoch: Epoch) -> Result<Epoch, Error> {
        while self.0.state().holds_claims {
            self.0.sleep_ms(20).await;
        }
        Ok(epoch)
    }

    fn rejects(&self) -> bool {
        false
    }
}

fn note(world: &World, warning: &Warning) {
    match warning {
        Warning::CircuitOpened { tenant: Some(_), .. } => world.fire("tenant breaker"),
        Warning::TenantIsolated { .. } => world.fire("tenant isolation"),
        Warning::CircuitOpened { .. } => world.fire("breaker"),
        Warning::GroupIsolated { .. } => world.fire("isolation"),
        Warning::DeadLettersRetired { .. } => world.fire("retired letters"),
        Warning::OutputsDiscarded { .. } => world.record(Event::Reclaimed),
        Warning::GroupParked { partition, offset, .. } => {
            world.record(Event::ParkedWhenFull((partition.partition, *offset)));
        }
        Warning::Failed { partition, offset, error, .. } if error.contains("not redriven") => {
            world.record(Event::RedriveRefused((partition.partition, *offset)));
        }
        // The refusal of `Driver::release_passed`, for a redrive that was requested before the claim.
        Warning::Failed { partition, offset, error, .. }
            if error.contains("its redrive is cancelled") && world.has_seek_after_crash() =>
        {
            world.fire(PASSED_BY_SEEK);
            world.record(Event::RedriveRefused((partition.partition, *offset)));
        }
        _ => {}
    }
}

async fn run(
    world: Arc<World>,
    consumer: Consumer,
    member: Member,
    output: Option<Output>,
    folder: PathBuf,
) -> Result<(), Error> {
    if world.scenario.has(Feature::Bulk) {
        let bulk = match world.scenario.has(Feature::Windows) {
            true => Bulk::window(6, Duration::from_millis(100))
                .bytes_max(4 + member, |turn| turn.records().len()),
            false => Bulk::new(5),
        };
        let sink = Arc::new(Sink::new(&world));
        let handler =
            move |turns| handle_bulk(Arc::clone(&world), Arc::clone(&sink), member, turns);
        return bulk.run(consumer, handler).await.map(drop);
    }
    let (leases, stream) =
        (world.scenario.has(Feature::Leases), world.scenario.has(Feature::Stream));
    // A slow turn that ignores its cancellation outlasts a live seek, or a lease that cannot be renewed.
    let scenario = &world.scenario;
    let must_cancel = scenario.has(Feature::Handovers) && scenario.has(Feature::Live)
        || scenario.steps.iter().any(|it| matches!(it, Step::TroubleMs(..)));
    let handler = move |turn: &Turn| handle(Arc::clone(&world), member, turn, output.as_ref());
    if leases {
        let server = LeaseServer::bind(&folder, consumer.stream())?.lease_duration(LONG).run();
        let worker = LeaseWorker::new(folder).concurrency(4).run(move |turn| handler(&turn));
        match future::select(Box::pin(server), Box::pin(worker)).await {
            Either::Left((result, _)) => result.map(drop),
            Either::Right((result, _)) => result.map(drop),
        }
    } else if stream {
        let deliveries = consumer.stream().try_for_each_concurrent(None, |delivery| {
            // Both ways to handle a delivery.
            if member.is_multiple_of(2) && !must_cancel {
                handler(delivery.turn()).map(|result| delivery.finish(result)).left_future()
            } else {
                delivery.run(|turn| handler(&turn)).map(Ok).right_future()
            }
        });
        deliveries.await
    } else {
        consumer.run(move |turn| handler(&turn)).await.map(drop)
    }
}

/// A member that has crashed neither starts nor finishes a turn, as if its process were gone.
fn handle(
    world: Arc<World>,
    member: Member,
    turn: &Turn,
    output: Option<&Output>,
) -> impl Future<Output = Result<(), Failure>> + Send + use<> {
    let mut open = OpenTurn::begin(Arc::clone(&world), member, turn);
    let mut attempts = Vec::new();
    for (stored, output) in turn.records().iter().filter_map(|it| Some(it).zip(output)) {
        let (index, record) = outputs::attempt(&world, stored.payload(), turn.is_redriven());
        turn.emit_for(stored, output, record).expect("a valid output");
        attempts.push(index);
    }
    async move {
        let result = open.process_all().await;
        let done = open.done.len();
        if !open.end() {
            pending::<()>().await;
        }
        let state = &mut *open.world.state();
        for index in attempts.into_iter().take(done) {
            state.attempts[index].succeeded_at = Some(state.events.len());
        }
        result
    }
}

/// Like a transaction, it finishes its turns together.
async fn handle_bulk(
    world: Arc<World>,
    sink: Arc<Sink>,
    member: Member,
    turns: Vec<Turn>,
) -> Result<Vec<Result<(), Failure>>, Failure> {
    let mut open =
        Vec::from_iter(turns.iter().map(|it| OpenTurn::begin(Arc::clone(&world), member, it)));
    sink.accept(&world, turns.len()).await?;
    let results = future::join_all(open.iter_mut().map(OpenTurn::process_all)).await;
    if !open.iter_mut().all(OpenTurn::end) {
        pending::<()>().await;
    }
    Ok(results)
}

struct OpenTurn {
    world: Arc<World>,
    member: Member,
    key: Key,
    records: Vec<(Id, Version)>,
    done: Vec<Id>,
    rejected: Option<Id>,
    ended: bool,
}

impl OpenTurn {
    fn begin(world: Arc<World>, member: Member, turn: &Turn) -> Self {
        let records = turn.records().iter().map(|stored| decode(stored.payload()));
        let records: Vec<_> = records.map(|(id, _, version)| (id, version)).collect();
        let began = Event::Began { member, records: records.clone(), redriven: turn.is_redriven() };
        world.record_of(member, began);
        let due = || Timestamp::from(world.runtime.wall() - DELAY);
        if world.scenario.has(Feature::Delay) && turn.records().iter().any(|it| it.log_time > due())
        {
            world.record(Event::Failed(format!("offset {} ran before it was due", turn.offset())));
        }
        let key = decode(turn.record().payload()).1;
        Self { world, member, key, records, done: Vec::new(), rejected: None, ended: false }
    }

    async fn process_all(&mut self) -> Result<(), Failure> {
        for (done, (id, version)) in (0..).zip(std::mem::take(&mut self.records)) {
            self.process(id, version > 0).await.map_err(|failure| failure.after_first(done))?;
        }
        Ok(())
    }

    async fn process(&mut self, id: Id, is_superseded: bool) -> Result<(), Failure> {
        let handling = {
            let mut state = self.world.state();
            if state.outage_until.is_some_and(|until| self.world.runtime.now() < until) {
                return Err(Failure::unavailable("the database is down"));
            }
            let handling = state.handling.get(&id).copied().filter(|_| !is_superseded);
            if let Some(Handling::Fails(left) | Handling::Rejects(left)) =
                state.handling.get_mut(&id)
            {
                *left = left.saturating_sub(1);
            }
            handling
        };
        match handling {
            Some(Handling::TakesMs(ms)) => self.world.sleep_ms(ms).await,
            Some(Handling::Fails(1..)) if self.world.scenario.has(Feature::Postpone) => {
                self.world.fire("postpone");
                return Err(Failure::postpone(Duration::from_millis(150)));
            }
            Some(Handling::Fails(1..)) => return Err(Failure::transient("try again")),
            Some(Handling::Rejects(1..)) => {
                self.rejected = Some(id);
                return Err(Failure::permanent("rejected"));
            }
            _ => {}
        }
        self.done.push(id);
        Ok(())
    }

    fn end(&mut self) -> bool {
        self.ended = true;
        let Self { member, key, rejected, .. } = *self;
        let done = std::mem::take(&mut self.done);
        self.world.record_of(member, Event::Ended { key, done, rejected })
    }
}

impl Drop for OpenTurn {
    fn drop(&mut self) {
        if !self.ended {
            // No record of a cancelled turn counts as done.
            self.done.clear();
            self.rejected = None;
            self.end();
        }
    }
}

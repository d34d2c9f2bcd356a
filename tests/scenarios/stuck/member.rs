//! Opens the logs, and configures and controls one consumer.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::RemoteHandle;
use procession::backend::Runtime;
use procession::offsets::SubscriptionOffsets;
use procession::{
    Budget, CircuitBreaker, ConsumerBuilder, Error, FileLog, Handle, Log, Policy, Retry, Summary,
    TenantLimits, Warning,
};
use procession_memory::MemoryLog;
use procession_sim::Machine;
use procession_testkit::CountAttempts;
use procession_testkit::hooked::{Call, Hooked};

use super::case::{
    BUDGET_BYTES, Case, Condition, GIVE_UP_AFTER, OnFailure, SHARED_INTERVAL, Setting, Step,
    TURN_TIMEOUT, TenantFunction,
};
use super::world::World;
use crate::history::Fault;
use crate::support::SimulatedProcess;

const SUBSCRIPTION: &str = "webhooks";
/// About what fits into Kafka's commit metadata.
const KAFKA_PROGRESS_BYTES: usize = 3_000;
/// With this many stuck keys, each read and commit takes `LARGE_CALL`. Keys share the calls that they wait for, so with
/// instant calls each key would get its own, and one case would take hours.
const LARGE_KEYS: usize = 20_000;
const LARGE_CALL: Duration = Duration::from_millis(5);
/// The same holds for records that exceed the byte budget. A read takes this long then, and has up to 2 MiB.
const RELOAD_CALL: Duration = Duration::from_millis(1);

pub(super) struct Logs {
    pub(super) source: Arc<dyn Log>,
    /// The source, if it is a file log.
    pub(super) file: Option<FileLog>,
    pub(super) parked: MemoryLog,
    pub(super) offsets: SubscriptionOffsets,
    overflow: MemoryLog,
    subscribe: Box<dyn Fn() -> ConsumerBuilder + Send + Sync>,
}

impl Logs {
    pub(super) fn in_memory(case: &Case, runtime: &Arc<dyn Runtime>) -> Self {
        let open = |partitions| {
            let runtime = Arc::clone(runtime);
            // These logs have no retention, and count a payload in full although all share one buffer.
            let builder = MemoryLog::builder().partitions(partitions).capacity_bytes(64 << 30);
            builder.clock(move || runtime.wall()).build().expect("at least one partition")
        };
        let source = open(case.partitions);
        let (log, runtime, is_large) =
            (source.clone(), Arc::clone(runtime), case.stuck_keys() >= LARGE_KEYS);
        let exceeds_bytes = (case.records() * case.record_bytes) as u64 > BUDGET_BYTES;
        let read = if exceeds_bytes { RELOAD_CALL } else { LARGE_CALL };
        // `Hooked` forwards no barriers. These cases have few keys.
        let resizes = case.steps.iter().any(|step| matches!(step, Step::Resize(_)));
        let subscribe = move || {
            if resizes || !is_large && !exceeds_bytes {
                return log.subscribe(SUBSCRIPTION);
            }
            let store = Hooked::new(log.store()).delay(Call::Commit, &runtime, LARGE_CALL);
            let slow = Hooked::new(log.clone()).delay(Call::Read, &runtime, read);
            ConsumerBuilder::new(SUBSCRIPTION, slow, store).membership(log.membership())
        };
        Self {
            source: Arc::new(source.clone()),
            file: None,
            offsets: source.offsets(SUBSCRIPTION),
            parked: open(2),
            overflow: open(2),
            subscribe: Box::new(subscribe),
        }
    }

    pub(super) fn on_disk(case: &Case, machine: &mut Machine) -> Self {
        let mut options = FileLog::open("/source").partitions(case.partitions);
        options =
            options.progress_bytes(256 << 10).segment_bytes(8 << 10).record_bytes_max(1 << 10);
        if case.has(Setting::Retention) {
            options = options.retain_bytes(8 << 10);
        }
        let source = machine.open(options).expect("valid options");
        Self {
            source: Arc::new(source.clone()),
            file: Some(source.clone()),
            offsets: source.offsets(SUBSCRIPTION),
            subscribe: Box::new(move || source.subscribe(SUBSCRIPTION)),
            ..Self::in_memory(case, &machine.runtime())
        }
    }
}

/// A consumer that runs. Dropping this drops its future.
pub(super) struct Member {
    pub(super) handle: Handle,
    pub(super) ended: RemoteHandle<Result<Summary, Error>>,
    pub(super) started_at: Duration,
    function: TenantFunction,
}

impl Member {
    pub(super) fn start(
        world: &Arc<World>,
        logs: &Logs,
        function: TenantFunction,
    ) -> Result<Self, Error> {
        let consumer = with_tenants(configure(world, logs), &world.case, function).build()?;
        let (handle, owned) = (consumer.handle(), Arc::clone(world));
        let (number, is_stuck) = {
            let mut state = world.state();
            state.member += 1;
            state.waits.member_started();
            state.pacing.member_started();
            state.given_up.clear();
            (state.member, state.stuck.is_some())
        };
        let run = consumer.run(move |turn| Arc::clone(&owned).handle(number, turn));
        let (task, ended) = Box::pin(run).remote_handle();
        let member = Self { handle, ended, started_at: world.elapsed(), function };
        if is_stuck {
            member.restrict(world, true)?;
        }
        world.runtime.spawn(Box::pin(task));
        Ok(member)
    }

    /// Sets or lifts the pauses and rate limits of the stuck keys.
    pub(super) fn restrict(&self, world: &World, is_on: bool) -> Result<(), Error> {
        let (handle, has_tenants) = (&self.handle, self.function != TenantFunction::Removed);
        for (index, key) in world.keys.iter().enumerate() {
            let tenant = || label(self.function, &format!("t{}", key.tenant));
            match key.condition {
                Condition::TenantPaused if has_tenants && is_on => {
                    _ = handle.pause_tenant(tenant())?;
                }
                Condition::TenantPaused if has_tenants => _ = handle.resume_tenant(tenant())?,
                Condition::Paused | Condition::TenantPaused if is_on => {
                    handle.pause_group(key.name(index));
                }
                Condition::Paused | Condition::TenantPaused => {
                    _ = handle.resume_group(key.name(index));
                }
                Condition::Throttled if has_tenants => {
                    let limits = TenantLimits::new();
                    let limits = if is_on { limits.turns_per_second(1) } else { limits };
                    handle.set_tenant_limits_of(tenant(), limits)?;
                }
                Condition::SharedRate => {
                    let limits = TenantLimits::new();
                    let limits = if is_on {
                        limits.turns_per(1, SHARED_INTERVAL).shared(true)
                    } else {
                        limits
                    };
                    handle.set_tenant_limits_of(tenant(), limits)?;
                }
                _ => {}
            }
        }
        Ok(())
    }
}

fn configure(world: &Arc<World>, logs: &Logs) -> ConsumerBuilder {
    let (case, warned) = (&world.case, Arc::clone(world));
    let mut builder = (logs.subscribe)()
        .count_attempts()
        .runtime(SimulatedProcess::on(Arc::clone(&world.runtime)))
        .workers(2)
        .seed(case.seed)
        .budget(Budget::new(case.budget, BUDGET_BYTES))
        .batch(case.batch, Duration::ZERO)
        .concurrency(case.concurrency)
        .on_warning(move |warning| note(&warned, warning))
        .on_exhausted(match case.policy {
            OnFailure::Stop => Policy::Stop,
            OnFailure::Block => Policy::Block,
            OnFailure::Park => Policy::park(logs.parked.clone()),
        });
    for setting in &case.settings {
        builder = match setting {
            Setting::Breaker if case.has(Setting::GiveUp) => {
                builder.circuit_breaker(CircuitBreaker::default().give_up_after(GIVE_UP_AFTER))
            }
            Setting::Breaker => builder.circuit_breaker(CircuitBreaker::default()),
            Setting::ParkWhenFull => builder.park_when_full(logs.parked.clone()),
            Setting::KafkaLimit => builder.progress_bytes_max(KAFKA_PROGRESS_BYTES),
            Setting::Overflow => builder.progress_overflow(logs.overflow.clone()),
            Setting::TurnTimeout => builder.turn_timeout(TURN_TIMEOUT),
            Setting::UnlimitedRetries => builder.retry(Retry::unlimited()),
            Setting::Tenants
            | Setting::GiveUp
            | Setting::FileLog
            | Setting::Retention
            | Setting::NoExcuses => builder,
        };
    }
    builder
}

fn with_tenants(
    builder: ConsumerBuilder,
    case: &Case,
    function: TenantFunction,
) -> ConsumerBuilder {
    let name = match function {
        TenantFunction::Removed => return builder,
        TenantFunction::Renamed => "prefix, second version",
        TenantFunction::Original | TenantFunction::Changed => "prefix",
    };
    let builder = builder
        .tenant(name, move |key| Some(label(function, key.as_str()?.split_once('/')?.0).into()));
    match case.tenant_concurrency {
        Some(turns) => builder.tenant_limits(TenantLimits::new().concurrency(turns)),
        None => builder,
    }
}

/// The tenant of the keys with this prefix.
fn label(function: TenantFunction, prefix: &str) -> String {
    if function == TenantFunction::Changed { prefix.to_uppercase() } else { prefix.to_owned() }
}

fn note(world: &World, warning: &Warning) {
    let mut state = world.state();
    state.fired.extend(feature_of(warning));
    if let Warning::CircuitOpened { tenant: Some(tenant), .. } = warning {
        let number = tenant.to_string()[1..].parse().expect("a letter and a number");
        state.waits.reported_down(number);
    }
    if let Warning::Failed { group: Some(group), error, .. } = warning
        && error.contains("give_up_after")
    {
        let name = group.to_string();
        let index: usize =
            name.rsplit('/').next().and_then(|it| it.parse().ok()).expect("a number");
        state.fired.insert("given up");
        state.given_up.insert(index);
        if !state.waits.give_up(index, world.keys[index].tenant, world.elapsed())
            && state.stuck.is_some()
        {
            state.fault.get_or_insert_with(|| Fault::new("given up without an outage", name));
        }
    }
}

const fn feature_of(warning: &Warning) -> Option<&'static str> {
    Some(match warning {
        Warning::CircuitOpened { tenant: Some(_), .. } => "tenant breaker",
        Warning::CircuitOpened { .. } => "breaker",
        Warning::TenantIsolated { .. } => "tenant isolation",
        Warning::GroupIsolated { .. } => "isolation",
        Warning::GroupParked { .. } => "park when full",
        Warning::IsolationDiscarded { .. } => "discarded cursors",
        _ => return None,
    })
}

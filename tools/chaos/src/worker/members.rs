//! Members of four subscriptions that come and go: some leave in order, some are dropped where they
//! stand.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use fastrand::Rng;
use futures::channel::oneshot;
use futures::executor::block_on;
use futures::future::{Either, select};
use futures::{FutureExt, StreamExt};
use procession_core::{
    BoxError, BoxFuture, Budget, ConsumerBuilder, Deliveries, Delivery, Error, ErrorKind, Handle,
    Letters, Retry, TenantLimits, Turn,
};
use procession_tokio::Tokio;

use super::handle::Handler;
use super::letters::PolicyPlan;
use super::plant::{self, Plant};
use super::{World, fail, lag, redrive_all};

/// A subscription, and how its members consume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Handlers,
    Streams,
    Batches,
    Blocking,
}

impl Kind {
    pub(crate) const ALL: [Self; 4] =
        [Self::Handlers, Self::Streams, Self::Batches, Self::Blocking];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Handlers => plant::SUBSCRIPTION,
            Self::Streams => "streams",
            Self::Batches => "batches",
            Self::Blocking => "blocking",
        }
    }

    /// Adds the settings that all members of such a subscription share.
    pub(crate) fn configure(self, builder: ConsumerBuilder) -> ConsumerBuilder {
        match self {
            Self::Handlers => builder,
            // The tenant of the cold groups lags at its limit, so that it is isolated.
            Self::Streams => builder
                .tenant("prefix", |key| Some(key.as_str()?.split_once('-')?.0.into()))
                .tenant_limits_of("cold", TenantLimits::new().concurrency(3)),
            Self::Batches => builder
                .batch(16, Duration::from_millis(2))
                .filter(|record| record.payload().is_none_or(|it| it.len() % 8 > 0)),
            Self::Blocking => builder.keep_newest(),
        }
    }
}

/// A member that runs, on a thread of its own.
struct Running {
    handle: Handle,
    /// Once this is gone, the run is dropped where it stands.
    alive: Option<oneshot::Sender<()>>,
    thread: JoinHandle<()>,
}

/// Keeps two to four members of a subscription until the life ends, and sees them out.
pub(crate) fn keep(world: &Arc<World>, kind: Kind) {
    let mut random = Rng::with_seed(world.life.seed ^ (kind as u64 + 1) << 40);
    let (mut members, mut leaving) = (Vec::<Running>::new(), Vec::new());
    loop {
        members.retain(|member| !member.thread.is_finished());
        let wanted = random.usize(2..=4);
        while members.len() < wanted {
            members.push(start(world, kind, &mut random));
        }
        if world.wait(Duration::from_millis(random.u64(50..600))) {
            break;
        }
        let mut leaver = members.swap_remove(random.usize(..members.len()));
        if random.u8(..4) == 0 {
            // Like a crash of the member, in a process that lives on.
            leaver.alive = None;
        } else {
            leaver.handle.request_shutdown();
        }
        leaving.retain(|leaver: &Running| !leaver.thread.is_finished());
        leaving.push(leaver);
    }
    for member in &members {
        member.handle.request_shutdown();
    }
    members.into_iter().chain(leaving).for_each(Running::join);
}

/// Handles everything there is, with two members of each subscription, and redrives what failed
/// permanently before: its handlers are fixed.
pub(crate) fn drain(world: &Arc<World>) -> Result<(), BoxError> {
    let mut random = Rng::with_seed(world.life.seed);
    let letters = Letters::new(world.letters.clone());
    while block_on(redrive_all(&letters))? > 0 || lag(world) > 0 {
        let members: Vec<Running> = Kind::ALL
            .into_iter()
            .flat_map(|kind| [kind, kind])
            .map(|kind| start(world, kind, &mut random))
            .collect();
        members.into_iter().for_each(Running::join);
    }
    Ok(())
}

impl Running {
    fn join(self) {
        if self.thread.join().is_err() {
            fail("a member panicked");
        }
    }
}

fn start(world: &Arc<World>, kind: Kind, random: &mut Rng) -> Running {
    static COUNT: AtomicU64 = AtomicU64::new(0);
    let count = COUNT.fetch_add(1, Ordering::Relaxed);
    let name = format!("life{}-{}-{count}", world.life.number, kind.name());
    let member = world.recorder.member(name);
    let leaves_effects = (world.life.plant == Some(Plant::Reordered) && kind == Kind::Handlers)
        .then(|| world.tokio.handle().clone());
    let policy = PolicyPlan::of(world.life.number, kind, world.life.plant == Some(Plant::Lost));
    // One member in four is quick, so that the group also catches up and rejoins.
    let lags = !world.life.calm && random.u8(..4) > 0;
    let handler = Handler {
        sink: Arc::new(member.clone()),
        subscription: kind.name().to_owned(),
        random: Mutex::new(Rng::with_seed(random.u64(..))),
        slow: Duration::from_millis(1),
        lagging: Duration::from_millis(if lags { 30 } else { 0 }),
        bad: if world.life.calm { 0 } else { policy.share() },
        records_blocks: None,
        leaves_effects,
    };
    let builder = world.log.subscribe(kind.name()).observer(member);
    let builder = settings(world, kind, builder, random);
    let builder = match (world.life.plant, kind) {
        (Some(Plant::Overlap), Kind::Handlers) => {
            plant::without_order(builder, world.letters.clone())
        }
        _ => policy.set(builder, world.letters.clone()),
    };
    let (handle, run) = match run(kind, builder, Arc::new(handler)) {
        Ok(made) => made,
        Err(error) => fail(format_args!("a consumer: {error}")),
    };
    let (alive, gone) = oneshot::channel::<()>();
    let thread = thread::spawn(move || {
        // The plan has permanent failures; nothing else ends a run.
        match block_on(select(run, gone)) {
            Either::Left((Err(error), _)) if error.kind() != ErrorKind::Exhausted => {
                fail(format_args!("a run of \"{}\": {error}", kind.name()))
            }
            _ => {}
        }
    });
    Running { handle, alive: Some(alive), thread }
}

fn settings(
    world: &World,
    kind: Kind,
    builder: ConsumerBuilder,
    random: &mut Rng,
) -> ConsumerBuilder {
    let ms = Duration::from_millis;
    let retry = Retry::exponential().initial(ms(2)).max(ms(50)).attempts(16);
    let mut builder = builder
        .concurrency(32)
        .retry(retry)
        .circuit_breaker(None)
        .commit_every(ms([2, 20, 100][random.usize(..3)]))
        // Some turns are slower than the shorter one: they are dropped at their await points.
        .drain_within(ms([40, 5000][random.usize(..2)]))
        .seed(random.u64(..));
    let has_own_executor = world.life.plant == Some(Plant::Overlap) && kind == Kind::Handlers;
    if random.u8(..4) > 0 && !has_own_executor {
        // The lagging group fills this within a fraction of a second.
        builder = builder.budget(Budget::new(random.u64(24..96), 1 << 20));
    }
    builder = kind.configure(builder);
    if random.bool() {
        builder = builder.runtime(Tokio::from(world.tokio.handle().clone())).workers(2);
    }
    if world.life.calm {
        builder = builder.until_end();
    }
    builder
}

pub(crate) type Run = BoxFuture<'static, Result<(), Error>>;

pub(crate) fn run(
    kind: Kind,
    builder: ConsumerBuilder,
    handler: Arc<Handler>,
) -> Result<(Handle, Run), Error> {
    let consumer = builder.build()?;
    let handle = consumer.handle();
    let run: Run = match kind {
        Kind::Handlers | Kind::Batches => {
            let handler = move |turn: Turn| {
                let handler = Arc::clone(&handler);
                async move { handler.handle(turn).await }
            };
            Box::pin(consumer.run(handler).map(|ended| ended.map(drop)))
        }
        Kind::Blocking => {
            let handler = move |turn: Turn| handler.handle_blocking(&turn);
            Box::pin(consumer.run_blocking(2, handler).map(|ended| ended.map(drop)))
        }
        Kind::Streams => Box::pin(pull(consumer.stream(), handler)),
    };
    Ok((handle, run))
}

/// A loop of its own over the stream, with verdicts by hand.
async fn pull(deliveries: Deliveries, handler: Arc<Handler>) -> Result<(), Error> {
    let failed = Mutex::new(None);
    deliveries
        .for_each_concurrent(32, |delivery| {
            let (handler, failed) = (&handler, &failed);
            async move {
                if let Err(error) = async { verdict(delivery?, handler).await }.await {
                    *failed.lock().unwrap_or_else(PoisonError::into_inner) = Some(error);
                }
            }
        })
        .await;
    failed.into_inner().unwrap_or_else(PoisonError::into_inner).map_or(Ok(()), Err)
}

async fn verdict(delivery: Delivery, handler: &Handler) -> Result<(), Error> {
    if handler.now_and_then(100) {
        // Without a verdict: it comes again.
        drop(delivery);
        return Ok(());
    }
    // A panic here would be the loop's own: it is one of those a stream gives back.
    let handled = std::panic::AssertUnwindSafe(handler.handle(delivery.turn().clone()));
    let result = match handled.catch_unwind().await {
        Ok(result) => delivery.finish(result),
        Err(_) => delivery.retry("planned to panic"),
    };
    match result {
        // Too late: its partition or its stream is gone. It runs again, here or elsewhere.
        Err(error) if matches!(error.kind(), ErrorKind::Fenced | ErrorKind::Closed) => Ok(()),
        result => result,
    }
}

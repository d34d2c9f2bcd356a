//! One life: a process that is one member of a subscription, or a producer.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use fastrand::Rng;
use futures::executor::block_on;
use procession_core::{BoxError, Budget, ErrorKind, Producer, Record, Retry, Warning};
use procession_kafka::{KafkaLog, KafkaOptions};
use procession_ordercheck::{Event, Recorder};

use super::workload::{HEARTBEAT, Participant, Role, SESSION, Topic, letters_of, overflow_of};
use crate::clock;
use crate::merge::member_name;
use crate::sink::Client;
use crate::worker::{
    Ending, Handler, Kind, LAGGING, PolicyPlan, fail, get_ready, run, say, without_order,
};

/// Bugs that a run is to find, each in the subscription "handlers".
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Plant {
    /// Somebody moves its progress to the end of the topic.
    Lost,
    /// Its sink is not told of claims, and refuses nobody.
    Unfenced,
    /// It keeps no order.
    Overlap,
}

/// What a life needs to know.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Life {
    #[arg(long)]
    brokers: String,
    /// What the names of its topics and subscriptions begin with.
    #[arg(long)]
    run: String,
    /// What it is.
    #[arg(long)]
    participant: String,
    #[arg(long)]
    sink: SocketAddr,
    #[arg(long)]
    history: PathBuf,
    #[arg(long)]
    number: u64,
    #[arg(long)]
    seed: u64,
    /// Its handlers return no permanent failures.
    #[arg(long)]
    calm: bool,
    #[arg(long)]
    plant: Option<Plant>,
}

/// The broker may be away when a life begins.
const CONNECT_WITHIN: Duration = Duration::from_secs(50);

/// Lives until it is asked to end.
pub(crate) fn live(life: &Life) -> Result<(), BoxError> {
    let ending = get_ready()?;
    let recorder = Recorder::append_to(&life.history)?.unbuffered().by_clock(clock::now);
    say("opening");
    match Participant::named(&life.participant) {
        Some(Participant::Member(role)) => consume(life, role, &recorder, &ending)?,
        Some(Participant::Producer(topic)) => produce(life, topic, &recorder, &ending),
        None => fail(format_args!("no participant has the name \"{}\"", life.participant)),
    }
    recorder.flush()?;
    say("ended");
    Ok(())
}

fn consume(
    life: &Life,
    role: &'static Role,
    recorder: &Recorder,
    ending: &Arc<Ending>,
) -> Result<(), BoxError> {
    let topic = role.topic.of(&life.run);
    let log = connect(life, &topic, |options| {
        options.protocol(role.protocol).progress_bytes_max(role.metadata_max)
    });
    let letters = connect(life, &letters_of(&life.run), |options| options);
    let policy = PolicyPlan::of(life.number, role.kind, life.plant == Some(Plant::Lost));
    let mut random = Rng::with_seed(life.seed);
    let subscription = role.group(&life.run);
    let sink = Client::connect(life.sink, life.number)?;
    // One member in four is quick, so that the group also catches up and rejoins.
    let lags = role.isolates() && !life.calm && random.u8(..4) > 0;
    let member = recorder.member(member_name(life.number));
    let has_short_drain = random.bool();
    let handler = Handler {
        sink: Arc::new(sink.clone()),
        subscription: subscription.clone(),
        random: Mutex::new(random.fork()),
        // So that there is a turn to outlive the claim wherever a member is stopped.
        slow: Duration::from_millis(25),
        lagging: Duration::from_millis(if lags { 120 } else { 0 }),
        // There are fewer turns.
        bad: if life.calm { 0 } else { 3 * policy.share() },
        records_blocks: has_short_drain.then(|| member.clone()),
        leaves_effects: None,
    };
    let ms = Duration::from_millis;
    let mut builder = log
        .subscribe(subscription)
        .circuit_breaker(None)
        .observer(member)
        .concurrency(32)
        // A zombie whose effects are refused tries until it knows what it is.
        .retry(Retry::exponential().initial(ms(2)).max(ms(50)).attempts(u32::MAX))
        .commit_every(ms([20, 100, 250][random.usize(..3)]))
        // Some turns are slower than the shorter one: they are dropped at their await points.
        .drain_within(ms(if has_short_drain { 40 } else { 5000 }))
        .out_of_range(role.out_of_range)
        .seed(random.u64(..));
    let plant = life.plant.filter(|_| role.kind == Kind::Handlers);
    // That fault replaces the executor, which has its own budget.
    if role.isolates() && !matches!(plant, Some(Plant::Overlap)) {
        builder = builder.budget(Budget::new(random.u64(24..96), 1 << 20));
    }
    builder = role.kind.configure(builder);
    if role.kind == Kind::Streams {
        let overflow = connect(life, &overflow_of(&life.run), |options| options);
        builder = builder.progress_bytes_max(256).progress_overflow(overflow);
    }
    if role.topic == Topic::Trimmed {
        builder = builder.on_warning(record_discards(recorder.clone(), role.group(&life.run)));
    }
    if !matches!(plant, Some(Plant::Unfenced)) {
        builder = builder.fence(sink);
    }
    builder = match (plant, role.kind) {
        (Some(Plant::Overlap), _) => without_order(builder, letters),
        // As in `PolicyPlan::of`, the planted commit must pass no parked record.
        (Some(Plant::Lost), _) => policy.set(builder, letters),
        (_, Kind::Handlers) => policy.set(builder.park_when_full(letters.clone()), letters),
        _ => policy.set(builder, letters),
    };
    let (handle, run) = run(role.kind, builder, Arc::new(handler))?;
    say("open");
    let asked = Arc::clone(ending);
    thread::spawn(move || {
        while !asked.wait(Duration::from_secs(3600)) {}
        handle.request_shutdown();
    });
    match block_on(run) {
        Ok(()) => Ok(()),
        // Permanent failures are part of the plan.
        Err(error) if error.kind() == ErrorKind::Exhausted => Ok(()),
        // It had little time for its last commit and its good-bye, and the group was busy: what it did
        // not commit runs again.
        Err(error) if error.is_retryable() && ending.is_asked() => Ok(()),
        Err(error) => fail(format_args!("a run of \"{}\": {error:?}", role.name)),
    }
}

/// A claim discards the cursors of tenants if retention has deleted some of the records that prove them. That moves
/// the progress back on purpose. A discard for any other reason stays an anomaly.
fn record_discards(recorder: Recorder, sub: String) -> impl Fn(&Warning) {
    move |warning| {
        if let Warning::IsolationDiscarded { partition, next, why, .. } = warning
            && why.starts_with("retention has removed records")
        {
            let (partition, offset) = (partition.partition.get().into(), next.get().cast_signed());
            recorder.write(&Event::Reset { sub: sub.clone(), partition, offset });
        }
    }
}

/// Groups that have a third of all records.
const HOT: u64 = 8;
/// Groups that share the rest.
const COLD: u64 = 5_000;

fn produce(life: &Life, topic: Topic, recorder: &Recorder, ending: &Ending) {
    let mut random = Rng::with_seed(life.seed);
    let log = connect(life, &topic.of(&life.run), |options| options);
    // Where records vanish before they are read, only who has read one can tell of it.
    let producer = match topic {
        Topic::Compacted => log.producer(),
        _ => Producer::builder(log).observer(recorder.clone()).build(),
    };
    say("open");
    while !ending.is_asked() {
        let began = Instant::now();
        let records = random.u64(1..=24);
        let sends: Vec<_> =
            (0..records).map(|_| producer.send(record(topic, &mut random))).collect();
        for sending in sends {
            let Err(error) = block_on(sending) else { continue };
            let (_, error) = error.into_parts();
            // In an outage it may come back, or nobody knows.
            if !error.is_retryable() && error.kind() != ErrorKind::Unknown {
                fail(format_args!("a send: {error}"));
            }
        }
        let share = Duration::from_secs_f64(records as f64 / topic.rate());
        ending.wait(share.saturating_sub(began.elapsed()));
    }
}

fn record(topic: Topic, random: &mut Rng) -> Record {
    let group = match random.u8(..3) {
        _ if topic != Topic::Compacted && random.u8(..6) == 0 => LAGGING.to_owned(),
        0 => format!("hot-{}", random.u64(..HOT)),
        _ if topic == Topic::Compacted => format!("warm-{}", random.u64(..40)),
        _ => format!("cold-{}", random.u64(..COLD)),
    };
    let size = if random.u8(..50) == 0 { random.usize(..8000) } else { random.usize(..400) };
    let payload: Vec<u8> = std::iter::repeat_with(|| random.u8(..)).take(size).collect();
    Record::new(group, payload)
}

fn connect(life: &Life, topic: &str, set: impl Fn(KafkaOptions) -> KafkaOptions) -> KafkaLog {
    let until = Instant::now() + CONNECT_WITHIN;
    let options = options(&life.brokers, topic);
    loop {
        match set(options.clone()).connect_blocking() {
            Ok(log) => return log,
            Err(error) if error.is_retryable() && Instant::now() < until => {
                thread::sleep(Duration::from_millis(50));
            }
            Err(error) => fail(error),
        }
    }
}

/// As quick as a broker for tests allows.
pub(super) fn options(brokers: &str, topic: &str) -> KafkaOptions {
    KafkaLog::connect(brokers, topic)
        // The operator's transactions have another one.
        .set("partitioner", "murmur2_random")
        .set("session.timeout.ms", SESSION.as_millis().to_string())
        .set("heartbeat.interval.ms", HEARTBEAT.as_millis().to_string())
        .set("max.poll.interval.ms", "6000")
        .set("topic.metadata.refresh.interval.ms", "1000")
        .set("reconnect.backoff.max.ms", "500")
}

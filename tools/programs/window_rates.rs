//! Measures `Bulk::window` beside a bare rdkafka loop with the same count and time, and prints one line for each.
//! `benches/METHODS.md` describes the cases `kafka-window-*`, which run it.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant, SystemTime};

use clap::Parser;
use futures::executor::block_on;
use procession::{AnyLog, BoxError, Bulk, Tokio, Turn};
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, TopicReplication};
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use rdkafka::{ClientConfig, Message};

const PARTITIONS: i32 = 4;
const PAYLOAD_BYTES: usize = 100;
const WRITE: Duration = Duration::from_millis(100);
/// Live traffic is measured after this many windows, so that the ramp is over.
const WARM_UP_WINDOWS: u32 = 5;
const POLL: Duration = Duration::from_millis(10);
const WAIT_MAX: Duration = Duration::from_secs(300);
const CONTENDERS: [(&str, Consume); 2] = [("procession", window), ("rdkafka-loop", bare_loop)];

/// Passes the topic's records to the sink, until that is closed.
type Consume = fn(&Args, &str, &Arc<Sink>) -> Result<(), BoxError>;

#[derive(Parser)]
struct Args {
    #[arg(long)]
    brokers: String,
    #[arg(long)]
    keys: usize,
    #[arg(long, default_value_t = 1000)]
    records: usize,
    #[arg(long, default_value_t = 2000)]
    window_ms: u64,
    /// The rate of the live traffic
    #[arg(long, default_value_t = 200)]
    per_s: u32,
    /// How long the live traffic is measured
    #[arg(long, default_value_t = 10)]
    windows: u32,
    /// The records of the backlog, whose second half is measured
    #[arg(long, default_value_t = 100_000)]
    backlog: usize,
}

fn main() -> Result<(), BoxError> {
    let args: &Args = Box::leak(Box::new(Args::parse()));
    let live = measure_live(args)?;
    let topic = Topic::create(args)?;
    for number in 0..args.backlog {
        topic.send(number % args.keys)?;
    }
    topic.producer.flush(WAIT_MAX)?;
    for ((name, consume), figures) in CONTENDERS.into_iter().zip(live) {
        let calls = Running::start(args, &topic, consume).finish(args.backlog)?;
        println!("contender={name} {figures} records_per_s={:.0}", rate_of_second_half(&calls));
    }
    Ok(())
}

/// The contenders read the same topic at the same time.
fn measure_live(args: &'static Args) -> Result<Vec<String>, BoxError> {
    let topic = Topic::create(args)?;
    let contenders = CONTENDERS.map(|(_, consume)| Running::start(args, &topic, consume));
    topic.send(0)?;
    for contender in &contenders {
        contender.wait_for(1)?;
    }
    let window = Duration::from_millis(args.window_ms);
    let measured_from = now() + window * WARM_UP_WINDOWS;
    let begun = Instant::now();
    let mut sent = 1;
    while begun.elapsed() < window * (WARM_UP_WINDOWS + args.windows) {
        topic.send(sent as usize % args.keys)?;
        thread::sleep((Duration::from_secs(1) * sent / args.per_s).saturating_sub(begun.elapsed()));
        sent += 1;
    }
    let figures = contenders.into_iter().map(|contender| {
        let mut calls = contender.finish(sent as usize)?;
        calls.retain(|call| call.first_sent >= measured_from);
        let delay = calls.iter().map(|call| call.ended.saturating_sub(call.first_sent)).max();
        Ok(format!("calls={} delay_max_ms={}", calls.len(), delay.unwrap_or_default().as_millis()))
    });
    figures.collect()
}

#[expect(clippy::cast_precision_loss, reason = "the counts are small")]
fn rate_of_second_half(calls: &[Call]) -> f64 {
    let total: usize = calls.iter().map(|call| call.records).sum();
    let mut left = total;
    for call in calls {
        left -= call.records;
        if left <= total / 2 {
            let time = calls[calls.len() - 1].ended.saturating_sub(call.ended);
            return left as f64 / time.as_secs_f64();
        }
    }
    0.0
}

#[tokio::main(flavor = "current_thread")]
async fn window(args: &Args, topic: &str, sink: &Arc<Sink>) -> Result<(), BoxError> {
    let log = AnyLog::open(format!("kafka://{}/{topic}", args.brokers)).await?;
    let builder = log.subscribe_for_production(topic).await?.runtime(Tokio::current());
    let consumer = builder.on_warning(|warning| eprintln!("warning: {warning}")).build()?;
    let handle = consumer.handle();
    let watched = Arc::clone(sink);
    tokio::spawn(async move {
        while !watched.state().is_closed {
            tokio::time::sleep(POLL).await;
        }
        handle.request_shutdown();
    });
    let sink = Arc::clone(sink);
    let write = move |turns: Vec<Turn>| {
        let sink = Arc::clone(&sink);
        async move {
            tokio::time::sleep(WRITE).await;
            sink.add(turns.iter().flat_map(Turn::records).map(|record| record.payload()))
        }
    };
    Bulk::window(args.records, Duration::from_millis(args.window_ms)).run(consumer, write).await?;
    Ok(())
}

fn bare_loop(args: &Args, topic: &str, sink: &Arc<Sink>) -> Result<(), BoxError> {
    let consumer: BaseConsumer = client(args)
        .set("group.id", format!("{topic}-loop"))
        .set("enable.auto.commit", "false")
        .set("auto.offset.reset", "earliest")
        .create()?;
    consumer.subscribe(&[topic])?;
    let mut buffer = Vec::new();
    let mut deadline = Instant::now();
    while !sink.state().is_closed {
        if let Some(message) = consumer.poll(POLL) {
            if buffer.is_empty() {
                deadline = Instant::now() + Duration::from_millis(args.window_ms);
            }
            buffer.push(message?.payload().unwrap_or_default().to_vec());
        }
        if buffer.len() >= args.records || !buffer.is_empty() && Instant::now() >= deadline {
            thread::sleep(WRITE);
            sink.add(buffer.iter().map(Vec::as_slice))?;
            buffer.clear();
            consumer.commit_consumer_state(CommitMode::Async)?;
        }
    }
    Ok(())
}

/// A contender on its own thread.
struct Running {
    sink: Arc<Sink>,
    thread: JoinHandle<Result<(), BoxError>>,
}

impl Running {
    fn start(args: &'static Args, topic: &Topic, consume: Consume) -> Self {
        let sink = Arc::new(Sink::default());
        let name = topic.name.clone();
        let shared = Arc::clone(&sink);
        Self { sink, thread: thread::spawn(move || consume(args, &name, &shared)) }
    }

    /// Also returns if the contender has failed.
    fn wait_for(&self, records: usize) -> Result<(), BoxError> {
        let begun = Instant::now();
        while self.sink.state().records < records && !self.thread.is_finished() {
            if begun.elapsed() > WAIT_MAX {
                return Err(format!("{records} records were not written in {WAIT_MAX:?}").into());
            }
            thread::sleep(POLL);
        }
        Ok(())
    }

    fn finish(self, records: usize) -> Result<Vec<Call>, BoxError> {
        self.wait_for(records)?;
        self.sink.state().is_closed = true;
        self.thread.join().map_err(|_| "a contender panicked")??;
        let state = std::mem::take(&mut *self.sink.state());
        if state.records != records {
            return Err(format!("{} records were written, of {records}", state.records).into());
        }
        Ok(state.calls)
    }
}

#[derive(Default)]
struct Sink(Mutex<Written>);

#[derive(Default)]
struct Written {
    calls: Vec<Call>,
    records: usize,
    is_closed: bool,
}

/// Times count from the Unix epoch.
struct Call {
    records: usize,
    first_sent: Duration,
    ended: Duration,
}

impl Sink {
    fn add<'a>(&self, payloads: impl Iterator<Item = &'a [u8]>) -> Result<(), BoxError> {
        let mut call = Call { records: 0, first_sent: Duration::MAX, ended: now() };
        for payload in payloads {
            let sent = u64::from_be_bytes(*payload.first_chunk().ok_or("a payload has no time")?);
            call.first_sent = call.first_sent.min(Duration::from_micros(sent));
            call.records += 1;
        }
        let mut state = self.state();
        state.records += call.records;
        state.calls.push(call);
        Ok(())
    }

    fn state(&self) -> MutexGuard<'_, Written> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct Topic {
    name: String,
    producer: BaseProducer,
}

impl Topic {
    fn create(args: &Args) -> Result<Self, BoxError> {
        let name = format!("window-{}", now().as_micros());
        let admin: AdminClient<_> = client(args).create()?;
        let topic = NewTopic::new(&name, PARTITIONS, TopicReplication::Fixed(1));
        for result in block_on(admin.create_topics([&topic], &AdminOptions::new()))? {
            result.map_err(|(name, code)| format!("cannot create the topic {name}: {code}"))?;
        }
        let producer = client(args)
            .set("enable.idempotence", "true")
            .set("partitioner", "murmur2")
            .set("queue.buffering.max.messages", "0")
            .create()?;
        Ok(Self { name, producer })
    }

    fn send(&self, key: usize) -> Result<(), BoxError> {
        let mut payload = [0; PAYLOAD_BYTES];
        payload[..8].copy_from_slice(&u64::try_from(now().as_micros())?.to_be_bytes());
        let key = key.to_string();
        let record = BaseRecord::to(&self.name).key(&key).payload(&payload);
        self.producer.send(record).map_err(|(error, _)| error)?;
        self.producer.poll(Duration::ZERO);
        Ok(())
    }
}

fn client(args: &Args) -> ClientConfig {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", &args.brokers);
    config
}

fn now() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}

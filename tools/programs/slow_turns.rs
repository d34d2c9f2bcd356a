//! One member of a subscription whose turns take as long as their records say. `tests/e2e/harness/deploys.py` drives it.
//!
//! A payload is JSON with the field `work_s`. If it also names a file in `slow_if`, the turn takes that time only if the
//! file exists at its start. The handler prints `EVENT TIME ATTEMPT PAYLOAD`, where the event is `begin`, `end` or
//! `dropped`, and the time is in nanoseconds of the machine's monotonic clock. The history for ordercheck takes its
//! tickets from the same clock.

fn main() -> Result<(), procession::BoxError> {
    #[cfg(unix)]
    return unix::main();
    #[cfg(not(unix))]
    Err("this program needs Unix".into())
}

#[cfg(unix)]
mod unix {
    use std::path::{Path, PathBuf};
    use std::time::Duration;

    use clap::{Parser, ValueEnum};
    use futures::TryStreamExt;
    use procession::kafka::{KafkaOptions, Protocol};
    use procession::{AnyLog, BoxError, Bulk, Consumer, Delivery, Output, Tokio, Turn};
    use procession_ordercheck::Recorder;
    use rustix::time::{ClockId, clock_gettime};
    use serde_json::Value;
    use tokio::signal::unix::{SignalKind, signal};

    const BULK_TURNS_MAX: usize = 4;
    /// Allows 64 calls at once, so that slow ones leave room for the others.
    const BULK_CONCURRENCY: usize = 64 * BULK_TURNS_MAX;

    /// A setting that is left out keeps its value from `subscribe_for_production`.
    #[derive(Parser)]
    struct Args {
        log: String,
        #[arg(long)]
        subscription: String,
        #[arg(long)]
        member_name: Option<String>,
        /// The file's stem is the member's name in the history
        #[arg(long)]
        history: PathBuf,
        #[arg(long, value_enum, default_value_t = Interface::Run)]
        interface: Interface,
        #[arg(long)]
        hand_over_after_ms: Option<u64>,
        #[arg(long, conflicts_with = "hand_over_after_ms")]
        no_handover: bool,
        /// Both the timeout of a turn and the limit of a drain
        #[arg(long)]
        turn_max_s: Option<u64>,
        /// A log whose store keeps the progress, in place of the source's
        #[arg(long)]
        store_of: Option<String>,
        /// An output log, which makes the consumer `exactly_once`. Nothing is emitted
        #[arg(long)]
        exactly_once_to: Option<String>,
        /// A librdkafka property, as in the CLI
        #[arg(short = 'X', value_name = "NAME=VALUE")]
        properties: Vec<String>,
    }

    #[derive(Clone, Copy, PartialEq, ValueEnum)]
    enum Interface {
        Run,
        Stream,
        Bulk,
    }

    #[tokio::main(flavor = "current_thread")]
    pub(super) async fn main() -> Result<(), BoxError> {
        tracing_subscriber::fmt().with_writer(std::io::stderr).init();
        let args = Args::parse();
        let mut terminated = signal(SignalKind::terminate())?;
        let consumer = subscribe(&args).await?;
        let handle = consumer.handle();
        tokio::spawn(async move {
            terminated.recv().await;
            handle.request_shutdown();
        });
        let work_on_one = |turn| work(vec![turn]);
        match args.interface {
            Interface::Run => {
                consumer.run(work_on_one).await?;
            }
            Interface::Stream => {
                let run = |delivery: Delivery| async move {
                    delivery.run(work_on_one).await;
                    Ok(())
                };
                consumer.stream().try_for_each_concurrent(None, run).await?;
            }
            Interface::Bulk => {
                Bulk::new(BULK_TURNS_MAX).run(consumer, work).await?;
            }
        }
        Ok(())
    }

    async fn subscribe(args: &Args) -> Result<Consumer, BoxError> {
        let recorder = Recorder::create(&args.history)?.unbuffered().by_clock(now);
        let member = args.history.file_stem().ok_or("the history has no file name")?;
        let properties = args.properties.iter().map(String::as_str);
        let log = AnyLog::open(&args.log).kafka(|options| properties.fold(options, set)).await?;
        let mut builder = log
            .subscribe_for_production(args.subscription.as_str())
            .await?
            .runtime(Tokio::current())
            .observer(recorder.member(member.to_string_lossy()));
        if let Some(name) = &args.member_name {
            builder = builder.member_name(name);
        }
        if let Some(limit) = args.turn_max_s.map(Duration::from_secs) {
            builder = builder.turn_timeout(limit).drain_within(limit);
        }
        if let Some(time) = args.hand_over_after_ms.map(Duration::from_millis) {
            builder = builder.hand_over_after(time);
        }
        if args.no_handover {
            builder = builder.hand_over_after(Duration::MAX);
        }
        if let Some(other) = &args.store_of {
            builder = builder.store(AnyLog::open(other).await?.store());
        }
        if let Some(output) = &args.exactly_once_to {
            builder = builder.output(&Output::new(AnyLog::open(output).await?)).exactly_once();
        }
        if args.interface == Interface::Bulk {
            builder = builder.concurrency(BULK_CONCURRENCY);
        }
        Ok(builder.build()?)
    }

    /// The turns of a bulk end together, after the time of the slowest.
    async fn work(turns: Vec<Turn>) -> Result<(), BoxError> {
        let mut seconds: f64 = 0.0;
        let mut running = Vec::new();
        for turn in &turns {
            let record: Value = serde_json::from_slice(turn.payload())?;
            if record["slow_if"].as_str().is_none_or(|file| Path::new(file).exists()) {
                seconds =
                    seconds.max(record["work_s"].as_f64().ok_or("the payload has no work_s")?);
            }
            running.push(Running::begin(turn.attempt(), record));
        }
        tokio::time::sleep(Duration::from_secs_f64(seconds)).await;
        running.into_iter().for_each(Running::end);
        Ok(())
    }

    /// Prints the start of a turn, and either its end or that its handler was dropped.
    struct Running {
        attempt: u32,
        record: Value,
        has_ended: bool,
    }

    impl Running {
        fn begin(attempt: u32, record: Value) -> Self {
            println!("begin {} {attempt} {record}", now());
            Self { attempt, record, has_ended: false }
        }

        fn end(mut self) {
            self.has_ended = true;
        }
    }

    impl Drop for Running {
        fn drop(&mut self) {
            let event = if self.has_ended { "end" } else { "dropped" };
            println!("{event} {} {} {}", now(), self.attempt, self.record);
        }
    }

    fn set(options: KafkaOptions, property: &str) -> KafkaOptions {
        match property.split_once('=').unwrap_or((property, "")) {
            ("group.protocol", "consumer") => options.protocol(Protocol::Consumer),
            ("partition.assignment.strategy", "range") => options.protocol(Protocol::Eager),
            (name, value) => options.set(name, value),
        }
    }

    fn now() -> i64 {
        let now = clock_gettime(ClockId::Monotonic);
        now.tv_sec * 1_000_000_000 + now.tv_nsec
    }
}

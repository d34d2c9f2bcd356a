//! One member of a subscription whose turns take as long as their records say. `tests/e2e/test_deploys.py` drives it.
//!
//! A payload is JSON with the field `work_s`. The handler prints `begin TIME PAYLOAD` and `end TIME PAYLOAD`, in
//! nanoseconds of the machine's monotonic clock. The history for ordercheck takes its tickets from the same clock.

fn main() -> Result<(), procession::BoxError> {
    #[cfg(unix)]
    return unix::main();
    #[cfg(not(unix))]
    Err("this program needs Unix".into())
}

#[cfg(unix)]
mod unix {
    use std::path::PathBuf;
    use std::time::Duration;

    use clap::Parser;
    use procession::{AnyLog, BoxError, KafkaOptions, Protocol, Tokio, Turn};
    use procession_ordercheck::Recorder;
    use rustix::time::{ClockId, clock_gettime};
    use tokio::signal::unix::{SignalKind, signal};

    /// Both the timeout of a turn and the limit of a drain.
    const TURN_MAX: Duration = Duration::from_secs(8 * 60);

    #[derive(Parser)]
    struct Args {
        log: String,
        #[arg(long)]
        subscription: String,
        #[arg(long)]
        member_name: String,
        #[arg(long)]
        history: PathBuf,
        #[arg(long)]
        hand_over_after_ms: u64,
        /// A librdkafka property, as in the CLI
        #[arg(short = 'X', value_name = "NAME=VALUE")]
        properties: Vec<String>,
    }

    #[tokio::main(flavor = "current_thread")]
    pub(super) async fn main() -> Result<(), BoxError> {
        tracing_subscriber::fmt().with_writer(std::io::stderr).init();
        let args = Args::parse();
        let mut terminated = signal(SignalKind::terminate())?;
        let recorder = Recorder::create(&args.history)?.unbuffered().by_clock(now);
        let properties = args.properties.iter().map(String::as_str);
        let log = AnyLog::open(&args.log).kafka(|it| properties.fold(it, set)).await?;
        let consumer = log
            .subscribe_for_production(args.subscription)
            .await?
            .runtime(Tokio::current())
            .observer(recorder.member(&args.member_name))
            .member_name(args.member_name)
            .turn_timeout(TURN_MAX)
            .drain_within(TURN_MAX)
            .hand_over_after(Duration::from_millis(args.hand_over_after_ms))
            .build()?;
        let handle = consumer.handle();
        tokio::spawn(async move {
            terminated.recv().await;
            handle.request_shutdown();
        });
        consumer.run(work).await?;
        Ok(())
    }

    async fn work(turn: Turn) -> Result<(), BoxError> {
        let record: serde_json::Value = serde_json::from_slice(turn.payload())?;
        let seconds = record["work_s"].as_f64().ok_or("the payload has no work_s")?;
        println!("begin {} {record}", now());
        tokio::time::sleep(Duration::from_secs_f64(seconds)).await;
        println!("end {} {record}", now());
        Ok(())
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

//! One member of the endurance run. `benches/endurance/run` starts it, and checks and samples it.
//!
//! It shuts down when its standard input ends, and prints one line per event:
//!
//! | Line | Meaning |
//! |---|---|
//! | `expect NAME COUNT` | A key or a timer will have this number of records |
//! | `done NAME STEP KIND MEMBER LATENCY_MS` | A handler has finished one of them |
//! | `commit BYTES` | The size of the stored progress |

mod handlers;
mod storage;
mod traffic;

use std::io::Read;
use std::time::Duration;

use clap::Parser;
use futures::FutureExt;
use procession::sql::{Database, Inbox, Outbox, TIMER_HEADER, migrate};
use procession::{AnyLog, BoxError, CircuitBreaker, Letters, Log, Partition, Policy, TenantLimits};
use sqlx::Pool;
use tokio::time::sleep;

use crate::storage::Logs;

const ORDERS: &str = "orders";
const REMINDERS: &str = "reminders";

#[derive(Parser)]
struct Args {
    /// A folder, `postgres` for logs in the database, or `kafka://HOST:PORT`
    #[arg(long)]
    logs: String,
    /// The database of the timers: a `sqlite:` or `postgres:` URL
    #[arg(long)]
    database: String,
    /// How long records, letters and inbox marks are kept
    #[arg(long)]
    retention_seconds: u64,
    /// Be the long-lived member, and start new keys for this long. Any other member redrives
    #[arg(long)]
    send_seconds: Option<u64>,
    /// New keys per second
    #[arg(long, default_value_t = 25)]
    keys: u64,
}

impl Args {
    const fn retention(&self) -> Duration {
        Duration::from_secs(self.retention_seconds)
    }
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let args = Args::parse();
    let warnings = tracing_subscriber::fmt().with_max_level(tracing::Level::WARN);
    warnings.with_writer(std::io::stderr).init();
    procession::admin::install_recorder()?;
    if args.database.starts_with("sqlite:") {
        let pool = storage::sqlite(&args.database).await?;
        migrate(&pool).await?;
        let logs = Logs::open(&args.logs, None, args.retention()).await?;
        run(&args, logs, pool).boxed_local().await
    } else {
        let pool = sqlx::PgPool::connect(&args.database).await?;
        migrate(&pool).await?;
        if args.send_seconds.is_some() {
            storage::vacuum_timers_sooner(&pool).await?;
        }
        let logs = Logs::open(&args.logs, Some(&pool), args.retention()).await?;
        run(&args, logs, pool).boxed_local().await
    }
}

async fn run<DB: Database>(args: &Args, logs: Logs, pool: Pool<DB>) -> Result<(), BoxError> {
    let Logs { source, parked } = logs;
    let member = if args.send_seconds.is_some() { "long-lived" } else { "short-lived" };
    let orders = source
        .subscribe(ORDERS)
        .filter(|record| record.headers().get(TIMER_HEADER).is_none())
        .tenant("prefix", |key| Some(key.as_str()?.split_once('/')?.0.into()))
        .tenant_limits(TenantLimits::new().concurrency(20).turns_per_second(100))
        .circuit_breaker(CircuitBreaker::default())
        .on_exhausted(Policy::park(parked.clone()))
        .build()?;
    let (inbox, outbox) = (Inbox::new(pool.clone()), Outbox::new(REMINDERS));
    let reminders = source.subscribe(REMINDERS).filter(handlers::concerns_timer);
    let reminders = inbox.build(reminders).await?;

    let handles = [orders.handle(), reminders.handle()];
    std::thread::spawn(move || {
        _ = std::io::stdin().read(&mut [0]);
        for handle in handles {
            handle.request_shutdown();
        }
    });
    let timers = outbox.timers(REMINDERS);
    let consume = async {
        let orders = orders.run(move |turn| std::future::ready(handlers::order(&turn, member)));
        let reminders = reminders
            .run(move |tx, turn| Box::pin(handlers::remind(tx, turn, timers.clone(), member)));
        tokio::try_join!(orders, reminders)
    };
    let other_work = async {
        let Some(seconds) = args.send_seconds else { return redrive(parked.clone()).await };
        tokio::try_join!(
            traffic::send(source.producer(), args.keys, seconds),
            async { Ok(outbox.relay(pool, source.clone()).run().await?) },
            prune(&inbox, &source, args.retention()),
            report_commits(&source),
        )?;
        Ok(())
    };
    tokio::select! {
        result = consume => result.map(drop)?,
        result = other_work => result?,
    }
    source.close().await?;
    Ok(parked.close().await?)
}

/// Stands for an operator. The first command overlaps the handoff to this member.
async fn redrive(parked: AnyLog) -> Result<(), BoxError> {
    let letters = Letters::new(parked);
    loop {
        letters.redrive_all().await?;
        sleep(Duration::from_secs(25)).await;
    }
}

async fn prune<DB: Database>(
    inbox: &Inbox<DB>,
    log: &AnyLog,
    keep: Duration,
) -> Result<(), BoxError> {
    loop {
        sleep(keep / 5).await;
        inbox.prune(REMINDERS, log, &*log.store(), keep).await?;
    }
}

/// Prints the sum over the partitions of both subscriptions.
async fn report_commits(log: &AnyLog) -> Result<(), BoxError> {
    // On Kafka, each has a client of its own.
    let subscriptions = [ORDERS, REMINDERS].map(|name| log.offsets(name));
    loop {
        let mut bytes = 0;
        for offsets in &subscriptions {
            for partition in 0..log.info().partitions.get() {
                let progress = offsets.progress(Partition::new(partition)).await?;
                bytes += progress.map_or(0, |it| it.to_bytes().len());
            }
        }
        println!("commit {bytes}");
        sleep(Duration::from_secs(9)).await;
    }
}

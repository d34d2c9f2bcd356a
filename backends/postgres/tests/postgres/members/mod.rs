//! Members that share a subscription through the database.

mod faults;
mod frozen;
mod link;
mod slow;
mod suite;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use procession_core::{
    Epoch, Error, ErrorKind, Handle, Key, Log, OffsetStore, Partition, Record, SeekTo, Summary,
    Turn,
};
use procession_postgres::PostgresLog;
use sqlx::PgPool;
use sqlx::postgres::PgPoolOptions;
use tokio::task::JoinHandle;

use self::link::Link;
use crate::support::{RUNTIME, database, eventually, execute, number};

const PARTITIONS: usize = 4;
const DEFAULT_LEASE: Duration = Duration::from_secs(10);
/// For tests that wait for its end.
const SHORT_LEASE: Duration = Duration::from_secs(3);

/// A consumer of the subscription `s`.
struct Member {
    handle: Handle,
    turns: Arc<Mutex<Vec<u32>>>,
    revoked: Arc<AtomicUsize>,
    run: JoinHandle<Result<Summary, Error>>,
}

impl Member {
    /// With a pool of its own, like another process.
    async fn join(url: &str, lease: Duration) -> Self {
        Self::start(&open(&PgPool::connect(url).await.unwrap(), lease).await)
    }

    fn start(log: &PostgresLog) -> Self {
        let (turns, revoked) = (Arc::<Mutex<Vec<u32>>>::default(), Arc::<AtomicUsize>::default());
        let (started, count) = (Arc::clone(&turns), Arc::clone(&revoked));
        let builder = log.subscribe("s").on_revoked(move |claims| {
            count.fetch_add(claims.len(), Ordering::SeqCst);
        });
        let consumer = builder.build().unwrap();
        let handle = consumer.handle();
        let run = tokio::spawn(consumer.run(move |turn: Turn| {
            started.lock().unwrap().push(number_of(&turn));
            async { Ok::<_, Error>(()) }
        }));
        Self { handle, turns, revoked, run }
    }

    fn turns(&self) -> Vec<u32> {
        self.turns.lock().unwrap().clone()
    }

    fn revoked(&self) -> usize {
        self.revoked.load(Ordering::SeqCst)
    }

    async fn owns(&self, partitions: usize) {
        let what = format!("a member with {partitions} partitions");
        eventually(&what, async || self.handle.partitions().len() == partitions).await;
    }

    async fn stop(self) {
        self.handle.request_shutdown();
        self.run.await.unwrap().unwrap();
    }
}

async fn open(pool: &PgPool, lease: Duration) -> PostgresLog {
    PostgresLog::open(pool, "jobs").partitions(PARTITIONS as u32).lease(lease).await.unwrap()
}

/// Two members with equal shares.
async fn pair(urls: [&str; 2], lease: Duration) -> [Member; 2] {
    let members = [Member::join(urls[0], lease).await, Member::join(urls[1], lease).await];
    for member in &members {
        member.owns(PARTITIONS / 2).await;
    }
    members
}

/// Each number has a key of its own.
async fn send(log: &PostgresLog, numbers: std::ops::Range<u32>) {
    let producer = log.producer();
    let sends = numbers.map(|it| producer.send(Record::new(it.to_string(), it.to_string())));
    futures::future::try_join_all(sends).await.unwrap();
}

fn number_of(turn: &Turn) -> u32 {
    String::from_utf8_lossy(turn.payload()).parse().unwrap()
}

async fn committed(log: &PostgresLog) {
    let is_done = async || log.lag("s").await.is_ok_and(|lags| lags.iter().all(|it| *it == 0));
    eventually("every record is committed", is_done).await;
}

/// The members have started the numbers below `count`, each once.
fn assert_once(members: &[Member], count: u32) {
    let mut turns: Vec<_> = members.iter().flat_map(Member::turns).collect();
    turns.sort_unstable();
    assert_eq!(turns, (0..count).collect::<Vec<_>>());
}

/// Waits until every member has renewed its lease so many more times. Returns how long that took.
async fn renewals(pool: &PgPool, count: i64) -> Duration {
    let renewed = "SELECT min(renewed_ms) FROM procession_log_leases('{s}') WHERE lease_ms > 0";
    let started = Instant::now();
    for _ in 0..count {
        let before = number(pool, renewed).await;
        eventually("another renewal", async || number(pool, renewed).await > before).await;
    }
    started.elapsed()
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn the_url_can_set_the_lease() {
    let db = database().await;
    let url = format!("{}?log=jobs&lease_seconds=", db.url);
    for bad in ["0", "60s", "86401"] {
        let error = PostgresLog::connect(&format!("{url}{bad}")).await.unwrap_err();
        assert!(error.to_string().contains("lease_seconds"), "{error}");
    }
    let log = PostgresLog::connect(&format!("{url}60")).partitions(PARTITIONS as u32);
    let member = Member::start(&log.await.unwrap());
    member.owns(PARTITIONS).await;
    let lease = "SELECT max(lease_ms) FROM procession_log_leases('{s}')";
    assert_eq!(number(&db.pool, lease).await, 60_000);
    member.stop().await;
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn the_statements_of_an_inspection_do_not_grow_with_the_partitions() {
    let db = database().await;
    let link = Link::to(&db.url).await;
    let pool = PgPool::connect(&link.url).await.unwrap();
    let log = PostgresLog::open(&pool, "wide").partitions(200).await.unwrap();
    let offsets = log.offsets("s");
    offsets.seek(SeekTo::Earliest).execute().await.unwrap();
    let before = link.statements();
    assert_eq!(offsets.all_progress().await.unwrap().iter().flatten().count(), 200);
    assert_eq!(log.lag("s").await.unwrap(), [0; 200]);
    assert_eq!(offsets.seek(SeekTo::Latest).replay().dry_run().await.unwrap().len(), 200);
    let statements = link.statements() - before;
    assert!(statements < 100, "{statements} statements");
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn an_idle_member_runs_under_ten_statements_a_second() {
    let db = database().await;
    let link = Link::to(&db.url).await;
    let member = Member::join(&link.url, DEFAULT_LEASE).await;
    member.owns(PARTITIONS).await;
    renewals(&db.pool, 3).await;
    let before = link.statements();
    let elapsed = renewals(&db.pool, 6).await;
    let rate = f64::from(link.statements() - before) / elapsed.as_secs_f64();
    println!("{rate:.1} statements a second");
    assert!(rate > 0.0 && rate < 10.0, "{rate:.1} statements a second");
    member.stop().await;
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn a_lease_is_renewed_while_the_pool_is_exhausted_and_the_runtime_is_blocked() {
    let db = database().await;
    let pool = PgPoolOptions::new().max_connections(1).connect(&db.url).await.unwrap();
    let member = Member::start(&open(&pool, DEFAULT_LEASE).await);
    member.owns(PARTITIONS).await;
    let connection = pool.acquire().await.unwrap();
    let renewed = async || renewals(&PgPool::connect(&db.url).await.unwrap(), 3).await;
    // This blocks the only thread of the member's runtime.
    std::thread::scope(|scope| _ = scope.spawn(|| RUNTIME.block_on(renewed())));
    drop(connection);
    member.stop().await;
}

#[tokio::test]
#[ignore = "needs scripts/postgres run --pgbouncer"]
async fn members_hand_over_through_pgbouncer_under_a_serializable_default() {
    let db = database().await;
    let name = db.url.rsplit_once('/').unwrap().1;
    let strict = format!("ALTER DATABASE {name} SET default_transaction_isolation = serializable");
    execute(&db.pool, &strict).await;
    let bouncer = std::env::var("PROCESSION_PGBOUNCER").unwrap();
    let url = format!("{}/{name}", bouncer.rsplit_once('/').unwrap().0);
    let members = pair([&url, &url], DEFAULT_LEASE).await;
    let log = open(&db.pool, DEFAULT_LEASE).await;
    send(&log, 0..40).await;
    committed(&log).await;
    assert_once(&members, 40);
    let [first, second] = members;
    first.stop().await;
    second.owns(PARTITIONS).await;
    second.stop().await;
}

/// A renewal has its values in its text, and gets its rows as text.
#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn a_member_may_have_any_name_however_the_server_prints_bytes() {
    const NAME: &str = r#"it's \x "{ü,$1}" procession_log_"#;
    let db = database().await;
    let url = format!("{}?log=jobs&options[bytea_output]=escape", db.url);
    let log = PostgresLog::connect(&url).partitions(1).await.unwrap();
    let consumer = log.subscribe(NAME).member_name(NAME).build().unwrap();
    let handle = consumer.handle();
    let run = tokio::spawn(consumer.run(|_: Turn| async { Ok::<_, Error>(()) }));
    eventually("it has the partition", async || handle.partitions().len() == 1).await;
    assert_eq!(log.members(NAME).await.unwrap()[0].name, NAME);
    handle.request_shutdown();
    run.await.unwrap().unwrap();
    eventually("it has left", async || log.members(NAME).await.unwrap().is_empty()).await;
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn a_member_cannot_claim_the_partition_of_another() {
    let db = database().await;
    let log = open(&db.pool, DEFAULT_LEASE).await;
    let members = [Member::start(&log), Member::join(&db.url, DEFAULT_LEASE).await];
    members[0].owns(2).await;
    members[1].owns(2).await;
    let partition: Partition = members[1].handle.partitions()[0].partition;
    let key = Key { subscription: "s".into(), log: log.info().uuid, partition };
    let error = log.store().claim(&key, Epoch::FIRST, None).await.unwrap_err();
    assert!(error.is_retryable(), "{error}");
    for member in members {
        member.stop().await;
    }
    assert!(log.store().claim(&key, Epoch::FIRST, None).await.unwrap().is_some());
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn members_count_only_for_the_logs_that_they_read() {
    let db = database().await;
    let other = PostgresLog::open(&db.pool, "other").partitions(1).await.unwrap();
    let members = [Member::join(&db.url, DEFAULT_LEASE).await, Member::start(&other)];
    members[0].owns(PARTITIONS).await;
    members[1].owns(1).await;
    assert_eq!(members[0].handle.status().await.members.len(), 1);
    let [running, stopped] = members;
    stopped.stop().await;
    other.remove_subscription("s").await.unwrap();
    let refused = open(&db.pool, DEFAULT_LEASE).await.remove_subscription("s").await;
    assert_eq!(refused.unwrap_err().kind(), ErrorKind::Locked);
    running.stop().await;
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn a_renewal_that_arrives_late_changes_nothing() {
    let db = database().await;
    open(&db.pool, DEFAULT_LEASE).await;
    let held_after = async |sequence: u32, partition: u32| {
        let logs = "ARRAY(SELECT uuid FROM procession_logs)";
        let renew = format!(
            "SELECT procession_log_renew_with('s', 1, 1, {sequence}, 10000, 'm', 1, false, {logs}, '{{4}}', {logs}, \
             '{{{partition}}}', '{{true}}', NULL)"
        );
        execute(&db.pool, &renew).await;
        number(&db.pool, "SELECT coalesce(sum(partition), 0) FROM procession_log_owners").await
    };
    assert_eq!((held_after(2, 2).await, held_after(1, 1).await), (2, 2));
    execute(&db.pool, "SELECT procession_log_leave('s', 1)").await;
    assert_eq!(held_after(3, 3).await, 0);
}

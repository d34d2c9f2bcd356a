//! Starts, stops and watches the producer and consumer processes.

use std::process::Stdio;
use std::time::{Duration, Instant};

use procession_core::SeekTo;
use procession_postgres::PostgresLog;
use sqlx::PgPool;
use sqlx::postgres::PgPoolOptions;

use super::verdict::Verdict;
use super::workers::{SUBSCRIPTION, TABLES, URL};
use crate::support::{Process, create_released, eventually, execute, number};

pub(super) const PRODUCERS: usize = 2;
pub(super) const CONSUMERS: usize = 3;
const STALL: Duration = Duration::from_secs(60);

pub(super) const APPLIED: &str = "SELECT count(*) FROM applied";
pub(super) const SENT: &str = "SELECT count(*) FROM sent";

/// Sends 100 keys, while no producer runs.
pub(super) const SEND: &str = "WITH noted AS (
        INSERT INTO sent (key, token) SELECT n, random() * 1e18 FROM generate_series(0, 99) n RETURNING *)
    SELECT procession_send('orders', key::TEXT, token::TEXT) FROM noted";

pub(super) struct Run {
    url: String,
    pub(super) pool: PgPool,
    pub(super) log: PostgresLog,
    /// The producers come first.
    processes: Vec<Process>,
}

impl Run {
    /// With `PROCESSION_MIGRATED` set, the log starts with the segments and staged rows of release 1160061.
    pub(super) async fn start(url: &str) -> Self {
        let pool = PgPool::connect(url).await.unwrap();
        procession_sql::migrate(&pool).await.unwrap();
        execute(&pool, TABLES).await;
        if std::env::var_os("PROCESSION_MIGRATED").is_some() {
            create_released(&pool, "orders", 4).await;
            for _ in 0..10 {
                execute(&pool, "SELECT procession_log_tick(id) FROM procession_logs").await;
                execute(&pool, SEND).await;
            }
        }
        Self::resume(url).await
    }

    /// Starts the processes on a database that has their tables.
    pub(super) async fn resume(url: &str) -> Self {
        let pool = PgPool::connect(url).await.unwrap();
        let open = || PostgresLog::open(&pool, "orders").partitions(4).segment_bytes(64 << 10);
        let log = open().await.unwrap();
        if log.subscriptions().await.unwrap().is_empty() {
            log.offsets(SUBSCRIPTION).seek(SeekTo::Earliest).execute().await.unwrap();
        }
        // Retention deletes every segment as soon as the subscription has finished it.
        let log = open().retain_bytes(0).await.unwrap();
        let processes = (0..PRODUCERS + CONSUMERS).map(|index| spawn(url, index)).collect();
        Self { url: url.to_owned(), pool, log, processes }
    }

    /// Kills all processes, and waits until their sessions have ended.
    pub(super) async fn stop(self) {
        drop((self.processes, self.log));
        self.pool.close().await;
        let pool = PgPoolOptions::new().max_connections(1).connect(&self.url).await.unwrap();
        let sessions =
            "SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'client backend'";
        eventually("the sessions end", async || number(&pool, sessions).await == 1).await;
    }

    /// Checks that traffic continues, and that each committed record is then applied once and in order.
    pub(super) async fn finish(&mut self) {
        self.advance(100).await;
        self.drain().await;
        assert_eq!(Verdict::read(&self.pool).await, Verdict::default());
    }

    /// Waits until the log has begun another segment.
    pub(super) async fn pass_segment(&mut self) {
        let (pool, newest) =
            (self.pool.clone(), "SELECT max(segment) FROM procession_log_segments");
        let before = number(&pool, newest).await;
        self.wait(async || number(&pool, newest).await > before).await;
    }

    /// Kills a process and starts another. Returns the id of the first.
    pub(super) fn replace(&mut self, index: usize) -> u32 {
        self.assert_running();
        let id = self.processes.remove(index).0.id();
        self.processes.insert(index, spawn(&self.url, index));
        id
    }

    /// Waits until so many more records are sent, and as many applied.
    pub(super) async fn advance(&mut self, records: i64) {
        let pool = self.pool.clone();
        let counts = async || (number(&pool, SENT).await, number(&pool, APPLIED).await);
        let before = counts().await;
        self.wait(async || {
            let now = counts().await;
            now.0 >= before.0 + records && now.1 >= before.1 + records
        })
        .await;
    }

    /// Kills the producers, and waits until the consumers have finished the log.
    pub(super) async fn drain(&mut self) {
        self.processes.drain(..PRODUCERS);
        // A `COMMIT` can outlast its process.
        execute(&self.pool, "BEGIN; LOCK TABLE sent; COMMIT").await;
        let log = self.log.clone();
        self.wait(async || log.lag(SUBSCRIPTION).await.unwrap().iter().all(|it| *it == 0)).await;
    }

    /// Fails if a process exits, or if nothing is applied for a minute.
    pub(super) async fn wait(&mut self, is_done: impl AsyncFn() -> bool) {
        let (mut applied, mut since) = (0, Instant::now());
        while !is_done().await {
            self.assert_running();
            let now = number(&self.pool, APPLIED).await;
            if now > applied {
                (applied, since) = (now, Instant::now());
            }
            assert!(since.elapsed() < STALL, "stalled: {}", Verdict::read(&self.pool).await);
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    fn assert_running(&mut self) {
        for process in &mut self.processes {
            assert_eq!(process.0.try_wait().unwrap(), None, "a process has ended by itself");
        }
    }
}

fn spawn(url: &str, index: usize) -> Process {
    let role = if index < PRODUCERS { "child_produces" } else { "child_consumes" };
    let mut command = Process::command(&format!("chaos::workers::{role}"));
    Process(command.env(URL, url).stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap())
}

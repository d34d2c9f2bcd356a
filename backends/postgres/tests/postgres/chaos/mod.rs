//! Two producer and three consumer processes are killed at random, while the log is resized and the server crashes.
//!
//! `PROCESSION_KILLS=100` is the long form. `PROCESSION_SEED` repeats the choice of victims, but not the timing.

mod verdict;
mod workers;

use std::process::Stdio;
use std::time::{Duration, Instant};

use procession_core::{Log, SeekTo};
use procession_postgres::PostgresLog;
use sqlx::PgPool;

use self::verdict::Verdict;
use self::workers::{SUBSCRIPTION, TABLES, URL};
use crate::support::{Process, Server, execute, number};

const PRODUCERS: usize = 2;
const CONSUMERS: usize = 3;
const STALL: Duration = Duration::from_secs(60);

const APPLIED: &str = "SELECT count(*) FROM applied";
const SENT: &str = "SELECT count(*) FROM sent";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn kills_a_crash_and_resizes_leave_each_committed_record_applied_once_and_in_order() {
    let variable = |name| std::env::var(name).ok().map(|it| it.parse::<u64>().unwrap());
    let kills = variable("PROCESSION_KILLS").unwrap_or(10);
    let seed = variable("PROCESSION_SEED").unwrap_or_else(|| fastrand::u64(..));
    println!("PROCESSION_SEED={seed}");
    let (mut random, server) = (fastrand::Rng::with_seed(seed), Server::start());
    let mut run = Run::start(&server.url).await;

    let (mut victims, mut owners_killed) = (Vec::new(), 0);
    for kill in 0..kills {
        run.advance(random.i64(1..100)).await;
        for (quarter, partitions) in [(1, 7), (3, 3)] {
            if kill == kills * quarter / 4 {
                run.log.resize(partitions).await.unwrap();
            }
        }
        if kill == kills / 2 {
            server.crash();
            run.advance(1).await;
        }
        if victims.is_empty() {
            victims.extend(0..PRODUCERS + CONSUMERS);
            random.shuffle(&mut victims);
        }
        let process = run.replace(victims.pop().unwrap());
        let applied = format!("{APPLIED} WHERE process = {process}");
        owners_killed += u64::from(number(&run.pool, &applied).await > 0);
    }
    run.advance(100).await;
    run.drain().await;

    let verdict = Verdict::read(&run.pool).await;
    let records = number(&run.pool, SENT).await;
    let rolled_back = number(&run.pool, "SELECT last_value FROM rolled_back").await;
    let moved = "SELECT count(DISTINCT (key, partition)) - count(DISTINCT key) FROM applied";
    let moves = number(&run.pool, moved).await;
    println!(
        "records={records} rolled_back={rolled_back} kills={kills} owners_killed={owners_killed} moves={moves} {verdict}"
    );
    assert_eq!(verdict, Verdict::default());
    let restores = number(&run.pool, "SELECT count(*) FROM procession_log_restores").await;
    assert_eq!(restores, 0, "the crash was taken for a restore");
    assert!(rolled_back > 1 && owners_killed > 0 && moves > 0, "the run had too few faults");
}

struct Run {
    url: String,
    pool: PgPool,
    log: PostgresLog,
    /// The producers come first.
    processes: Vec<Process>,
}

impl Run {
    async fn start(url: &str) -> Self {
        let pool = PgPool::connect(url).await.unwrap();
        procession_sql::migrate(&pool).await.unwrap();
        execute(&pool, TABLES).await;
        // Retention drops every segment as soon as the subscription has finished it.
        let options = PostgresLog::open(&pool, "orders").partitions(4).segment_bytes(64 << 10);
        let log = options.retain_bytes(0).await.unwrap();
        log.offsets(SUBSCRIPTION).seek(SeekTo::Earliest).execute().await.unwrap();
        let processes = (0..PRODUCERS + CONSUMERS).map(|index| spawn(url, index)).collect();
        Self { url: url.to_owned(), pool, log, processes }
    }

    /// Kills a process and starts another. Returns the id of the first.
    fn replace(&mut self, index: usize) -> u32 {
        self.assert_running();
        let id = self.processes.remove(index).0.id();
        self.processes.insert(index, spawn(&self.url, index));
        id
    }

    /// Waits until so many more records are sent, and as many applied.
    async fn advance(&mut self, records: i64) {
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
    async fn drain(&mut self) {
        self.processes.drain(..PRODUCERS);
        // A `COMMIT` can outlast its process.
        execute(&self.pool, "BEGIN; LOCK TABLE sent; COMMIT").await;
        let log = self.log.clone();
        self.wait(async || log.lag(SUBSCRIPTION).await.unwrap().iter().all(|it| *it == 0)).await;
    }

    /// Fails if a process exits, or if nothing is applied for a minute.
    async fn wait(&mut self, is_done: impl AsyncFn() -> bool) {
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

//! Members with the default lease, whose server or pooler is slow to answer. Each test takes about a minute.

use procession_sql::Inbox;
use tokio::time::{sleep, timeout};

use super::*;
use crate::support::{Proxy, Server};

const DELAY: Duration = Duration::from_millis(3500);
/// Longer than the lease, so that a member finishes nothing unless it keeps that.
const TURN: Duration = Duration::from_secs(12);
const MEMBERS: u32 = 8;
const KEYS: u32 = 120;
/// How many turns of a key usually finish while a test counts them.
const ROUNDS: u32 = 3;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs scripts/postgres"]
async fn eight_members_finish_half_of_their_turns_while_commits_are_slow() {
    let server = Server::start();
    let replica = server.replicate();
    let fleet = Fleet::with_own_pools(&server.url).await;
    delay_commits(&server.url, &replica).await;
    fleet.finishes_half_of_its_turns().await;
}

/// A member that joins takes the subscription's lock, which must not make the others queue for it.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs scripts/postgres"]
async fn a_member_joins_while_commits_are_slow() {
    let server = Server::start();
    let replica = server.replicate();
    let fleet = Fleet::with_own_pools(&server.url).await;
    let ninth = Fleet::open(&server.url).await;
    delay_commits(&server.url, &replica).await;
    fleet.join(&ninth);
    fleet.finishes_half_of_its_turns().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs scripts/postgres"]
async fn members_that_share_a_pool_finish_half_of_their_turns_while_commits_are_slow() {
    let server = Server::start();
    let replica = server.replicate();
    let fleet = Fleet::new(Fleet::open(&server.url).await);
    balanced(&Vec::from_iter((0..MEMBERS).map(|_| fleet.join(&fleet.log)))).await;
    delay_commits(&server.url, &replica).await;
    fleet.finishes_half_of_its_turns().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs scripts/postgres"]
async fn eight_members_finish_half_of_their_turns_while_logins_are_slow() {
    let server = Server::start();
    let proxy = Proxy::start(&server.url).await;
    let fleet = Fleet::with_own_pools(&proxy.url).await;
    proxy.set_login(DELAY);
    let disconnect = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity
        WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()";
    execute(&PgPool::connect(&server.url).await.unwrap(), disconnect).await;
    fleet.finishes_half_of_its_turns().await;
}

/// PgBouncer has 20 connections to the server.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs scripts/postgres --pgbouncer"]
async fn an_inbox_whose_turns_take_all_connections_of_pgbouncer_runs_fewer() {
    const CONCURRENCY: u32 = 24;
    let (server, bouncer) = Server::start_with_pgbouncer();
    let direct = PgPool::connect(&server.url).await.unwrap();
    procession_sql::migrate(&direct).await.unwrap();
    execute(&direct, "CREATE TABLE applied (number INT PRIMARY KEY)").await;
    let pool = PgPoolOptions::new().max_connections(30).connect(&bouncer).await.unwrap();
    let log = open(&pool, DEFAULT_LEASE).await;
    send(&log, 0..360).await;
    let builder = log.subscribe_for_production("s").await.unwrap();
    let builder = builder.concurrency(CONCURRENCY as usize);
    let consumer = Inbox::new(pool).build(builder).await.unwrap();
    let handle = consumer.handle();
    let run = consumer.run(|tx, turn| {
        Box::pin(async move {
            let insert = sqlx::query("INSERT INTO applied SELECT $1 FROM pg_sleep($2)");
            let number = number_of(&turn).cast_signed();
            insert.bind(number).bind(TURN.as_secs_f64()).execute(&mut **tx).await?;
            Ok(())
        })
    });
    let mut names_the_pooler = false;
    let watch = async {
        loop {
            let problems = handle.health().problems;
            names_the_pooler |= problems.iter().any(|it| it.to_string().contains("PgBouncer"));
            sleep(Duration::from_millis(100)).await;
        }
    };
    // The first round is cancelled. Half of the concurrency then finishes a round, twice.
    let within = DEFAULT_LEASE + 2 * TURN + Duration::from_secs(8);
    _ = timeout(within, futures::future::join(run, watch)).await;
    let applied = number(&direct, "SELECT count(*) FROM applied").await;
    println!("{applied} turns have finished");
    assert!(applied >= i64::from(CONCURRENCY), "{applied} turns have finished");
    assert!(names_the_pooler);
}

/// Makes each commit wait for the replica, which applies it late.
async fn delay_commits(primary: &str, replica: &str) {
    let delay = format!("recovery_min_apply_delay = {}", DELAY.as_millis());
    let waits = ["synchronous_commit = remote_apply", "synchronous_standby_names = '*'"];
    for (url, setting) in [(replica, &*delay), (primary, waits[0]), (primary, waits[1])] {
        let pool = PgPool::connect(url).await.unwrap();
        execute(&pool, &format!("ALTER SYSTEM SET {setting}")).await;
        execute(&pool, "SELECT pg_reload_conf()").await;
    }
    let pool = PgPool::connect(primary).await.unwrap();
    eventually("a slow commit", async || {
        let began = Instant::now();
        execute(&pool, "CREATE TABLE probe (); DROP TABLE probe").await;
        began.elapsed() > DELAY * 9 / 10
    })
    .await;
}

async fn balanced(members: &[Handle]) {
    let has_one = |member: &Handle| member.partitions().len() == 1;
    eventually("a partition for each member", async || members.iter().all(has_one)).await;
}

/// Members of one subscription. They end with the test's runtime.
struct Fleet {
    log: PostgresLog,
    started: Arc<AtomicUsize>,
    finished: Arc<AtomicUsize>,
}

impl Fleet {
    fn new(log: PostgresLog) -> Self {
        Self { log, started: Arc::default(), finished: Arc::default() }
    }

    async fn with_own_pools(url: &str) -> Self {
        let fleet = Self::new(Self::open(url).await);
        let mut members = Vec::new();
        for _ in 0..MEMBERS {
            members.push(fleet.join(&Self::open(url).await));
        }
        balanced(&members).await;
        fleet
    }

    async fn open(url: &str) -> PostgresLog {
        let pool = PgPoolOptions::new().max_connections(4).connect(url).await.unwrap();
        PostgresLog::open(&pool, "jobs").partitions(MEMBERS).await.unwrap()
    }

    fn join(&self, log: &PostgresLog) -> Handle {
        let consumer = log.subscribe("s").concurrency(64).build().unwrap();
        let handle = consumer.handle();
        let (started, finished) = (Arc::clone(&self.started), Arc::clone(&self.finished));
        tokio::spawn(consumer.run(move |_: Turn| {
            started.fetch_add(1, Ordering::SeqCst);
            let finished = Arc::clone(&finished);
            async move {
                sleep(TURN).await;
                finished.fetch_add(1, Ordering::SeqCst);
                Ok::<_, Error>(())
            }
        }));
        handle
    }

    /// Counts from the moment at which the records are stored.
    async fn finishes_half_of_its_turns(&self) {
        let (usual, producer) = (KEYS * ROUNDS, self.log.producer());
        let sends = (0..usual).map(|n| producer.send(Record::new((n % KEYS).to_string(), "")));
        futures::future::try_join_all(sends).await.unwrap();
        sleep(ROUNDS * TURN + Duration::from_secs(1)).await;
        let (started, finished) =
            (self.started.load(Ordering::SeqCst), self.finished.load(Ordering::SeqCst));
        println!("{started} turns have started and {finished} have finished; {usual} are usual");
        assert!(2 * finished >= usual as usize, "{finished} of {usual} turns have finished");
    }
}

//! Members with the default lease, whose server, pooler or network is slow to answer. Each test takes one to
//! two minutes.

use std::collections::{HashMap, HashSet};

use futures::FutureExt;
use procession_sql::Inbox;
use tokio::time::sleep;

use super::*;
use crate::support::{Proxy, Server};

const DELAY: Duration = Duration::from_millis(3500);
/// Longer than the lease, so that a member finishes nothing unless it keeps that.
const TURN: Duration = Duration::from_secs(12);
const MEMBERS: u32 = 8;
const KEYS: u32 = 120;
/// How many turns of a key usually finish while a test counts them.
const ROUNDS: u32 = 3;
/// The same, where most records must be read over a slow network first.
const LATE_ROUNDS: u32 = 5;
const START_WITHIN: Duration = Duration::from_secs(180);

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

/// The renewals that move a partition change something, so no beat can stand for them.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs scripts/postgres"]
async fn members_that_share_a_pool_rebalance_while_commits_are_slow() {
    let server = Server::start();
    let replica = server.replicate();
    let fleet = Fleet::new(Fleet::open(&server.url).await);
    let mut members = Vec::from_iter((1..MEMBERS).map(|_| fleet.join(&fleet.log)));
    let counts = || members.iter().map(|member| member.partitions().len());
    let is_shared = async || counts().all(|it| it > 0) && counts().sum::<usize>() == 8;
    eventually("a partition for each member", is_shared).await;
    delay_commits(&server.url, &replica).await;
    members.push(fleet.join(&fleet.log));
    fleet.finishes_half_of_its_turns().await;
    balanced(&members).await;
    fleet.assert_none_cancelled();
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

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs scripts/postgres"]
async fn members_finish_half_of_their_turns_when_all_answers_become_late() {
    let server = Server::start();
    let fleet = Fleet::new(Fleet::open(&server.url).await);
    let link = Link::to(&server.url).await;
    // An application's pool pings more often than the library's. This one also ends its connections during the test.
    let pool = PgPoolOptions::new().max_lifetime(3 * TURN).connect(&link.url).await.unwrap();
    let logs = [connect(&link).await, PostgresLog::open(&pool, "jobs").await.unwrap()];
    let members = logs.map(|log| fleet.join(&log));
    eventually("equal shares", async || members.iter().all(|it| it.partitions().len() == 4)).await;
    fleet.send(2).await;
    fleet.has_started_each_key().await;
    link.set_delay(DELAY);
    fleet.send(LATE_ROUNDS).await;
    fleet.finishes_half_of(LATE_ROUNDS).await;
    fleet.assert_none_cancelled();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs scripts/postgres"]
async fn a_member_that_starts_while_all_answers_are_late_finishes_half_of_its_turns() {
    let server = Server::start();
    let pool = PgPool::connect(&server.url).await.unwrap();
    let fleet = Fleet::new(PostgresLog::open(&pool, "jobs").partitions(2).await.unwrap());
    let link = Link::to(&server.url).await;
    let log = connect(&link).await;
    // As after a deploy, the subscription has progress.
    let predecessor = Member::start(&fleet.log);
    predecessor.owns(2).await;
    predecessor.stop().await;
    fleet.send(10).await;
    link.set_delay(DELAY);
    fleet.join(&log);
    fleet.has_started_each_key().await;
    fleet.finishes_half_of(ROUNDS).await;
    fleet.assert_none_cancelled();
}

/// With a park log and six connections for each member, as in the CLI.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs scripts/postgres"]
async fn a_takeover_needs_few_round_trips_after_the_lease() {
    const ROUND_TRIP: Duration = Duration::from_millis(1500);
    let server = Server::start();
    let log = Fleet::open(&server.url).await;
    // The member in which each key last started.
    let starts = Arc::<Mutex<HashMap<u32, usize>>>::default();
    let (mut links, mut members) = (Vec::new(), Vec::new());
    for member in 0..3 {
        let link = Link::to(&server.url).await;
        let builder = connect(&link).await.subscribe_for_production("s").await.unwrap();
        let consumer = builder.concurrency(KEYS as usize).build().unwrap();
        members.push(consumer.handle());
        links.push(link);
        let starts = Arc::clone(&starts);
        tokio::spawn(consumer.run(move |turn: Turn| {
            starts.lock().unwrap().insert(number_of(&turn), member);
            sleep(TURN).map(Ok::<_, Error>)
        }));
    }
    let shares = || members.iter().map(|member| member.partitions().len());
    let is_balanced =
        async || shares().all(|it| matches!(it, 2 | 3)) && shares().sum::<usize>() == 8;
    eventually("equal shares", is_balanced).await;
    for _ in 0..12 {
        send(&log, 0..KEYS).await;
    }
    links.iter().for_each(|link| link.set_delay(ROUND_TRIP));
    sleep(TURN + DEFAULT_LEASE / 2).await;

    let cut_off = shares().position(|share| share == 3).unwrap();
    links[cut_off].set_cut(true);
    let cut_at = Instant::now();
    let have_moved = || starts.lock().unwrap().values().all(|member| *member != cut_off);
    assert!(!have_moved());
    within(START_WITHIN, "the keys move", have_moved).await;
    let takeover = cut_at.elapsed();
    println!("all keys have moved after {takeover:.1?}");
    assert!(takeover < DEFAULT_LEASE + 26 * ROUND_TRIP, "the takeover took {takeover:.1?}");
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
    let watch = async {
        // The first round is cancelled, and on a busy machine, where the renewal after that is late, also the second.
        let names_the_pooler =
            || handle.health().problems.iter().any(|it| it.to_string().contains("PgBouncer"));
        within(3 * DEFAULT_LEASE, "the health names the pooler", names_the_pooler).await;
        // Half of the concurrency then finishes a round, twice. The count ends in the middle of the third.
        sleep(TURN * 5 / 2).await;
    };
    tokio::select! {
        result = run => panic!("the consumer has stopped: {result:?}"),
        () = watch => {}
    }
    let applied = number(&direct, "SELECT count(*) FROM applied").await;
    println!("{applied} turns have finished");
    assert!(applied >= i64::from(CONCURRENCY), "{applied} turns have finished");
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

async fn connect(link: &Link) -> PostgresLog {
    PostgresLog::connect(&format!("{}&log=jobs", link.url)).await.unwrap()
}

async fn within(limit: Duration, what: &str, holds: impl Fn() -> bool) {
    let began = Instant::now();
    while !holds() {
        assert!(began.elapsed() < limit, "timed out: {what}");
        sleep(Duration::from_millis(10)).await;
    }
}

async fn balanced(members: &[Handle]) {
    let has_one = |member: &Handle| member.partitions().len() == 1;
    eventually("a partition for each member", async || members.iter().all(has_one)).await;
}

/// Members of one subscription. They end with the test's runtime.
struct Fleet {
    log: PostgresLog,
    started: Arc<AtomicUsize>,
    started_keys: Arc<Mutex<HashSet<u32>>>,
    finished: Arc<AtomicUsize>,
}

impl Fleet {
    fn new(log: PostgresLog) -> Self {
        Self {
            log,
            started: Arc::default(),
            started_keys: Arc::default(),
            finished: Arc::default(),
        }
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
        let consumer = log.subscribe("s").concurrency(KEYS as usize).build().unwrap();
        let handle = consumer.handle();
        let (started, finished) = (Arc::clone(&self.started), Arc::clone(&self.finished));
        let keys = Arc::clone(&self.started_keys);
        tokio::spawn(consumer.run(move |turn: Turn| {
            keys.lock().unwrap().insert(number_of(&turn));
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

    /// Sends this many records of each key.
    async fn send(&self, rounds: u32) {
        let producer = self.log.producer();
        let keys = (0..KEYS * rounds).map(|n| (n % KEYS).to_string());
        let sends = keys.map(|key| producer.send(Record::new(key.clone(), key)));
        futures::future::try_join_all(sends).await.unwrap();
    }

    fn assert_none_cancelled(&self) {
        let started = self.started.load(Ordering::SeqCst);
        let open = started.saturating_sub(self.finished.load(Ordering::SeqCst));
        assert!(open <= KEYS as usize, "{open} turns of {KEYS} keys have not finished");
    }

    async fn has_started_each_key(&self) {
        let began = Instant::now();
        let has_all = || self.started_keys.lock().unwrap().len() == KEYS as usize;
        within(START_WITHIN, "a turn of each key", has_all).await;
        println!("each key has started after {:.1?}", began.elapsed());
    }

    /// Counts from the moment at which the records are stored.
    async fn finishes_half_of_its_turns(&self) {
        self.send(ROUNDS).await;
        self.finishes_half_of(ROUNDS).await;
    }

    /// Counts from now, for as long as this many turns of a key usually take.
    async fn finishes_half_of(&self, rounds: u32) {
        let counts = || [&self.started, &self.finished].map(|it| it.load(Ordering::SeqCst));
        let (usual, [_, before]) = (KEYS * rounds, counts());
        sleep(rounds * TURN + Duration::from_secs(1)).await;
        let [started, finished] = counts().map(|count| count - before);
        println!("{started} turns have started and {finished} have finished; {usual} are usual");
        assert!(2 * finished >= usual as usize, "{finished} of {usual} turns have finished");
    }
}

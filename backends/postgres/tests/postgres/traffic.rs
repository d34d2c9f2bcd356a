//! What members cost the server at 30 ms of round trip. `--nocapture` prints the counts.

use std::collections::HashMap;
use std::future::ready;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::try_join_all;
use procession_core::{
    CircuitBreaker, ConsumerBuilder, Error, ErrorKind, Failure, GroupKey, Handle, Letters, Log,
    Offset, Policy, Position, Record, Summary, Turn,
};
use procession_postgres::PostgresLog;
use procession_testkit::CountAttempts;
use tokio::task::JoinHandle;

use crate::support::{Proxy, TestDb, commit, database, eventually, number};

const KIB: usize = 1 << 10;
const SCALES: [usize; 2] = [1, 10];

struct Rig {
    db: TestDb,
    proxy: Proxy,
    /// Not behind the proxy.
    source: PostgresLog,
    done: Arc<Mutex<HashMap<GroupKey, Vec<Offset>>>>,
}

struct Member(Handle, JoinHandle<Result<Summary, Error>>);

impl Rig {
    async fn new(partitions: u32) -> Self {
        let db = database().await;
        let source = PostgresLog::open(&db.pool, "orders").partitions(partitions).await.unwrap();
        let proxy = Proxy::start(&db.url).await;
        proxy.set_round_trip(Duration::from_millis(30));
        Self { db, proxy, source, done: Arc::default() }
    }

    /// Each `process` has its own connections. Further parameters may follow its name.
    async fn connect(&self, process: &str, log: &str) -> PostgresLog {
        let url = format!("{}?application_name={process}&log={log}", self.proxy.url);
        PostgresLog::connect(&url).partitions(1).await.unwrap()
    }

    async fn builder(&self, process: &str) -> ConsumerBuilder {
        let (source, parked) =
            tokio::join!(self.connect(process, "orders"), self.connect(process, "parked"));
        source.subscribe("billing").count_attempts().on_exhausted(Policy::park(parked))
    }

    /// Sends records of `keys` keys in rotation, and returns the bytes of their payloads.
    async fn send(&self, prefix: &str, keys: usize, records: usize, bytes: usize) -> usize {
        let record = |n| Record::new(format!("{prefix}-{}", n % keys), vec![7; bytes]);
        commit(&self.db.pool, &self.source, (0..records).map(record).collect()).await;
        records * bytes
    }

    fn start(&self, builder: ConsumerBuilder, verdict: fn(&Turn) -> Result<(), Failure>) -> Member {
        let (consumer, done) = (builder.build().unwrap(), Arc::clone(&self.done));
        let handler = move |turn: Turn| {
            let key = turn.group().unwrap().clone();
            ready(
                verdict(&turn)
                    .map(|()| done.lock().unwrap().entry(key).or_default().push(turn.offset())),
            )
        };
        Member(consumer.handle(), tokio::spawn(consumer.run(handler)))
    }

    /// Waits for this many records, and checks that none has repeated or overtaken another of its key.
    async fn expect(&self, records: usize) {
        let count = || self.done.lock().unwrap().values().map(Vec::len).sum::<usize>();
        eventually("all records run", async || count() >= records).await;
        assert!(self.done.lock().unwrap().values().all(|it| it.is_sorted_by(|a, b| a < b)));
        assert_eq!(count(), records);
    }
}

impl Member {
    async fn assigned(&self) {
        eventually("it has a partition", async || !self.0.partitions().is_empty()).await;
    }

    async fn leave(self) {
        self.0.request_shutdown();
        self.1.await.unwrap().unwrap();
    }
}

fn by_key(turn: &Turn) -> Result<(), Failure> {
    let key: &[u8] = turn.group().unwrap().as_ref();
    match key.split(|it| *it == b'-').next().unwrap() {
        b"stuck" => Err(Failure::transient("stuck").retry_after(Duration::from_secs(600))),
        b"down" => Err(Failure::unavailable("down")),
        b"bad" if !turn.is_redriven() => Err(Failure::permanent("bad")),
        _ => Ok(()),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn a_member_with_a_park_log_has_six_connections_and_rarely_pings_when_idle() {
    for partitions in [3, 30] {
        let rig = Rig::new(partitions).await;
        let member = rig.start(rig.builder("member").await, by_key);
        rig.send("healthy", 100, 100, 10).await;
        rig.expect(100).await;
        // Each log has first tried one connection by itself.
        assert!(rig.proxy.take("a start").connections <= 6 + 2);
        tokio::time::sleep(Duration::from_secs(1)).await;
        rig.proxy.take("its last commits");
        tokio::time::sleep(Duration::from_secs(3)).await;
        let idle = rig.proxy.take("idle for 3 s");
        assert!(idle.pings < idle.requests / 2);
        member.leave().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn a_busy_pool_of_one_neither_deadlocks_nor_costs_a_lease() {
    let rig = Rig::new(4).await;
    let url = format!("{}?application_name=small&log=orders&max_connections=", rig.proxy.url);
    for bad in ["2", "", "many"] {
        let error = PostgresLog::connect(&format!("{url}{bad}")).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Config);
    }
    let log = PostgresLog::connect(&format!("{url}3")).await.unwrap();
    let member = rig.start(rig.builder("small").await, by_key);
    rig.send("bad", 20, 40, 10).await;
    eventually("all are parked", async || member.0.counts().records_parked == 40).await;
    let epochs =
        "SELECT sum(epoch)::BIGINT FROM procession_log_progress WHERE subscription = 'billing'";
    let before = number(&rig.db.pool, epochs).await;
    rig.proxy.take("parking");
    // These occupy the pool for longer than a lease.
    try_join_all((0..180).map(|_| log.ends(Position::End))).await.unwrap();
    assert!(rig.proxy.take("180 statements").pings < 180 * 3 / 2);
    Letters::new(rig.connect("small", "parked").await).redrive_all().await.unwrap();
    rig.expect(40).await;
    assert_eq!(number(&rig.db.pool, epochs).await, before);
    let connections = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'small'";
    assert_eq!(number(&rig.db.pool, connections).await, 3);
    member.leave().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn a_backlog_is_read_once_also_across_a_restart_and_in_an_outage() {
    for scale in SCALES {
        let rig = Rig::new(1).await;
        rig.send("stuck", 1, 1, 10).await;
        let sent = rig.send("healthy", 100, 200 * scale, 10 * KIB).await;
        let member = rig.start(rig.builder("old").await, by_key);
        rig.expect(200 * scale).await;
        member.leave().await;
        assert!(rig.proxy.take(&format!("a backlog of {sent}")).bytes < sent * 5 / 4);

        rig.send("new", 1, 1, 10).await;
        let member =
            rig.start(rig.builder("new").await.circuit_breaker(CircuitBreaker::default()), by_key);
        rig.expect(200 * scale + 1).await;
        assert!(rig.proxy.take("a restart").bytes < 256 * KIB);

        let sent = rig.send("down", 100, 100 * scale, 10 * KIB).await;
        eventually("all wait", async || member.0.load().held.records > 100 * scale as u64).await;
        let before = member.0.counts().turns_failed;
        eventually("probes", async || member.0.counts().turns_failed > before + 5).await;
        assert!(rig.proxy.take(&format!("an outage with {sent}")).bytes < sent * 5 / 4);
        member.leave().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn parking_listing_and_redriving_read_the_park_log_a_few_times() {
    for records in SCALES.map(|it| 100 * it) {
        let rig = Rig::new(2).await;
        let member = rig.start(rig.builder("member").await, by_key);
        let sent = rig.send("bad", 10, records, 10 * KIB).await;
        eventually("all are parked", async || member.0.counts().records_parked == records as u64)
            .await;
        member.leave().await;
        // One of these reads is that of the source.
        assert!(rig.proxy.take(&format!("parking {sent}")).bytes < 4 * sent);
        let letters = Letters::new(rig.connect("operator", "parked").await);
        assert_eq!(letters.list().await.unwrap().len(), 10);
        assert!(rig.proxy.take("a list").bytes < sent * 5 / 2);
        let member = rig.start(rig.builder("member").await, by_key);
        member.assigned().await;
        letters.redrive_all().await.unwrap();
        rig.proxy.take("a restart and a command");
        rig.expect(records).await;
        assert!(rig.proxy.take("a redrive").bytes < 6 * sent);
        member.leave().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn a_rolling_deploy_beside_stuck_and_parked_keys_repeats_and_reorders_nothing() {
    let (rig, mut members) = (Rig::new(6).await, Vec::new());
    rig.send("stuck", 12, 24, 10).await;
    for number in 0..9 {
        let builder = rig.builder(&format!("m{number}")).await;
        let member = rig.start(builder, if number < 6 { by_key } else { |_| Ok(()) });
        rig.send("bad", 12, 24, 10).await;
        rig.send("healthy", 60, 600, KIB).await;
        members.push(member);
        if members.len() > 3 {
            members.remove(0).leave().await;
        }
        members[members.len() - 1].assigned().await;
    }
    Letters::new(rig.connect("m8", "parked").await).redrive_all().await.unwrap();
    rig.expect(24 + 9 * 624).await;
    for member in members {
        member.leave().await;
    }
    rig.expect(24 + 9 * 624).await;
}

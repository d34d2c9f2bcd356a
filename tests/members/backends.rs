//! Crashes and replicas on each real backend, in real time.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::Write;
use std::path::Path;
use std::process::{Command, abort};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures::executor::block_on;
use procession::consumer::Control;
use procession::{
    AnyLog, ConsumerBuilder, Failure, Handle, Letters, Policy, Retry, TenantLimits, Turn,
};
use procession_testkit::CountAttempts;
use procession_testkit::eventually;

use crate::support::{fill, round_robin};

/// Tell a child process which log to consume, and where to write.
const LOCATION: &str = "PROCESSION_TEST_LOCATION";
const EFFECTS: &str = "PROCESSION_TEST_EFFECTS";
const SECOND: Duration = Duration::from_secs(1);

#[test]
fn a_record_that_aborts_the_process_is_parked_alone_on_a_file_log() {
    let folder = tempfile::tempdir().unwrap();
    abort_among_10000(folder.path().join("orders").to_str().unwrap());
}

#[cfg(feature = "postgres")]
#[test]
#[ignore = "needs scripts/postgres"]
fn a_record_that_aborts_the_process_is_parked_alone_on_postgres() {
    abort_among_10000(&on_postgres());
}

#[cfg(feature = "kafka")]
#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_record_that_aborts_the_process_is_parked_alone_on_kafka() {
    abort_among_10000(&on_kafka());
}

#[cfg(feature = "postgres")]
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs scripts/postgres"]
async fn three_replicas_keep_the_pause_the_rate_and_the_wait_of_a_tenant_on_postgres() {
    Box::pin(operate_three_replicas(on_postgres())).await;
}

#[cfg(feature = "kafka")]
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
async fn three_replicas_keep_the_pause_the_rate_and_the_wait_of_a_tenant_on_kafka() {
    Box::pin(operate_three_replicas(on_kafka())).await;
}

#[cfg(unix)]
#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes 15 s"]
async fn three_replicas_keep_the_pause_the_rate_and_the_wait_of_a_tenant_on_a_file_log() {
    let folder = tempfile::tempdir().unwrap();
    Box::pin(operate_three_replicas(folder.path().join("orders").display().to_string())).await;
}

#[cfg(feature = "postgres")]
fn on_postgres() -> String {
    let server = std::env::var("PROCESSION_POSTGRES").unwrap();
    format!("{server}?log=orders-{:x}", fastrand::u64(..))
}

#[cfg(feature = "kafka")]
fn on_kafka() -> String {
    format!("kafka://{}/orders-{:x}", std::env::var("PROCESSION_KAFKA").unwrap(), fastrand::u64(..))
}

/// A member that is gone loses its partitions after `lease`.
async fn open(location: &str, lease: Duration) -> AnyLog {
    let options = AnyLog::open(location).file(|it| it.partitions(6).segment_bytes(4 << 20));
    #[cfg(feature = "postgres")]
    let options = options.postgres(|it| it.partitions(6).lease(lease));
    #[cfg(feature = "kafka")]
    let options = options.kafka(|it| {
        it.create(6.try_into().unwrap(), 1)
            .topic_config("retention.ms", "-1")
            .set("heartbeat.interval.ms", "300")
            .set("session.timeout.ms", lease.as_millis().to_string())
    });
    _ = lease;
    Box::pin(options.into_future()).await.unwrap()
}

/// A Kafka group needs a name that no other test has.
fn subscribe(log: &AnyLog, location: &str) -> ConsumerBuilder {
    log.subscribe(location.rsplit(['/', '=']).next().unwrap()).count_attempts()
}

fn abort_among_10000(location: &str) {
    if let (Ok(location), Ok(effects)) = (std::env::var(LOCATION), std::env::var(EFFECTS)) {
        return block_on(Box::pin(consume_until_abort(&location, Path::new(&effects))));
    }
    let effects = tempfile::NamedTempFile::new().unwrap();
    block_on(async {
        let mut records: Vec<_> = round_robin(1_000, 10_000).collect();
        records.insert(5_000, ("bad".to_owned(), "0".to_owned()));
        let log = open(location, 6 * SECOND).await;
        fill(log.clone(), records).await;
        log.close().await.unwrap();
    });
    let this = std::thread::current().name().unwrap().to_owned();
    for aborts in 0.. {
        let mut process = Command::new(std::env::current_exe().unwrap());
        process.args([&this, "--exact", "--include-ignored"]);
        let output = process.env(LOCATION, location).env(EFFECTS, effects.path()).output().unwrap();
        if output.status.success() {
            assert!(aborts >= 6, "{aborts} aborts");
            break;
        }
        let said = String::from_utf8_lossy(&output.stdout);
        assert!(aborts < 12 && !said.contains("panicked"), "{said}");
    }

    let (text, mut next) = (fs::read_to_string(effects.path()).unwrap(), BTreeMap::new());
    // An abort can cut the last line short, so each starts with its line break.
    for (key, number) in text.lines().filter_map(|it| it.strip_suffix('.')?.split_once(' ')) {
        let (next, number) = (next.entry(key).or_insert(0), number.parse::<u64>().unwrap());
        assert!(number <= *next, "key {key}: {number} before {next}");
        *next = number + 1;
    }
    assert!(next.len() == 1_000 && next.values().all(|next| *next == 10), "{next:?}");
    let parked = block_on(async {
        Letters::new(open(&format!("{location}-parked"), 6 * SECOND).await).list().await.unwrap()
    });
    assert_eq!(Vec::from_iter(parked.into_iter().map(|it| it.group)), [Some("bad".into())]);
}

async fn consume_until_abort(location: &str, effects: &Path) {
    let effects = OpenOptions::new().append(true).open(effects).unwrap();
    let log = open(location, 6 * SECOND).await;
    let parked = open(&format!("{location}-parked"), 6 * SECOND).await;
    let builder = subscribe(&log, location).retry(Retry::exponential().attempts(2));
    let run = builder.on_exhausted(Policy::park(parked)).until_end().run(move |turn: Turn| {
        let key = turn.group().unwrap().to_string();
        if key == "bad" {
            abort();
        }
        let line = format!("\n{key} {}.", String::from_utf8_lossy(turn.payload()));
        std::future::ready((&effects).write_all(line.as_bytes()))
    });
    run.await.unwrap();
}

/// A turn that a replica has started.
#[derive(Clone)]
struct Call {
    replica: usize,
    tenant: String,
    at: Instant,
}

struct Replicas {
    location: String,
    log: AnyLog,
    running: Vec<Handle>,
    started: usize,
    calls: Arc<Mutex<Vec<Call>>>,
}

impl Replicas {
    /// Each turn of the tenant `busy` answers as to an HTTP status 429.
    async fn start(&mut self) {
        let log = match &self.log {
            AnyLog::File(_) => self.log.clone(),
            #[allow(unreachable_patterns, reason = "a build may have only the file log")]
            _ => open(&self.location, 45 * SECOND).await,
        };
        let mut builder = subscribe(&log, &self.location)
            .tenant("prefix", |key| Some(key.as_str()?.split_once('/')?.0.into()))
            .tenant_limits_of("busy", TenantLimits::new().concurrency(4));
        if self.location.starts_with("kafka:") {
            builder =
                builder.controls(open(&format!("{}-controls", self.location), 45 * SECOND).await);
        }
        let (consumer, calls, replica) =
            (builder.build().unwrap(), Arc::clone(&self.calls), self.started);
        let handle = consumer.handle();
        tokio::spawn(consumer.run(move |turn: Turn| {
            let tenant = turn.group().unwrap().to_string().split_once('/').unwrap().0.to_owned();
            let wait = (tenant == "busy").then(|| Failure::postpone_tenant(600 * SECOND));
            calls.lock().unwrap().push(Call { replica, tenant, at: Instant::now() });
            std::future::ready(wait.map_or(Ok(()), Err))
        }));
        eventually("readiness", async || handle.health().ready).await;
        self.running.push(handle);
        self.started += 1;
    }

    async fn stop_oldest(&mut self) {
        self.running.remove(0).shutdown().await;
    }

    async fn send(&self, tenant: &str, records: usize) {
        let records = (0..records).map(|n| (format!("{tenant}/{}", n % 300), String::new()));
        fill(self.log.clone(), Vec::from_iter(records)).await;
    }

    fn calls(&self, tenant: &str) -> Vec<Call> {
        self.calls.lock().unwrap().iter().filter(|it| it.tenant == tenant).cloned().collect()
    }

    async fn await_calls(&self, tenant: &str, more: usize) {
        let count = self.calls(tenant).len() + more;
        eventually("the calls", async || self.calls(tenant).len() >= count).await;
    }
}

async fn operate_three_replicas(location: String) {
    let log = open(&location, 45 * SECOND).await;
    let mut replicas =
        Replicas { location, log, running: Vec::new(), started: 0, calls: Arc::default() };
    for _ in 0..3 {
        replicas.start().await;
    }
    let rate = TenantLimits::new().turns_per_second(100).shared(true);
    for control in
        [Control::PauseTenant("paused".into()), Control::LimitTenant("rated".into(), rate)]
    {
        replicas.running[0].store_control(control).await.unwrap();
    }
    eventually("the controls", async || {
        replicas.running.iter().all(|it| it.stored_controls().unwrap().len() == 2)
    })
    .await;
    replicas.send("paused", 200).await;
    replicas.send("rated", 15_000).await;

    // All three restart together, and then one after the other.
    replicas.await_calls("rated", 100).await;
    for _ in 0..3 {
        replicas.stop_oldest().await;
    }
    for _ in 0..3 {
        replicas.start().await;
        replicas.await_calls("rated", 100).await;
    }
    for _ in 0..3 {
        replicas.stop_oldest().await;
        replicas.await_calls("rated", 100).await;
        replicas.start().await;
        replicas.await_calls("rated", 100).await;
    }
    assert_eq!(replicas.calls("paused").len(), 0);
    // The burst is 10. A busy machine can also delay the call of a turn that a worker has already taken.
    let excess = largest_excess(&replicas.calls("rated"), 100.0);
    println!("the rate was exceeded by at most {excess:.1} calls");
    assert!(excess <= 30.0, "{excess}");

    replicas.send("busy", 300).await;
    eventually("the busy tenant", async || !replicas.calls("busy").is_empty()).await;
    replicas.running[0].store_control(Control::ResumeTenant("paused".into())).await.unwrap();
    eventually("the resumed tenant", async || replicas.calls("paused").len() >= 200).await;
    replicas.await_calls("rated", 100).await;
    for replica in 0..replicas.started {
        let calls = replicas.calls("busy").into_iter().filter(|it| it.replica == replica).count();
        assert!(calls <= 4, "replica {replica} made {calls} calls with a concurrency of 4");
    }
    while !replicas.running.is_empty() {
        replicas.stop_oldest().await;
    }
}

/// The most calls in any period beyond those that the rate allows.
fn largest_excess(calls: &[Call], per_second: f64) -> f64 {
    let (mut excess, mut largest) = (1.0_f64, 1.0_f64);
    for pair in calls.windows(2) {
        let allowed = per_second * (pair[1].at - pair[0].at).as_secs_f64();
        excess = (excess - allowed).max(0.0) + 1.0;
        largest = largest.max(excess);
    }
    largest
}

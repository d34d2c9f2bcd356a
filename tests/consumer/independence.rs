//! Backlogs delay no other key, on each real backend with default settings. Nothing here measures time: the other keys
//! must finish while the backlog is still there.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

use futures::executor::block_on;
use futures::future::join;
use procession::{
    ConsumerBuilder, Failure, FileLog, Letters, Log, Policy, Retry, Summary, TenantLimits, Turn,
};
use procession_testkit::CountAttempts;
use procession_testkit::{eventually, sleep};

use crate::common::ms;
use crate::support::{Effects, fill, round_robin};

/// Creates a log of one partition, and subscribes to it.
type Open<'a> = &'a dyn Fn(&str) -> (Arc<dyn Log>, Box<dyn Fn() -> ConsumerBuilder>);

/// Defines two tests for each case, in a module of its name.
macro_rules! on_each_backend {
    ($($case:ident),*) => {$(
        mod $case {
            #[test]
            fn on_a_file_log() {
                let folder = tempfile::tempdir().unwrap();
                super::$case(&|name| super::file_log(&folder.path().join(name)));
            }

            #[cfg(feature = "kafka")]
            #[test]
            #[ignore = "needs a Kafka broker; see scripts/kafka"]
            fn on_kafka() {
                super::$case(&super::topic);
            }
        }
    )*};
}

on_each_backend!(failing_keys, busy_keys, a_long_redrive, a_hot_key_and_a_resize, a_limited_tenant);

fn file_log(path: &std::path::Path) -> (Arc<dyn Log>, Box<dyn Fn() -> ConsumerBuilder>) {
    let log = block_on(FileLog::open(path).partitions(1).into_future()).unwrap();
    (Arc::new(log.clone()), Box::new(move || log.subscribe("test").count_attempts()))
}

#[cfg(feature = "kafka")]
fn topic(name: &str) -> (Arc<dyn Log>, Box<dyn Fn() -> ConsumerBuilder>) {
    let brokers = std::env::var("PROCESSION_KAFKA").expect("run under scripts/kafka");
    let name = format!("independence-{name}-{:x}", fastrand::u64(..));
    let options =
        procession::KafkaLog::connect(brokers, &name).create(std::num::NonZero::<u32>::MIN, 1);
    let options = options.topic_config("retention.ms", "-1");
    let options = options.set("topic.metadata.refresh.interval.ms", "500");
    let log = options.connect_blocking().unwrap();
    (Arc::new(log.clone()), Box::new(move || log.subscribe(name.as_str()).count_attempts()))
}

/// Counts the turns of the backlog, whose keys begin with `g`, and those of the other keys.
#[derive(Default)]
struct Handler {
    is_down: AtomicBool,
    backlog: AtomicUsize,
    others: AtomicUsize,
    effects: Effects,
}

impl Handler {
    /// A turn of the backlog takes `millis`.
    fn run(
        &self,
        builder: ConsumerBuilder,
        millis: u64,
        script: impl Future<Output = ()>,
    ) -> Summary {
        let consumer = builder.build().unwrap();
        let handle = consumer.handle();
        let run = consumer.run_local(async |turn: Turn| {
            let is_backlog = turn.group().unwrap().as_ref().starts_with(b"g");
            if is_backlog && self.is_down.load(SeqCst) {
                return Err(Failure::transient("the endpoint is down"));
            }
            sleep(ms(if is_backlog { millis } else { 0 })).await;
            self.effects.add(&turn);
            (if is_backlog { &self.backlog } else { &self.others }).fetch_add(1, SeqCst);
            Ok(())
        });
        let script = async {
            script.await;
            handle.request_shutdown();
        };
        block_on(join(run, script)).0.unwrap()
    }

    /// Waits for this many other records, and returns how much of the backlog has run by then.
    async fn others_finish(&self, records: usize) -> usize {
        eventually("the other keys", async || self.others.load(SeqCst) == records).await;
        self.backlog.load(SeqCst)
    }

    async fn backlog_runs(&self, records: usize) {
        eventually("the backlog", async || self.backlog.load(SeqCst) >= records).await;
    }
}

fn others(keys: usize, number: usize) -> impl Iterator<Item = (String, String)> {
    (0..keys).map(move |key| (format!("other/{key}"), number.to_string()))
}

fn failing_keys(open: Open<'_>) {
    let ((log, subscribe), handler) = (open("source"), Handler::default());
    block_on(fill(log, round_robin(500, 150_000).chain(others(100, 0))));
    handler.is_down.store(true, SeqCst);
    let builder = subscribe().retry(Retry::unlimited()).progress_overflow(open("overflow").0);
    let summary = handler.run(builder, 0, async { _ = handler.others_finish(100).await });
    assert_eq!((summary.isolations, summary.commits_failed), (500, 0));
    handler.effects.assert_ordered_and_complete(100);
}

fn busy_keys(open: Open<'_>) {
    let ((log, subscribe), handler) = (open("source"), Handler::default());
    block_on(fill(Arc::clone(&log), round_robin(200, 150_000)));
    // Kafka's metadata alone has room for the cursors of about 140 keys per partition.
    handler.run(subscribe().concurrency(32).progress_overflow(open("overflow").0), 100, async {
        handler.backlog_runs(32).await;
        fill(log, others(100, 0)).await;
        // Without isolation, they would be read after 50,000.
        assert!(handler.others_finish(100).await < 25_000);
    });
}

fn a_long_redrive(open: Open<'_>) {
    let ((log, subscribe), parked, handler) =
        (open("source"), open("parked").0, Handler::default());
    block_on(fill(log, round_robin(1, 8_000).chain(others(1, 0)).chain(others(1, 1))));
    let builder = || subscribe().on_exhausted(Policy::park(Arc::clone(&parked)));
    let run = builder().until_end().run_local(async |_| Err(Failure::permanent("closed")));
    assert_eq!(block_on(run).unwrap().records_parked, 8_002);
    block_on(Letters::new(Arc::clone(&parked)).redrive_all()).unwrap();
    handler.run(builder(), 8, async { assert!(handler.others_finish(2).await < 2_000) });
}

fn a_hot_key_and_a_resize(open: Open<'_>) {
    let ((log, subscribe), handler) = (open("source"), Handler::default());
    block_on(fill(Arc::clone(&log), round_robin(1, 3_000).chain(others(100, 0))));
    handler.run(subscribe(), 40, async {
        handler.others_finish(100).await;
        log.resize(2).await.unwrap();
        fill(log, others(100, 1)).await;
        assert!(handler.others_finish(200).await < 2_000);
    });
    handler.effects.assert_ordered_and_complete(200 + handler.backlog.load(SeqCst));
}

fn a_limited_tenant(open: Open<'_>) {
    let ((log, subscribe), handler) = (open("source"), Handler::default());
    block_on(fill(log, round_robin(60_000, 120_000).chain(others(100, 0))));
    let builder = || {
        let tenant = subscribe().tenant("initial", |key| Some(key.as_str()?[..1].into()));
        tenant.tenant_limits_of("g", TenantLimits::new().concurrency(5))
    };
    let summary = handler.run(builder(), 20, async {
        assert!(handler.others_finish(100).await < 10_000);
        handler.backlog_runs(100).await;
    });
    assert_eq!((summary.isolations, summary.turns_failed), (1, 0));
    handler.run(builder(), 0, handler.backlog_runs(handler.backlog.load(SeqCst) + 2_000));
    assert_eq!(handler.effects.assert_ordered_and_complete(100 + handler.backlog.load(SeqCst)), 0);
}

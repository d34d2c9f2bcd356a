//! A consumer that has returned holds neither its logs, its store nor its handler.

use std::future::ready;
use std::path::Path;
use std::sync::Arc;

use futures::StreamExt;
use futures::executor::block_on;
use futures::future::join;
use procession::backend::Bare;
use procession::{ConsumerBuilder, ErrorKind, Failure, FileLog, Policy, Turn};
use procession_memory::{MemoryLog, MemoryStore};
use procession_tokio::Tokio;

use crate::common::ms;
use crate::support::{Virtual, fill, round_robin};

/// A log and a store whose owners can be counted.
struct Site {
    world: Virtual,
    log: Arc<MemoryLog>,
    store: Arc<MemoryStore>,
}

impl Site {
    fn new() -> Self {
        let (world, log) = (Virtual::new(), Arc::new(MemoryLog::new(2)));
        world.block_on(fill(Arc::clone(&log), round_robin(5, 20)));
        Self { world, log, store: Arc::new(MemoryStore::new()) }
    }

    fn builder(&self) -> ConsumerBuilder {
        ConsumerBuilder::new("test", Arc::clone(&self.log), Arc::clone(&self.store))
    }

    /// How many others hold the log and the store.
    fn holders(&self) -> [usize; 2] {
        [Arc::strong_count(&self.log) - 1, Arc::strong_count(&self.store) - 1]
    }
}

#[test]
fn run_returns_after_its_workers_have_dropped_the_log_and_the_handler() {
    for fails in [false, true] {
        let site = Site::new();
        let log = Arc::clone(&site.log);
        let handler = move |_| {
            let _held = &log;
            ready(if fails { Err(Failure::permanent("refused")) } else { Ok(()) })
        };
        let builder = site.builder().runtime(site.world.clone()).workers(4).until_end();
        site.world.block_on(async {
            let error = builder.run(handler).await.err().map(|error| error.kind());
            assert_eq!(error, fails.then_some(ErrorKind::Exhausted));
            assert_eq!(site.holders(), [0, 0]);
        });
    }
}

#[test]
fn shutdown_resolves_after_a_spawned_run_has_dropped_the_log() {
    let site = Site::new();
    let consumer = site.builder().runtime(site.world.clone()).workers(4).build().unwrap();
    let handle = consumer.handle();
    let run = consumer.run(|_| ready(Ok::<_, Failure>(())));
    let stop = async {
        site.world.sleep(ms(1_000)).await;
        assert_eq!(handle.shutdown().await, 0);
        site.holders()
    };
    let (summary, holders) = site.world.block_on(join(run, stop));
    assert_eq!((summary.unwrap().records_done, holders), (20, [0, 0]));
}

#[test]
fn a_stream_that_has_ended_holds_nothing_and_still_reports_its_counters() {
    for has_runtime in [false, true] {
        let site = Site::new();
        let builder = site.builder().until_end();
        let builder = if has_runtime { builder.runtime(site.world.clone()) } else { builder };
        let mut stream = builder.stream().unwrap();
        let drain = async {
            while let Some(delivery) = stream.next().await {
                delivery.unwrap().ack().unwrap();
            }
            site.holders()
        };
        let holders = if has_runtime { site.world.block_on(drain) } else { block_on(drain) };
        assert_eq!((holders, stream.handle().counts().records_done), ([0, 0], 20));
    }
}

/// Opens a source log and a park log, which fails while an earlier consumer holds them.
fn consumer_in(folder: &Path, is_shared: bool) -> ConsumerBuilder {
    let options = |name| FileLog::open(folder.join(name)).partitions(2);
    drop(options("source").open_blocking().unwrap());
    let log = match is_shared {
        #[cfg(unix)]
        true => options("source").shared().open_blocking().unwrap(),
        _ => options("source").open_blocking().unwrap(),
    };
    let parked = options("parked").open_blocking().unwrap();
    block_on(fill(log.clone(), round_robin(5, 5)));
    log.subscribe("test").on_exhausted(Policy::park(parked)).until_end()
}

#[test]
fn file_logs_can_be_opened_again_as_soon_as_the_consumer_has_returned() {
    let folder = tempfile::tempdir().unwrap();
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_time().build().unwrap();
    let handler = |_: Turn| ready(Ok::<_, Failure>(()));
    for is_shared in [false, cfg!(unix)] {
        let builder = || consumer_in(folder.path(), is_shared);
        let tokio = runtime.block_on(async { Tokio::current() });
        let summaries = [
            runtime.block_on(builder().runtime(tokio).workers(4).run(handler)),
            block_on(builder().runtime(Bare).workers(4).run(handler)),
            block_on(builder().run_blocking(4, |_| Ok::<_, Failure>(()))),
            block_on(builder().run(handler)),
        ];
        assert_eq!(summaries.map(|summary| summary.unwrap().records_done), [5; 4]);
        let acks = builder().runtime(Bare).stream().unwrap().map(|it| it.unwrap().ack().unwrap());
        assert_eq!(block_on(acks.count()), 5);
    }
    drop(consumer_in(folder.path(), false));
}

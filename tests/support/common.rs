//! What the tests of all parts begin with.

#![allow(dead_code, reason = "each test binary uses a part")]

use std::time::Duration;

use procession::{
    ConsumerBuilder, Epoch, Failure, Handle, Key, Log, OffsetStore, Partition, Progress, Summary,
    Turn,
};
use procession_memory::{MemoryLog, MemoryStore};
use procession_testkit::CountAttempts;

use crate::support::Virtual;

pub(crate) fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

pub(crate) fn builder(world: &Virtual, log: &MemoryLog, store: &MemoryStore) -> ConsumerBuilder {
    ConsumerBuilder::new("test", log.clone(), store.clone())
        .count_attempts()
        .runtime(world.clone())
        .workers(1)
}

pub(crate) async fn progress_of(log: &MemoryLog, store: &MemoryStore, partition: u32) -> Progress {
    let key = Key {
        subscription: "test".into(),
        log: log.info().uuid,
        partition: Partition::new(partition),
    };
    store.claim(&key, Epoch::FIRST, None).await.unwrap().expect("there is progress").1
}

/// Runs the consumer until `script` is over, then shuts it down.
pub(crate) fn run_during<F: Future<Output = Result<(), Failure>>>(
    world: &Virtual,
    builder: ConsumerBuilder,
    handler: impl Fn(Turn) -> F,
    script: impl AsyncFnOnce(&Handle),
) -> Summary {
    let consumer = builder.build().unwrap();
    let handle = consumer.handle();
    let script = async {
        script(&handle).await;
        handle.request_shutdown();
    };
    world.block_on(futures::future::join(consumer.run_local(handler), script)).0.unwrap()
}

/// A failure that is retried after ten minutes.
pub(crate) fn long_back_off() -> Failure {
    Failure::transient("rate limited").retry_after(Duration::from_secs(600))
}

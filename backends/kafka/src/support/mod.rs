//! Primitives that every layer uses.

pub(crate) mod buffers;
pub(crate) mod clock;
pub(crate) mod errors;
pub(crate) mod logging;
pub(crate) mod pool;
pub(crate) mod timestamps;
pub(crate) mod wording;

use std::future::poll_fn;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use procession_core::{Bare, LogId, Partition, PartitionId, Runtime};

pub(crate) use procession_core::spawn_blocking;

/// Locks `mutex`, ignoring poisoning: no critical section in this crate leaves its data
/// inconsistent when it panics.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Starts librdkafka's mock cluster. As for any client, OpenSSL must first be told not to clean up at exit.
#[cfg(test)]
pub(crate) fn mock_cluster(
    brokers: i32,
) -> rdkafka::mocking::MockCluster<'static, rdkafka::producer::DefaultProducerContext> {
    #[cfg(feature = "ssl")]
    openssl_sys::init();
    rdkafka::mocking::MockCluster::new(brokers).unwrap()
}

/// Spawns a thread named `procession-kafka-{role}`.
pub(crate) fn spawn(
    role: &str,
    work: impl FnOnce() + Send + 'static,
) -> std::io::Result<JoinHandle<()>> {
    thread::Builder::new().name(format!("procession-kafka-{role}")).spawn(work)
}

/// Waits until `deadline`, without needing an async runtime.
pub(crate) async fn sleep_until(deadline: Instant) {
    let mut timer = Bare.timer();
    poll_fn(|cx| timer.poll_at(deadline, cx)).await;
}

/// The time until `deadline`; zero once it has passed.
pub(crate) fn time_left(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}

/// The id of Kafka's partition `number` in the log with index `log`.
pub(crate) fn partition_id(log: usize, number: i32) -> PartitionId {
    let number = u32::try_from(number).unwrap_or(u32::MAX);
    PartitionId::new(LogId::new(log as u32), Partition::new(number))
}

/// The inverse of [`partition_id`].
pub(crate) const fn number(partition: PartitionId) -> i32 {
    partition.partition.get().cast_signed()
}

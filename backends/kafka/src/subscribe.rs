//! From a topic to its consumers.

use std::sync::Arc;
use std::time::Duration;

use procession_core::ConsumerBuilder;

use crate::member::Member;
use crate::metadata::progress_bytes_max;
use crate::{KafkaLog, KafkaStore};

/// A commit costs a round trip to the group's coordinator.
const COMMIT_EVERY: Duration = Duration::from_millis(250);

impl KafkaLog {
    /// Returns a builder for one member of the subscription `name`, which is the Kafka consumer
    /// group of that name.
    ///
    /// Members may run on any machine. Kafka divides the partitions among them and any other
    /// clients in the group that use the same [`Protocol`](crate::Protocol).
    ///
    /// By default, progress is committed to the group every 250 ms while it changes. A commit holds
    /// the offset of the first unfinished record and, in its metadata, the finished ranges above
    /// it.
    ///
    /// ```no_run
    /// # use procession_kafka::KafkaLog;
    /// # async fn archive(_: &[u8]) -> Result<(), std::io::Error> { Ok(()) }
    /// # async fn f() -> Result<(), procession_core::Error> {
    /// let log = KafkaLog::connect("localhost:9092", "permits").await?;
    /// log.subscribe("archive").run(|turn| async move { archive(turn.payload()).await }).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Ordering
    /// Records are ordered per key *within a partition*. A key that producers have spread over
    /// several partitions forms several independent groups.
    pub fn subscribe(&self, name: impl Into<Arc<str>>) -> ConsumerBuilder {
        let member = Member::new(self.clone());
        ConsumerBuilder::new(name, self.clone(), member.clone())
            .membership(member)
            .commit_every(COMMIT_EVERY)
            .progress_bytes_max(progress_bytes_max(self.0.known.options.progress_bytes_max))
    }

    /// Returns a store that reads and changes the progress of this topic's subscriptions without
    /// joining them.
    #[must_use]
    pub fn store(&self) -> KafkaStore {
        KafkaStore::new(self.clone())
    }
}

//! [`KafkaLog`]: a topic as a [`Log`].

use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use procession_core::{
    Appending, Barrier, Batch, Budget, Chunk, CleanupPolicy, Error, ErrorKind, Growth, Log,
    LogInfo, LogUuid, Offset, Partition, Position, Producer, Records, Resize, Version, Want,
};
use rdkafka::error::RDKafkaErrorCode as Code;

use super::origins;
use super::partitioner::Partitioner;
use super::source_check::SourceCheck;
use super::topic_state::TopicState;
use super::uncommitted::Uncommitted;
use crate::cluster::{Clients, MetadataClient, describe, name_hash, without_id};
use crate::config::KafkaOptions;
use crate::support::errors::{from_code, kind_of};
use crate::support::{lock, spawn_blocking};

/// Transaction markers leave gaps in most reads of some topics, so a gap refreshes the cleanup policy only this often.
const CLEANUP_READ_EVERY: Duration = Duration::from_secs(1);

/// A Kafka topic as a [`Log`]. Clones are cheap and share the same connections.
///
/// ```no_run
/// # use procession_core::{BoxError, Record, Turn};
/// # use procession_kafka::KafkaLog;
/// # async fn bill(_: Turn) -> Result<(), BoxError> { Ok(()) }
/// # async fn f() -> Result<(), BoxError> {
/// let log = KafkaLog::connect("localhost:9092", "orders").await?;
/// log.producer().send(Record::new("order-7", "950")).await?;
/// log.subscribe_for_production("billing").await?.run(bill).await?; // "billing" is the consumer group
/// # Ok(()) }
/// ```
///
/// Logs with equal brokers and properties, and the same token provider, share their clients for metadata and offset
/// queries. A log has clients of its own only once it has sent records, and for ten seconds after a read.
///
/// # Ordering
/// One idempotent producer sends all records in call order. Retries do not reorder them. After partitions were
/// added, it completes its sends in flight before it sends a key to a new partition.
///
/// If a record fails after it was accepted, the records of its key that wait behind it are refused, with an error that
/// does not blame them. Records that are sent after the failure are stored again. Other keys are not affected. A
/// partition has one batch in flight, so it stores at most `batch.size` bytes per round trip.
///
/// All producers of a topic must use the same partitioner, so the log adopts the topic's; see [`KafkaOptions::router`].
///
/// [`resize`](Log::resize) only adds partitions. Subscriptions keep the order of keys that move. It refuses while the
/// consumer group of another client is not [drained](Self::check_drained).
///
/// # Durability
/// [`Replicated`](procession_core::Durability::Replicated): a receipt means that all in-sync
/// replicas have the record, exactly once. If a record is not acknowledged within `delivery.timeout.ms` (5 minutes by
/// default, see [`KafkaOptions::set`]), it fails, and so do the records that wait for its partition.
///
/// # Reading
/// Records of open and aborted transactions are not read, unless you change `isolation.level`.
/// `Handle::explain_group` names an open transaction that holds back a record.
///
/// A read that starts where an earlier one ended continues its fetch. The log keeps up to 32 MiB of
/// records that were fetched ahead, for about ten seconds. A read of a few records elsewhere fetches only one batch.
/// [`changed`](Log::changed) asks for the end offsets every 25 to 250 ms, and fetches nothing.
///
/// [`Stored::log_time`](procession_core::Stored::log_time) and [`Position::Time`] use the Kafka
/// timestamp. The broker sets it on topics with `message.timestamp.type=LogAppendTime`. Otherwise
/// the producer sets it, and it can decrease within a partition if producers' clocks differ.
///
/// Checksums are verified (`check.crcs` defaults to `true`). A damaged batch ends a run or a read
/// with `Corrupt` and its offset, and progress does not pass it.
///
/// # Record size
/// The topic's `max.message.bytes` limits a record, up to librdkafka's maximum of 10⁹ bytes. The
/// client property `message.max.bytes` can lower the limit. With `compression.type` set, or without
/// the DescribeConfigs permission, records of up to 90 MiB (or `message.max.bytes`) are sent, and
/// the broker decides.
///
/// If the broker refuses a batch of several records as too large, the producer halves its batch
/// size and sends them again.
///
/// # Failed sends
/// A send that times out is `Refused` if it was certainly not written, and otherwise `Unknown`. A send is also `Unknown`
/// if a request is retried and another is refused while it is in flight, because it may then be stored twice. An error
/// code that this build does not know is logged with its number, and treated as transient.
///
/// | The broker refuses | Kind | Outbox and spool | Dead-letter write |
/// |---|---|---|---|
/// | The record's size | `TooLarge` | Its key waits for an operator | Its group is blocked |
/// | Its content or timestamp | `Config`, `Corrupt` | The same | The consumer stops |
/// | The permissions, request, format or codec | `Denied` | Retried | The consumer stops |
/// | Anything else, such as the rate | `Unavailable` | Retried | Retried |
///
/// Throttling includes `POLICY_VIOLATION` on Event Hubs.
///
/// # As a dead-letter or park log
/// A consumer warns at its start about finite retention, and refuses a compacted topic. The topic's
/// properties are read once, when connecting. Without DescribeConfigs, one warning for all topics says that
/// they could not be checked; a compacted topic then fails at the first write, with an error that names
/// compaction.
///
/// A source record may fit its topic only because its producer compressed it. From the first dead
/// letter that exceeds the limit uncompressed, the producer compresses with gzip, or with zstd if
/// that is not enough and the broker accepts it. If the broker refuses compression, letters are
/// sent without. The order is kept.
///
/// # Dropping
/// Dropping the last handle blocks until every appended record has an outcome, for about ten
/// seconds at most.
///
/// # Limits
/// - After a topic grows, two producers can disagree about its count until each has been sending for 10 s. A member or
///   relay that takes over trusts the count of the broker that it asks.
/// - An old owner's commit can land after the new owner's. This causes repeats, never loss.
/// - An idle subscription on 100 topics of one broker uses at most 25 threads and 5 connections. Each topic that a
///   process sends to has its own producer, so that one topic's failure cannot stall another.
/// - The `Slots` executor ignores the limit on commit metadata. Batches above its default of 3,000 records may commit
///   late and repeat.
#[derive(Clone)]
pub struct KafkaLog(pub(super) Arc<Shared>);

pub(super) struct Shared {
    pub(super) state: Arc<TopicState>,
    /// The cluster id.
    pub(super) cluster: String,
    pub(super) partitioner: Partitioner,
    /// As of connecting or the last refresh, or why the topic's properties could not be read.
    pub(super) cleanup: Mutex<Result<CleanupPolicy, Code>>,
    /// When the last refresh of `cleanup` began.
    pub(super) cleanup_read_at: Mutex<Option<Instant>>,
    pub(super) source_check: SourceCheck,
    pub(super) clients: Arc<Clients>,
}

impl KafkaLog {
    /// Returns the options for connecting to `topic`. Await them to connect.
    ///
    /// `brokers` is a comma-separated list of `host:port` bootstrap servers. Other Kafka clients
    /// may read and write the topic at the same time.
    ///
    /// ```no_run
    /// # use procession_kafka::KafkaLog;
    /// # async fn f() -> Result<(), procession_core::Error> {
    /// let log = KafkaLog::connect("localhost:9092", "permits").await?;
    /// # Ok(()) }
    /// ```
    pub fn connect(brokers: impl Into<String>, topic: impl Into<String>) -> KafkaOptions {
        KafkaOptions::new(brokers.into(), topic.into())
    }

    /// Creates a producer with default settings. Use [`Producer::builder`] to change them.
    #[must_use]
    pub fn producer(&self) -> Producer {
        Producer::new(self.clone())
    }

    /// Reads all records as a stream, without a subscription.
    pub fn records(&self) -> Records {
        Records::new(self.clone())
    }

    /// Connects to the existing topic `name`, with this log's brokers, credentials and other options. It adopts that
    /// topic's own [partitioner](KafkaOptions::router), unless the property `partitioner` is set.
    ///
    /// # Cancel safety
    /// Cancel safe: it creates nothing.
    ///
    /// # Errors
    /// Those of [`connect_blocking`](KafkaOptions::connect_blocking).
    pub async fn sibling(&self, name: &str) -> Result<Self, Error> {
        self.options().for_sibling(name.to_owned()).await
    }

    pub(super) fn options(&self) -> &KafkaOptions {
        &self.0.state.options
    }

    pub(super) fn metadata_client(&self) -> &Arc<MetadataClient> {
        &self.0.state.metadata_client
    }

    pub(super) fn topic(&self) -> &str {
        &self.options().topic
    }

    /// The offset after the last acknowledged record of each partition, also if a transaction is open.
    pub(super) async fn high_watermarks(&self) -> Result<Vec<Offset>, Error> {
        self.0.state.watermarks.ends(self.0.state.refresher(), Position::End).await
    }

    /// Reads the cleanup policy again if offsets are missing, because compaction may have been turned on.
    async fn check_gaps(&self, wants: &[Want], chunks: &[Chunk]) -> Result<(), Error> {
        let has_gap = |chunk: &Chunk| {
            let from = wants.iter().find(|it| it.partition == chunk.partition).map(|it| it.from);
            from.is_some_and(|from| from.get() + (chunk.records.len() as u64) < chunk.next.get())
        };
        let is_due = chunks.iter().any(has_gap)
            && lock(&self.0.cleanup).is_ok_and(|policy| !policy.compacts)
            && lock(&self.0.cleanup_read_at).is_none_or(|at| at.elapsed() >= CLEANUP_READ_EVERY);
        if !is_due {
            return Ok(());
        }
        let log = self.clone();
        spawn_blocking("read the cleanup policy", move || log.read_cleanup_policy()).await
    }

    /// Replaces the known policy with the topic's. Blocks.
    fn read_cleanup_policy(&self) -> Result<(), Error> {
        let started = Instant::now();
        let deadline = started + self.options().connect_within;
        let described = describe(self.metadata_client(), self.topic(), deadline);
        match described {
            // The permission is optional.
            Err(code) if kind_of(code) != ErrorKind::Denied => {
                let operation = format!("read the cleanup policy of topic \"{}\"", self.topic());
                return Err(from_code(operation, code));
            }
            described => *lock(&self.0.cleanup) = described.map(|topic| topic.cleanup_policy()),
        }
        *lock(&self.0.cleanup_read_at) = Some(started);
        Ok(())
    }

    /// Whether a log is a topic of this cluster.
    pub(super) fn is_in_cluster(&self, info: &LogInfo) -> bool {
        info.uuid.as_u128() as u64 == name_hash(&self.0.cluster, &info.name)
    }
}

#[async_trait]
impl Log for KafkaLog {
    fn info(&self) -> Arc<LogInfo> {
        self.0.state.info()
    }

    fn cleanup_policy(&self) -> CleanupPolicy {
        let cleanup = *lock(&self.0.cleanup);
        let mut policy = cleanup.unwrap_or_else(|code| {
            if self.0.clients.is_first_unchecked_topic() {
                tracing::warn!(
                    target: "procession::kafka",
                    "cannot check retention and compaction of topic \"{}\": {code}; grant DescribeConfigs on \
                     all topics that this client uses, or check them yourself; this is reported for only one",
                    self.topic()
                );
            }
            CleanupPolicy::default()
        });
        policy.is_unknown |= cleanup.is_err();
        policy.park_retention = self.options().park_retention;
        policy.limits_each_partition = policy.retain_bytes.is_some();
        policy
    }

    fn as_any(&self) -> Option<&dyn std::any::Any> {
        Some(self)
    }

    fn uncommitted(&self) -> Option<Arc<dyn Log>> {
        Some(Arc::new(Uncommitted(Arc::clone(&self.0.state))))
    }

    fn former_uuid(&self) -> Option<LogUuid> {
        let uuid = self.info().uuid;
        Some(without_id(uuid)).filter(|former| *former != uuid)
    }

    fn appends_without_gaps(&self) -> bool {
        true
    }

    fn append(&self, batch: Batch) -> Appending {
        self.0.partitioner.append(batch)
    }

    async fn read(&self, wants: &[Want], max: Budget) -> Result<Vec<Chunk>, Error> {
        let state = &self.0.state;
        let mut chunks = state.reader.read(state.refresher(), wants, max).await?;
        self.check_gaps(wants, &chunks).await?;
        // A log that connected before the upgrade belongs with sources that have no ids either.
        if self.former_uuid().is_some() {
            for chunk in &mut chunks {
                origins::update(state, &self.0.cluster, &mut chunk.records).await?;
            }
        }
        Ok(chunks)
    }

    async fn ends(&self, at: Position) -> Result<Vec<Offset>, Error> {
        // Refresh first, so that the result covers added partitions.
        self.0.state.reader.ends(self.0.state.refresher(), at).await
    }

    async fn end(&self, partition: Partition, at: Position) -> Result<Option<Offset>, Error> {
        self.0.state.reader.end(self.0.state.refresher(), partition, at).await
    }

    async fn resize(&self, partitions: u32) -> Result<(), Error> {
        self.resize_in_order(partitions).await
    }

    fn growth(&self) -> Growth {
        Growth::Unordered
    }

    async fn resizes(&self) -> Result<Vec<Resize>, Error> {
        // Not on the pool, which closes the clients for offset queries only when it is idle.
        let _one = self.0.clients.counting().lock().await;
        spawn_blocking("count the partitions", self.0.state.refresher()).await.map(|_| Vec::new())
    }

    fn has_barriers(&self, chunk: &Chunk) -> bool {
        self.0.source_check.refuses(self, chunk)
    }

    async fn barriers(&self, chunk: &Chunk) -> Result<Vec<Barrier>, Error> {
        self.0.source_check.check(self, chunk).map(|()| Vec::new())
    }

    async fn changed(&self, seen: Version) -> Result<Version, Error> {
        self.0.state.reader.changed(seen).await
    }
}

impl fmt::Debug for KafkaLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KafkaLog").field("info", &self.info()).finish_non_exhaustive()
    }
}

//! [`KafkaLog`]: a topic as a [`Log`].

use std::fmt;
use std::hash::Hasher;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use procession_core::{
    Appending, Batch, Budget, Chunk, CleanupPolicy, Durability, Error, ErrorKind, Log, LogInfo,
    LogUuid, Offset, Partition, Position, Producer, RoutingEpoch, Version, Want,
};
use rdkafka::error::RDKafkaErrorCode as Code;
use siphasher::sip::SipHasher13;

use crate::KafkaOptions;
use crate::append::{DEFAULT_BATCH_BYTES, Limits, Line, Sender};
use crate::errors::{error, kind_of};
use crate::inquiry::Inquiry;
use crate::known::Known;
use crate::native::{self, Consumer, TopicId};
use crate::read::Reader;
use crate::topic::{count_partitions, create, describe, identify};

/// A Kafka topic as a [`Log`]. Clones are cheap and share the same connections.
///
/// # Ordering
/// One idempotent producer sends all records in call order. Retries do not reorder them.
///
/// # Durability
/// [`Durability::Replicated`]: a receipt means that all in-sync replicas have the record. A record
/// that is not acknowledged within librdkafka's `delivery.timeout.ms` (5 minutes by default, see
/// [`KafkaOptions::set`]) is refused and handed back, or has an unknown outcome if it may have been
/// written.
///
/// # Reading
/// Records of open and aborted transactions are not read, unless you change `isolation.level`.
///
/// [`Stored::log_time`](procession_core::Stored::log_time) and [`Position::Time`] use the Kafka
/// timestamp. The broker sets it on topics with `message.timestamp.type=LogAppendTime`. Otherwise
/// the producer sets it, and it can decrease within a partition if producers' clocks differ.
///
/// # Dropping
/// Dropping the last handle blocks until every appended record has an outcome, for about ten
/// seconds at most.
#[derive(Clone)]
pub struct KafkaLog(pub(crate) Arc<Shared>);

pub(crate) struct Shared {
    pub(crate) known: Arc<Known>,
    /// The cluster id.
    pub(crate) cluster: String,
    sender: Sender,
    /// As of connecting, or why the topic's properties could not be read.
    cleanup: Result<CleanupPolicy, Code>,
}

/// How often connecting checks for an authentication failure.
const LOOK_EVERY: Duration = Duration::from_millis(250);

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

    pub(crate) fn topic(&self) -> &str {
        &self.0.known.options.topic
    }
}

impl Shared {
    /// Whether a log is a topic of this cluster.
    pub(crate) fn is_topic(&self, info: &LogInfo) -> bool {
        info.uuid.as_u128() as u64 == name_of(&self.cluster, &info.name)
    }
}

#[async_trait]
impl Log for KafkaLog {
    fn info(&self) -> Arc<LogInfo> {
        self.0.known.info()
    }

    fn cleanup_policy(&self) -> CleanupPolicy {
        self.0.cleanup.unwrap_or_else(|code| {
            tracing::warn!(
                target: "procession::kafka",
                "cannot check retention and compaction of topic \"{}\": {code}; this requires \
                 the DescribeConfigs permission",
                self.topic()
            );
            CleanupPolicy::default()
        })
    }

    fn append(&self, batch: Batch) -> Appending {
        self.0.sender.append(&self.info(), batch)
    }

    async fn read(&self, wants: &[Want], max: Budget) -> Result<Vec<Chunk>, Error> {
        self.0.known.reader.read(self.info(), wants, max).await
    }

    async fn ends(&self, at: Position) -> Result<Vec<Offset>, Error> {
        // Refresh first, so that the result covers added partitions.
        let known = Arc::clone(&self.0.known);
        self.0.known.reader.ends(move || known.refresh(), at).await
    }

    async fn end(&self, partition: Partition, at: Position) -> Result<Option<Offset>, Error> {
        let known = Arc::clone(&self.0.known);
        self.0.known.reader.end(move || known.refresh(), partition, at).await
    }

    async fn changed(&self, seen: Version) -> Result<Version, Error> {
        self.0.known.reader.changed(seen).await
    }
}

/// Connects to the topic, creating it if requested. The options must have been validated.
pub(crate) fn enter(options: KafkaOptions) -> Result<KafkaLog, Error> {
    let operation = format!("connect to topic \"{}\"", options.topic);
    let failed = |cause| error(operation.clone(), cause);
    let config = options.settings.client(&[], &[]);
    let inquiry = Inquiry::new(config).map_err(failed)?;
    let deadline = Instant::now() + options.connect_within;
    let cluster = cluster_of(&inquiry.client(), &operation, &options, deadline)?;
    if let Some((partitions, replicas)) = options.create {
        create(&inquiry, &options, partitions, replicas, deadline)?;
    }
    let partitions =
        count_partitions(&inquiry, &options.topic, deadline, options.create.is_some())?;
    let described = describe(&inquiry, &options.topic, deadline);
    let topic_bytes = match &described {
        Ok(topic) => topic.batch_bytes_max(),
        Err(Code::NotController) if options.settings.message_bytes_max().is_none() => {
            tracing::warn!(
                target: "procession::kafka",
                "{operation}: cannot read the size limit because the cluster reports no \
                 controller; assuming {DEFAULT_BATCH_BYTES} bytes; set `message.max.bytes` to \
                 override it"
            );
            Some(DEFAULT_BATCH_BYTES)
        }
        Err(code) => {
            tracing::info!(
                target: "procession::kafka",
                "{operation}: cannot read `max.message.bytes`, so the brokers check record sizes: {code}"
            );
            None
        }
    };
    let limits = Limits::new(&options.settings, topic_bytes);
    let cleanup = described.map(|topic| topic.cleanup_policy());
    let id = identify(&inquiry, &[&options.topic], deadline)
        .map_err(|code| Error::new(kind_of(code), operation.clone()).with_hint(code.to_string()))?;
    let info = LogInfo {
        uuid: uuid_of(&cluster, &options.topic, id[0]),
        name: options.topic.clone(),
        partitions,
        routing: RoutingEpoch::new(1),
        router: Arc::clone(&options.router),
        delivers: Durability::Replicated,
        sequences: false,
        rereadable: false,
        absorbs: false,
        record_bytes_max: limits.record_bytes_max(),
    };
    let known = Arc::new_cyclic(|known: &Weak<Known>| {
        let (known, config) = (Weak::clone(known), limits.config(&options.settings));
        let look = Box::new(move || Known::refresh_aside(&known));
        Known {
            line: Arc::new(Line::new(
                config,
                limits,
                options.topic.clone(),
                look_every(&options),
                look,
            )),
            reader: Reader::new(options.clone(), partitions.get() as usize),
            info: Mutex::new(Arc::new(info)),
            looking: Mutex::default(),
            inquiry: Arc::new(inquiry),
            options,
        }
    });
    let sender = Sender::new(Arc::clone(&known.line));
    Ok(KafkaLog(Arc::new(Shared { known, cluster, sender, cleanup })))
}

/// librdkafka's metadata refresh interval. A negative value disables refreshing.
fn look_every(options: &KafkaOptions) -> Duration {
    let chosen = options.settings.get("topic.metadata.refresh.interval.ms");
    let millis = chosen.and_then(|millis| millis.parse::<i64>().ok()).unwrap_or(300_000);
    u64::try_from(millis).map_or(Duration::MAX, Duration::from_millis)
}

/// Fetches the cluster id. Fails early on a wrong password or certificate, which librdkafka would
/// retry until the deadline.
fn cluster_of(
    client: &Consumer,
    operation: &str,
    options: &KafkaOptions,
    deadline: Instant,
) -> Result<String, Error> {
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        if let Some(cluster) = client.client().fetch_cluster_id(left.min(LOOK_EVERY)) {
            return Ok(cluster);
        }
        // After all brokers have hung, a response may list no brokers and no cluster id. If that
        // was the first response, librdkafka sends no further request, so force one.
        let _ = client.fetch_metadata(Some(&options.topic), left.min(LOOK_EVERY));
        if let Some(reason) = client.auth_failure() {
            return Err(Error::new(ErrorKind::Denied, operation.to_owned()).with_hint(reason));
        }
        if left <= LOOK_EVERY {
            let trouble =
                client.last_failure().map(|reason| format!(": {reason}")).unwrap_or_default();
            return Err(Error::new(ErrorKind::Unavailable, operation.to_owned()).with_hint(
                format!(
                    "no broker responded at {} within {:?}{trouble}; check the addresses and \
                     `security.protocol`",
                    options.settings.brokers, options.connect_within
                ),
            ));
        }
    }
}

/// Validates the producer's properties with a client that has no brokers. librdkafka checks them
/// only on creation, and the real client is not created until the first record.
pub(crate) fn check_sending(options: &KafkaOptions) -> Result<(), Error> {
    let config = Limits::new(&options.settings, None).config(&options.settings).offline();
    let refused = |cause| error(format!("connect to topic {:?}", options.topic), cause);
    native::Producer::new(&config, "none").map(drop).map_err(refused)
}

/// A log's identity. It includes the topic id, so that dead letters and progress of a deleted topic
/// do not apply to its successor. The low half is [`name_hash`].
pub(crate) fn uuid_of(cluster: &str, topic: &str, id: Option<TopicId>) -> LogUuid {
    let name = name_of(cluster, topic);
    let mut hasher = SipHasher13::new();
    hasher.write_u64(name);
    hasher.write_u32(id.map_or(0, |TopicId(id)| id));
    LogUuid::from_u128(u128::from(hasher.finish()) << 64 | u128::from(name))
}

/// Whether `log` identifies this topic. A log that connected before its brokers had topic ids
/// matches any id.
pub(crate) fn is_of(log: LogUuid, cluster: &str, topic: &str, id: TopicId) -> bool {
    [Some(id), None].iter().any(|id| uuid_of(cluster, topic, *id) == log)
}

fn name_of(cluster: &str, topic: &str) -> u64 {
    let mut hasher = SipHasher13::new();
    hasher.write(cluster.as_bytes());
    hasher.write_u8(0);
    hasher.write(topic.as_bytes());
    hasher.finish()
}

impl fmt::Debug for KafkaLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KafkaLog").field("info", &self.info()).finish_non_exhaustive()
    }
}

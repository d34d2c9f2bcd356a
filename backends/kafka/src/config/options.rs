//! [`KafkaOptions`]: the settings for connecting to a topic.

use std::collections::BTreeMap;
use std::fmt;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::{Duration, Instant};

use procession_core::{BoxError, Error, ErrorKind, Router};

use super::client::canonical;
use super::oauth::{OAuthToken, Tokens};
use super::protocol::Protocol;
use super::reserved;
use super::settings::{Settings, refuse_all};
use crate::router::Murmur2;

/// Options for connecting to a topic, returned by [`KafkaLog::connect`](crate::KafkaLog::connect).
/// They apply to all producers and members of the log.
///
/// ```no_run
/// # async fn f(password: String) -> Result<(), procession_core::Error> {
/// # use procession_kafka::KafkaLog;
/// let log = KafkaLog::connect("broker-1:9093,broker-2:9093", "orders")
///     .set("security.protocol", "SASL_SSL") // needs the feature `kafka-ssl`
///     .set("sasl.mechanism", "SCRAM-SHA-256")
///     .set("sasl.username", "billing")
///     .set("sasl.password", password)
///     .await?;
/// # Ok(()) }
/// ```
///
/// Await the options or call [`connect_blocking`](Self::connect_blocking), which lists the errors.
/// Invalid settings are reported then, not by the setters.
///
/// # ACLs
/// | To | Resource | Operation |
/// |---|---|---|
/// | Consume | Topic, and the subscription's consumer group | Read |
/// | Read with `Log::read` | Topic | Read |
/// | Produce, also outputs | Topic | Write; also Read, unless you name the [`router`](Self::router) |
/// | Produce, before Kafka 2.8 | Also the cluster | IdempotentWrite |
/// | Dead-letter, park or redrive | The dead-letter or park topic | Read and Write |
/// | Store controls, or progress that overflows | The controls or progress topic | Read and Write |
/// | Use `exactly_once` | Transactional ids with the prefix `SUBSCRIPTION/`, and the output topics | Write |
/// | Query `lag` | Topic and consumer group | Describe, which Read implies |
/// | `create` a missing topic | Topic | Create |
/// | `resize` | Topic | Alter |
/// | | Its consumer groups; to list them all, the cluster | Describe |
/// | Check retention, compaction and the size limit | The source, and the park, controls and progress topics | DescribeConfigs |
/// | Read the session under [`Protocol::Consumer`] | The consumer group | DescribeConfigs |
///
/// A client also works without DescribeConfigs. It then warns once, needs
/// [`park_retention`](Self::park_retention) for a dead-letter or park topic, and assumes a session of 45 s.
///
/// # Rejected credentials
/// When a broker rejects the credentials, sends and reads fail with `Denied` within seconds. A
/// record that may already have been sent ends as `Unknown`, with the same reason. A running member
/// retries refused logins, and fails with `Denied` after 30 s of them without a response from its
/// coordinator.
#[derive(Clone)]
#[must_use = "nothing is connected until the options are awaited"]
pub struct KafkaOptions {
    pub(crate) topic: String,
    pub(crate) settings: Settings,
    /// The properties that could not be stored, reported when connecting.
    refused: BTreeMap<String, Error>,
    pub(crate) router: Arc<dyn Router>,
    /// Whether the user has chosen the router, by its method or by the property `partitioner`.
    pub(crate) names_router: bool,
    pub(crate) create: Option<(NonZeroU32, u16)>,
    pub(crate) topic_config: BTreeMap<String, String>,
    pub(crate) protocol: Protocol,
    pub(crate) progress_bytes_max: usize,
    pub(crate) connect_within: Duration,
    pub(crate) park_retention: Option<Duration>,
    /// For a topic that was just created, until when some brokers may not show it.
    pub(crate) shown_by: Option<Instant>,
}

impl KafkaOptions {
    pub(crate) fn new(brokers: String, topic: String) -> Self {
        Self {
            topic,
            settings: Settings::new(brokers),
            refused: BTreeMap::new(),
            router: Arc::new(Murmur2),
            names_router: false,
            create: None,
            topic_config: BTreeMap::new(),
            protocol: Protocol::default(),
            progress_bytes_max: 4096,
            connect_within: Duration::from_secs(10),
            park_retention: None,
            shown_by: None,
        }
    }

    /// Replaces the topic. Use it on a clone to connect to another topic with the same settings and the same
    /// [token](Self::oauth_token).
    pub fn topic(mut self, topic: impl Into<String>) -> Self {
        self.topic = topic.into();
        self
    }

    /// Sets a librdkafka property, such as `security.protocol`, `client.rack` or `fetch.min.bytes`,
    /// for every client of this log. Reads outside a consumer group choose their own `fetch.wait.max.ms` and
    /// `fetch.min.bytes`.
    ///
    /// Properties that this crate sets itself are accepted only with the same value (`acks=all`,
    /// `enable.auto.commit=false`). Other values, unknown properties and conflicting ones are refused when
    /// connecting. One error names them all, each with its replacement.
    ///
    /// Unless you set `client.id`, a member's is `procession:` and its name, which is how other
    /// members learn the name; see [`KafkaLog::members`](crate::KafkaLog::members).
    ///
    /// `enable.idempotence` is always `true`. Compression needs no crate feature. `connections.max.idle.ms` defaults to
    /// 3 minutes, because some hosted services drop idle connections silently. `allow.auto.create.topics` does not
    /// apply to the topics of [`subscribe_for_production`](crate::KafkaLog::subscribe_for_production).
    ///
    /// Unless you set `fetch.wait.max.ms`, a member raises it from 100 ms to 1 s and then 5 s if
    /// fetches return nothing; each step costs a rebalance. Reads outside the consumer group wait
    /// 10 ms. If existing records do not arrive, as from slow tiered storage, they wait 500 ms and
    /// then 5 s, or your value if it is higher.
    pub fn set(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        let name = name.into();
        self.names_router |= canonical(&name) == "partitioner";
        if let Err(error) = self.settings.set(name.clone(), value.into()) {
            self.refused.insert(name, error);
        }
        self
    }

    /// Authenticates with SASL/OAUTHBEARER, as used for OIDC and Amazon MSK IAM.
    /// `security.protocol` then defaults to `SASL_SSL`. Requires the feature `ssl` (`kafka-ssl` of
    /// `procession`).
    ///
    /// `provider` is called when connecting, and then on a background thread in the second half of each token's
    /// lifetime. All clients created from these options and their clones share the token. The provider may block,
    /// but needs a timeout of its own: connecting and closing a client wait for it.
    ///
    /// If the first call fails, connecting fails with [`Denied`](ErrorKind::Denied). Later failures are logged and
    /// retried, and the current token stays in use until a broker rejects it.
    ///
    /// ```no_run
    /// # use std::time::{Duration, SystemTime};
    /// # use procession_kafka::{KafkaLog, OAuthToken};
    /// # fn request_jwt() -> std::io::Result<(String, Duration)> { Ok(Default::default()) }
    /// # async fn f() -> Result<(), procession_core::Error> {
    /// let log = KafkaLog::connect("localhost:9093", "orders")
    ///     .oauth_token(|| {
    ///         let (jwt, expires_in) = request_jwt()?;
    ///         Ok(OAuthToken::new(jwt, SystemTime::now() + expires_in))
    ///     })
    ///     .await?;
    /// # Ok(()) }
    /// ```
    pub fn oauth_token(
        mut self,
        provider: impl Fn() -> Result<OAuthToken, BoxError> + Send + Sync + 'static,
    ) -> Self {
        self.settings.tokens = Some(Arc::new(Tokens::new(Box::new(provider))));
        self
    }

    /// Sets the partitioner that maps keys to partitions when sending. It does not affect reading.
    ///
    /// All records of a key must share a partition, so by default the log adopts the partitioner of the topic's other
    /// producers. Its first sends wait while it reads up to 512 records. It then uses [`Murmur2`] (Java),
    /// [`ConsistentCrc32`](crate::ConsistentCrc32) (librdkafka) or [`Fnv1a`](crate::Fnv1a) (Sarama), whichever explains
    /// nine tenths of their keys, also with earlier partition counts. An empty topic gets `Murmur2`, and so does one with
    /// a single partition, which is not read.
    ///
    /// If none fits, sends are refused with [`Mismatch`](ErrorKind::Mismatch). Without the Read permission they are
    /// refused with [`Denied`](ErrorKind::Denied), even while the topic is empty. Call this method in both cases, and if
    /// other clients will share a topic that is still empty. The log then reads and checks nothing.
    pub fn router(mut self, router: impl Router + 'static) -> Self {
        self.router = Arc::new(router);
        self.names_router = true;
        self
    }

    /// Creates the topic with this partition count and replication factor if it does not exist. An
    /// existing topic is used unchanged and needs no Create permission.
    pub const fn create(mut self, partitions: NonZeroU32, replicas: u16) -> Self {
        self.create = Some((partitions, replicas));
        self
    }

    /// Sets a Kafka topic property for the topic that [`create`](Self::create) creates. An existing
    /// topic is not changed. A dead-letter or park topic needs unlimited retention:
    ///
    /// ```no_run
    /// # use std::num::NonZeroU32;
    /// # use procession_kafka::KafkaLog;
    /// # async fn f() -> Result<(), procession_core::Error> {
    /// let parked = KafkaLog::connect("localhost:9092", "orders-parked")
    ///     .create(NonZeroU32::MIN, 3)
    ///     .topic_config("retention.ms", "-1")
    ///     .await?;
    /// # Ok(()) }
    /// ```
    pub fn topic_config(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.topic_config.insert(name.into(), value.into());
        self
    }

    /// Sets the rebalance protocol. The default is [`Protocol::Cooperative`].
    pub const fn protocol(mut self, protocol: Protocol) -> Self {
        self.protocol = protocol;
        self
    }

    /// Sets the size limit of commit metadata, in bytes. It must not exceed the broker's
    /// `offset.metadata.max.bytes`. Both default to 4096.
    ///
    /// The metadata records the finished ranges above the committed offset; 4096 bytes hold about
    /// 1,000 gaps. When it is full, the partition runs only records that add no gap.
    /// The consumer warns when it is half full.
    pub const fn progress_bytes_max(mut self, bytes: usize) -> Self {
        self.progress_bytes_max = bytes;
        self
    }

    /// Sets how long connecting, reads and offset queries wait for the brokers. The default is 10
    /// s. A longer time than 24 days counts as that. An offset query that has no response after
    /// half of this time starts again, once, on a new connection.
    pub const fn connect_within(mut self, limit: Duration) -> Self {
        // librdkafka takes milliseconds as an `i32`.
        const LONGEST: Duration = Duration::from_secs(24 * 24 * 3600);
        self.connect_within = if limit.as_secs() < LONGEST.as_secs() { limit } else { LONGEST };
        self
    }

    /// States how long a dead-letter or park topic keeps records; [`Duration::MAX`] is unlimited. Without it, a consumer
    /// refuses such a topic if it has a time limit, or if its retention cannot be read. Set it on that topic, or on the
    /// source of [`subscribe_for_production`](crate::KafkaLog::subscribe_for_production).
    ///
    /// **A parked record that is not redriven in time is lost.** The consumer warns when one has used half of the time.
    /// After its deletion, the consumer stops at the next claim or redrive.
    ///
    /// The topic must have at least this `retention.ms`, and `subscribe_for_production` creates it with that. A limit in
    /// bytes is still refused. If the topic's properties cannot be read, the consumer assumes this retention. Connecting
    /// fails if it is below a millisecond.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use procession_kafka::KafkaLog;
    /// # async fn f() -> Result<(), procession_core::Error> {
    /// let week = Duration::from_secs(7 * 24 * 3600);
    /// let log = KafkaLog::connect("localhost:9092", "orders").park_retention(week).await?;
    /// let builder = log.subscribe_for_production("billing").await?;
    /// # Ok(()) }
    /// ```
    pub const fn park_retention(mut self, time: Duration) -> Self {
        self.park_retention = Some(time);
        self
    }

    /// The same connection, for a topic that belongs to a subscription.
    pub(crate) fn for_own_topic(&self, topic: String) -> Self {
        let mut options = self.clone().topic(topic);
        options.create = None;
        options.topic_config.clear();
        // The topic would get the brokers' default retention, which deletes parked records and pauses.
        options.settings.forbid_auto_create();
        options
    }

    /// The same connection, for a topic that other producers may write.
    pub(crate) fn for_sibling(&self, topic: String) -> Self {
        let mut options = self.for_own_topic(topic);
        if self.settings.get_reserved("partitioner").is_none() {
            options.router = Arc::new(Murmur2);
            options.names_router = false;
        }
        options
    }

    procession_core::internal! {
        /// Each property that connecting would refuse, by name. For the CLI, which has its own advice for some.
        #[must_use]
        pub fn refused_properties(&self) -> BTreeMap<String, Error> {
            let mut refused = self.settings.refused(|name, value| {
                reserved::agrees(name, value, &self.settings.brokers, self.protocol, &*self.router)
            });
            refused.extend(self.refused.clone());
            if self.protocol != Protocol::Consumer
                && let Err(error) = self.settings.check_session()
            {
                refused.entry("heartbeat.interval.ms".to_owned()).or_insert(error);
            }
            if let Err(error) = self.settings.check_schemes() {
                refused.entry("security.protocol".to_owned()).or_insert(error);
            }
            refused
        }
    }

    /// Validates the broker list and the properties, as far as possible without a client.
    pub(crate) fn check(&self) -> Result<(), Error> {
        let hint = if self.settings.brokers.trim().is_empty() {
            Some("the broker list is empty; pass `host:port` addresses, separated by commas")
        } else if self.settings.brokers.contains('\0') {
            Some("the broker list contains a zero byte")
        } else if self.park_retention.is_some_and(|time| time.as_millis() == 0) {
            Some(
                "`park_retention` is below 1 ms; pass the longest retention that the brokers allow",
            )
        } else {
            None
        };
        if let Some(hint) = hint {
            let operation = format!("connect to topic {:?}", self.topic);
            return Err(Error::new(ErrorKind::Config, operation).with_hint(hint));
        }
        refuse_all(self.refused_properties())?;
        self.settings.check_tokens()
    }
}

impl fmt::Debug for KafkaOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Omits the properties, which may contain passwords.
        f.debug_struct("KafkaOptions")
            .field("brokers", &self.settings.brokers)
            .field("topic", &self.topic)
            .field("protocol", &self.protocol)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_connections_close_before_a_load_balancer_drops_them() {
        const NAME: &str = "connections.max.idle.ms";
        let options = KafkaOptions::new("127.0.0.1:1".to_owned(), "topic".to_owned());
        assert_eq!(options.settings.client(&[], &[]).get(NAME), Some("180000"));
        assert_eq!(options.set(NAME, "0").settings.client(&[], &[]).get(NAME), Some("0"));
    }

    #[test]
    fn own_topics_are_never_auto_created_and_share_the_clients_of_a_source_that_is_not() {
        let plain = KafkaOptions::new("127.0.0.1:1".to_owned(), "topic".to_owned());
        let creating = plain.clone().set(crate::config::AUTO_CREATE, "true");
        for (source, shares) in [(plain, true), (creating, false)] {
            let own = source.for_own_topic("own".to_owned()).settings;
            assert_eq!(own.client(&[], &[]).get(crate::config::AUTO_CREATE), Some("false"));
            assert_eq!(own.is_same(&source.settings), shares);
        }
    }

    #[test]
    fn a_park_retention_that_kafka_would_take_for_zero_is_refused() {
        let options = KafkaOptions::new("127.0.0.1:1".to_owned(), "topic".to_owned());
        let error = options.park_retention(Duration::from_micros(999)).check().unwrap_err();
        assert!(error.to_string().contains("`park_retention` is below 1 ms"), "{error}");
    }

    #[test]
    fn properties_with_promises_are_refused_with_the_reason() {
        let options = || KafkaOptions::new("127.0.0.1:1".to_owned(), "topic".to_owned());
        for (name, reason) in reserved::RESERVED {
            let error = options().set(*name, "7").check().unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Config);
            assert!([name, reason].iter().all(|part| error.to_string().contains(*part)), "{error}");
        }
        let settings = options().set("client.rack", "a").settings;
        assert_eq!(settings.client(&[("client.rack", "b")], &[]).get("client.rack"), Some("a"));
    }
}

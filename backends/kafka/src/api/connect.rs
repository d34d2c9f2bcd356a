//! Connects a [`KafkaLog`] to its topic, or to all topics that match a pattern.

use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use procession_core::{Durability, Error, ErrorKind, LogInfo, RoutingEpoch};
use rdkafka::error::RDKafkaErrorCode as Code;
use regex_lite::Regex;

use super::known::Known;
use super::log::{KafkaLog, Shared};
use crate::append::{DEFAULT_BATCH_BYTES, Limits, Line, Sender, check_sending};
use crate::cluster::{Inquiry, count_partitions, create, describe, identify, uuid_of};
use crate::config::{KafkaOptions, check_pattern, check_topic};
use crate::native::Consumer;
use crate::read::Reader;
use crate::support::errors::{error, from_code};
use crate::support::{on_a_thread, time_left};

/// How often connecting checks for an authentication failure.
const LOOK_EVERY: Duration = Duration::from_millis(250);

impl KafkaOptions {
    /// Connects to the topic, blocking the current thread. In async code, await the options
    /// instead.
    ///
    /// # Errors
    /// - [`Config`](ErrorKind::Config): a property is unknown, reserved or conflicting, or the topic
    ///   name is invalid.
    /// - [`Unavailable`](ErrorKind::Unavailable): no broker responded within
    ///   [`connect_within`](Self::connect_within).
    /// - [`NotFound`](ErrorKind::NotFound): the topic does not exist, and [`create`](Self::create)
    ///   was not called.
    /// - [`Denied`](ErrorKind::Denied): authentication or authorization failed.
    pub fn connect_blocking(self) -> Result<KafkaLog, Error> {
        check(&self)?;
        check_topic(&self.topic)?;
        enter(self)
    }

    /// Treats the topic name as a regular expression, such as `orders-.*`, and connects to every
    /// topic whose *whole* name matches. The result is sorted by name and never empty.
    ///
    /// One subscription can read them all. Equal keys in different topics are separate groups:
    ///
    /// ```no_run
    /// # use procession_core::ConsumerBuilder;
    /// # use procession_kafka::KafkaLog;
    /// # async fn audit(_: &[u8]) -> Result<(), std::io::Error> { Ok(()) }
    /// # async fn f() -> Result<(), procession_core::Error> {
    /// let mut topics = KafkaLog::connect("localhost:9092", "orders-.*").matching().await?.into_iter();
    /// let first = topics.next().expect("never empty").subscribe("audit");
    /// let consumer = topics.fold(first, ConsumerBuilder::log);
    /// consumer.run(|turn| async move { audit(turn.payload()).await }).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// The pattern is resolved once. To pick up a topic that is created later, restart the members
    /// one by one; meanwhile its partitions are assigned only to restarted members. Each topic has
    /// its own connections, so avoid patterns that match thousands.
    ///
    /// Kafka's internal topics, whose names begin with two underscores, never match.
    /// [`create`](Self::create) has no effect here.
    ///
    /// # Cancel safety
    /// Cancel safe. If the future is dropped, connecting finishes in the background and the
    /// connections are closed.
    ///
    /// # Errors
    /// Those of [`connect_blocking`](Self::connect_blocking), [`Config`](ErrorKind::Config) for an
    /// invalid pattern, and [`NotFound`](ErrorKind::NotFound) if no topic matches.
    pub async fn matching(self) -> Result<Vec<KafkaLog>, Error> {
        on_a_thread("connect to the matching topics", move || connect_to_all(self)).await
    }
}

impl IntoFuture for KafkaOptions {
    type Output = Result<KafkaLog, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    /// Runs [`connect_blocking`](KafkaOptions::connect_blocking) on a background thread. If the
    /// future is dropped, connecting continues, so the topic may still be created.
    fn into_future(self) -> Self::IntoFuture {
        Box::pin(on_a_thread("connect to the topic", move || self.connect_blocking()))
    }
}

/// Validates the options without contacting a broker.
fn check(options: &KafkaOptions) -> Result<(), Error> {
    options.check()?;
    check_sending(options)
}

/// Connects to the topic, creating it if requested. The options must have been validated.
fn enter(options: KafkaOptions) -> Result<KafkaLog, Error> {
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
        .map_err(|code| from_code(operation.clone(), code))?;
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
        let left = time_left(deadline);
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

fn connect_to_all(mut options: KafkaOptions) -> Result<Vec<KafkaLog>, Error> {
    check(&options)?;
    check_pattern(&options.topic)?;
    options.create = None;
    let pattern = std::mem::take(&mut options.topic);
    let operation = format!("connect to topics matching \"{pattern}\"");
    let topics = topics(&options, &pattern, &operation)?;
    if topics.is_empty() {
        return Err(Error::new(ErrorKind::NotFound, operation).with_hint(
            "no topic matches; the pattern must match the whole name, and the topic needs \
                 the Describe permission",
        ));
    }
    let connect = |topic| {
        options.topic = topic;
        options.clone().connect_blocking()
    };
    topics.into_iter().map(connect).collect()
}

/// The names of all topics that match, sorted.
fn topics(options: &KafkaOptions, pattern: &str, operation: &str) -> Result<Vec<String>, Error> {
    let regex = Regex::new(&format!("^(?:{pattern})$")).map_err(|cause| {
        let hint = format!("invalid regular expression: {cause}");
        Error::new(ErrorKind::Config, operation.to_owned()).with_hint(hint).caused_by(cause)
    })?;
    let failed = |cause| error(operation.to_owned(), cause);
    let config = options.settings.client(&[], &[]);
    let client = Consumer::new(&config).map_err(failed)?;
    let asked = Instant::now();
    let metadata = client.fetch_metadata(None, options.connect_within).map_err(|cause| {
        failed(cause).with_hint(client.auth_failure().unwrap_or_else(|| {
            format!(
                "no broker responded at {} within {:?}; check the addresses and \
                 `security.protocol`",
                options.settings.brokers,
                asked.elapsed()
            )
        }))
    })?;
    let names = metadata.topics.iter().map(|(name, _)| name.as_str());
    let matching = names.filter(|name| !name.starts_with("__") && regex.is_match(name));
    let mut topics: Vec<String> = matching.map(str::to_owned).collect();
    topics.sort_unstable();
    Ok(topics)
}

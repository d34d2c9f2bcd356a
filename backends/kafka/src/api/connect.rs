//! Connects a [`KafkaLog`] to its topic, or to all topics that match a pattern.

use std::future::{Future, IntoFuture};
use std::num::NonZeroU32;
use std::pin::Pin;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use procession_core::{CleanupPolicy, Durability, Error, ErrorKind, LogInfo, RoutingEpoch};
use rdkafka::error::RDKafkaErrorCode as Code;
use regex_lite::Regex;

use super::commands::with_grants;
use super::log::{KafkaLog, Shared};
use super::partitioner::Partitioner;
use super::source_check::{SourceCheck, starts_with_claim};
use super::topic_state::TopicState;
use crate::append::{DEFAULT_BATCH_BYTES, Limits, Sender, SharedProducer, check_producer};
use crate::cluster::{
    CONNECT_EARLY_WITHIN, Clients, Isolation, MetadataClient, count_partitions, create, describe,
    identify, log_uuid, not_shown_yet,
};
use crate::config::{KafkaOptions, check_pattern, check_topic};
use crate::native::{Consumer, TopicId, connect_early};
use crate::read::Reader;
use crate::support::errors::{error, from_code};
use crate::support::pool::Lane;
use crate::support::{spawn_blocking, time_left};

/// How often connecting checks for an authentication failure.
const AUTH_CHECK_EVERY: Duration = Duration::from_millis(250);

impl KafkaOptions {
    /// Connects to the topic, blocking the current thread. In async code, await the options
    /// instead.
    ///
    /// # Errors
    /// - [`Config`](ErrorKind::Config): properties are unknown, reserved or conflicting, or the topic
    ///   name is invalid.
    /// - [`Unavailable`](ErrorKind::Unavailable): no broker responded within
    ///   [`connect_within`](Self::connect_within).
    /// - [`NotFound`](ErrorKind::NotFound): the topic does not exist, and [`create`](Self::create)
    ///   was not called.
    /// - [`Denied`](ErrorKind::Denied): authentication or authorization failed.
    pub fn connect_blocking(self) -> Result<KafkaLog, Error> {
        let clients = check(&self)?;
        check_topic(&self.topic)?;
        open(self, &clients)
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
    /// The pattern is resolved once. To pick up topics that are created later, use
    /// [`subscribe_matching`](Self::subscribe_matching).
    ///
    /// Kafka's internal topics, whose names begin with two underscores, never match. Dead-letter, park, controls
    /// and overflow topics are left out with a warning. They are recognized by a record that a consumer has written
    /// there. If a topic gets one later, its consumer stops there with [`Config`](ErrorKind::Config).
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
        let operation = format!("connect to topics matching \"{}\"", self.topic);
        let all = spawn_blocking("connect to the matching topics", move || connect_to_all(self));
        let mut sources = Vec::new();
        for log in all.await? {
            let is_claimed = starts_with_claim(&log).await?;
            log.0.source_check.enable();
            log.0.state.reader.close_client();
            if is_claimed {
                tracing::warn!(
                    target: "procession::kafka",
                    "{operation}: leaving out \"{}\", which is a dead-letter, park, controls or overflow topic",
                    log.topic()
                );
            } else {
                sources.push(log);
            }
        }
        if sources.is_empty() {
            let hint = "only dead-letter, park, controls or overflow topics match; to read one, connect to it by name";
            return Err(Error::new(ErrorKind::NotFound, operation).with_hint(hint));
        }
        Ok(sources)
    }
}

impl IntoFuture for KafkaOptions {
    type Output = Result<KafkaLog, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    /// Runs [`connect_blocking`](KafkaOptions::connect_blocking) on a background thread. If the
    /// future is dropped, connecting continues, so the topic may still be created.
    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            // Shared threads, because a program may await hundreds of topics at once.
            let clients = Clients::of(&self.settings);
            let held = Arc::clone(&clients);
            let connect = move |_| {
                let log = self.connect_blocking();
                drop(held);
                log
            };
            clients.pool().run(Lane::new(), "connect to the topic", connect).await
        })
    }
}

/// Validates the options without contacting a broker, and returns the clients for them.
pub(super) fn check(options: &KafkaOptions) -> Result<Arc<Clients>, Error> {
    options.check()?;
    let clients = Clients::of(&options.settings);
    clients.check_producer(|| check_producer(options))?;
    Ok(clients)
}

/// Connects to the topic, creating it if requested. The options must have been validated.
pub(super) fn open(options: KafkaOptions, clients: &Arc<Clients>) -> Result<KafkaLog, Error> {
    let is_new = options.create.is_some();
    open_topic(options, clients, is_new)
}

/// Like [`open`], for a topic that was just created, which not all brokers may know yet.
pub(super) fn open_new(
    mut options: KafkaOptions,
    clients: &Arc<Clients>,
) -> Result<KafkaLog, Error> {
    options.shown_by = Some(Instant::now() + options.connect_within);
    open_topic(options, clients, true)
}

fn open_topic(
    options: KafkaOptions,
    clients: &Arc<Clients>,
    is_new: bool,
) -> Result<KafkaLog, Error> {
    let operation = format!("connect to topic \"{}\"", options.topic);
    let failed = |cause| error(operation.clone(), cause);
    let metadata_client = clients.connect().map_err(failed)?;
    let is_reused = has_connected(&metadata_client.client());
    let deadline = Instant::now() + options.connect_within;
    let cluster =
        cluster_id(&metadata_client, &operation, &options, Some(&options.topic), deadline)?;
    if let Some((partitions, replicas)) = options.create {
        create(&metadata_client, &options, partitions, Some(replicas), deadline)?;
    }
    let partitions = count_partitions(&metadata_client, &options.topic, deadline, is_new)
        .map_err(|error| with_grants(error, &options))?;
    // The wait for a new topic may have used up the time.
    let deadline = if is_new { Instant::now() + options.connect_within } else { deadline };
    let described = describe(&metadata_client, &options.topic, deadline);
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
        // That permission is optional.
        Err(Code::TopicAuthorizationFailed) => None,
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
    let ask = || {
        let ids = identify(&metadata_client, &[&options.topic], deadline);
        ids.map(|ids| ids[0]).map_err(|code| match code {
            Code::UnknownTopicOrPartition if is_new => not_shown_yet(operation.clone()),
            code => from_code(operation.clone(), code),
        })
    };
    let mut id = ask()?;
    // A connection keeps the protocol versions that it began with, also if the topics have gained ids since.
    if id.is_none() && is_reused {
        metadata_client.reconnect().map_err(failed)?;
        id = ask()?;
    }
    Ok(assemble(options, (clients, metadata_client), (cluster, id), partitions, (limits, cleanup)))
}

/// Creates the log from what the brokers have said about its topic.
pub(super) fn assemble(
    options: KafkaOptions,
    (clients, metadata_client): (&Arc<Clients>, Arc<MetadataClient>),
    (cluster, id): (String, Option<TopicId>),
    partitions: NonZeroU32,
    (limits, cleanup): (Limits, Result<CleanupPolicy, Code>),
) -> KafkaLog {
    let info = LogInfo {
        uuid: log_uuid(&cluster, &options.topic, id),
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
    let state = Arc::new_cyclic(|state: &Weak<TopicState>| {
        let state = Weak::clone(state);
        let refresh = Box::new(move || TopicState::refresh_in_background(&state));
        TopicState {
            producer: Arc::new(SharedProducer::new(
                &options.settings,
                limits,
                options.topic.clone(),
                partitions,
                refresh_interval(&options),
                refresh,
            )),
            reader: Reader::new(
                &options,
                clients,
                Isolation::Configured,
                partitions.get() as usize,
            ),
            watermarks: Reader::new(
                &options,
                clients,
                Isolation::Uncommitted,
                partitions.get() as usize,
            ),
            info: Mutex::new(Arc::new(info)),
            refreshing: Mutex::default(),
            origins: Mutex::default(),
            metadata_client,
            options,
        }
    });
    let sender = Sender::new(Arc::clone(&state.producer));
    let partitioner = Partitioner::new(&state, clients, sender);
    KafkaLog(Arc::new(Shared {
        state,
        cluster,
        partitioner,
        cleanup: Mutex::new(cleanup),
        cleanup_read_at: Mutex::default(),
        source_check: SourceCheck::default(),
        clients: Arc::clone(clients),
    }))
}

/// How often a log that sends checks for added partitions. A negative value disables that.
fn refresh_interval(options: &KafkaOptions) -> Duration {
    let chosen = options.settings.get("topic.metadata.refresh.interval.ms");
    let millis = chosen.and_then(|millis| millis.parse::<i64>().ok()).unwrap_or(10_000);
    u64::try_from(millis).map_or(Duration::MAX, Duration::from_millis)
}

fn has_connected(client: &Consumer) -> bool {
    client.client().fetch_cluster_id(Duration::ZERO).is_some()
}

/// Fetches the cluster id. Fails early on a wrong password or certificate, which librdkafka would
/// retry until the deadline.
pub(super) fn cluster_id(
    metadata_client: &MetadataClient,
    operation: &str,
    options: &KafkaOptions,
    topic: Option<&str>,
    deadline: Instant,
) -> Result<String, Error> {
    let mut client = metadata_client.client();
    // A shared client remembers the id during an outage, and after the cluster was replaced.
    if has_connected(&client)
        && !client
            .fetch_metadata(topic, time_left(deadline) / 4)
            .is_ok_and(|it| !it.brokers.is_empty())
    {
        metadata_client.reconnect().map_err(|cause| error(operation.to_owned(), cause))?;
        client = metadata_client.client();
    }
    if !has_connected(&client) {
        // A request makes the client connect, but waiting for the cluster id does not.
        let _ = client.fetch_metadata(topic, Duration::ZERO);
        connect_early(client.client(), (time_left(deadline) / 4).min(CONNECT_EARLY_WITHIN));
    }
    loop {
        let left = time_left(deadline);
        if let Some(cluster) = client.client().fetch_cluster_id(left.min(AUTH_CHECK_EVERY)) {
            return Ok(cluster);
        }
        // After all brokers have hung, a response may list no brokers and no cluster id. If that
        // was the first response, librdkafka sends no further request, so force one.
        let _ = client.fetch_metadata(topic, left.min(AUTH_CHECK_EVERY));
        if let Some(reason) = client.auth_failure() {
            return Err(Error::new(ErrorKind::Denied, operation.to_owned()).with_hint(reason));
        }
        if left <= AUTH_CHECK_EVERY {
            let reason =
                client.last_failure().map(|reason| format!(": {reason}")).unwrap_or_default();
            return Err(Error::new(ErrorKind::Unavailable, operation.to_owned()).with_hint(
                format!(
                    "no broker responded at {} within {:?}{reason}; check the addresses and \
                     `security.protocol`",
                    options.settings.brokers, options.connect_within
                ),
            ));
        }
    }
}

fn connect_to_all(mut options: KafkaOptions) -> Result<Vec<KafkaLog>, Error> {
    let clients = check(&options)?;
    options.create = None;
    let pattern = std::mem::take(&mut options.topic);
    let operation = format!("connect to topics matching \"{pattern}\"");
    let regex = compile(&pattern, &operation)?;
    let client = clients.connect().map_err(|cause| error(operation.clone(), cause))?;
    let topics = matching_names(&options, &client.client(), &regex, &operation)?;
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

/// A regular expression for whole names.
pub(super) fn compile(pattern: &str, operation: &str) -> Result<Regex, Error> {
    check_pattern(pattern)?;
    // Alone first: `a)|(b` is valid only between parentheses.
    Regex::new(pattern).and_then(|_| Regex::new(&format!("^(?:{pattern})$"))).map_err(|cause| {
        let hint = format!("invalid regular expression: {cause}");
        Error::new(ErrorKind::Config, operation.to_owned()).with_hint(hint).caused_by(cause)
    })
}

/// The names of all topics that match, sorted.
pub(super) fn matching_names(
    options: &KafkaOptions,
    client: &Consumer,
    regex: &Regex,
    operation: &str,
) -> Result<Vec<String>, Error> {
    let failed = |cause| error(operation.to_owned(), cause);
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
    // After an outage, a response may list no brokers and no topics.
    if metadata.brokers.is_empty() {
        return Err(from_code(operation.to_owned(), Code::BrokerNotAvailable));
    }
    let names = metadata.topics.iter().map(|(name, _)| name.as_str());
    let matching = names.filter(|name| !name.starts_with("__") && regex.is_match(name));
    let mut topics: Vec<String> = matching.map(str::to_owned).collect();
    topics.sort_unstable();
    Ok(topics)
}

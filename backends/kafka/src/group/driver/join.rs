//! Configures and creates the client that joins a consumer group.

use std::sync::Arc;
use std::time::{Duration, Instant};

use procession_core::{Error, ErrorKind, LogUuid};

use crate::cluster::{MetadataClient, identifies, identify};
use crate::config::{KafkaOptions, Protocol};
use crate::native::{Feed, GroupClient, TopicId};
use crate::offsets::Origin;
use crate::support::errors::{error, from_code};

/// What a client needs to join a consumer group.
#[derive(Clone)]
pub(crate) struct JoinConfig {
    pub(crate) options: KafkaOptions,
    pub(crate) group: String,
    /// The default of `client.id`.
    pub(crate) client_id: String,
    /// By log index. A topic that a pattern has lost has an empty name.
    pub(crate) topics: Vec<String>,
    /// Topics may be deleted and recreated while the member runs.
    pub(crate) follows_pattern: bool,
    /// The partition count of each topic when its log connected.
    pub(crate) partitions: Vec<u32>,
    /// `max.poll.interval.ms`.
    pub(crate) poll_interval: Duration,
    /// The default of `fetch.wait.max.ms`.
    pub(crate) fetch_wait: Duration,
    /// The identity of each topic when its log connected.
    pub(crate) uuids: Vec<LogUuid>,
    pub(crate) cluster: String,
    pub(crate) metadata_client: Arc<MetadataClient>,
}

/// The hint for a recreated topic.
pub(super) const RECREATED_HINT: &str = "the topic was deleted and recreated after this log connected; connect again to read it \
     from its first record";

/// The longest that the default of `fetch.wait.max.ms` grows.
const FETCH_WAIT_MAX: Duration = Duration::from_secs(5);

impl JoinConfig {
    /// The first default of `fetch.wait.max.ms`. A newly started partition is not fetched until the
    /// pending fetch returns, so librdkafka's 500 ms would dominate a handoff.
    pub(crate) const FETCH_WAIT: Duration = Duration::from_millis(100);

    /// The `fetch.wait.max.ms` of a client.
    pub(crate) fn chosen_fetch_wait(&self) -> Duration {
        self.options.settings.millis("fetch.wait.max.ms", self.fetch_wait.as_millis() as u64)
    }

    /// Lengthens the fetch wait of the next client, unless the user chose it or it is at its
    /// maximum. Returns whether it did.
    pub(crate) fn lengthen_fetch_wait(&mut self) -> bool {
        let before = self.chosen_fetch_wait();
        self.fetch_wait = FETCH_WAIT_MAX.min(10 * self.fetch_wait);
        self.chosen_fetch_wait() > before
    }

    /// Whether `id` belongs to the topic that the log connected to.
    pub(crate) fn is_same(&self, topic: &str, id: TopicId) -> bool {
        let at = self.topics.iter().position(|known| known == topic);
        at.is_some_and(|at| identifies(self.uuids[at], &self.cluster, topic, id))
    }

    pub(crate) fn origin(&self, topic: &str) -> Option<Origin> {
        let at = self.topics.iter().position(|known| known == topic)?;
        Some((*self.uuids.get(at)?).into())
    }

    /// Fails if a topic was recreated since its log connected. A user's store would apply the old
    /// progress to it.
    pub(crate) fn check_topics(&self) -> Result<(), Error> {
        // The first search replaces such a topic.
        if self.follows_pattern {
            return Ok(());
        }
        let operation = || format!("join subscription \"{}\"", self.group);
        let names: Vec<_> = self.topics.iter().map(String::as_str).collect();
        let deadline = Instant::now() + self.options.connect_within;
        let ids = identify(&self.metadata_client, &names, deadline)
            .map_err(|code| from_code(operation(), code))?;
        let is_other =
            |(name, id): &(&&str, Option<TopicId>)| id.is_some_and(|id| !self.is_same(name, id));
        match names.iter().zip(ids).find(is_other) {
            Some((name, _)) => {
                let error = Error::new(ErrorKind::NotFound, operation());
                Err(error.with_hint(format!("topic \"{name}\": {RECREATED_HINT}")))
            }
            None => Ok(()),
        }
    }

    /// Creates a client that joins the group.
    pub(crate) fn join(&self) -> Result<(GroupClient, Feed), Error> {
        let Self { options, group, topics, .. } = self;
        let [poll_interval, fetch_wait] =
            [self.poll_interval, self.fetch_wait].map(|time| time.as_millis().to_string());
        let strategy = "partition.assignment.strategy";
        let eager = options.settings.get_reserved(strategy).unwrap_or("range,roundrobin");
        let eager = eager.to_ascii_lowercase();
        let mut fixed = vec![
            ("max.poll.interval.ms", poll_interval.as_str()),
            ("group.id", group.as_str()),
            ("enable.auto.commit", "false"),
            ("enable.auto.offset.store", "false"),
            // The subscription's `out_of_range` policy decides, not librdkafka.
            ("auto.offset.reset", "error"),
            ("enable.partition.eof", "true"),
        ];
        fixed.push(match options.protocol {
            Protocol::Cooperative => (strategy, "cooperative-sticky"),
            Protocol::Eager => (strategy, eager.as_str()),
            Protocol::Consumer => ("group.protocol", "consumer"),
        });
        let [fetch_bytes, partition_bytes] =
            fetch_limits(self.partitions.iter().sum()).map(|n| n.to_string());
        let mut defaults = vec![
            // A commit is retried after a connection loss. If that happens before the coordinator
            // is rediscovered, about 500 ms later, librdkafka sees another loss and loops until the
            // session expires.
            ("retry.backoff.ms", "1000"),
            // The backoff after the fetch queue was full. The default of 1 s leaves a fast consumer
            // idle.
            ("fetch.queue.backoff.ms", "10"),
            ("queued.max.messages.kbytes", "16384"),
            // That counts only payloads. librdkafka adds about 400 bytes to each record, and would queue 100,000.
            ("queued.min.messages", "16384"),
            ("fetch.wait.max.ms", fetch_wait.as_str()),
            ("client.id", self.client_id.as_str()),
        ];
        let chosen = |name| options.settings.get(name);
        // Both name the limit for one partition. With any chosen limit, the others keep librdkafka's defaults.
        let limits = ["fetch.message.max.bytes", "max.partition.fetch.bytes"];
        if limits.into_iter().chain(["fetch.max.bytes"]).all(|name| chosen(name).is_none()) {
            defaults.extend([("fetch.max.bytes", &*fetch_bytes), (limits[0], &*partition_bytes)]);
        }
        // A member finds added partitions only by a refresh, which librdkafka does every five minutes. The age
        // would otherwise follow the interval, and the metadata would expire in a short outage.
        let refresh = "topic.metadata.refresh.interval.ms";
        if chosen(refresh).is_none() {
            defaults.extend([(refresh, "10000"), ("metadata.max.age.ms", "900000")]);
        }
        let config = options.settings.client(&defaults, &fixed);
        GroupClient::join(&config, topics)
            .map_err(|cause| error(format!("join subscription \"{group}\""), cause))
    }
}

/// The defaults of `fetch.max.bytes` and `max.partition.fetch.bytes` for so many partitions.
///
/// They count compressed bytes, and librdkafka decompresses a whole response at once, so small is safe. But each
/// request names every partition, which costs the broker about as much as sending a few KiB of each.
fn fetch_limits(partitions: u32) -> [u32; 2] {
    let response = partitions.saturating_mul(32 << 10).clamp(2 << 20, 16 << 20);
    // A few partitions share each response, so that one backlog does not delay the others.
    let partition = if partitions <= 16 { response / partitions.clamp(2, 8) } else { 1 << 20 };
    [response, partition]
}

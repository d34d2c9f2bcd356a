//! A consumer group member, as the consumer's [`Membership`] and [`OffsetStore`].

mod desk;
mod handoff;
mod home;
mod idle;
mod intake;
mod ledger;
mod missing;
mod others;
mod owner;
mod pulse;
mod readers;
mod seat;
mod standing;
mod store;

use std::fmt;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use futures::FutureExt;
use futures::channel::oneshot;
use procession_core::{Error, ErrorKind, Event, Inlet, LogUuid, Membership, Seat, Subscription};
use rdkafka::error::RDKafkaErrorCode as Code;

use self::desk::Desk;
use self::home::home;
use self::others::Others;
use self::owner::{Manner, Owner};
use self::seat::KafkaSeat;
use crate::errors::{error, explain, kind_of};
use crate::inquiry::Inquiry;
use crate::log::is_of;
use crate::metadata::Origin;
use crate::native::{Feed, GroupClient, TopicId};
use crate::options::on_a_thread;
use crate::store::adopt_copies;
use crate::topic::identify;
use crate::{KafkaLog, KafkaOptions, Protocol};

/// One member of a consumer group. It is also the store, because brokers accept commits only from
/// members. Each consumer has its own.
#[derive(Clone)]
pub(crate) struct Member(Arc<Inner>);

struct Inner {
    log: KafkaLog,
    desk: Arc<Desk>,
    /// The subscription's logs, indexed by [`LogId`]. Set when joining.
    logs: OnceLock<Vec<LogUuid>>,
    /// Progress is stored in Kafka, and not in a user's store.
    keeps_progress: AtomicBool,
}

/// The upper limit for draining revoked partitions.
const DRAIN_WITHIN: Duration = Duration::from_secs(30);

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

impl Member {
    pub(crate) fn new(log: KafkaLog) -> Self {
        let (desk, logs) = (Arc::default(), OnceLock::new());
        Self(Arc::new(Inner { log, desk, logs, keeps_progress: AtomicBool::new(false) }))
    }

    fn manner(&self, subscription: &Subscription) -> Manner {
        let options = &self.0.log.0.known.options;
        let poll_interval = options.settings.millis("max.poll.interval.ms", 300_000);
        Manner {
            out_of_range: subscription.out_of_range,
            session: options.settings.session(),
            drain_within: DRAIN_WITHIN.min(poll_interval / 3),
        }
    }
}

/// What a client needs to join a consumer group.
#[derive(Clone, Debug)]
pub(super) struct Joining {
    options: KafkaOptions,
    group: String,
    topics: Vec<String>,
    /// The total over all topics, when their logs connected.
    partitions: u32,
    /// The identity of each topic when its log connected.
    uuids: Vec<LogUuid>,
    cluster: String,
    inquiry: Arc<Inquiry>,
}

/// The hint for a recreated topic.
const MADE_ANEW: &str = "the topic was deleted and recreated after this log connected; connect again to read it \
     from its first record";

impl Joining {
    /// Whether `id` belongs to the topic that the log connected to.
    fn is_same(&self, topic: &str, id: TopicId) -> bool {
        let at = self.topics.iter().position(|known| known == topic);
        at.is_some_and(|at| is_of(self.uuids[at], &self.cluster, topic, id))
    }

    fn origin(&self, topic: &str) -> Option<Origin> {
        let at = self.topics.iter().position(|known| known == topic)?;
        Some((*self.uuids.get(at)?).into())
    }

    /// Fails if a topic was recreated since its log connected. A user's store would apply the old
    /// progress to it.
    fn check_topics(&self) -> Result<(), Error> {
        let failed =
            |code| Error::new(kind_of(code), format!("join subscription \"{}\"", self.group));
        let names: Vec<_> = self.topics.iter().map(String::as_str).collect();
        let deadline = Instant::now() + self.options.connect_within;
        let ids = identify(&self.inquiry, &names, deadline)
            .map_err(|code| failed(code).with_hint(explain(code)))?;
        let is_other =
            |(name, id): &(&&str, Option<TopicId>)| id.is_some_and(|id| !self.is_same(name, id));
        match names.iter().zip(ids).find(is_other) {
            Some((name, _)) => {
                let error = failed(Code::UnknownTopicOrPartition);
                Err(error.with_hint(format!("topic \"{name}\": {MADE_ANEW}")))
            }
            None => Ok(()),
        }
    }

    /// Creates a client that joins the group.
    fn join(&self) -> Result<(GroupClient, Feed), Error> {
        let Self { options, group, topics, .. } = self;
        let mut fixed = vec![
            ("group.id", group.as_str()),
            ("enable.auto.commit", "false"),
            ("enable.auto.offset.store", "false"),
            // The subscription's `out_of_range` policy decides, not librdkafka.
            ("auto.offset.reset", "error"),
            ("enable.partition.eof", "true"),
        ];
        fixed.push(match options.protocol {
            Protocol::Cooperative => ("partition.assignment.strategy", "cooperative-sticky"),
            Protocol::Eager => ("partition.assignment.strategy", "range"),
            Protocol::Consumer => ("group.protocol", "consumer"),
        });
        let [fetch_bytes, partition_bytes] = fetch_limits(self.partitions).map(|n| n.to_string());
        let mut defaults = vec![
            // A commit is retried after a connection loss. If that happens before the coordinator
            // is rediscovered, about 500 ms later, librdkafka sees another loss and loops until the
            // session expires.
            ("retry.backoff.ms", "1000"),
            // The backoff after the fetch queue was full. The default of 1 s leaves a fast consumer
            // idle.
            ("fetch.queue.backoff.ms", "10"),
            ("queued.max.messages.kbytes", "16384"),
            // A newly started partition is not fetched until the pending fetch returns. The default
            // of 500 ms would dominate a handoff.
            ("fetch.wait.max.ms", "100"),
        ];
        let chosen = |name| options.settings.get(name);
        // Both name the limit for one partition. With any chosen limit, the others keep librdkafka's defaults.
        let limits = ["fetch.message.max.bytes", "max.partition.fetch.bytes"];
        if limits.into_iter().chain(["fetch.max.bytes"]).all(|name| chosen(name).is_none()) {
            defaults.extend([("fetch.max.bytes", &*fetch_bytes), (limits[0], &*partition_bytes)]);
        }
        let config = options.settings.client(&defaults, &fixed);
        GroupClient::join(&config, topics)
            .map_err(|cause| error(format!("join subscription \"{group}\""), cause))
    }
}

#[async_trait]
impl Membership for Member {
    async fn join(
        &self,
        subscription: &Subscription,
        inlet: Arc<dyn Inlet>,
    ) -> Result<Box<dyn Seat>, Error> {
        let Inner { log, desk, logs, .. } = &*self.0;
        let refused = |kind, hint: String| {
            let operation = format!("join subscription \"{}\"", subscription.name);
            Err(Error::new(kind, operation).with_hint(hint))
        };
        let infos: Vec<_> = subscription.logs.iter().map(|log| log.info()).collect();
        if let Some(other) = infos.iter().find(|info| !log.0.is_topic(info)) {
            let hint = format!(
                "log \"{}\" is not a topic of this Kafka cluster; all logs of a subscription \
                 must be in one cluster",
                other.name
            );
            return refused(ErrorKind::Config, hint);
        }
        if logs.set(infos.iter().map(|info| info.uuid).collect()).is_err() {
            let hint = "this member has already joined; call `subscribe` once for each consumer";
            return refused(ErrorKind::Config, hint.to_owned());
        }
        let topics: Vec<_> = infos.iter().map(|info| info.name.clone()).collect();
        let group = subscription.name.to_string();
        let others = Others { member: self.clone(), group: group.clone(), topics: topics.clone() };
        let joining = Joining {
            options: log.0.known.options.clone(),
            group,
            topics,
            partitions: infos.iter().map(|info| info.partitions.get()).sum(),
            uuids: infos.iter().map(|info| info.uuid).collect(),
            cluster: log.0.cluster.clone(),
            inquiry: Arc::clone(&log.0.known.inquiry),
        };
        let mut told = false;
        loop {
            let joining = joining.clone();
            match on_a_thread("join the consumer group", move || joining.check_topics()).await {
                Err(error) if error.is_retryable() => {
                    if !std::mem::replace(&mut told, true) {
                        inlet.event(Event::Waits(error.to_string()));
                    }
                }
                answer => break answer?,
            }
        }
        let (own, group) = (log.clone(), joining.group.clone());
        let adopt = move || adopt_copies(own, &group, &infos);
        if let Err(error) = on_a_thread("join the consumer group", adopt).await {
            // Usually another member has adopted them and joined. If not, the claims log what they discard.
            tracing::info!(target:
                "cannot adopt mirrored commits; another member may already have done so: \
                 {error}", "{error}");
        }
        let (client, feed) = joining.join()?;
        desk.open(client.queue());
        let manner = self.manner(subscription);
        let (home, errands) = home();
        let owner = Owner::new(client, feed, joining, (inlet, home), Arc::clone(desk), manner);
        let name = "procession-kafka-member".to_owned();
        let (alive, ended) = oneshot::channel::<()>();
        let run = move || {
            owner.run();
            drop(alive);
        };
        match thread::Builder::new().name(name).spawn(run) {
            Ok(_) => {
                let (desk, ended) = (Arc::clone(desk), ended.shared());
                Ok(Box::new(KafkaSeat { desk, ended, errands, others }))
            }
            Err(e) => {
                drop(desk.close());
                refused(ErrorKind::Unavailable, format!("cannot spawn a thread: {e}"))
            }
        }
    }
}

impl fmt::Debug for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Member").field("log", &self.0.log).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;

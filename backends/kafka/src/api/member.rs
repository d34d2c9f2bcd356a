//! A consumer group member, as the consumer's [`Membership`] and [`OffsetStore`].

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use futures::FutureExt;
use futures::channel::oneshot;
use procession_core::{
    Claim, Commit, Committed, ConsumerBuilder, Epoch, Error, ErrorKind, Event, Inlet, Key, LogId,
    LogInfo, Membership, Offset, OffsetStore, PartitionId, Progress, Seat, Subscription,
};
use rdkafka::TopicPartitionList;

use super::log::KafkaLog;
use super::offset_client::{OffsetClient, adopt_copies, decode_commits, keys_of, progress_of};
use super::seat::KafkaSeat;
use crate::group::{
    ClaimRequest, CommitRequest, JoinConfig, LoopConfig, Mailbox, PollLoop, job_channel,
};
use crate::native::committed_by;
use crate::offsets::progress_bytes_max;
use crate::support::errors::spawn_failed;
use crate::support::{spawn, spawn_blocking};

/// A commit costs a round trip to the group's coordinator.
const COMMIT_EVERY: Duration = Duration::from_millis(250);
/// How long listing the progress may take before a new client is tried.
const LIST_WITHIN: Duration = Duration::from_secs(3);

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
    /// several partitions forms several independent groups; see
    /// [`growth_barrier`](crate::KafkaOptions::growth_barrier) for added partitions.
    pub fn subscribe(&self, name: impl Into<Arc<str>>) -> ConsumerBuilder {
        let member = Member::new(self.clone());
        ConsumerBuilder::new(name, self.clone(), member.clone())
            .membership(member)
            .commit_every(COMMIT_EVERY)
            .progress_bytes_max(progress_bytes_max(self.options().progress_bytes_max))
    }
}

/// One member of a consumer group. It is also the store, because brokers accept commits only from
/// members. Each consumer has its own.
#[derive(Clone)]
struct Member(Arc<Inner>);

struct Inner {
    log: KafkaLog,
    mailbox: Arc<Mailbox>,
    /// The subscription's logs, indexed by [`LogId`]. Set when joining.
    logs: OnceLock<Vec<Arc<LogInfo>>>,
    /// Progress is stored in Kafka, and not in a user's store.
    keeps_progress: Arc<AtomicBool>,
    /// Reads the progress of partitions that this member does not own.
    offset_client: Arc<Mutex<Option<OffsetClient>>>,
}

impl Member {
    fn new(log: KafkaLog) -> Self {
        let (mailbox, logs) = (Arc::default(), OnceLock::new());
        let (keeps_progress, offset_client) = Default::default();
        Self(Arc::new(Inner { log, mailbox, logs, keeps_progress, offset_client }))
    }

    fn partition(&self, key: &Key) -> Result<PartitionId, Error> {
        let logs = self.0.logs.get().map_or(&[][..], Vec::as_slice);
        let log = logs.iter().position(|log| log.uuid == key.log);
        let Some(log) = log else {
            let hint = "this member stores progress only for the logs that it subscribes to";
            return Err(Error::new(ErrorKind::NotFound, format!("find {key}")).with_hint(hint));
        };
        Ok(PartitionId::new(LogId::new(log as u32), key.partition))
    }

    fn closed(operation: &'static str) -> Error {
        Error::new(ErrorKind::Closed, operation).with_hint("the member has left its consumer group")
    }
}

#[async_trait]
impl Membership for Member {
    async fn join(
        &self,
        subscription: &Subscription,
        inlet: Arc<dyn Inlet>,
    ) -> Result<Box<dyn Seat>, Error> {
        let Inner { log, mailbox, logs, keeps_progress, .. } = &*self.0;
        let operation = || format!("join subscription \"{}\"", subscription.name);
        let refused =
            |hint: String| Err(Error::new(ErrorKind::Config, operation()).with_hint(hint));
        let infos: Vec<_> = subscription.logs.iter().map(|log| log.info()).collect();
        if let Some(other) = infos.iter().find(|info| !log.is_in_cluster(info)) {
            let hint = format!(
                "log \"{}\" is not a topic of this Kafka cluster; all logs of a subscription \
                 must be in one cluster",
                other.name
            );
            return refused(hint);
        }
        if logs.set(infos.clone()).is_err() {
            let hint = "this member has already joined; call `subscribe` once for each consumer";
            return refused(hint.to_owned());
        }
        let topics: Vec<_> = infos.iter().map(|info| info.name.clone()).collect();
        let group = subscription.name.to_string();
        let loop_config = LoopConfig::new(log.options(), subscription);
        let config = JoinConfig {
            options: log.options().clone(),
            group: group.clone(),
            topics: topics.clone(),
            partitions: infos.iter().map(|info| info.partitions.get()).collect(),
            poll_interval: loop_config.poll_interval(),
            fetch_wait: JoinConfig::FETCH_WAIT,
            uuids: infos.iter().map(|info| info.uuid).collect(),
            cluster: log.0.cluster.clone(),
            metadata_client: Arc::clone(log.metadata_client()),
        };
        let mut reported = false;
        loop {
            let config = config.clone();
            match spawn_blocking("join the consumer group", move || config.check_topics()).await {
                Err(error) if error.is_retryable() => {
                    if !std::mem::replace(&mut reported, true) {
                        inlet.event(Event::Waits(error.to_string()));
                    }
                }
                reply => break reply?,
            }
        }
        let (own, own_group) = (log.clone(), group.clone());
        let adopt = move || adopt_copies(own, &own_group, &infos);
        if let Err(error) = spawn_blocking("join the consumer group", adopt).await {
            // Usually another member has adopted them and joined. If not, the claims log what they discard.
            tracing::info!(target: "procession::kafka", "cannot adopt mirrored commits: {error}");
        }
        let (client, feed) = config.join()?;
        mailbox.open(client.queue());
        let (task, jobs) = job_channel();
        let poll_loop =
            PollLoop::new(client, feed, config, (inlet, task), Arc::clone(mailbox), loop_config);
        let (alive, ended) = oneshot::channel::<()>();
        let run = move || {
            poll_loop.run();
            drop(alive);
        };
        if let Err(cause) = spawn("member", run) {
            drop(mailbox.close());
            return Err(spawn_failed(operation(), &cause));
        }
        Ok(Box::new(KafkaSeat {
            mailbox: Arc::clone(mailbox),
            ended: ended.shared(),
            jobs,
            log: log.clone(),
            group,
            topics,
            keeps_progress: Arc::clone(keeps_progress),
        }))
    }
}

#[async_trait]
impl OffsetStore for Member {
    async fn claim(
        &self,
        key: &Key,
        floor: Epoch,
        start: Option<Offset>,
    ) -> Result<Option<(Epoch, Progress)>, Error> {
        let partition = self.partition(key)?;
        self.0.keeps_progress.store(true, Ordering::SeqCst);
        let (reply, response) = oneshot::channel();
        let request = ClaimRequest { partition, floor, start, reply };
        self.0.mailbox.send(|commands| commands.claims.push(request));
        response.await.unwrap_or_else(|_| Err(Self::closed("claim a partition")))
    }

    async fn commit(&self, batch: &[Commit<'_>]) -> Result<Vec<Committed>, Error> {
        let claimed = |commit: &Commit<'_>| {
            let claim = Claim { partition: self.partition(commit.key)?, epoch: commit.epoch };
            Ok((claim, commit.progress.clone()))
        };
        let commits = batch.iter().map(claimed).collect::<Result<_, Error>>()?;
        let (reply, response) = oneshot::channel();
        let request = CommitRequest { commits, reply };
        self.0.mailbox.send(|commands| commands.commits.push(request));
        response.await.map_err(|_| Self::closed("commit to Kafka"))
    }

    async fn read(&self, key: &Key) -> Result<Option<Progress>, Error> {
        let topic = self.0.logs.get().and_then(|logs| logs.iter().find(|log| log.uuid == key.log));
        match topic {
            Some(topic) => {
                progress_of(&self.0.log, Arc::clone(&self.0.offset_client), key, Arc::clone(topic))
                    .await
            }
            None => self.0.log.store().read(key).await,
        }
    }

    async fn list(&self) -> Result<Vec<Key>, Error> {
        self.0.log.store().list().await
    }

    /// May be called before joining. Skips logs of other clusters, which `join` refuses.
    async fn list_of(&self, subscription: &str, logs: &[Arc<LogInfo>]) -> Result<Vec<Key>, Error> {
        let log = &self.0.log;
        let topics: Vec<_> = logs.iter().filter(|info| log.is_in_cluster(info)).cloned().collect();
        let (own, name, own_topics) = (log.clone(), Arc::from(subscription), topics.clone());
        let ask = move || Ok(keys_without_login(&own, &name, &own_topics));
        match spawn_blocking("look up the progress", ask).await? {
            Some(keys) => Ok(keys),
            // A new client recovers from more, and says why it fails.
            None => keys_of(log, subscription, topics).await,
        }
    }

    async fn forget(&self, key: &Key) -> Result<(), Error> {
        self.0.log.store().forget(key).await
    }
}

/// Like [`keys_of`], over the connection that the log already has: managed brokers limit the rate of logins.
fn keys_without_login(
    log: &KafkaLog,
    name: &Arc<str>,
    topics: &[Arc<LogInfo>],
) -> Option<Vec<Key>> {
    let (client, mut keys) = (log.metadata_client().client(), Vec::new());
    for topic in topics {
        let mut list = TopicPartitionList::new();
        list.add_partition_range(&topic.name, 0, topic.partitions.get().cast_signed() - 1);
        for commit in
            decode_commits(committed_by(&client, &[name], &list, LIST_WITHIN).ok()?.pop()?)
        {
            let (partition, found) = commit.ok()?;
            if found.metadata.progress.is_some() {
                keys.push(Key { subscription: Arc::clone(name), log: topic.uuid, partition });
            }
        }
    }
    Some(keys)
}

impl fmt::Debug for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Member").field("log", &self.0.log).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;

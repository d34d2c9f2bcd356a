//! Reads and writes a consumer group's commits without joining it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use procession_core::{
    Error, ErrorKind, Key, Log, LogId, LogInfo, Offset, Partition, PartitionId, Progress,
};
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::{Offset as KafkaOffset, TopicPartitionList};

use super::log::KafkaLog;
use crate::cluster::{MirrorEvidence, identifies};
use crate::config::check_subscription;
use crate::native::{
    CommittedOffset, Consumer, PartitionOffset, committed, committed_by, topic_ids,
};
use crate::offsets::{CommitMetadata, DecodedCommit, Ignored};
use crate::support::errors::{error, from_code, is_no_response, kind_of};
use crate::support::{lock, spawn, spawn_blocking};

/// The timeout of one request.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a request for commits may go unanswered before the access to the group is checked.
const ACCESS_CHECK_AFTER: Duration = Duration::from_secs(2);

/// The partitions of `topics` in which the subscription has progress. Queries only its group.
pub(super) async fn keys_of(
    log: &KafkaLog,
    subscription: &str,
    topics: Vec<Arc<LogInfo>>,
) -> Result<Vec<Key>, Error> {
    let (log, subscription): (_, Arc<str>) = (log.clone(), subscription.into());
    let operation = "look up the progress";
    spawn_blocking(operation, move || {
        let client = OffsetClient::for_reads(log, &subscription, operation)?;
        let mut keys = Vec::new();
        for topic in topics {
            let decode_commits = client.committed(partitions_of(&topic))?;
            let with_progress =
                decode_commits.into_iter().filter(|(_, found)| found.metadata.progress.is_some());
            keys.extend(with_progress.map(|(partition, _)| Key {
                subscription: Arc::clone(&subscription),
                log: topic.uuid,
                partition,
            }));
        }
        Ok(keys)
    })
    .await
}

/// How long a member keeps the client for other members' progress after its last read.
const KEEP_FOR: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct KeptClient {
    client: Option<OffsetClient>,
    /// Set while a thread waits to close the client.
    used_at: Option<Instant>,
}

fn close_when_idle(kept: &Weak<Mutex<KeptClient>>) {
    loop {
        std::thread::sleep(KEEP_FOR / 10);
        let Some(kept) = kept.upgrade() else { return };
        let mut kept = lock(&kept);
        if kept.used_at.is_none_or(|at| at.elapsed() >= KEEP_FOR) {
            *kept = KeptClient::default();
            return;
        }
    }
}

/// The progress of `keys`, which are of one subscription and of the log `topic`. It does not wait for commits that a
/// transaction has pending. The client is `kept` for the next call, because barriers poll this.
pub(super) async fn progress_of(
    log: &KafkaLog,
    kept: Arc<Mutex<KeptClient>>,
    keys: &[Key],
    topic: Arc<LogInfo>,
) -> Result<Vec<Option<Progress>>, Error> {
    let (log, keys, operation) = (log.clone(), keys.to_vec(), "read progress");
    spawn_blocking(operation, move || {
        let (idle, mut kept) = (Arc::downgrade(&kept), lock(&kept));
        if kept.used_at.replace(Instant::now()).is_none() {
            // Without the thread, the client stays until the member is dropped.
            drop(spawn("idle", move || close_when_idle(&idle)));
        }
        let group = &*keys[0].subscription;
        let client = match kept.client.take().filter(|client| client.group == group) {
            Some(client) => client,
            None => OffsetClient::for_reads(log, group, operation)?,
        };
        // After a failure the client is dropped: it may only know brokers that are gone.
        let found = client.read_in(&topic, &keys.iter().map(|key| key.partition).collect())?;
        kept.client = Some(client);
        let found: BTreeMap<_, _> = found.into_iter().collect();
        Ok(keys.iter().map(|key| found.get(&key.partition)?.metadata.progress.clone()).collect())
    })
    .await
}

/// Rewrites the commits that were copied into a group without members as commits of these topics. Must be called
/// before joining, which destroys the [`MirrorEvidence`] that they are copies.
pub(super) fn adopt_copies(
    log: KafkaLog,
    group: &str,
    topics: &[Arc<LogInfo>],
) -> Result<(), Error> {
    if !MirrorEvidence::new(log.metadata_client(), group).is_imported() {
        return Ok(());
    }
    let operation = "adopt mirrored commits";
    let client = OffsetClient::new(log, group, operation)?;
    let mut list = TopicPartitionList::new();
    for topic in topics {
        let commits = client.committed(partitions_of(topic))?;
        for (partition, DecodedCommit { metadata, ignored, .. }) in
            client.in_topic(topic, commits)?
        {
            if let (Some(Ignored::Copied), Some(progress)) = (ignored, &metadata.progress) {
                let number = partition.get().cast_signed();
                Ignored::Copied.log(group, &topic.name, number, progress.next);
                client.add(&mut list, (topic, partition), &metadata, progress.next);
            }
        }
    }
    if list.count() == 0 {
        return Ok(());
    }
    client.consumer.commit(&list).map_err(|cause| error(operation, cause))
}

/// The subscription's committed offsets in these partitions; zero where there is none.
pub(super) async fn committed_at(
    log: &KafkaLog,
    subscription: &str,
    partitions: Vec<(String, i32)>,
) -> Result<Vec<Offset>, Error> {
    let (log, subscription) = (log.clone(), subscription.to_owned());
    let operation = "look up the progress";
    spawn_blocking(operation, move || {
        let client = OffsetClient::for_reads(log, &subscription, operation)?;
        let mut list = TopicPartitionList::new();
        for (topic, partition) in partitions {
            list.add_partition(&topic, partition);
        }
        let failed = |cause| error(operation, cause);
        let found = client.consumer.committed_offsets(list, REQUEST_TIMEOUT).map_err(failed)?;
        let offset = |at: &PartitionOffset| Offset::new(u64::try_from(at.offset).unwrap_or(0));
        Ok(committed(&found).iter().map(|(at, ..)| offset(at)).collect())
    })
    .await
}

pub(super) fn all_partitions(log: &KafkaLog) -> TopicPartitionList {
    partitions_of(&log.info())
}

fn partitions_of(topic: &LogInfo) -> TopicPartitionList {
    let mut list = TopicPartitionList::new();
    list.add_partition_range(&topic.name, 0, topic.partitions.get().cast_signed() - 1);
    list
}

/// Decodes the partitions that have a commit or an error.
pub(super) fn decode_commits(
    found: Vec<CommittedOffset>,
) -> impl Iterator<Item = Result<(Partition, DecodedCommit), (Partition, Code)>> {
    found.into_iter().filter_map(|(at, text, result)| {
        let partition = Partition::new(at.partition.unsigned_abs());
        match result {
            Err(code) => Some(Err((partition, code))),
            Ok(()) => {
                let offset = Offset::new(u64::try_from(at.offset).ok()?);
                Some(Ok((partition, DecodedCommit::new(offset, &text))))
            }
        }
    })
}

/// Reads and writes a consumer group's offsets without joining it.
pub(super) struct OffsetClient {
    consumer: Consumer,
    pub(super) log: KafkaLog,
    pub(super) group: String,
    operation: &'static str,
}

impl OffsetClient {
    /// Its reads wait for the commits that a transaction has pending, so a write can be based on them.
    pub(super) fn new(log: KafkaLog, group: &str, operation: &'static str) -> Result<Self, Error> {
        Self::with(log, group, operation, &[])
    }

    /// It reads the last completed commits at once, also while a transaction has newer ones pending.
    pub(super) fn for_reads(
        log: KafkaLog,
        group: &str,
        operation: &'static str,
    ) -> Result<Self, Error> {
        Self::with(log, group, operation, &[("isolation.level", "read_uncommitted")])
    }

    fn with(
        log: KafkaLog,
        group: &str,
        operation: &'static str,
        properties: &[(&str, &str)],
    ) -> Result<Self, Error> {
        check_subscription(group, operation)?;
        let fixed = [&[("group.id", group), ("enable.auto.commit", "false")], properties].concat();
        let config = log.options().settings.client(&[], &fixed);
        let consumer = Consumer::new(&config).map_err(|cause| error(operation, cause))?;
        Ok(Self { consumer, log, group: group.to_owned(), operation })
    }

    /// Reuses the client under another name in errors.
    pub(super) fn for_operation(self, operation: &'static str) -> Self {
        Self { operation, ..self }
    }

    pub(super) fn error(&self, kind: ErrorKind, partition: Partition) -> Error {
        Error::new(kind, format!("{} of subscription \"{}\"", self.operation, self.group))
            .in_partition(PartitionId::new(LogId::new(0), partition))
    }

    pub(super) fn read(&self, partition: Partition) -> Result<DecodedCommit, Error> {
        let topic = self.log.info();
        let mut list = TopicPartitionList::new();
        list.add_partition(&topic.name, partition.get().cast_signed());
        let found = self.committed(list)?.pop().map(|(_, found)| found).unwrap_or_default();
        Ok(self.in_topic(&topic, vec![(partition, found)])?.remove(0).1)
    }

    /// Leaves out the partitions that have no commit.
    pub(super) fn read_in(
        &self,
        topic: &LogInfo,
        partitions: &BTreeSet<Partition>,
    ) -> Result<Vec<(Partition, DecodedCommit)>, Error> {
        let mut list = TopicPartitionList::new();
        for partition in partitions {
            list.add_partition(&topic.name, partition.get().cast_signed());
        }
        self.in_topic(topic, self.committed(list)?)
    }

    pub(super) fn read_all(&self) -> Result<Vec<(Partition, DecodedCommit)>, Error> {
        self.in_topic(&self.log.info(), self.committed(all_partitions(&self.log))?)
    }

    /// Interprets commits for the topic that currently has this name.
    fn in_topic(
        &self,
        LogInfo { name, uuid, .. }: &LogInfo,
        commits: Vec<(Partition, DecodedCommit)>,
    ) -> Result<Vec<(Partition, DecodedCommit)>, Error> {
        let ids = topic_ids(self.consumer.client(), &[name], REQUEST_TIMEOUT);
        let here = ((*uuid).into(), ids.ok().and_then(|mut ids| ids.remove(name)?));
        let evidence = MirrorEvidence::new(self.log.metadata_client(), &self.group);
        let is_connected = |topic| identifies(*uuid, &self.log.0.cluster, name, topic);
        let resolve = |(of, found): (Partition, DecodedCommit)| match found.in_topic(
            here,
            is_connected,
            |topic| evidence.is_source(topic),
        ) {
            Ok(found) => Ok((of, found)),
            Err(code) => Err(self.error(kind_of(code), of).with_hint(code.to_string())),
        };
        commits.into_iter().map(resolve).collect()
    }

    fn committed(
        &self,
        list: TopicPartitionList,
    ) -> Result<Vec<(Partition, DecodedCommit)>, Error> {
        let found = self.fetch(list)?;
        let refused = |(partition, code)| self.error(kind_of(code), partition);
        decode_commits(committed(&found)).map(|metadata| metadata.map_err(refused)).collect()
    }

    /// Fills the list with its commits.
    pub(super) fn fetch(&self, list: TopicPartitionList) -> Result<TopicPartitionList, Error> {
        let found = match self.consumer.committed_offsets(list.clone(), ACCESS_CHECK_AFTER) {
            Err(cause) if cause.rdkafka_error_code().is_some_and(is_no_response) => {
                self.check_access(&list)?;
                self.consumer.committed_offsets(list, REQUEST_TIMEOUT - ACCESS_CHECK_AFTER)
            }
            found => found,
        };
        found.map_err(|cause| error(self.operation, cause))
    }

    /// If the group may not be described, librdkafka looks for its coordinator until the request times out. Only its
    /// admin API reports the refusal.
    fn check_access(&self, list: &TopicPartitionList) -> Result<(), Error> {
        let ask =
            |client: &Consumer| committed_by(client, &[&self.group], list, ACCESS_CHECK_AFTER);
        match self.log.metadata_client().ask_coordinator(ask) {
            Err(code) if kind_of(code) == ErrorKind::Denied => Err(from_code(
                format!("{} of subscription \"{}\"", self.operation, self.group),
                code,
            )),
            _ => Ok(()),
        }
    }

    fn add(
        &self,
        list: &mut TopicPartitionList,
        (topic, partition): (&LogInfo, Partition),
        metadata: &CommitMetadata,
        offset: Offset,
    ) {
        let mut element = list.add_partition(&topic.name, partition.get().cast_signed());
        // Never negative.
        let _ = element.set_offset(KafkaOffset::Offset(CommitMetadata::kafka_offset(offset)));
        let characters_max = self.log.options().progress_bytes_max;
        element.set_metadata(metadata.encode(offset, topic.uuid.into(), characters_max));
    }

    pub(super) fn write(
        &self,
        partition: Partition,
        metadata: &CommitMetadata,
        offset: Offset,
    ) -> Result<(), Error> {
        let mut list = TopicPartitionList::new();
        self.add(&mut list, (&self.log.info(), partition), metadata, offset);
        self.commit(&list, partition)
    }

    /// An error names `partition`.
    pub(super) fn commit(
        &self,
        list: &TopicPartitionList,
        partition: Partition,
    ) -> Result<(), Error> {
        self.consumer.commit(list).map_err(|cause| match cause.rdkafka_error_code() {
            Some(Code::UnknownMemberId | Code::IllegalGeneration | Code::RebalanceInProgress) => {
                self.error(ErrorKind::Locked, partition).with_hint(
                    "the subscription has active members, and the broker accepts only their \
                     commits; stop them first. A member that has crashed, or that has a \
                     `group.instance.id`, counts until its session expires (`session.timeout.ms`, \
                     45 s by default)",
                )
            }
            Some(Code::OffsetMetadataTooLarge) => {
                self.error(ErrorKind::TooLarge, partition).with_hint(
                    "the progress exceeds the broker's `offset.metadata.max.bytes`; raise that \
                     setting",
                )
            }
            _ => error(self.operation, cause),
        })
    }
}

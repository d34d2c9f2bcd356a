//! [`KafkaStore`]: committed progress, accessed without joining the consumer group.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use async_trait::async_trait;
use procession_core::{
    Commit, Committed, Epoch, Error, ErrorKind, Key, Log, LogId, LogInfo, Offset, OffsetStore,
    Partition, PartitionId, Progress,
};
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::{Offset as Start, TopicPartitionList};

use crate::KafkaLog;
use crate::errors::{error, kind_of};
use crate::log::is_of;
use crate::metadata::{Decoded, Ignored, Note};
use crate::mirror::Evidence;
use crate::names::check_subscription;
use crate::native::{Consumer, Found, Place, committed, committed_by, topic_ids};
use crate::options::on_a_thread;

/// Reads and changes the committed progress of a topic's subscriptions without joining them.
/// Returned by [`KafkaLog::store`].
///
/// While a consumer group has members, the broker accepts only their commits, and writes through
/// this store fail with [`Locked`](ErrorKind::Locked). Members do not need this store:
/// [`KafkaLog::subscribe`] gives them their own.
///
/// # Ordering
/// Claims and commits are serialized within one process. Brokers do not compare epochs, so
/// concurrent claims from different processes may get the same epoch.
///
/// # Durability
/// A write succeeds only after the group coordinator has acknowledged it.
///
/// # Cancel safety
/// Requests run on a background thread, so a write may still take effect after its future is
/// dropped.
#[derive(Clone)]
pub struct KafkaStore(KafkaLog);

/// The timeout of one request.
const ASK_WITHIN: Duration = Duration::from_secs(10);

/// Serializes store operations, because a claim or commit reads and then writes.
static ONE_BY_ONE: Mutex<()> = Mutex::new(());

impl KafkaStore {
    pub(crate) const fn new(log: KafkaLog) -> Self {
        Self(log)
    }

    /// Runs `request` on a new thread, under [`ONE_BY_ONE`].
    async fn ask<T: Send + 'static>(
        &self,
        subscription: &str,
        doing: &'static str,
        ask: impl FnOnce(&Outsider) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let (log, group) = (self.0.clone(), subscription.to_owned());
        on_a_thread(doing, move || {
            let _one = ONE_BY_ONE.lock().unwrap_or_else(PoisonError::into_inner);
            ask(&Outsider::new(log, &group, doing)?)
        })
        .await
    }

    /// What the subscription has committed, by partition number.
    pub(crate) async fn progress(
        &self,
        subscription: &str,
    ) -> Result<Vec<Option<Progress>>, Error> {
        let notes = self.ask(subscription, "read progress", Outsider::read_all).await?;
        let mut progress = Vec::new();
        for (partition, Decoded { note, .. }) in notes {
            let partition = partition.get() as usize;
            progress.resize(progress.len().max(partition + 1), None);
            progress[partition] = note.progress;
        }
        Ok(progress)
    }

    fn partition(&self, key: &Key) -> Result<Partition, Error> {
        if key.log == self.0.info().uuid {
            return Ok(key.partition);
        }
        let hint = format!("this store holds only the progress of topic \"{}\"", self.0.topic());
        Err(Error::new(ErrorKind::NotFound, format!("find {key}")).with_hint(hint))
    }
}

#[async_trait]
impl OffsetStore for KafkaStore {
    async fn claim(
        &self,
        key: &Key,
        floor: Epoch,
        start: Option<Offset>,
    ) -> Result<Option<(Epoch, Progress)>, Error> {
        let partition = self.partition(key)?;
        self.ask(&key.subscription, "claim a partition", move |outsider| {
            let Decoded { note: found, ignored, .. } = outsider.read(partition)?;
            let topic = found.topic;
            let Some((epoch, progress)) = next_claim(found, floor, start)? else {
                return Ok(None);
            };
            let note = Note { epoch: Some(epoch), progress: Some(progress.clone()), topic };
            outsider.write(partition, &note, progress.next)?;
            if let Some(ignored) = ignored {
                let number = partition.get().cast_signed();
                ignored.log(&outsider.group, outsider.log.topic(), number, progress.next);
            }
            Ok(Some((epoch, progress)))
        })
        .await
    }

    async fn commit(&self, batch: &[Commit<'_>]) -> Result<Vec<Committed>, Error> {
        let mut answers = Vec::new();
        for Commit { key, epoch, progress } in batch {
            let (partition, epoch, progress) = (self.partition(key)?, *epoch, (*progress).clone());
            let answer = self.ask(&key.subscription, "commit progress", move |outsider| {
                let found = outsider.read(partition)?.note;
                let claimed = found.epoch;
                if let Some(newer) = claimed.filter(|claimed| *claimed > epoch) {
                    return Ok(Committed::Fenced(newer));
                }
                if found.progress.is_none() || claimed.is_none() {
                    let error = outsider.error(ErrorKind::NotFound, partition);
                    let hint =
                        "the partition was never claimed, or its progress was forgotten; claim \
                         it first";
                    return Ok(Committed::Unknown(error.with_hint(hint)));
                }
                let next = progress.next;
                let note = Note { epoch: Some(epoch), progress: Some(progress), ..found };
                outsider.write(partition, &note, next)?;
                Ok(Committed::Done)
            });
            answers.push(answer.await.unwrap_or_else(Committed::Unknown));
        }
        Ok(answers)
    }

    async fn list(&self) -> Result<Vec<Key>, Error> {
        let log = self.0.clone();
        on_a_thread("list subscriptions", move || {
            let failed = |cause| error("list subscriptions", cause);
            let groups = log.0.known.inquiry.client().group_names(ASK_WITHIN).map_err(failed)?;
            let names: Vec<_> = groups.iter().map(String::as_str).collect();
            let names: Vec<_> = names.into_iter().filter(|name| !name.is_empty()).collect();
            // Use a new client: an old one may only know brokers that are gone.
            let client =
                Consumer::new(&log.0.known.options.settings.client(&[], &[])).map_err(failed)?;
            let found = committed_by(&client, &names, &all_partitions(&log), ASK_WITHIN);
            let found = found.map_err(|code| {
                Error::new(kind_of(code), "list subscriptions").with_hint(code.to_string())
            })?;
            let mut keys = Vec::new();
            for (name, found) in names.into_iter().zip(found) {
                for (partition, Decoded { note, .. }) in notes(found).filter_map(Result::ok) {
                    if note.progress.is_some() {
                        let (subscription, log) = (name.into(), log.info().uuid);
                        keys.push(Key { subscription, log, partition });
                    }
                }
            }
            Ok(keys)
        })
        .await
    }

    async fn list_of(&self, subscription: &str, logs: &[Arc<LogInfo>]) -> Result<Vec<Key>, Error> {
        let own = |info: &&Arc<LogInfo>| info.uuid == self.0.info().uuid;
        let own: Vec<_> = logs.iter().filter(own).cloned().collect();
        keys_of(&self.0, subscription, own).await
    }

    async fn forget(&self, key: &Key) -> Result<(), Error> {
        let partition = self.partition(key)?;
        self.ask(&key.subscription, "forget progress", move |outsider| {
            let note = outsider.read(partition)?.note;
            let Some(progress) = &note.progress else { return Ok(()) };
            let (epoch, next) = (note.epoch.unwrap_or(Epoch::FIRST), progress.next);
            let forgotten = Note { epoch: Some(epoch), progress: None, ..note };
            outsider.write(partition, &forgotten, next)
        })
        .await
    }
}

/// The epoch and progress of the next claim, or `None` if there is neither progress nor a start.
/// The epoch is at least the wall clock in milliseconds, so that it grows even if the group's
/// offsets were deleted.
pub(crate) fn next_claim(
    found: Note,
    floor: Epoch,
    start: Option<Offset>,
) -> Result<Option<(Epoch, Progress)>, Error> {
    let Note { epoch, progress, .. } = found;
    let Some(progress) = progress.or_else(|| start.map(Progress::at)) else { return Ok(None) };
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let now = u64::try_from(since.as_millis()).unwrap_or(0);
    let above = epoch.map_or(1, |epoch| epoch.get() + 1);
    match Epoch::new(above.max(now).max(floor.get())) {
        Some(epoch) => Ok(Some((epoch, progress))),
        None => Err(Error::new(ErrorKind::Exhausted, "claim a partition").with_hint(
            "the previous claim has the highest possible epoch; use a new subscription \
                 name",
        )),
    }
}

/// The partitions of `topics` in which the subscription has progress. Queries only its group.
pub(crate) async fn keys_of(
    log: &KafkaLog,
    subscription: &str,
    topics: Vec<Arc<LogInfo>>,
) -> Result<Vec<Key>, Error> {
    let (log, subscription): (_, Arc<str>) = (log.clone(), subscription.into());
    let doing = "look up the progress";
    on_a_thread(doing, move || {
        let outsider = Outsider::new(log, &subscription, doing)?;
        let mut keys = Vec::new();
        for topic in topics {
            let notes = outsider.committed(partitions_of(&topic))?;
            let begun = notes.into_iter().filter(|(_, found)| found.note.progress.is_some());
            keys.extend(begun.map(|(partition, _)| Key {
                subscription: Arc::clone(&subscription),
                log: topic.uuid,
                partition,
            }));
        }
        Ok(keys)
    })
    .await
}

/// Rewrites the commits that were copied into a group without members as commits of these topics. Must be called
/// before joining, which destroys the [`Evidence`] that they are copies.
pub(crate) fn adopt_copies(
    log: KafkaLog,
    group: &str,
    topics: &[Arc<LogInfo>],
) -> Result<(), Error> {
    if !Evidence::new(&log.0.known.inquiry, group).is_imported() {
        return Ok(());
    }
    let doing = "adopt mirrored commits";
    let outsider = Outsider::new(log, group, doing)?;
    let mut list = TopicPartitionList::new();
    for topic in topics {
        let commits = outsider.committed(partitions_of(topic))?;
        for (partition, Decoded { note, ignored, .. }) in outsider.in_topic(topic, commits)? {
            if let (Some(Ignored::Copied), Some(progress)) = (ignored, &note.progress) {
                let number = partition.get().cast_signed();
                Ignored::Copied.log(group, &topic.name, number, progress.next);
                outsider.add(&mut list, (topic, partition), &note, progress.next);
            }
        }
    }
    if list.count() == 0 {
        return Ok(());
    }
    outsider.consumer.commit(&list).map_err(|cause| error(doing, cause))
}

/// The subscription's committed offsets in these partitions; zero where there is none.
pub(crate) async fn committed_at(
    log: &KafkaLog,
    subscription: &str,
    partitions: Vec<(String, i32)>,
) -> Result<Vec<Offset>, Error> {
    let (log, subscription) = (log.clone(), subscription.to_owned());
    let doing = "look up the progress";
    on_a_thread(doing, move || {
        let outsider = Outsider::new(log, &subscription, doing)?;
        let mut list = TopicPartitionList::new();
        for (topic, partition) in partitions {
            list.add_partition(&topic, partition);
        }
        let failed = |cause| error(doing, cause);
        let found = outsider.consumer.committed_offsets(list, ASK_WITHIN).map_err(failed)?;
        let offset = |place: &Place| Offset::new(u64::try_from(place.offset).unwrap_or(0));
        Ok(committed(&found).iter().map(|(place, ..)| offset(place)).collect())
    })
    .await
}

fn all_partitions(log: &KafkaLog) -> TopicPartitionList {
    partitions_of(&log.info())
}

fn partitions_of(topic: &LogInfo) -> TopicPartitionList {
    let mut list = TopicPartitionList::new();
    list.add_partition_range(&topic.name, 0, topic.partitions.get().cast_signed() - 1);
    list
}

/// Decodes the partitions that have a commit or an error.
fn notes(
    found: Vec<Found>,
) -> impl Iterator<Item = Result<(Partition, Decoded), (Partition, Code)>> {
    found.into_iter().filter_map(|(place, text, result)| {
        let partition = Partition::new(place.partition.unsigned_abs());
        match result {
            Err(code) => Some(Err((partition, code))),
            Ok(()) => {
                let offset = Offset::new(u64::try_from(place.offset).ok()?);
                Some(Ok((partition, Decoded::new(offset, &text))))
            }
        }
    })
}

/// Reads and writes a consumer group's offsets without joining it.
struct Outsider {
    consumer: Consumer,
    log: KafkaLog,
    group: String,
    doing: &'static str,
}

impl Outsider {
    fn new(log: KafkaLog, group: &str, doing: &'static str) -> Result<Self, Error> {
        check_subscription(group, doing)?;
        let fixed = [("group.id", group), ("enable.auto.commit", "false")];
        let config = log.0.known.options.settings.client(&[], &fixed);
        let consumer = Consumer::new(&config).map_err(|cause| error(doing, cause))?;
        Ok(Self { consumer, log, group: group.to_owned(), doing })
    }

    fn error(&self, kind: ErrorKind, partition: Partition) -> Error {
        Error::new(kind, format!("{} of subscription \"{}\"", self.doing, self.group))
            .in_partition(PartitionId::new(LogId::new(0), partition))
    }

    fn read(&self, partition: Partition) -> Result<Decoded, Error> {
        let mut list = TopicPartitionList::new();
        list.add_partition(self.log.topic(), partition.get().cast_signed());
        let found = self.committed(list)?.pop().map(|(_, found)| found).unwrap_or_default();
        Ok(self.in_topic(&self.log.info(), vec![(partition, found)])?.remove(0).1)
    }

    fn read_all(&self) -> Result<Vec<(Partition, Decoded)>, Error> {
        self.in_topic(&self.log.info(), self.committed(all_partitions(&self.log))?)
    }

    /// Interprets commits for the topic that currently has this name.
    fn in_topic(
        &self,
        LogInfo { name, uuid, .. }: &LogInfo,
        commits: Vec<(Partition, Decoded)>,
    ) -> Result<Vec<(Partition, Decoded)>, Error> {
        let ids = topic_ids(self.consumer.client(), &[name], ASK_WITHIN);
        let here = ((*uuid).into(), ids.ok().and_then(|mut ids| ids.remove(name)?));
        let evidence = Evidence::new(&self.log.0.known.inquiry, &self.group);
        let is_connected = |topic| is_of(*uuid, &self.log.0.cluster, name, topic);
        let resolve =
            |(of, found): (Partition, Decoded)| match found
                .in_topic(here, is_connected, |topic| evidence.is_source(topic))
            {
                Ok(found) => Ok((of, found)),
                Err(code) => Err(self.error(kind_of(code), of).with_hint(code.to_string())),
            };
        commits.into_iter().map(resolve).collect()
    }

    fn committed(&self, list: TopicPartitionList) -> Result<Vec<(Partition, Decoded)>, Error> {
        let failed = |cause| error(self.doing, cause);
        let found = self.consumer.committed_offsets(list, ASK_WITHIN).map_err(failed)?;
        let refused = |(partition, code)| self.error(kind_of(code), partition);
        notes(committed(&found)).map(|note| note.map_err(refused)).collect()
    }

    fn add(
        &self,
        list: &mut TopicPartitionList,
        (topic, partition): (&LogInfo, Partition),
        note: &Note,
        offset: Offset,
    ) {
        let mut element = list.add_partition(&topic.name, partition.get().cast_signed());
        // Never negative.
        let _ = element.set_offset(Start::Offset(Note::place(offset)));
        let characters_max = self.log.0.known.options.progress_bytes_max;
        element.set_metadata(note.encode(offset, topic.uuid.into(), characters_max));
    }

    fn write(&self, partition: Partition, note: &Note, offset: Offset) -> Result<(), Error> {
        let mut list = TopicPartitionList::new();
        self.add(&mut list, (&self.log.info(), partition), note, offset);
        self.consumer.commit(&list).map_err(|cause| match cause.rdkafka_error_code() {
            Some(Code::UnknownMemberId | Code::IllegalGeneration | Code::RebalanceInProgress) => {
                self.error(ErrorKind::Locked, partition).with_hint(
                    "the subscription has active members, and the broker accepts only their \
                     commits; stop them first",
                )
            }
            Some(Code::OffsetMetadataTooLarge) => {
                self.error(ErrorKind::TooLarge, partition).with_hint(
                    "the progress exceeds the broker's `offset.metadata.max.bytes`; raise that \
                     setting",
                )
            }
            _ => error(self.doing, cause),
        })
    }
}

impl fmt::Debug for KafkaStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("KafkaStore").field(&self.0).finish()
    }
}

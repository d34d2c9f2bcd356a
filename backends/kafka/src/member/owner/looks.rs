//! Runs blocking broker requests on lookup threads, which send their results to the mailbox.
//!
//! On the poll thread they would delay fetching and the detection of lost partitions.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use procession_core::{Claim, Offset, PartitionId};
use rdkafka::TopicPartitionList;
use rdkafka::error::RDKafkaErrorCode as Code;

use super::Owner;
use crate::member::Joining;
use crate::metadata::{Decoded, Finished, Ignored};
use crate::mirror::Evidence;
use crate::native::{GroupClient, Place, committed, topic_ids};
use crate::read::{self, writers};

/// The timeout of one request.
const ASK_WITHIN: Duration = Duration::from_secs(2);

/// How often the ids of the topics are checked.
pub(super) const CHECK_IDS_EVERY: Duration = Duration::from_secs(10);

/// The result of a request that ran on a lookup thread.
#[derive(Debug)]
pub(in crate::member) enum Sight {
    /// The commits for the tracker's fetch with this id.
    Committed(usize, Result<Vec<Looked>, Code>),
    /// A claim's position when the request was sent, and its partition's low and high watermarks.
    Bounds((Claim, Offset), Result<(Offset, Offset), Code>),
    /// The topics that a broker knows; `None` without a response.
    Topics(Option<BTreeSet<String>>),
    /// The request that wakes fetchers has ended.
    Woken,
    /// This topic was deleted and recreated since its log was connected.
    Recreated(String),
}

/// A partition and its decoded commit.
pub(in crate::member) type Looked = (Place, Result<Decoded, Code>);

/// The uncommitted progress of lost partitions.
pub(super) type Left = HashMap<read::Place, Finished>;

impl Owner {
    /// Fetches the commits for the tracker's fetch `id`.
    pub(super) fn look_for_notes(&mut self, id: usize, list: TopicPartitionList, left: Left) {
        let joining = self.joining.clone();
        let ask = move |client: &GroupClient| notes(client, &joining, (list, &left), id);
        let looks = self.look(move |client| Sight::Committed(id, ask(client)));
        if !looks {
            // No thread could be spawned; retry as after a broker error.
            self.found(id, Err(Code::Fail));
        }
    }

    /// Fetches a partition's watermarks. Returns `false` if it must be tried again.
    pub(super) fn look_for_bounds(&mut self, partition: PartitionId) -> bool {
        // The partition is no longer read.
        let Some(position) = self.readers.position(partition) else { return true };
        let (topic, number) = (self.topic(partition).to_owned(), super::number(partition));
        self.look(move |client| Sight::Bounds(position, bounds(client, &topic, number, ASK_WITHIN)))
    }

    /// Lists the topics. Returns whether the request is in flight.
    pub(super) fn look_for_topics(&mut self) -> bool {
        self.look(|client| Sight::Topics(client.topics(ASK_WITHIN).ok()))
    }

    /// Checks the ids of the topics, if that is due. librdkafka continues at the old position in a recreated topic,
    /// and reports nothing if that position exists.
    pub(super) fn look_for_recreated(&mut self, now: Instant) {
        if now < self.check_ids_at {
            return;
        }
        self.check_ids_at = now + CHECK_IDS_EVERY;
        let (joining, desk) = (self.joining.clone(), Arc::clone(&self.desk));
        self.aside(move || {
            let names: Vec<_> = joining.topics.iter().map(String::as_str).collect();
            let ids = topic_ids(joining.inquiry.client().client(), &names, ASK_WITHIN);
            for (name, id) in ids.unwrap_or_default() {
                if id.is_some_and(|id| !joining.is_same(&name, id)) {
                    desk.order(|orders| orders.found.push(Sight::Recreated(name)));
                }
            }
        });
    }

    /// Sends a request to the leaders of the resumed partitions. Returns whether it is in flight.
    ///
    /// A broker thread of librdkafka that has nothing to fetch sleeps for a second, and a resume does not wake it.
    pub(super) fn wake_fetchers(&mut self) -> bool {
        let mut list = TopicPartitionList::new();
        for partition in std::mem::take(&mut self.resumed) {
            list.add_partition(self.topic(partition), super::number(partition));
        }
        self.look(move |client| {
            client.ends(list, ASK_WITHIN);
            Sight::Woken
        })
    }

    fn look(&mut self, ask: impl FnOnce(&GroupClient) -> Sight + Send + 'static) -> bool {
        let (client, desk) = (Arc::clone(&self.client), Arc::clone(&self.desk));
        self.aside(move || {
            let sight = ask(&client);
            drop(client);
            desk.order(|orders| orders.found.push(sight));
        })
    }

    /// Runs `work` on a thread that is joined when the loop is dropped. Returns whether it started.
    pub(super) fn aside(&mut self, work: impl FnOnce() + Send + 'static) -> bool {
        self.looks.retain(|look| !look.is_finished());
        let thread = thread::Builder::new().name("procession-kafka-look".to_owned()).spawn(work);
        thread.map(|thread| self.looks.push(thread)).is_ok()
    }
}

fn notes(
    client: &GroupClient,
    joining: &Joining,
    (list, left): (TopicPartitionList, &Left),
    id: usize,
) -> Result<Vec<Looked>, Code> {
    client.committed(&list, ASK_WITHIN)?;
    let names: BTreeSet<_> = list.elements().iter().map(|e| e.topic().to_owned()).collect();
    let names: Vec<_> = names.iter().map(String::as_str).collect();
    // Prefer the metadata client: the group's client queues requests behind its long-polling
    // fetches.
    let ids = topic_ids(joining.inquiry.client().client(), &names, ASK_WITHIN);
    let ids = ids.or_else(|_| client.topic_ids(&names, ASK_WITHIN)).unwrap_or_default();
    // Without a leader epoch to compare, the uncommitted work is repeated.
    let records = left.iter().map(|(place, finished)| (place.clone(), finished.last)).collect();
    let writers = match left.is_empty() {
        true => HashMap::new(),
        false => writers(&joining.options, records, ASK_WITHIN).unwrap_or_default(),
    };
    let evidence = Evidence::new(&joining.inquiry, &joining.group);
    let read = |place: &Place, text: &str, result: Result<(), Code>| {
        let topic = ids.get(&place.topic).copied().flatten();
        let is_same = |topic| joining.is_same(&place.topic, topic);
        if topic.is_some_and(|topic| !is_same(topic)) {
            return Err(Code::InconsistentTopicId);
        }
        result?;
        let here = (joining.origin(&place.topic).ok_or(Code::UnknownTopic)?, topic);
        let offset = u64::try_from(place.offset).map(Offset::new);
        let found = offset.map(|offset| Decoded::new(offset, text)).unwrap_or_default();
        let mut found = found.in_topic(here, is_same, |topic| evidence.is_source(topic))?;
        let key = (place.topic.clone(), place.partition);
        // A moved offset takes precedence over uncommitted progress.
        if found.ignored.is_none()
            && let Some((finished, writer)) = left.get(&key).zip(writers.get(&key))
        {
            found.note = found.note.and_finished(finished, *writer);
        }
        Ok(found)
    };
    let mut looked = Vec::new();
    for (place, text, result) in committed(&list) {
        let found = read(&place, &text, result);
        looked.push((place, found));
    }
    // A hung broker uses up the timeout of the partitions after it, so vary the order.
    let first = id % looked.len().max(1);
    looked.rotate_left(first);
    check_ends(client, &mut looked);
    Ok(looked)
}

/// Drops finished ranges above the end of the log. If the end is unknown, the claim fails.
fn check_ends(client: &GroupClient, looked: &mut [Looked]) {
    let has_ranges = |found: &&Decoded| found.note.is_above_its_offset();
    let mut list = TopicPartitionList::new();
    for (place, found) in &*looked {
        if found.as_ref().is_ok_and(|found| has_ranges(&found)) {
            list.add_partition(&place.topic, place.partition);
        }
    }
    let ends = if list.count() > 1 { client.ends(list, ASK_WITHIN) } else { HashMap::new() };
    let deadline = Instant::now() + ASK_WITHIN;
    for (place, found) in looked {
        let Some(mut claimed) = found.as_ref().ok().filter(has_ranges).cloned() else { continue };
        let left = deadline.saturating_duration_since(Instant::now());
        let end = match ends.get(&(place.topic.clone(), place.partition)) {
            Some(end) => Ok(Offset::new(*end)),
            None if left.is_zero() => Err(Code::OperationTimedOut),
            // One partition without a leader can fail the request for all of them.
            None => bounds(client, &place.topic, place.partition, left).map(|(_, end)| end),
        };
        *found = claimed.note.clone().within(end).map(|note| {
            if note != claimed.note {
                (claimed.note, claimed.ignored) = (note, Some(Ignored::Truncated));
            }
            claimed
        });
    }
}

fn bounds(
    client: &GroupClient,
    topic: &str,
    number: i32,
    within: Duration,
) -> Result<(Offset, Offset), Code> {
    let offset = |offset: i64| Offset::new(offset.unsigned_abs());
    match client.watermarks(topic, number, within) {
        Ok((low, high)) => Ok((offset(low), offset(high))),
        Err(cause) => Err(match code(&cause) {
            // The partition was assigned, so it exists. librdkafka reports a missing leader this
            // way.
            Code::UnknownPartition => Code::LeaderNotAvailable,
            code => code,
        }),
    }
}

fn code(cause: &rdkafka::error::KafkaError) -> Code {
    cause.rdkafka_error_code().unwrap_or(Code::Fail)
}

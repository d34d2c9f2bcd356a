//! Fetches the committed progress for claims and checks it against the log. Blocks, so it runs on
//! a lookup thread.

use std::collections::{BTreeSet, HashMap};
use std::time::{Duration, Instant};

use procession_core::Offset;
use rdkafka::TopicPartitionList;
use rdkafka::error::RDKafkaErrorCode as Code;

use super::join::JoinConfig;
use crate::cluster::MirrorEvidence;
use crate::group::commands::FetchedCommit;
use crate::native::{GroupClient, PartitionOffset, committed, topic_ids};
use crate::offsets::{DecodedCommit, Ignored, UncommittedProgress};
use crate::read::{TopicPartition, leader_epochs};
use crate::support::time_left;

/// The timeout of one request.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// The uncommitted progress of lost partitions.
pub(super) type UncommittedByPartition = HashMap<TopicPartition, UncommittedProgress>;

/// Fetches and interprets the commits of `list`, for claiming. `id` varies between attempts.
pub(super) fn fetch_commits(
    client: &GroupClient,
    config: &JoinConfig,
    (list, uncommitted): (TopicPartitionList, &UncommittedByPartition),
    id: usize,
) -> Result<Vec<FetchedCommit>, Code> {
    client.committed(&list, REQUEST_TIMEOUT)?;
    let names: BTreeSet<_> = list.elements().iter().map(|e| e.topic().to_owned()).collect();
    let names: Vec<_> = names.iter().map(String::as_str).collect();
    // Prefer the metadata client: the group's client queues requests behind its long-polling
    // fetches.
    let ids = topic_ids(config.metadata_client.client().client(), &names, REQUEST_TIMEOUT);
    let ids = ids.or_else(|_| client.topic_ids(&names, REQUEST_TIMEOUT)).unwrap_or_default();
    // Without a leader epoch to compare, the uncommitted work is repeated.
    let records = uncommitted.iter().map(|(at, finished)| (at.clone(), finished.last)).collect();
    let leader_epochs = match uncommitted.is_empty() {
        true => HashMap::new(),
        false => leader_epochs(&config.options, records, REQUEST_TIMEOUT).unwrap_or_default(),
    };
    let evidence = MirrorEvidence::new(&config.metadata_client, &config.group);
    let read = |at: &PartitionOffset, text: &str, result: Result<(), Code>| {
        let topic = ids.get(&at.topic).copied().flatten();
        let is_same = |topic| config.is_same(&at.topic, topic);
        if topic.is_some_and(|topic| !is_same(topic)) {
            return Err(Code::InconsistentTopicId);
        }
        // Without the id, the commit could be taken for one of a later topic of that name.
        if config.follows_pattern && topic.is_none() {
            return Err(Code::UnknownTopicOrPartition);
        }
        result?;
        let here = (config.origin(&at.topic).ok_or(Code::UnknownTopic)?, topic);
        let offset = u64::try_from(at.offset).map(Offset::new);
        let found = offset.map(|offset| DecodedCommit::new(offset, text)).unwrap_or_default();
        let mut found = found.in_topic(here, is_same, |topic| evidence.is_source(topic))?;
        let key = (at.topic.clone(), at.partition);
        // A moved offset takes precedence over uncommitted progress.
        if found.ignored.is_none()
            && let Some((finished, leader_epoch)) =
                uncommitted.get(&key).zip(leader_epochs.get(&key))
        {
            found.metadata = found.metadata.with_uncommitted(finished, *leader_epoch);
        }
        Ok(found)
    };
    let mut looked = Vec::new();
    let epochs = GroupClient::committed_leader_epochs(&list);
    for ((at, text, result), epoch) in committed(&list).into_iter().zip(epochs) {
        let found = read(&at, &text, result);
        // The end of what was committed, without the uncommitted progress.
        let DecodedCommit { metadata, .. } =
            DecodedCommit::new(Offset::new(at.offset.unsigned_abs()), &text);
        let progress = metadata.progress.filter(|_| metadata.epoch.is_some() && epoch >= 0);
        let leader_epoch = progress.map(|progress| (progress.end(), epoch));
        looked.push(FetchedCommit { at, found, leader_epoch });
    }
    // A hung broker uses up the timeout of the partitions after it, so vary the order.
    let first = id % looked.len().max(1);
    looked.rotate_left(first);
    check_ends(client, &mut looked);
    Ok(looked)
}

/// Drops finished ranges and cursors above the end of the log. If the end is unknown, the claim
/// fails.
fn check_ends(client: &GroupClient, looked: &mut [FetchedCommit]) {
    let has_ranges = |found: &&DecodedCommit| found.metadata.has_finished_ranges();
    let mut list = TopicPartitionList::new();
    for FetchedCommit { at, found, .. } in &*looked {
        if found.as_ref().is_ok_and(|found| has_ranges(&found)) {
            list.add_partition(&at.topic, at.partition);
        }
    }
    let ends = if list.count() > 1 { client.ends(list, REQUEST_TIMEOUT) } else { HashMap::new() };
    let deadline = Instant::now() + REQUEST_TIMEOUT;
    for FetchedCommit { at, found, .. } in looked {
        let Some(mut claimed) = found.as_ref().ok().filter(has_ranges).cloned() else { continue };
        let left = time_left(deadline);
        let end = match ends.get(&(at.topic.clone(), at.partition)) {
            Some(end) => Ok(Offset::new(*end)),
            None if left.is_zero() => Err(Code::OperationTimedOut),
            // One partition without a leader can fail the request for all of them.
            None => watermarks(client, &at.topic, at.partition, left).map(|(_, end)| end),
        };
        *found = claimed.metadata.clone().within(end).map(|metadata| {
            if metadata != claimed.metadata {
                (claimed.metadata, claimed.ignored) = (metadata, Some(Ignored::Truncated));
            }
            claimed
        });
    }
}

/// A partition's low and high watermarks.
pub(super) fn watermarks(
    client: &GroupClient,
    topic: &str,
    number: i32,
    within: Duration,
) -> Result<(Offset, Offset), Code> {
    let offset = |offset: i64| Offset::new(offset.unsigned_abs());
    match client.watermarks(topic, number, within) {
        Ok((low, high)) => Ok((offset(low), offset(high))),
        Err(cause) => Err(match cause.rdkafka_error_code().unwrap_or(Code::Fail) {
            // The partition was assigned, so it exists. librdkafka reports a missing leader this
            // way.
            Code::UnknownPartition => Code::LeaderNotAvailable,
            code => code,
        }),
    }
}

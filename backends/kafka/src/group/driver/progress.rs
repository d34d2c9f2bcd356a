//! Fetches the committed progress for claims and checks it against the log. Blocks, so it runs on
//! a lookup thread.

use std::collections::{BTreeSet, HashMap};
use std::time::{Duration, Instant};

use procession_core::Offset;
use rdkafka::TopicPartitionList;
use rdkafka::error::RDKafkaErrorCode as Code;

use super::join::Joining;
use crate::cluster::Evidence;
use crate::group::commands::Looked;
use crate::native::{GroupClient, Place, committed, topic_ids};
use crate::offsets::{Decoded, Finished, Ignored};
use crate::read::{self, writers};
use crate::support::time_left;

/// The timeout of one request.
pub(super) const ASK_WITHIN: Duration = Duration::from_secs(2);

/// The uncommitted progress of lost partitions.
pub(super) type Left = HashMap<read::Place, Finished>;

/// Fetches and interprets the commits of `list`, for claiming. `id` varies between attempts.
pub(super) fn notes(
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
        let left = time_left(deadline);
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

/// A partition's low and high watermarks.
pub(super) fn bounds(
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

//! Looks up the leader epochs of records, to detect log truncation.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use procession_core::Offset;
use rdkafka::TopicPartitionList;
use rdkafka::error::KafkaResult;

use super::client::{SHORT_WAIT, config};
use crate::config::KafkaOptions;
use crate::native::{Consumer, EventKind};
use crate::support::time_left;

/// A topic name and partition number.
pub(crate) type TopicPartition = (String, i32);

/// The leader epoch of the record at each offset. Records that are gone or time out are left out.
///
/// If a record still has the same leader epoch, the log is unchanged up to that offset.
pub(crate) fn leader_epochs(
    options: &KafkaOptions,
    mut records: HashMap<TopicPartition, Offset>,
    within: Duration,
) -> KafkaResult<HashMap<TopicPartition, i32>> {
    let few = [("queued.min.messages", "1")];
    let consumer = Consumer::new(&config(options, SHORT_WAIT, &few))?;
    let queue = consumer.queue();
    let mut list = TopicPartitionList::new();
    for ((topic, number), offset) in &records {
        let offset = rdkafka::Offset::Offset(offset.get().cast_signed());
        list.add_partition_offset(topic, *number, offset)?;
    }
    consumer.assign(&list)?;
    let (deadline, mut found) = (Instant::now() + within, HashMap::new());
    while !records.is_empty() {
        let Some(event) = queue.poll(time_left(deadline)) else {
            break;
        };
        // A partition's first event is either the record or shows that it is gone.
        match event.kind() {
            EventKind::Message(message) => {
                let at = (message.topic().to_owned(), message.partition());
                let offset = Offset::new(message.offset().unsigned_abs());
                if records.remove(&at) == Some(offset) {
                    found.insert(at, message.leader_epoch());
                }
            }
            EventKind::End(at) | EventKind::Failed { location: Some(at), .. } => {
                records.remove(&(at.topic, at.partition));
            }
            _ => {}
        }
    }
    Ok(found)
}

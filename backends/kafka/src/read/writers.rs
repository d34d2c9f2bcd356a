//! Looks up the leader epochs of records, to detect log truncation.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use procession_core::Offset;
use rdkafka::TopicPartitionList;
use rdkafka::error::KafkaResult;

use super::client::config;
use crate::config::KafkaOptions;
use crate::native::{Consumer, Kind};
use crate::support::time_left;

/// A topic name and partition number.
pub(crate) type Place = (String, i32);

/// The leader epoch of the record at each offset. Records that are gone or time out are left out.
///
/// If a record still has the same leader epoch, the log is unchanged up to that offset.
pub(crate) fn writers(
    options: &KafkaOptions,
    mut records: HashMap<Place, Offset>,
    within: Duration,
) -> KafkaResult<HashMap<Place, i32>> {
    let few = [("fetch.wait.max.ms", "10"), ("queued.min.messages", "1")];
    let consumer = Consumer::new(&config(options, &few))?;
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
            Kind::Message(message) => {
                let place = (message.topic().to_owned(), message.partition());
                let offset = Offset::new(message.offset().unsigned_abs());
                if records.remove(&place) == Some(offset) {
                    found.insert(place, message.writer());
                }
            }
            Kind::End(place) | Kind::Failed { place: Some(place), .. } => {
                records.remove(&(place.topic, place.partition));
            }
            _ => {}
        }
    }
    Ok(found)
}

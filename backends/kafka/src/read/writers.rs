//! Which leader of its partition has written a record.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use procession_core::Offset;
use rdkafka::TopicPartitionList;
use rdkafka::error::KafkaResult;

use super::client::config;
use crate::KafkaOptions;
use crate::native::{Consumer, Kind, Queue};

/// A partition by its topic and number.
pub(crate) type Place = (String, i32);

/// The leaders that have written the records at these places. Those that are not there any more, or that nobody
/// answers for in time, are left out.
///
/// Where two states of a log have a record of the same leader at the same place, they are the same up to there.
pub(crate) fn writers(
    options: &KafkaOptions,
    mut records: HashMap<Place, Offset>,
    within: Duration,
) -> KafkaResult<HashMap<Place, i32>> {
    let few = [("fetch.wait.max.ms", "10"), ("queued.min.messages", "1")];
    let consumer = Consumer::new(&config(options, &few))?;
    let queue = Queue::of(&consumer).expect("a consumer with a group has a queue");
    let mut list = TopicPartitionList::new();
    for ((topic, number), offset) in &records {
        let offset = rdkafka::Offset::Offset(offset.get().cast_signed());
        list.add_partition_offset(topic, *number, offset)?;
    }
    consumer.assign(&list)?;
    let (deadline, mut found) = (Instant::now() + within, HashMap::new());
    while !records.is_empty() {
        let Some(event) = queue.poll(deadline.saturating_duration_since(Instant::now())) else {
            break;
        };
        // The first that comes of a partition is the record, or says that it is gone.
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

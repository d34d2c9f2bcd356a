//! Adds partitions to a topic, and computes the barriers that keep order afterwards.
//!
//! A producer sends a key to its hash modulo the partition count. If the count grows from N to a multiple, a key
//! that is now in partition q was in q mod N. If a record was acknowledged there before the next one was sent to q,
//! it is below every high watermark that is sampled after that next one was fetched.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Instant;

use procession_core::{Barrier, Chunk, Error, ErrorKind, Partition, Position};

use super::topic_state::TopicState;
use crate::cluster::{add_partitions, sleep_before_retry};
use crate::config::KafkaOptions;

/// Refuses a partition count that the [barrier](KafkaOptions::growth_barrier) cannot cover.
pub(super) fn check_multiple(
    options: &KafkaOptions,
    partitions: u32,
    operation: &str,
) -> Result<(), Error> {
    match options.growth_barrier {
        Some(original) if !partitions.is_multiple_of(original) => {
            Err(Error::new(ErrorKind::Config, operation.to_owned()).with_hint(format!(
                "`growth_barrier({original})` keeps order only if the partition count is a multiple of \
                 {original}, and {partitions} is not; pass the count from before the topic grew, or remove \
                 `growth_barrier` and accept that keys which move can be reordered"
            )))
        }
        _ => Ok(()),
    }
}

/// Raises the partition count, and waits until this log uses it. Blocks.
pub(super) fn resize(state: &TopicState, partitions: u32) -> Result<(), Error> {
    let TopicState { options, metadata_client, .. } = state;
    let operation = format!("resize topic \"{}\" to {partitions} partitions", options.topic);
    let current = state.refresh()?.partitions.get();
    let refused =
        |hint: String| Err(Error::new(ErrorKind::Config, operation.clone()).with_hint(hint));
    if partitions == current {
        return Ok(());
    } else if partitions < current {
        return refused(format!(
            "it has {current}, and Kafka cannot remove partitions; create a smaller topic and move the \
             producers to it"
        ));
    } else if options.growth_barrier.is_some() && !partitions.is_multiple_of(current) {
        return refused(format!(
            "`growth_barrier` keeps order only if the count is multiplied; choose a multiple of {current}"
        ));
    }
    let deadline = Instant::now() + options.connect_within;
    add_partitions(metadata_client, &options.topic, partitions, &operation, deadline)?;
    while state.refresh()?.partitions.get() < partitions {
        if !sleep_before_retry(deadline) {
            return Err(Error::new(ErrorKind::Timeout, operation).with_hint(
                "the partitions were added, but the brokers do not list them yet; retry",
            ));
        }
    }
    Ok(())
}

/// Makes the records of `chunk` wait for the current high watermark of each partition that their keys were in.
pub(super) async fn barriers(
    state: &Arc<TopicState>,
    chunk: &Chunk,
) -> Result<Vec<Barrier>, Error> {
    let (Some(original), Some(first)) = (state.options.growth_barrier, chunk.records.first())
    else {
        return Ok(Vec::new());
    };
    let operation = || format!("keep the order of keys in topic \"{}\"", state.options.topic);
    let high_watermark = async |partition: Partition| {
        let refreshed = Arc::clone(state);
        let end =
            state.watermarks.end(move || refreshed.refresh(), partition, Position::End).await?;
        end.ok_or_else(|| {
            Error::new(ErrorKind::Unavailable, operation())
                .with_hint(format!("the brokers do not list partition {partition} yet"))
        })
    };
    // A member can be assigned a partition before this log has noticed it.
    if chunk.partition.get() >= state.info().partitions.get() {
        high_watermark(chunk.partition).await?;
    }
    let partitions = state.info().partitions;
    check_multiple(&state.options, partitions.get(), &operation())?;
    let mut barriers = Vec::new();
    for parent in parents(chunk.partition, original, partitions) {
        let end = high_watermark(parent).await?;
        barriers.push(Barrier::after_all(first.offset..chunk.next, parent, end));
    }
    Ok(barriers)
}

/// The partitions that the keys of `child` may have been in, ascending and all below it.
///
/// Kafka does not record the counts between `original` and `partitions`, so this covers each possible one.
fn parents(child: Partition, original: u32, partitions: NonZeroU32) -> Vec<Partition> {
    let counts = (original..=child.get()).step_by(original as usize);
    let counts = counts.filter(|count| partitions.get().is_multiple_of(*count));
    let mut parents: Vec<_> = counts.map(|count| Partition::new(child.get() % count)).collect();
    parents.sort_unstable();
    parents.dedup();
    parents
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parents_of(child: u32, original: u32, partitions: u32) -> Vec<u32> {
        let all = parents(Partition::new(child), original, NonZeroU32::new(partitions).unwrap());
        all.into_iter().map(Partition::get).collect()
    }

    #[test]
    fn a_partition_waits_only_for_those_that_its_keys_may_come_from() {
        assert_eq!(parents_of(3, 4, 8), [0; 0]);
        assert_eq!(parents_of(5, 4, 8), [1]);
        assert_eq!(parents_of(9, 4, 12), [1]);
        assert_eq!(parents_of(9, 4, 16), [1]);
        assert_eq!(parents_of(13, 4, 16), [1, 5]);
        assert_eq!(parents_of(21, 4, 24), [1, 5, 9]);
    }

    #[test]
    fn every_earlier_partition_of_a_key_is_a_parent() {
        for counts in [[1, 2, 6, 12], [4, 8, 16, 48], [3, 9, 18, 36]] {
            for hash in 0..200 {
                let child = hash % counts[3];
                let parents = parents_of(child, counts[0], counts[3]);
                assert!(parents.iter().all(|parent| *parent < child));
                let is_covered =
                    |count: &u32| hash % count == child || parents.contains(&(hash % count));
                assert!(counts.iter().all(is_covered), "{hash} in {counts:?}");
            }
        }
    }
}

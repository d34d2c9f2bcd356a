//! Adds partitions to a topic.

use std::time::Instant;

use procession_core::{Error, ErrorKind};

use super::topic_state::TopicState;
use crate::cluster::{add_partitions, sleep_before_retry};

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

//! Reads the keys of a topic's oldest and newest records.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::{Duration, Instant};

use procession_core::{
    Budget, Error, ErrorKind, LETTER_HEADER, LogInfo, Offset, Partition, Position, Want,
};
use rdkafka::error::RDKafkaErrorCode as Code;

use super::fit::Sample;
use crate::api::topic_state::TopicState;
use crate::cluster::{Clients, Isolation};
use crate::native::denied_operations;
use crate::read::Reader;
use crate::support::errors::{error, from_code};
use crate::support::spawn_blocking;

/// How many partitions are sampled, and how much is read at each end of one.
const PARTITIONS: usize = 8;
const AT_EACH_END: Budget = Budget::new(32, 1 << 20);
/// The check of the permission is optional, so it must not delay the first sends for long.
const PERMISSIONS_WITHIN: Duration = Duration::from_secs(3);

pub(super) async fn read(state: &Arc<TopicState>, clients: &Arc<Clients>) -> Result<Sample, Error> {
    let described = Arc::clone(state);
    let (count, led) = spawn_blocking("describe a topic", move || layout(&described)).await?;
    // The topic may have grown, but only a refresh may change the count that the log sends with.
    let info = Arc::new(LogInfo { partitions: count, ..(*state.info()).clone() });
    // Its own reader, so that no read of the log waits for it. An open transaction would hide records from any other.
    let reader = Reader::new(&state.options, clients, Isolation::Uncommitted, count.get() as usize);
    let starts = reader.ends_of(&led, Position::Earliest).await?;
    let ends = reader.ends_of(&led, Position::End).await?;
    let ranges = led.into_iter().zip(starts.into_iter().zip(ends));
    let filled: Vec<_> = ranges.filter(|(_, (start, end))| start < end).collect();
    let (mut oldest, mut newest) = (Vec::new(), Vec::new());
    // From the last one, and evenly: an earlier partition count explains the first ones too easily.
    let step = filled.len().div_ceil(PARTITIONS).max(1);
    for &(partition, (start, end)) in filled.iter().rev().step_by(step) {
        let from = start.max(Offset::new(end.get().saturating_sub(AT_EACH_END.records)));
        newest.push(Want { partition, from, max: AT_EACH_END });
        if start < from {
            oldest.push(Want { partition, from: start, max: AT_EACH_END });
        }
    }
    let mut sample = Sample::new(count);
    add(&mut sample, &reader, &info, newest).await?;
    match add(&mut sample, &reader, &info, oldest).await {
        // Retention may just have deleted them, or they may be in slow tiered storage.
        Err(error) if !matches!(error.kind(), ErrorKind::Trimmed | ErrorKind::Timeout) => {
            Err(error)
        }
        _ => Ok(sample),
    }
}

/// The partition count, and the partitions that have a leader: one without must not stop the sends to the others. Blocks.
fn layout(state: &TopicState) -> Result<(NonZeroU32, Vec<Partition>), Error> {
    let (topic, within) = (&state.options.topic, state.options.connect_within);
    let operation = format!("read topic {topic:?}");
    let metadata = state.metadata_client.metadata(topic, Instant::now() + within);
    let mut metadata = metadata.map_err(|cause| error(operation.clone(), cause))?;
    let count = match metadata.topics.first() {
        Some((_, Ok(count))) if !metadata.led.is_empty() => NonZeroU32::new(*count),
        Some((_, Err(code @ Code::TopicAuthorizationFailed))) => {
            return Err(from_code(operation, *code));
        }
        // Any other code may only mean that a new topic has not reached this broker.
        _ => None,
    };
    let count = count.ok_or_else(|| from_code(operation.clone(), Code::LeaderNotAvailable))?;
    // An empty topic needs no read, but the next start will. Brokers that do not report permissions refuse that read.
    let client = state.metadata_client.client();
    let denied = denied_operations(client.client(), topic, within.min(PERMISSIONS_WITHIN));
    if denied.is_ok_and(|denied| denied.contains(&"Read")) {
        return Err(from_code(operation, Code::TopicAuthorizationFailed));
    }
    metadata.led.sort_unstable();
    let led = metadata.led.into_iter().map(Partition::new).collect();
    Ok((count.max(state.info().partitions), led))
}

/// Reads until every partition has answered, because a read returns once some have.
async fn add(
    sample: &mut Sample,
    reader: &Reader,
    info: &Arc<LogInfo>,
    mut wants: Vec<Want>,
) -> Result<(), Error> {
    while !wants.is_empty() {
        let (info, asked) = (Arc::clone(info), wants.len());
        let max = Budget::new(u64::MAX, AT_EACH_END.bytes * PARTITIONS as u64);
        for chunk in reader.read(move || Ok(info), &wants, max).await? {
            wants.retain(|want| want.partition != chunk.partition || want.from == chunk.next);
            // The partition of a dead letter does not depend on its key.
            let records = chunk.records.iter().map(|stored| &stored.record);
            let routed = records.filter(|record| record.headers().get(LETTER_HEADER).is_none());
            for key in routed.filter_map(|record| record.key()) {
                sample.add(key.as_bytes(), chunk.partition);
            }
        }
        if wants.len() == asked {
            break;
        }
    }
    Ok(())
}

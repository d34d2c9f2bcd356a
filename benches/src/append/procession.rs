//! The product's file log, through each of the producer's send methods.

use std::collections::VecDeque;
use std::time::Instant;

use anyhow::Result;
use bytes::Bytes;
use futures::executor::block_on;
use procession::{Durability, FileLog, GroupKey, Producer, Record};

use super::stage::{Lane, Round, Stage, Tally};
use super::{Contender, Durability as Wanted};
use crate::filled::FRAME_HEADER;
use crate::keys;

/// One `Producer` per thread, with at most `--in-flight` records unacknowledged.
#[derive(Clone, Copy, Debug)]
pub(super) enum Procession {
    /// One `send` per record, awaited in call order.
    Async,
    /// One blocking call with `--in-flight` records, as the peers get.
    Blocking,
    /// Two `send_many` calls in flight, each with half of the records.
    Many,
}

/// Bytes of a round beside its frames: the log's format.
const ROUND_HEADER: u64 = 80;
/// The default size of a segment.
const SEGMENT_MIB: u64 = 64;

impl Contender for Procession {
    fn name(&self) -> &'static str {
        match self {
            Self::Async => super::OURS,
            Self::Blocking => "procession-blocking",
            Self::Many => "procession-many",
        }
    }

    fn offers(&self, _: Wanted) -> bool {
        true
    }

    fn run(&self, stage: &Stage<'_>) -> Result<Tally> {
        let level = if stage.synced() { Durability::Synced } else { Durability::Flushed };
        let mut options = FileLog::open(stage.folder.join("log"))
            .partitions(stage.args.partitions)
            .durability(level);
        if let Some(mib) = stage.args.retain_mib {
            options = options.retain_bytes(mib << 20);
        }
        let log = options.open_blocking()?;
        let groups: Vec<GroupKey> =
            (0..stage.args.groups).map(|group| keys::name(group).into()).collect();
        let payload = Bytes::from(stage.noise(stage.args.payload.into()));
        let in_flight = stage.args.in_flight as usize;
        if let Some(mib) = stage.args.retain_mib {
            // Until segments are reused: the retained ones, the active one and the spare.
            let record = Record::new(groups[0].clone(), vec![1; 1 << 19]);
            (0..2 * (mib + 2 * SEGMENT_MIB))
                .try_for_each(|_| log.producer().send_blocking(record.clone()).map(drop))?;
        }
        let mut tally = stage.drive(stage.args.producers, |lane| {
            let producer = Producer::new(log.clone());
            // A buffer of its own, as a real payload would be.
            let payload = Bytes::copy_from_slice(&payload);
            let record = |lane: &mut Lane<'_>| {
                Record::new(groups[lane.draw() as usize].clone(), payload.clone())
            };
            match self {
                Self::Async => block_on(send_singly(&producer, lane, in_flight, record)),
                Self::Blocking => send_blocking(&producer, lane, in_flight, record),
                Self::Many => block_on(send_many(&producer, lane, in_flight, record)),
            }
        })?;
        // Written bytes would count the segments that are filled with zeros ahead of time.
        let record = FRAME_HEADER + keys::NAME_BYTES as u64 + u64::from(stage.args.payload);
        if let Some(syncs) = tally.counted.syncs.filter(|syncs| *syncs > 0) {
            let records = tally.records as f64 / syncs as f64;
            let bytes = ROUND_HEADER + (records * record as f64) as u64;
            tally.round = Some(Round { bytes, records });
        }
        block_on(log.close())?;
        Ok(tally)
    }
}

async fn send_singly(
    producer: &Producer,
    lane: &mut Lane<'_>,
    in_flight: usize,
    record: impl Fn(&mut Lane<'_>) -> Record,
) -> Result<()> {
    let mut sends = VecDeque::with_capacity(in_flight);
    loop {
        while lane.open() && sends.len() < in_flight {
            let record = record(lane);
            sends.push_back((Instant::now(), producer.send(record)));
        }
        let Some((begun, sending)) = sends.pop_front() else { return Ok(()) };
        sending.await?;
        lane.confirmed(begun, 1);
    }
}

fn send_blocking(
    producer: &Producer,
    lane: &mut Lane<'_>,
    in_flight: usize,
    record: impl Fn(&mut Lane<'_>) -> Record,
) -> Result<()> {
    while lane.open() {
        let begun = Instant::now();
        if in_flight == 1 {
            producer.send_blocking(record(lane))?;
        } else {
            let results = producer.send_many_blocking((0..in_flight).map(|_| record(lane)));
            results.into_iter().try_for_each(|result| result.map(drop))?;
        }
        lane.confirmed(begun, in_flight as u64);
    }
    Ok(())
}

async fn send_many(
    producer: &Producer,
    lane: &mut Lane<'_>,
    in_flight: usize,
    record: impl Fn(&mut Lane<'_>) -> Record,
) -> Result<()> {
    let calls = in_flight.min(2);
    let (mut sends, count) = (VecDeque::new(), in_flight / calls);
    loop {
        while lane.open() && sends.len() < calls {
            sends.push_back((Instant::now(), producer.send_many((0..count).map(|_| record(lane)))));
        }
        let Some((begun, sending)) = sends.pop_front() else { return Ok(()) };
        sending.await.into_iter().try_for_each(|result| result.map(drop))?;
        lane.confirmed(begun, count as u64);
    }
}

//! Fails if appending, scheduling or consuming needs more allocations or file operations.
//!
//! Everything runs on the test's thread, in virtual time and with fixed seeds, so the counts do not
//! depend on the machine or its load. The limits are in `limits.txt`. After an intended change,
//! rewrite them with `PROCESSION_UPDATE_COSTS=1 cargo test --test costs`.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should panic")]

mod allocations;
mod counts;
mod dead_letters;
mod disk;
mod rig;
#[path = "../support/mod.rs"]
mod support;

use std::time::{Duration, Instant};

use bytes::Bytes;
use counts::Costs;
use futures::StreamExt;
use procession::executor::{Chains, ChainsOptions, Next, Verdict};
use procession::{
    Chunk, Claim, ConsumerBuilder, Epoch, Error, GroupExecutor, Offset, Partition, PartitionId,
    Producer, Progress, Record, RoutingEpoch, Stored, Timestamp,
};
use rig::Rig;
use support::counting::Counting;
use support::yield_once;

#[global_allocator]
static COUNTING: Counting = Counting;

/// Enough to fill several segments.
const RECORDS: usize = 30_000;
const GROUPS: usize = 1_000;
/// Virtual time per turn, so that the consumer commits a few times.
const TURN: Duration = Duration::from_micros(10);

#[test]
fn sends_one_at_a_time_stay_within_their_costs() {
    send(&mut Rig::new(), 1_000, 1).check("sends-one-at-a-time", 1_000);
}

#[test]
fn sends_in_flight_stay_within_their_costs() {
    send(&mut Rig::new(), RECORDS, 1_000).check("sends-in-flight", RECORDS);
}

#[test]
fn the_executor_stays_within_its_costs() {
    let claim = Claim { partition: PartitionId::default(), epoch: Epoch::FIRST };
    let (chunks, now) = (chunks(3_000), Instant::now());
    let mut chains = Chains::new(ChainsOptions::new().seed((1, 2)));
    chains.assign(claim, &Progress::default(), now);

    let before = Costs::now();
    let mut turns = 0;
    for chunk in chunks {
        while chains.credit().is_some() {}
        chains.admit(claim, chunk, now);
        while let Next::Run(turn) = chains.next(now) {
            let _ = chains.complete(turn.id(), Verdict::done(1), now);
            turns += 1;
        }
        let progress = chains.progress(claim).unwrap();
        chains.committed(claim, &progress);
    }
    let costs = Costs::since(before);
    assert_eq!(turns, RECORDS);
    costs.check("executor", RECORDS);
}

#[test]
fn a_handler_stays_within_its_costs() {
    let (mut rig, consumer) = consumer();
    let world = rig.world.clone();
    let (summary, costs) = rig.measure(consumer.run(move |_| {
        world.block(TURN);
        async { Ok::<_, Error>(()) }
    }));
    assert_eq!(summary.unwrap().records_done, RECORDS as u64);
    costs.check("handler", RECORDS);
}

#[test]
fn a_stream_stays_within_its_costs() {
    let (mut rig, consumer) = consumer();
    let world = rig.world.clone();
    let (seen, costs) = rig.measure(async {
        let (mut deliveries, mut seen) = (consumer.stream().unwrap(), 0);
        while let Some(delivery) = deliveries.next().await {
            world.block(TURN);
            delivery.unwrap().ack().unwrap();
            seen += 1;
        }
        seen
    });
    assert_eq!(seen, RECORDS);
    costs.check("stream", RECORDS);
}

/// A loop that yields lets the driver run after each record, which it must rarely need to.
#[test]
fn short_turns_do_not_wake_the_driver() {
    // The start and the end of a turn each read the clock, and so does a timeout. The driver reads it when it runs.
    for (timeout, reads_per_turn) in [(None, 2), (Some(Duration::from_secs(5)), 3)] {
        let (mut rig, mut consumer) = consumer();
        if let Some(timeout) = timeout {
            consumer = consumer.turn_timeout(timeout);
        }
        let mut deliveries = consumer.stream().unwrap();
        rig.measure(async {
            while let Some(delivery) = deliveries.next().await {
                delivery.unwrap().ack().unwrap();
                yield_once().await;
            }
        });
        let (reads, least) = (rig.world.clock_reads() as usize, reads_per_turn * RECORDS);
        assert!((least..least + RECORDS / 10).contains(&reads), "{timeout:?}: {reads} reads");
    }
}

/// Sends `count` records, and waits for the receipts after every `in_flight` of them.
fn send(rig: &mut Rig, count: usize, in_flight: usize) -> Costs {
    let producer = Producer::new(rig.log.clone());
    let mut records = records(count).into_iter();
    let mut sends = Vec::with_capacity(in_flight);
    let ((), costs) = rig.measure(async {
        while records.len() > 0 {
            sends.extend(records.by_ref().take(in_flight).map(|record| producer.send(record)));
            for sending in sends.drain(..) {
                sending.await.unwrap();
            }
        }
    });
    costs
}

/// A filled log, and a consumer of all its records.
fn consumer() -> (Rig, ConsumerBuilder) {
    let mut rig = Rig::new();
    send(&mut rig, RECORDS, 1_000);
    let consumer = rig.log.subscribe("costs").runtime(rig.world.clone()).workers(1).seed(1);
    (rig, consumer.until_end())
}

fn records(count: usize) -> Vec<Record> {
    let record = |n| Record::new(format!("key-{:04}", n % GROUPS), Bytes::from_static(&[7; 256]));
    (0..count).map(record).collect()
}

/// All records, as reads of `size` records from one partition.
fn chunks(size: usize) -> Vec<Chunk> {
    let stored = records(RECORDS).into_iter().zip(0..).map(|(record, offset)| Stored {
        offset: Offset::new(offset),
        sequence: None,
        log_time: Timestamp::from_millis(0),
        routing: RoutingEpoch::new(1),
        record,
    });
    let chunk = |records: &[Stored]| Chunk {
        partition: Partition::new(0),
        records: records.to_vec(),
        next: Offset::new(records[0].offset.get() + records.len() as u64),
    };
    stored.collect::<Vec<_>>().chunks(size).map(chunk).collect()
}

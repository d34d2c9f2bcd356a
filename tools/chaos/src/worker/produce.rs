//! Producers: bursts of records for a few hot groups and many cold ones.

use std::time::{Duration, Instant};

use fastrand::Rng;
use futures::executor::block_on;
use procession_core::{ErrorKind, Producer, Record};

use super::handle::LAGGING;
use super::{World, fail, lag};
use crate::workdir::BALLAST;

/// How many there are. No two send to the same group.
pub(crate) const PRODUCERS: u64 = 2;
/// Records a second of each, while nothing holds it up: what a checker can follow, and handlers too.
const RATE: f64 = 400.0;
/// Groups of each that have a third of all its records.
const HOT: u64 = 2;
/// Groups of each that share the rest.
const COLD: u64 = 10_000;
/// Unfinished records of all subscriptions at which sending waits, so that a run can drain.
const LAG_MAX: u64 = 20_000;
/// Between two attempts while the disk is full.
const AGAIN: Duration = Duration::from_millis(20);

/// Sends until the life ends.
pub(crate) fn produce(world: &World, index: u64) {
    let mut random = Rng::with_seed(world.life.seed ^ (index + 1) << 32);
    let producer = Producer::builder(world.log.clone()).observer(world.recorder.clone()).build();
    let mut bursts = 0_u64;
    while !world.is_ending() {
        let began = Instant::now();
        let records = random.u64(1..=24);
        burst(world, &producer, index, records, &mut random);
        bursts += 1;
        while bursts.is_multiple_of(16) && must_wait(world) && !world.wait(AGAIN) {}
        let share = Duration::from_secs_f64(records as f64 / RATE);
        if world.wait(share.saturating_sub(began.elapsed())) {
            return;
        }
    }
}

/// On a full disk the lag cannot shrink, and the driver waits for a refused send, so sending continues.
fn must_wait(world: &World) -> bool {
    lag(world) > LAG_MAX && !world.life.log.with_file_name(BALLAST).exists()
}

/// Many in flight at once; what was refused is sent again before the next burst.
fn burst(world: &World, producer: &Producer, index: u64, records: u64, random: &mut Rng) {
    let sends: Vec<_> = (0..records).map(|_| producer.send(record(index, random))).collect();
    for sending in sends {
        let mut result = block_on(sending);
        while let Err(error) = result {
            match (error.kind(), error.into_parts()) {
                (ErrorKind::Full, (Some(record), _)) => {
                    world.note_room(false);
                    if world.wait(AGAIN) {
                        return;
                    }
                    result = block_on(producer.send(record));
                }
                (_, (_, error)) => fail(format_args!("a send: {error}")),
            }
        }
        world.note_room(true);
    }
}

/// A record for one of the groups of producer `index`.
pub(crate) fn record(index: u64, random: &mut Rng) -> Record {
    let group = if index == 0 && random.u8(..4) == 0 {
        LAGGING.to_owned()
    } else if random.u8(..3) == 0 {
        format!("hot-{index}-{}", random.u64(..HOT))
    } else {
        format!("cold-{index}-{}", random.u64(..COLD))
    };
    // Few are large, so that rounds and segments end at all kinds of places.
    let size = if random.u8(..50) == 0 { random.usize(..8000) } else { random.usize(..400) };
    let payload: Vec<u8> = std::iter::repeat_with(|| random.u8(..)).take(size).collect();
    Record::new(group, payload)
}

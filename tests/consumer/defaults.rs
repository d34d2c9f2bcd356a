//! What a consumer survives without any setting.

use std::time::Duration;

use procession::{AbsentKey, ConsumerBuilder, Failure, Headers, Producer, Record, Turn};
use procession_memory::{MemoryLog, MemoryStore};

use crate::support::{Effects, Virtual, fill, round_robin};

const BUILDERS: [fn(&MemoryLog) -> ConsumerBuilder; 2] = [
    |log| log.subscribe("test"),
    |log| ConsumerBuilder::new("test", log.clone(), MemoryStore::new()),
];

#[test]
fn records_without_a_key_run_in_order_beside_the_keys() {
    for builder in BUILDERS {
        let (world, log) = (Virtual::new(), MemoryLog::new(1));
        let producer = Producer::builder(log.clone()).absent_key(AbsentKey::Serial).build();
        let keyless = || Record::from_parts(None, None, Headers::default(), None);
        for record in [keyless(), keyless(), Record::new("a", "")] {
            world.block_on(producer.send(record)).unwrap();
        }
        let finished = std::cell::RefCell::new(Vec::new());
        let run = builder(&log).runtime(world.clone()).until_end().run_local(async |turn: Turn| {
            if turn.offset().get() == 0 {
                world.sleep(Duration::from_secs(1)).await;
            }
            finished.borrow_mut().push(turn.offset().get());
            Ok::<_, Failure>(())
        });
        world.block_on(run).unwrap();
        assert_eq!(finished.into_inner(), [2, 0, 1]);
    }
}

/// The retries cover the outage of one key, and the circuit breaker covers one that outlasts them.
#[test]
fn every_record_runs_after_an_outage() {
    for builder in BUILDERS {
        for (keys, seconds) in [(1, 18), (50, 18), (50, 900)] {
            let (world, log, effects) = (Virtual::new(), MemoryLog::new(2), Effects::default());
            world.block_on(fill(log.clone(), round_robin(keys, 200)));
            let run = builder(&log).runtime(world.clone()).run_local(async |turn: Turn| {
                if world.elapsed() < Duration::from_secs(seconds) {
                    return Err(Failure::transient("connection refused"));
                }
                effects.add(&turn);
                Ok(())
            });
            let waiting = world.sleep(Duration::from_secs(seconds + 60));
            world.block_on(futures::future::select(Box::pin(run), Box::pin(waiting)));
            assert_eq!(effects.assert_ordered_and_complete(200), 0);
        }
    }
}

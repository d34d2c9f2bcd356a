//! What a consumer survives without any setting.

use std::time::Duration;

use futures::future::{Either, select};
use procession::{
    AbsentKey, Bulk, ConsumerBuilder, Error, ErrorKind, Failure, Headers, Producer, Record,
    Summary, Turn,
};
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
            world.block_on(select(Box::pin(run), Box::pin(waiting)));
            assert_eq!(effects.assert_ordered_and_complete(200), 0);
        }
    }
}

/// The outcome of a run that must end within a day.
fn within_a_day(
    world: &Virtual,
    run: impl Future<Output = Result<Summary, Error>>,
) -> Result<Summary, Error> {
    let day = world.sleep(Duration::from_secs(24 * 3600));
    match world.block_on(select(Box::pin(run), Box::pin(day))) {
        Either::Left((outcome, _)) => outcome,
        Either::Right(_) => panic!("the run has not ended"),
    }
}

/// Twenty good records, and then `bad` others.
fn ending_badly(world: &Virtual, bad: usize) -> MemoryLog {
    let log = MemoryLog::new(1);
    let keys = (0..20).map(|n| format!("good/{n}")).chain((0..bad).map(|n| format!("bad/{n}")));
    world.block_on(fill(log.clone(), keys.map(|key| (key, "0".to_owned()))));
    log
}

fn is_bad(turn: &Turn) -> bool {
    turn.group().unwrap().to_string().starts_with("bad")
}

#[test]
fn until_end_fails_after_the_retries_if_the_last_records_always_fail_and_the_next_run_has_them() {
    for way in ["run", "tenants", "bulk", "unavailable"] {
        let world = Virtual::new();
        let log = ending_badly(&world, 12);
        let builder = || {
            let builder = world.block_on(log.subscribe_for_production("test")).unwrap();
            let builder = builder.runtime(world.clone()).workers(1).until_end();
            match way {
                "tenants" => {
                    builder.tenant("prefix", |key| Some(key.as_str()?.split_once('/')?.0.into()))
                }
                _ => builder,
            }
        };
        let verdict = move |is_bad| match is_bad {
            true if way == "unavailable" => Err(Failure::unavailable("refused")),
            true => Err(Failure::transient("500")),
            false => Ok(()),
        };
        let outcome = if way == "bulk" {
            let call = move |turns: Vec<Turn>| async move { verdict(turns.iter().any(is_bad)) };
            within_a_day(&world, Bulk::new(4).run(builder().build().unwrap(), call))
        } else {
            within_a_day(&world, builder().run_local(async |turn: Turn| verdict(is_bad(&turn))))
        };
        assert_eq!(outcome.unwrap_err().kind(), ErrorKind::Exhausted, "{way}");
        let took = world.elapsed();
        assert!((600..700).contains(&took.as_secs()), "{way}: {took:?}");

        let fixed = within_a_day(&world, builder().run_local(async |_| verdict(false))).unwrap();
        assert_eq!((fixed.records_done, fixed.records_parked), (12, 0), "{way}");
    }
}

#[test]
fn the_summary_of_until_end_counts_the_last_records_that_it_has_parked() {
    let world = Virtual::new();
    let builder = world.block_on(ending_badly(&world, 2).subscribe_for_production("test")).unwrap();
    let run = builder.runtime(world.clone()).until_end().run_local(async |turn: Turn| {
        if is_bad(&turn) { Err(Failure::transient("500")) } else { Ok(()) }
    });
    assert_eq!(within_a_day(&world, run).unwrap().records_parked, 2);
}

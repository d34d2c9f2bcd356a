//! The circuit breaker.

use std::cell::{Cell, RefCell};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use procession::executor::GroupState;
use procession::{
    CircuitBreaker, ConsumerBuilder, ErrorKind, Failure, FileLog, Policy, Record, Retry, Summary,
    Turn, Warning,
};
use procession_memory::{MemoryLog, MemoryStore};

use crate::common::{builder, ms, run_during};
use crate::logs::{assert_logged, capture};
use crate::support::{Effects, Virtual, fill, round_robin};

/// A consumer with the default breaker that parks, over 8 partitions with these records.
fn setup(groups: usize, count: usize) -> (Virtual, MemoryLog, ConsumerBuilder) {
    let (world, log) = (Virtual::new(), MemoryLog::new(8));
    world.block_on(fill(log.clone(), round_robin(groups, count)));
    let builder = builder(&world, &log, &MemoryStore::new())
        .seed(1)
        .circuit_breaker(CircuitBreaker::default())
        .on_exhausted(Policy::park(MemoryLog::new(1)));
    (world, log, builder)
}

/// Runs to the end with turns of 10 ms that fail while `is_down`. Checks the order, and returns when each
/// turn started.
fn run_through(
    (world, _, builder): (Virtual, MemoryLog, ConsumerBuilder),
    count: usize,
    is_down: impl Fn(Duration) -> bool,
    failure: fn(&'static str) -> Failure,
) -> (Summary, Vec<Duration>) {
    let (effects, starts) = (Effects::default(), RefCell::new(Vec::new()));
    let run = builder.until_end().run_local(async |turn| {
        starts.borrow_mut().push(world.elapsed());
        world.sleep(ms(10)).await;
        if is_down(world.elapsed()) {
            return Err(failure("connection refused"));
        }
        effects.add(&turn);
        Ok(())
    });
    let summary = world.block_on(run).unwrap();
    assert_eq!((summary.records_parked, effects.assert_ordered_and_complete(count)), (0, 0));
    (summary, starts.take())
}

#[test]
fn a_two_minute_outage_parks_nothing_and_full_rate_returns_within_a_second() {
    capture();
    let is_down = |now| (ms(50)..ms(120_000)).contains(&now);
    let (_, starts) = run_through(setup(5_000, 50_000), 50_000, is_down, Failure::transient);
    let between = |from, to| starts.iter().filter(|at| (ms(from)..ms(to)).contains(at)).count();
    // Each key gets one call, ten at a time. Then only the timed probes are left.
    assert!(between(1_000, 10_000) <= 5_000 + 45, "{}", between(1_000, 10_000));
    assert!(between(1_000, 2_000) <= 10 * 100 + 15, "{}", between(1_000, 2_000));
    assert!((540..=550).contains(&between(10_000, 120_000)), "{}", between(10_000, 120_000));
    assert_eq!(between(121_000, 121_100), 2_560, "256 turns at a time");
    assert_logged(1, &["WARN"]);
    assert_logged(1, &["WARN", "circuit breaker opened", "connection refused"]);
    assert_logged(1, &["INFO", "circuit breaker closed"]);
}

#[test]
fn a_flapping_dependency_parks_nothing() {
    for (groups, up_ms) in [(30, 25), (30, 300), (1_000, 25), (1_000, 300)] {
        let is_down = |now: Duration| now < ms(600_000) && now.as_millis() % 20_000 >= up_ms;
        run_through(setup(groups, 20_000), 20_000, is_down, Failure::transient);
    }
}

#[test]
fn an_outage_neither_uses_up_a_time_limit_nor_parks_groups_for_space() {
    let (world, _, builder) = setup(100, 20_000);
    let builder = builder
        .retry(Retry::for_up_to(ms(5_000)))
        .budget(procession::Budget::new(800, 1 << 20))
        .park_when_full(MemoryLog::new(1));
    let effects = Effects::default();
    let handler = async |turn: Turn| {
        world.sleep(ms(10)).await;
        if world.elapsed() < ms(60_000) {
            return Err(Failure::transient("connection refused"));
        }
        effects.add(&turn);
        Ok(())
    };
    // `until_end` would not wait for longer than the time limit.
    let summary = run_during(&world, builder, handler, async |_| world.sleep(ms(180_000)).await);
    assert_eq!((summary.records_parked, effects.assert_ordered_and_complete(20_000)), (0, 0));
}

#[test]
fn unavailable_protects_a_single_group_that_has_no_retries() {
    let (world, log, builder) = setup(1, 5);
    let setup = (world, log, builder.retry(Retry::never()));
    let (summary, _) = run_through(setup, 5, |now| now < ms(60_000), Failure::unavailable);
    assert!((295..=305).contains(&summary.turns_failed), "{summary:?}");
}

#[test]
fn probes_and_their_successors_keep_the_group_interval() {
    let (world, _, builder) = setup(20, 100);
    let last = RefCell::new(std::collections::HashMap::new());
    let run = builder.group_interval(ms(1_000)).until_end().run_local(async |turn| {
        let (now, group) = (world.elapsed(), turn.group().cloned());
        let before = last.borrow_mut().insert(group, now);
        assert!(before.is_none_or(|before| now - before >= ms(1_000)), "{before:?}, {now:?}");
        if now < ms(30_000) { Err(Failure::unavailable("down")) } else { Ok(()) }
    });
    let summary = world.block_on(run).unwrap();
    assert_eq!((summary.records_done, summary.turns_panicked), (100, 0));
}

#[test]
fn without_a_breaker_unavailable_is_an_ordinary_transient_failure() {
    let (world, log) = (Virtual::new(), MemoryLog::new(1));
    world.block_on(fill(log.clone(), round_robin(1, 1)));
    let run = builder(&world, &log, &MemoryStore::new())
        .run_local(async |_| Err::<(), _>(Failure::unavailable("down")));
    let error = world.block_on(run).unwrap_err();
    assert!(error.to_string().ends_with("after 8 attempts"), "{error}");
}

#[test]
fn one_bad_record_on_an_idle_log_reaches_the_policy() {
    let (world, _, builder) = setup(1, 1);
    let run = builder.until_end().run_local(async |_| Err::<(), _>(Failure::transient("bad")));
    let summary = world.block_on(run).unwrap();
    assert_eq!((summary.turns_failed, summary.records_parked), (8, 1));
}

#[test]
fn bad_records_do_not_hold_the_breaker_open_against_healthy_ones() {
    let (world, log, builder) = setup(500, 500);
    let (sent, slowest) = (RefCell::new(Vec::new()), Cell::new(Duration::ZERO));
    let handled = Cell::new(0);
    let handler = async |turn: Turn| {
        world.sleep(ms(10)).await;
        let healthy = turn.group().unwrap().to_string().strip_prefix("ok").map(str::parse::<usize>);
        let index = healthy.ok_or_else(|| Failure::transient("bad record"))?.unwrap();
        slowest.set(slowest.get().max(world.elapsed() - sent.borrow()[index]));
        handled.set(handled.get() + 1);
        Ok(())
    };
    let summary = run_during(&world, builder, handler, async |handle| {
        world.sleep(ms(15_000)).await;
        assert!(handle.is_circuit_open());
        for index in 0..600 {
            sent.borrow_mut().push(world.elapsed());
            log.producer().send(Record::new(format!("ok{index}"), "0")).await.unwrap();
            world.sleep(ms(500)).await;
        }
        assert!(!handle.is_circuit_open());
    });
    assert!(slowest.get() < ms(1_000), "{slowest:?}");
    assert_eq!((handled.get(), summary.records_parked), (600, 500));
}

#[test]
fn an_open_breaker_explains_its_groups_and_shuts_down_at_once() {
    let (world, _, builder) = setup(100, 100);
    let handler = async |_| Err(Failure::unavailable("down"));
    let summary = run_during(&world, builder, handler, async |handle| {
        world.sleep(ms(1_050)).await;
        let explain = handle.explain("g50").unwrap();
        assert_eq!((explain.state, explain.attempts), (GroupState::CircuitOpen, 0));
        assert_eq!((handle.counts().turns_open, handle.load().open), (0, 0));
    });
    assert_eq!((world.elapsed(), summary.turns_open, summary.turns_cancelled), (ms(1_050), 0, 0));
}

#[test]
fn an_outage_on_the_file_log_does_not_stop_the_consumer() {
    let folder = tempfile::tempdir().unwrap();
    let (effects, failures) = (Effects::default(), Cell::new(0));
    futures::executor::block_on(async {
        let log = FileLog::open(folder.path()).await.unwrap();
        fill(log.clone(), round_robin(50, 500)).await;
        // Without the breaker, two attempts for each of 50 groups would end before the outage.
        let breaker = CircuitBreaker::default().probe_every(ms(1));
        let builder = log.subscribe("test").retry(Retry::exponential().attempts(2));
        let run = builder.circuit_breaker(breaker).until_end().run_local(async |turn| {
            if failures.replace(failures.get() + 1) < 300 {
                return Err(Failure::transient("down"));
            }
            effects.add(&turn);
            Ok(())
        });
        run.await.unwrap();
    });
    assert_eq!(effects.assert_ordered_and_complete(500), 0);
}

#[test]
fn repeated_warnings_are_counted_in_the_log_and_all_reach_the_hook() {
    let (world, log) = (Virtual::new(), MemoryLog::new(1));
    world.block_on(fill(log.clone(), round_robin(200, 200)));
    capture();
    let warnings = Arc::new(Mutex::new(0));
    let count = Arc::clone(&warnings);
    let run = builder(&world, &log, &MemoryStore::new())
        .on_warning(move |it| {
            *count.lock().unwrap() += u32::from(matches!(it, Warning::KeepsFailing { .. }));
        })
        .until_end()
        .run_local(async |turn| if turn.attempt() < 8 { Err("flaky") } else { Ok(()) });
    world.block_on(run).unwrap();
    assert_eq!(*warnings.lock().unwrap(), 200);
    assert_logged(5, &["WARN", "flaky"]);
    assert_logged(1, &["WARN", "suppressed=195"]);
}

#[test]
fn impossible_breaker_settings_are_refused() {
    let default = CircuitBreaker::default();
    for breaker in [default.min_groups(1), default.min_groups(1001), default.probe_every(ms(0))] {
        let error = setup(1, 1).2.circuit_breaker(breaker).build().unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Config);
    }
}

#[test]
fn requested_delays_do_not_open_the_breaker() {
    let (world, log, builder) = setup(1, 0);
    let handler = async |turn: Turn| match turn.attempt() {
        1 => Err(Failure::transient("not due yet").retry_after(ms(30_000))),
        _ => Ok(()),
    };
    let summary = run_during(&world, builder, handler, async |handle| {
        for n in 0..500 {
            log.producer().send(Record::new(format!("k{n}"), "0")).await.unwrap();
            world.sleep(ms(20)).await;
            assert!(handle.health().ready, "{:?}", handle.health());
        }
        world.sleep(ms(30_000)).await;
    });
    assert_eq!((summary.records_done, summary.turns_failed), (500, 500));
}

#[test]
fn an_unavailable_dependency_opens_the_breaker_also_with_a_requested_delay() {
    let (world, log, builder) = setup(1, 5);
    let setup = (world, log, builder.retry(Retry::never()));
    let failure = |why| Failure::unavailable(why).retry_after(ms(5_000));
    let (summary, _) = run_through(setup, 5, |now| now < ms(60_000), failure);
    assert_eq!(summary.turns_failed, 12);
}

#[test]
fn slow_turns_that_began_before_an_outage_do_not_keep_the_breaker_closed() {
    for turn_ms in [40, 2_000, 60_000] {
        let (world, _, builder) = setup(200, 1_000);
        let run = builder.until_end().run_local(async |turn| {
            if (ms(1)..ms(600_000)).contains(&world.elapsed()) {
                return Err(Failure::transient("connection refused"));
            }
            world.sleep(ms(turn_ms / 2 + turn_ms * (turn.offset().get() % 25) / 50)).await;
            Ok(())
        });
        assert_eq!(world.block_on(run).unwrap().records_done, 1_000, "{turn_ms} ms");
    }
}

#[test]
fn a_record_whose_retries_have_ended_is_parked_without_waiting_behind_other_retries() {
    let (world, _, builder) = setup(100, 100);
    let builder = builder.concurrency(4).retry(Retry::unlimited());
    let rejected_at = Cell::new(None);
    let handler = async |turn: Turn| {
        world.sleep(ms(5_000)).await;
        if world.elapsed() > ms(300_000) && rejected_at.get().is_none() && turn.attempt() > 1 {
            rejected_at.set(Some(world.elapsed()));
            return Err(Failure::permanent("422"));
        }
        Err(Failure::transient("500").retry_after(ms(1)))
    };
    run_during(&world, builder, handler, async |handle| {
        while handle.counts().records_parked == 0 {
            world.sleep(ms(100)).await;
        }
        // A round of the retries takes two minutes.
        assert!(world.elapsed() - rejected_at.get().unwrap() < ms(1_000));
    });
}

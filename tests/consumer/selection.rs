//! Records that wait or finish without a failure: `postpone`, `filter` and `keep_newest`.

use std::cell::{Cell, RefCell};

use procession::{
    CircuitBreaker, ConsumerBuilder, ErrorKind, Failure, GroupCondition, Letters, Policy, Record,
    Retry, Summary, Turn,
};
use procession_memory::{MemoryLog, MemoryStore};

use crate::common::{builder, long_back_off, ms, progress_of, run_during};
use crate::support::{Virtual, fill, round_robin};

/// A log whose payloads count up in each group.
struct Site {
    world: Virtual,
    log: MemoryLog,
    store: MemoryStore,
}

fn number(record: &Record) -> u32 {
    str::from_utf8(record.payload().unwrap()).unwrap().parse().unwrap()
}

fn numbers(turn: &Turn) -> impl Iterator<Item = u32> {
    turn.records().iter().map(|stored| number(&stored.record))
}

impl Site {
    fn new(groups: usize, each: usize) -> Self {
        let (world, log) = (Virtual::new(), MemoryLog::new(1));
        world.block_on(fill(log.clone(), round_robin(groups, groups * each)));
        Self { world, log, store: MemoryStore::new() }
    }

    fn builder(&self) -> ConsumerBuilder {
        builder(&self.world, &self.log, &self.store)
    }

    /// Runs to the end, and returns the numbers that the handler got.
    fn finish(&self, builder: ConsumerBuilder) -> (Vec<u32>, Summary) {
        let seen = RefCell::new(Vec::new());
        let summary = self.world.block_on(builder.until_end().run_local(async |turn| {
            seen.borrow_mut().extend(numbers(&turn));
            Ok::<_, Failure>(())
        }));
        (seen.take(), summary.unwrap())
    }

    fn committed(&self) -> u64 {
        self.world.block_on(progress_of(&self.log, &self.store, 0)).next.get()
    }
}

#[test]
fn a_postponed_record_spends_no_attempt_opens_no_breaker_and_logs_no_warning() {
    let site = Site::new(50, 2);
    let handler = async |turn: Turn| {
        assert_eq!(turn.attempt(), 1);
        if site.world.elapsed() < ms(100_000) { Err(Failure::postpone(ms(1_000))) } else { Ok(()) }
    };
    let builder = site.builder().circuit_breaker(CircuitBreaker::default());
    let builder = builder.on_warning(|warning| panic!("{warning}"));
    let summary = run_during(&site.world, builder, handler, async |handle| {
        site.world.sleep(ms(99_500)).await;
        let group = handle.explain_group("g7").await.unwrap().remove(0);
        assert_eq!((group.state, group.attempts, group.records), (GroupCondition::Postponed, 0, 2));
        assert!(!handle.is_circuit_open());
        site.world.sleep(ms(600)).await;
    });
    assert_eq!(
        (summary.records_done, summary.turns_postponed, summary.turns_failed),
        (100, 5_000, 0)
    );
}

#[test]
fn postponing_keeps_the_attempts_that_failures_have_spent() {
    let (site, calls) = (Site::new(1, 1), Cell::new(0));
    let run = site.builder().until_end().run_local(async |_| {
        let is_odd = calls.replace(calls.get() + 1) % 2 == 1;
        Err(if is_odd { Failure::postpone(ms(0)) } else { Failure::transient("502") })
    });
    assert_eq!(
        (site.world.block_on(run).unwrap_err().kind(), calls.get()),
        (ErrorKind::Exhausted, 15)
    );
}

#[test]
fn filtered_records_finish_without_a_turn_also_inside_batches() {
    for batch in [1, 4] {
        let site = Site::new(1, 10);
        let builder = site.builder().batch(batch, ms(1)).filter(|record| number(record) % 3 == 1);
        let (seen, summary) = site.finish(builder);
        assert_eq!((seen, summary.records_done, summary.records_filtered), (vec![1, 4, 7], 3, 7));
        assert_eq!(site.committed(), 10);
    }
}

#[test]
fn a_changed_filter_gets_the_records_behind_an_unfinished_one_in_order() {
    let site = Site::new(1, 4);
    let builder = site.builder().filter(|record| number(record) == 1);
    run_during(
        &site.world,
        builder,
        async |_| Err(long_back_off()),
        async |_| site.world.sleep(ms(500)).await,
    );
    assert_eq!(site.finish(site.builder()).0, [1, 2, 3]);
}

#[test]
fn the_handler_gets_a_record_for_which_the_filter_panics() {
    let site = Site::new(1, 3);
    assert_eq!(site.finish(site.builder().filter(|record| 2 / (number(record) ^ 1) == 7)).0, [1]);
}

#[test]
fn filtered_records_of_a_parked_group_are_not_parked() {
    let (site, parked) = (Site::new(1, 6), MemoryLog::new(1));
    let builder = || site.builder().on_exhausted(Policy::park(parked.clone()));
    let run = builder().filter(|record| number(record) % 2 == 1).until_end();
    let summary =
        site.world.block_on(run.run_local(async |_| Err(Failure::permanent("closed")))).unwrap();
    assert_eq!((summary.records_parked, summary.records_filtered), (3, 3));
    site.world.block_on(Letters::new(parked.clone()).redrive_all()).unwrap();
    assert_eq!(site.finish(builder()).0, [1, 3, 5]);
}

#[test]
fn only_the_newest_waiting_record_of_each_key_runs() {
    let site = Site::new(3, 100);
    let (seen, summary) = site.finish(site.builder().keep_newest());
    assert_eq!((seen, summary.records_outdated, site.committed()), (vec![99; 3], 297, 300));
}

#[test]
fn the_newest_record_is_one_that_the_filter_keeps() {
    let site = Site::new(1, 10);
    let (seen, summary) = site.finish(site.builder().keep_newest().filter(|it| number(it) < 7));
    assert_eq!((seen, summary.records_outdated, summary.records_filtered), (vec![6], 6, 3));
}

#[test]
fn outdated_records_finish_only_with_their_successor_and_a_retry_takes_a_newer_one() {
    let (site, seen) = (Site::new(1, 5), RefCell::new(Vec::new()));
    let handler = async |turn: Turn| {
        seen.borrow_mut().extend(numbers(&turn).map(|number| (number, turn.attempt())));
        Err(Failure::transient("502").retry_after(ms(1_000)))
    };
    let builder = site.builder().keep_newest().retry(Retry::unlimited());
    let summary = run_during(&site.world, builder, handler, async |_| {
        site.world.sleep(ms(500)).await;
        fill(site.log.clone(), [("g0".to_owned(), "5".to_owned())]).await;
        site.world.sleep(ms(1_000)).await;
    });
    assert_eq!(
        (seen.take(), summary.records_outdated, site.committed()),
        (vec![(4, 1), (5, 2)], 0, 0)
    );
    assert_eq!(site.finish(site.builder()).0, [0, 1, 2, 3, 4, 5]);
}

#[test]
fn only_the_newest_record_is_parked_when_it_fails() {
    let (site, parked) = (Site::new(1, 5), MemoryLog::new(1));
    let builder = || site.builder().keep_newest().on_exhausted(Policy::park(parked.clone()));
    let run = builder().until_end().run_local(async |_| Err(Failure::permanent("closed")));
    assert_eq!(site.world.block_on(run).unwrap().records_parked, 1);
    site.world.block_on(Letters::new(parked.clone()).redrive_all()).unwrap();
    assert_eq!(site.finish(builder()).0, [4]);
}

#[test]
fn keep_newest_is_refused_with_batches() {
    let refused = Site::new(1, 1).builder().keep_newest().batch(4, ms(1)).build();
    assert_eq!(refused.err().map(|error| error.kind()), Some(ErrorKind::Config));
}

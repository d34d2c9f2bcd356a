//! A lagging group delays only itself, however long its backlog is.

use std::cell::Cell;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::executor::block_on;
use procession::backend::CleanupPolicy;
use procession::consumer::{Order, OutOfRange};
use procession::executor::GroupState;
use procession::status::Stall;
use procession::{
    Budget, Commit, ConsumerBuilder, Epoch, Error, ErrorKind, Failure, FileLog, Handle, Key,
    Letters, Log, LogId, Offset, OffsetStore, Partition, PartitionId, Policy, Position, Retry,
    Summary, Turn, Warning,
};
use procession_memory::{MemoryLog, MemoryStore};
use procession_testkit::CountAttempts;

use crate::common::{builder, long_back_off, ms, progress_of, run_during};
use crate::support::hooked::Hooked;
use crate::support::metered::Metered;
use crate::support::{Effects, Virtual, fill, round_robin};

const BUDGET: Budget = Budget::new(400, 1 << 20);
const PARTITION: PartitionId = PartitionId::new(LogId::new(0), Partition::new(0));
/// The records of the lagging group `g0`, and the number of healthy groups with one record each.
const HOT: usize = 5_000;
const HEALTHY: usize = 500;

/// The backlog of `g0`, in front of the healthy records or with one of those after every tenth.
fn records(interleaved: bool) -> Vec<(String, String)> {
    let hot = round_robin(1, HOT).zip(0..).map(|(record, n)| (n, record));
    let place = |n| if interleaved { n * HOT / HEALTHY } else { HOT };
    let healthy = (0..HEALTHY).map(|n| (place(n), (format!("healthy{n}"), "0".to_owned())));
    let mut all: Vec<_> = hot.chain(healthy).collect();
    all.sort_by_key(|(place, _)| *place);
    all.into_iter().map(|(_, record)| record).collect()
}

fn is_hot(turn: &Turn) -> bool {
    turn.group().unwrap().as_ref() == b"g0"
}

struct Site {
    world: Virtual,
    log: MemoryLog,
    store: MemoryStore,
    effects: Effects,
    warnings: Arc<Mutex<Vec<Warning>>>,
}

impl Site {
    fn new(records: impl IntoIterator<Item = (String, String)>) -> Self {
        let (world, log) = (Virtual::new(), MemoryLog::new(1));
        world.block_on(fill(log.clone(), records));
        let (store, effects) = (MemoryStore::new(), Effects::default());
        Self { world, log, store, effects, warnings: Arc::default() }
    }

    fn builder(&self) -> ConsumerBuilder {
        self.builder_on(self.log.clone())
    }

    fn builder_on(&self, log: impl Log + 'static) -> ConsumerBuilder {
        let warnings = Arc::clone(&self.warnings);
        ConsumerBuilder::new("test", log, self.store.clone())
            .count_attempts()
            .runtime(self.world.clone())
            .workers(1)
            .budget(BUDGET)
            .drain_within(ms(100))
            .on_warning(move |warning| warnings.lock().unwrap().push(warning.clone()))
    }

    /// Takes 10 ms for `g0`, and no time for other groups.
    async fn handle(&self, turn: Turn) -> Result<(), Failure> {
        self.world.sleep(ms(if is_hot(&turn) { 10 } else { 0 })).await;
        self.effects.add(&turn);
        Ok(())
    }

    /// Runs for a second, which isolates `g0` and finishes the healthy groups.
    fn isolate(&self, builder: ConsumerBuilder) {
        let second = async |_: &Handle| self.world.sleep(ms(1_000)).await;
        let summary = run_during(&self.world, builder, |turn| self.handle(turn), second);
        assert_eq!((summary.isolations, self.healthy_done()), (1, HEALTHY));
    }

    fn finish(&self, builder: ConsumerBuilder) -> Result<Summary, Error> {
        self.world.block_on(builder.until_end().run_local(|turn| self.handle(turn)))
    }

    fn healthy_done(&self) -> usize {
        self.effects.all().iter().filter(|(group, _)| group.starts_with("healthy")).count()
    }

    fn warned(&self, matches: impl Fn(&Warning) -> bool) -> Vec<String> {
        self.warnings
            .lock()
            .unwrap()
            .iter()
            .filter(|it| matches(it))
            .map(Warning::to_string)
            .collect()
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Lag {
    Slow,
    Hung,
    BackingOff,
    Blocked,
    Paused,
}

#[test]
fn every_kind_of_lagging_group_is_isolated_and_rejoins_in_order() {
    for lag in [Lag::Slow, Lag::Hung, Lag::BackingOff, Lag::Blocked, Lag::Paused] {
        for (interleaved, bytes_max) in [(false, None), (true, None), (true, Some(300))] {
            println!("{lag:?}, interleaved: {interleaved}, progress limit: {bytes_max:?}");
            lag_and_recover(lag, interleaved, bytes_max);
        }
    }
}

fn lag_and_recover(lag: Lag, interleaved: bool, bytes_max: Option<usize>) {
    let (site, first) = (Site::new(records(interleaved)), Cell::new(true));
    let builder = site.builder().on_exhausted(Policy::Block);
    let builder = bytes_max.into_iter().fold(builder, ConsumerBuilder::progress_bytes_max);
    let handler = async |turn: Turn| {
        match (is_hot(&turn) && first.replace(false)).then_some(lag) {
            Some(Lag::Hung) => site.world.sleep(ms(600_000)).await,
            Some(Lag::BackingOff) => return Err(long_back_off()),
            Some(Lag::Blocked) => return Err(Failure::permanent("closed")),
            _ => {}
        }
        site.handle(turn).await
    };
    let summary = run_during(&site.world, builder, handler, async |handle| {
        if lag == Lag::Paused {
            handle.pause_group("g0");
        }
        site.world.sleep(ms(500)).await;
        assert_eq!(site.healthy_done(), HEALTHY);
        assert!(handle.load().held.records <= BUDGET.records / 2);
        let explain = handle.explain("g0").unwrap();
        assert!(explain.cursor > Some(explain.head) && explain.to_string().contains("isolated"));
        let partition = handle.explain_partition(PARTITION).unwrap();
        assert_eq!((partition.stall, &partition.isolated[0].1), (None, &explain));
        assert_eq!(explain.state == GroupState::Paused, lag == Lag::Paused);
        handle.resume_group("g0");
        handle.retry_blocked("g0");
        site.world.sleep(ms(700_000)).await;
    });
    assert_eq!(site.effects.assert_ordered_and_complete(HOT + HEALTHY), 0);
    assert_eq!((summary.isolations, summary.rejoins), (1, 1));
    let reports = site
        .warned(|it| matches!(it, Warning::GroupIsolated { .. } | Warning::GroupRejoined { .. }));
    assert!(reports.len() == 2 && reports.iter().all(|it| it.contains("\"g0\"")), "{reports:?}");
    let progress = site.world.block_on(progress_of(&site.log, &site.store, 0));
    assert_eq!((progress.next.get() as usize, progress.isolated()), (HOT + HEALTHY, None));
}

#[test]
fn an_isolated_group_runs_at_its_serial_rate() {
    let site = Site::new(records(true));
    assert_eq!(site.finish(site.builder()).unwrap().rejoins, 1);
    assert!(site.world.elapsed() <= ms(10 * HOT as u64 + 200), "{:?}", site.world.elapsed());
}

#[test]
fn a_restart_repeats_nothing_and_new_records_do_not_wait_for_the_backlog() {
    for policy in [Policy::Stop, Policy::Block] {
        let site = Site::new(records(true));
        site.isolate(site.builder().on_exhausted(policy.clone()));
        let progress = site.world.block_on(progress_of(&site.log, &site.store, 0));
        assert!(progress.next.get() < 200 && progress.to_bytes().len() < 120, "{progress:?}");
        site.world.block_on(fill(site.log.clone(), [("healthy0".to_owned(), "1".to_owned())]));
        let script = async |_: &Handle| {
            site.world.sleep(ms(1)).await;
            assert_eq!(site.healthy_done(), HEALTHY + 1);
        };
        run_during(
            &site.world,
            site.builder().on_exhausted(policy),
            |turn| site.handle(turn),
            script,
        );
        site.finish(site.builder()).unwrap();
        assert_eq!(site.effects.assert_ordered_and_complete(HOT + HEALTHY + 1), 0);
    }
}

#[test]
fn a_consumer_that_cannot_use_the_cursors_says_so_and_repeats_in_order() {
    let changes: [fn(ConsumerBuilder) -> ConsumerBuilder; 3] = [
        |builder| builder.isolated_groups_max(0),
        |builder| builder.order(Order::PerPartition),
        |builder| builder.absent_key(procession::AbsentKey::Spread),
    ];
    for change in changes {
        let site = Site::new(records(false));
        site.isolate(site.builder());
        site.finish(change(site.builder())).unwrap();
        assert_eq!(site.effects.assert_ordered_and_complete(HOT + HEALTHY), HEALTHY);
        assert_eq!(site.warned(|it| matches!(it, Warning::IsolationDiscarded { .. })).len(), 1);
    }
}

#[test]
fn progress_without_its_cursors_or_with_another_offset_repeats_in_order() {
    for resets in [false, true] {
        let site = Site::new(records(false));
        site.isolate(site.builder());
        let done = site.effects.len();
        let key = Key {
            subscription: "test".into(),
            log: site.log.info().uuid,
            partition: Partition::new(0),
        };
        let (epoch, mut progress) =
            block_on(site.store.claim(&key, Epoch::FIRST, None)).unwrap().unwrap();
        if resets {
            progress.next = Offset::ZERO;
        } else {
            progress.marks.clear();
        }
        block_on(site.store.commit(&[Commit { key: &key, epoch, progress: &progress }])).unwrap();
        site.finish(site.builder()).unwrap();
        let repeats = site.effects.assert_ordered_and_complete(HOT + HEALTHY);
        assert_eq!(repeats, if resets { done } else { HEALTHY });
    }
}

/// A log with a retention of 100 s, whose reads below offset [`HOT`] fail on demand.
fn unreliable(log: &MemoryLog, fails: Arc<AtomicBool>) -> Hooked<MemoryLog> {
    let mut policy = CleanupPolicy::default();
    policy.retain_for = Some(ms(100_000));
    Hooked::new(log.clone()).with_cleanup_policy(policy).on_read(async move |log, wants, max| {
        if fails.load(Ordering::SeqCst) && wants[0].from.get() < HOT as u64 {
            return Err(Error::new(ErrorKind::Unavailable, "read an old segment"));
        }
        log.read(&wants, max).await
    })
}

#[test]
fn a_failing_catch_up_is_reported_once_and_delays_no_other_group() {
    let (site, fails) = (Site::new(records(false)), Arc::<AtomicBool>::default());
    let builder = site.builder_on(unreliable(&site.log, Arc::clone(&fails)));
    run_during(
        &site.world,
        builder,
        |turn| site.handle(turn),
        async |handle| {
            site.world.sleep(ms(1_000)).await;
            fails.store(true, Ordering::SeqCst);
            site.world.sleep(ms(10_000)).await;
            fill(site.log.clone(), [("healthy0".to_owned(), "1".to_owned())]).await;
            site.world.sleep(ms(1)).await;
            assert_eq!(
                (handle.explain("g0").unwrap().state, site.healthy_done()),
                (GroupState::Loading, HEALTHY + 1)
            );
            fails.store(false, Ordering::SeqCst);
            site.world.sleep(ms(60_000)).await;
        },
    );
    assert_eq!(site.effects.assert_ordered_and_complete(HOT + HEALTHY + 1), 0);
    assert_eq!(site.warned(|it| matches!(it, Warning::CatchUpWaits { .. })).len(), 1);
}

#[test]
fn retention_that_nears_a_cursor_is_reported_once() {
    // The wall time of the virtual clock starts at the epoch too.
    let log = MemoryLog::builder().partitions(1).clock(|| std::time::UNIX_EPOCH).build().unwrap();
    let site = Site { log, ..Site::new([]) };
    site.world.block_on(fill(site.log.clone(), records(false)));
    let builder = site.builder_on(unreliable(&site.log, Arc::default()));
    let reports = || site.warned(|it| matches!(it, Warning::RetentionNear { .. }));
    run_during(
        &site.world,
        builder,
        |turn| site.handle(turn),
        async |handle| {
            handle.pause_group("g0");
            site.world.sleep(ms(74_000)).await;
            assert_eq!(reports(), [""; 0]);
            site.world.sleep(ms(16_000)).await;
            assert!(reports()[0].contains("\"g0\""), "{:?}", reports());
            site.world.sleep(ms(100_000)).await;
        },
    );
    assert_eq!(reports().len(), 1);
}

#[test]
fn out_of_range_applies_when_retention_reaches_a_cursor() {
    let site = Site::new(records(false));
    site.isolate(site.builder());
    let done = site.effects.len() - HEALTHY;
    site.log.trim(Partition::new(0), Offset::new(4_000)).unwrap();
    assert_eq!(site.finish(site.builder()).unwrap_err().kind(), ErrorKind::Trimmed);
    assert_eq!(
        site.finish(site.builder().out_of_range(OutOfRange::Earliest)).unwrap().records_done,
        1_000
    );
    let (from, to) = (Offset::new(done as u64), Offset::new(4_000));
    let skipped = Warning::Skipped { partition: PARTITION, from, to };
    assert_eq!(site.warned(|it| *it == skipped).len(), 1);

    let site = Site::new(records(false));
    site.isolate(site.builder());
    site.log.trim(Partition::new(0), Offset::new(4_000)).unwrap();
    assert_eq!(
        site.finish(site.builder().out_of_range(OutOfRange::Latest)).unwrap().records_done,
        0
    );
}

#[test]
fn an_isolated_group_is_parked_and_redriven_in_order() {
    let (site, parked) = (Site::new(records(true)), MemoryLog::new(1));
    let builder = || site.builder().on_exhausted(Policy::park(parked.clone()));
    site.isolate(builder());
    let run = builder().until_end().run_local(async |_| Err(Failure::permanent("closed")));
    let waiting = HOT + HEALTHY - site.effects.len();
    assert_eq!(site.world.block_on(run).unwrap().records_parked as usize, waiting);
    site.world.block_on(Letters::new(parked.clone()).redrive("g0")).unwrap();
    site.finish(builder()).unwrap();
    assert_eq!(site.effects.assert_ordered_and_complete(HOT + HEALTHY), 0);
}

#[test]
fn dead_letters_above_a_cursor_are_not_taken_for_a_reset() {
    let (site, dead) = (Site::new(records(true)), MemoryLog::new(1));
    let builder = || site.builder().on_exhausted(Policy::dead_letter(dead.clone()));
    let handler = async |turn: Turn| match is_hot(&turn) {
        true => site.handle(turn).await,
        false => Err(Failure::permanent("closed")),
    };
    for _ in 0..3 {
        run_during(&site.world, builder(), handler, async |_| site.world.sleep(ms(1_000)).await);
    }
    assert_eq!(site.world.block_on(Letters::new(dead.clone()).show_all()).unwrap().len(), HEALTHY);
    assert_eq!(site.warned(|it| matches!(it, Warning::DeadLettersRetired { .. })), [""; 0]);
    assert_eq!(site.warned(|it| matches!(it, Warning::Failed { .. })).len(), HEALTHY);
}

#[test]
fn beyond_the_limit_the_partition_waits_and_says_for_which_group() {
    let healthy = ("healthy".to_owned(), "0".to_owned());
    let site = Site::new(round_robin(3, 3_000).chain([healthy]));
    let handler = async |turn: Turn| {
        site.world.sleep(ms(10)).await;
        site.effects.add(&turn);
        Ok(())
    };
    let summary =
        run_during(&site.world, site.builder().isolated_groups_max(2), handler, async |handle| {
            site.world.sleep(ms(2_005)).await;
            assert_eq!((handle.explain("healthy"), site.healthy_done()), (None, 0));
            handle.pause();
            site.world.sleep(ms(1_000)).await;
            let explain = handle.explain_partition(PARTITION).unwrap();
            assert_eq!(explain.stall, Some(Stall::Budget), "{explain}");
            assert!(explain.to_string().contains("\" in partition 0 is paused"), "{explain}");
            handle.resume();
            site.world.sleep(ms(20_000)).await;
        });
    assert_eq!((summary.isolations, site.effects.assert_ordered_and_complete(3_001)), (0, 0));
    assert_eq!(site.warned(|it| matches!(it, Warning::IsolationFull { isolated: 0, .. })).len(), 1);
}

/// Handles 60,000 records of `groups` groups with turns of `millis(group, offset)`, and returns how many times the log was read.
fn times_read(groups: usize, concurrency: usize, millis: fn(u64, u64) -> u64) -> (f64, Summary) {
    let (world, log, effects) = (Virtual::new(), Metered::new(1), Effects::default());
    let (mut rng, mut counts) = (fastrand::Rng::with_seed(1), vec![0; groups]);
    let record = |_| {
        let group = rng.usize(..groups);
        counts[group] += 1;
        (format!("g{group}"), (counts[group] - 1).to_string())
    };
    world.block_on(fill(log.clone(), (0..60_000).map(record)));
    let builder =
        ConsumerBuilder::new("test", log.clone(), MemoryStore::new()).runtime(world.clone());
    let builder =
        builder.budget(Budget::new(20_000, 64 << 20)).concurrency(concurrency).until_end();
    let summary = world.block_on(builder.run_local(async |turn| {
        let group = turn.group().unwrap().to_string()[1..].parse().unwrap();
        world.sleep(ms(millis(group, turn.offset().get()))).await;
        effects.add(&turn);
        Ok::<_, Failure>(())
    }));
    assert_eq!(effects.assert_ordered_and_complete(60_000), 0);
    (log.records() as f64 / 60_000.0, summary.unwrap())
}

#[test]
fn fifty_lagging_groups_share_their_reads() {
    let speeds: [fn(u64, u64) -> u64; 3] = [
        |_, offset| 8 + offset % 5,
        |group, _| 5 + group,
        |group, offset| if group < 10 && offset < 1_000 { 1_000 } else { 10 },
    ];
    for millis in speeds {
        let (times, summary) = times_read(50, 256, millis);
        println!("read {times} times; {} isolations", summary.isolations);
        assert!(summary.isolations >= 10 && times <= 4.0);
    }
}

#[test]
fn a_backlog_of_very_many_groups_that_keeps_the_workers_busy_is_read_once() {
    let (times, summary) = times_read(1_000, 32, |_, offset| 8 + offset % 5);
    assert!(summary.isolations == 0 && times <= 1.0, "read {times} times; {summary:?}");
}

#[test]
fn long_groups_that_keep_the_workers_busy_share_their_reads() {
    for groups in [50, 200] {
        let (times, summary) = times_read(groups, 32, |_, offset| 8 + offset % 5);
        println!("read {times} times; {} isolations", summary.isolations);
        assert!(summary.isolations >= groups as u64 && times <= 4.0);
    }
}

/// Runs for a second in which the groups of `round_robin` fail, and checks that this many others finish.
fn healthy_groups_pass_failing_ones(
    site: &Site,
    builder: ConsumerBuilder,
    healthy: usize,
) -> Summary {
    let handler = async |turn: Turn| {
        if turn.group().unwrap().as_ref().starts_with(b"g") {
            return Err(Failure::transient("endpoint is down").retry_after(ms(5_000)));
        }
        site.effects.add(&turn);
        Ok(())
    };
    let builder = builder.retry(Retry::unlimited());
    run_during(&site.world, builder, handler, async |_| {
        site.world.sleep(ms(1_000)).await;
        assert_eq!(site.healthy_done(), healthy);
    })
}

#[test]
fn thousands_of_failing_groups_delay_no_other_and_recover_after_a_restart() {
    for (groups, each) in [(500, 60), (3_000, 10)] {
        let healthy = (0..100).map(|n| (format!("healthy{n}"), "0".to_owned()));
        let site = Site::new(round_robin(groups, groups * each).chain(healthy));
        let builder = || site.builder().budget(Budget::new(12_000, 64 << 20));
        let summary = healthy_groups_pass_failing_ones(&site, builder(), 100);
        assert_eq!(summary.isolations, groups as u64);
        site.finish(builder()).unwrap();
        assert_eq!(site.effects.assert_ordered_and_complete(groups * each + 100), 0);
        let progress = site.world.block_on(progress_of(&site.log, &site.store, 0));
        assert_eq!(
            (progress.next.get() as usize, progress.isolated()),
            (groups * each + 100, None)
        );
    }
}

#[test]
fn a_hundred_failing_groups_among_healthy_ones_fit_the_commit_metadata_of_kafka() {
    let mut is_failing = [vec![true; 4_000], vec![false; 20_000]].concat();
    fastrand::Rng::with_seed(1).shuffle(&mut is_failing);
    let mut failing = round_robin(100, 4_000);
    let record = |(n, is_failing)| match is_failing {
        true => failing.next().unwrap(),
        false => (format!("healthy{n}"), "0".to_owned()),
    };
    let site = Site::new(is_failing.into_iter().enumerate().map(record));
    let builder =
        || site.builder().budget(Budget::new(100_000, 64 << 20)).progress_bytes_max(3_000);
    healthy_groups_pass_failing_ones(&site, builder(), 20_000);
    site.finish(builder()).unwrap();
    assert_eq!(site.effects.assert_ordered_and_complete(24_000), 0);
}

#[test]
fn new_groups_run_at_once_behind_a_busy_backlog_that_exceeds_the_budget() {
    for (partitions, bytes_max) in [(1, usize::MAX), (4, usize::MAX), (4, 3_000)] {
        let (world, log) = (Virtual::new(), MemoryLog::new(partitions));
        world.block_on(fill(log.clone(), round_robin(200, 100_000)));
        let (sent_at, longest, count) = (Cell::new(ms(0)), Cell::new(ms(0)), Cell::new(0));
        let handler = async |turn: Turn| {
            if turn.group().unwrap().as_ref().starts_with(b"new") {
                longest.set(longest.get().max(world.elapsed() - sent_at.get()));
                count.set(count.get() + 1);
            }
            world.sleep(ms(10)).await;
            Ok(())
        };
        let builder = builder(&world, &log, &MemoryStore::new()).concurrency(32);
        let builder = builder.budget(Budget::new(20_000, 64 << 20)).progress_bytes_max(bytes_max);
        run_during(&world, builder, handler, async |_| {
            world.sleep(ms(1_000)).await;
            for n in 1..=10 {
                sent_at.set(world.elapsed());
                fill(log.clone(), [(format!("new{n}"), "0".to_owned())]).await;
                world.sleep(ms(200)).await;
                assert_eq!(count.get(), n, "{partitions} partitions, {bytes_max} bytes");
            }
        });
        assert!(longest.get() <= ms(150), "{:?} with {partitions} partitions", longest.get());
    }
}

#[test]
fn a_group_whose_records_arrive_faster_than_it_runs_is_reported_once() {
    let site = Site::new([]);
    run_during(
        &site.world,
        site.builder().budget(Budget::new(100_000, 64 << 20)),
        |turn| site.handle(turn),
        async |_| {
            let mut records = round_robin(2, 12_000);
            for _ in 0..2_000 {
                fill(site.log.clone(), records.by_ref().take(6)).await;
                site.world.sleep(ms(20)).await;
            }
        },
    );
    let warnings = site.warnings.lock().unwrap();
    let [Warning::GroupHot { group, arrivals_per_second: 149..=151, service_time, .. }] =
        &warnings[..]
    else {
        panic!("{warnings:?}")
    };
    assert_eq!(
        (group, service_time.abs_diff(ms(10)) < Duration::from_micros(100)),
        (&Some("g0".into()), true)
    );
}

#[test]
fn a_partition_borrows_the_budget_that_idle_ones_do_not_use() {
    let (world, log, effects) = (Virtual::new(), MemoryLog::new(100), Effects::default());
    let info = log.info();
    let route = |key: &str| info.router.route(key.as_bytes(), info.partitions);
    let keys = (0..).map(|n| format!("healthy{n}")).filter(|key| route(key) == route("g0"));
    world.block_on(fill(
        log.clone(),
        round_robin(1, 5_000).chain(keys.take(100).map(|key| (key, "0".into()))),
    ));
    let handler = async |turn: Turn| {
        world.sleep(ms(10)).await;
        effects.add(&turn);
        Ok(())
    };
    let script = async |_: &Handle| world.sleep(ms(15)).await;
    let summary = run_during(&world, builder(&world, &log, &MemoryStore::new()), handler, script);
    assert_eq!((summary.isolations, effects.len()), (0, 102));
}

fn run_of(key: &str, count: usize) -> impl Iterator<Item = (String, String)> {
    (0..count).map(move |n| (key.to_owned(), n.to_string()))
}

#[test]
fn credit_that_idle_partitions_have_left_from_bursts_does_not_starve_another() {
    let (world, log) = (Virtual::new(), MemoryLog::new(8));
    let info = log.info();
    let key_in = |partition| {
        (0..)
            .map(|n| format!("k{n}"))
            .find(|key| info.router.route(key.as_bytes(), info.partitions) == partition)
            .unwrap()
    };
    let handler = async |turn: Turn| {
        world.sleep(ms(if turn.partition().number() == 7 { 600_000 } else { 1 })).await;
        Ok(())
    };
    let builder = builder(&world, &log, &MemoryStore::new()).budget(Budget::new(8_000, 64 << 20));
    run_during(&world, builder.isolated_groups_max(0), handler, async |handle| {
        for (partition, count) in (0..).zip([1_200, 600, 300, 200, 150, 100, 2_000, 10_000]) {
            fill(log.clone(), run_of(&key_in(partition), count)).await;
            world.sleep(ms(10_000)).await;
        }
        let held = handle.load().held.records;
        assert!((3_000..=8_000).contains(&held), "{held} records; an equal share is 1,000");
    });
}

#[test]
fn a_fast_group_that_hangs_later_is_isolated_and_then_costs_no_timer() {
    for (workers, fast) in [(1, 100), (1, 5_000), (4, 5_000)] {
        let site = Site::new(run_of("g0", fast + 2_000).chain(run_of("healthy", 1)));
        let (world, effects) = (site.world.clone(), site.effects.clone());
        let consumer = site.builder().workers(workers).build().unwrap();
        let handle = consumer.handle();
        let run = consumer.run(move |turn: Turn| {
            let (world, effects) = (world.clone(), effects.clone());
            async move {
                match turn.offset().get() as usize {
                    0 => world.sleep(ms(10)).await,
                    offset if offset == fast => std::future::pending().await,
                    _ => effects.add(&turn),
                }
                Ok::<_, Failure>(())
            }
        });
        let script = async {
            site.world.sleep(ms(600)).await;
            assert_eq!(site.healthy_done(), 1);
            // A recurring timer would keep this from ending.
            site.world.sleep(Duration::from_secs(1 << 32)).await;
            handle.request_shutdown();
        };
        site.world.block_on(futures::future::join(run, script)).0.unwrap();
    }
}

#[test]
fn a_blocked_group_is_parked_when_it_fills_what_an_isolated_one_has_left() {
    let site =
        Site::new(run_of("g0", 1_000).chain(run_of("bad", 1_000)).chain(run_of("healthy", 1)));
    let handler = async |turn: Turn| match turn.group().unwrap().as_str() {
        Some("g0") => std::future::pending().await,
        Some("bad") => Err(Failure::permanent("closed")),
        _ => site.handle(turn).await,
    };
    let builder = site.builder().on_exhausted(Policy::Block).park_when_full(MemoryLog::new(1));
    let summary =
        run_during(&site.world, builder, handler, async |_| site.world.sleep(ms(5_000)).await);
    assert_eq!((summary.isolations, summary.records_parked, site.healthy_done()), (1, 1_000, 1));
}

#[test]
fn a_hung_group_that_fills_the_progress_is_isolated_although_it_is_no_longer_than_the_others() {
    let site = Site::new(round_robin(3, 3_000));
    let handler = async |turn: Turn| match is_hot(&turn) {
        true => std::future::pending().await,
        false => site.handle(turn).await,
    };
    let builder = site.builder().progress_bytes_max(160).isolated_groups_max(1);
    let summary =
        run_during(&site.world, builder, handler, async |_| site.world.sleep(ms(1_000)).await);
    assert_eq!((summary.isolations, summary.records_done), (1, 2_000));
}

#[test]
fn isolated_groups_still_fill_their_batches() {
    for (groups, batch) in [(4, 20), (20, 20), (20, 100)] {
        let elapsed = [0, 128].map(|isolated_max| {
            let site = Site::new(round_robin(groups, 20_000));
            let builder =
                site.builder().budget(Budget::new(4_000, 64 << 20)).batch(batch, ms(1_000));
            let run = builder.isolated_groups_max(isolated_max).until_end().run_local(async |_| {
                site.world.sleep(ms(100)).await;
                Ok::<_, Failure>(())
            });
            let summary = site.world.block_on(run).unwrap();
            assert_eq!(summary.isolations > 0, isolated_max > 0 && batch == 20);
            site.world.elapsed()
        });
        assert!(elapsed[1] <= elapsed[0] + ms(1_100), "{groups} groups, {batch}: {elapsed:?}");
    }
}

#[test]
fn a_slower_isolated_group_does_not_slow_the_others() {
    let (site, end) = (Site::new(round_robin(5, 10_000)), Cell::new(Duration::ZERO));
    let run = site.builder().until_end().run_local(async |turn| {
        site.world.sleep(ms(if is_hot(&turn) { 40 } else { 10 })).await;
        end.set(if is_hot(&turn) { end.get() } else { site.world.elapsed() });
        Ok::<_, Failure>(())
    });
    assert_eq!(site.world.block_on(run).unwrap().isolations, 5);
    assert!(end.get() <= ms(21_000), "2,000 turns of 10 ms took {:?}", end.get());
}

#[test]
fn cursors_that_exceed_a_new_size_limit_are_discarded_so_that_commits_continue() {
    let site = Site::new(round_robin(40, 8_000));
    let handler = async |_| {
        site.world.sleep(ms(10)).await;
        Ok(())
    };
    let script = async |_: &Handle| site.world.sleep(ms(500)).await;
    assert_eq!(run_during(&site.world, site.builder(), handler, script).isolations, 40);
    assert!(
        run_during(&site.world, site.builder().progress_bytes_max(300), handler, script).commits
            > 3
    );
    assert_eq!(site.warned(|it| matches!(it, Warning::IsolationDiscarded { .. })).len(), 1);
}

#[test]
fn the_file_log_keeps_an_isolated_backlog_through_retention_and_a_reopen() {
    let (dir, effects) = (tempfile::tempdir().unwrap(), Effects::default());
    let options = || {
        FileLog::open(dir.path())
            .partitions(1)
            .segment_bytes(64 << 10)
            .record_bytes_max(4 << 10)
            .retain_bytes(64 << 10)
    };
    let open = || block_on(options().into_future()).unwrap();
    let log = open();
    // Retention waits only for subscriptions that exist.
    block_on(log.subscribe("test").until_end().run_local(async |_| Ok::<_, Failure>(()))).unwrap();
    block_on(fill(log.clone(), records(true)));
    let consumer =
        log.subscribe("test").budget(BUDGET).drain_within(Duration::ZERO).build().unwrap();
    let handle = consumer.handle();
    let summary = block_on(consumer.run_local(async |turn| {
        if is_hot(&turn) {
            std::future::pending::<()>().await;
        }
        effects.add(&turn);
        if effects.len() == HEALTHY {
            handle.request_shutdown();
        }
        Ok::<_, Failure>(())
    }));
    assert_eq!(summary.unwrap().isolations, 1);
    block_on(log.trim()).unwrap();
    block_on(log.close()).unwrap();
    let log = open();
    let run = log.subscribe("test").budget(BUDGET).until_end().run_local(async |turn| {
        effects.add(&turn);
        Ok::<_, Failure>(())
    });
    assert_eq!(block_on(run).unwrap().rejoins, 1);
    block_on(log.trim()).unwrap();
    assert!(block_on(log.ends(Position::Earliest)).unwrap()[0] > Offset::ZERO, "retention works");
    assert_eq!(effects.assert_ordered_and_complete(HOT + HEALTHY), 0);
}

//! `delay_by`: no record runs early, memory stays bounded, and the wait is no fault.

mod misdated;

use std::cell::{Cell, RefCell};
use std::future::{Ready, ready};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::SeqCst};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use procession::backend::{Runtime, Timer};
use procession::executor::GroupState;
use procession::status::HealthProblem;
use procession::{
    BoxFuture, Budget, ConsumerBuilder, Failure, GroupCondition, Handle, Letters, Log, Offset,
    Partition, Policy, SeekTo, Summary, Timestamp, Turn,
};
use procession_memory::{MemoryLog, MemoryStore};
use procession_slots::{Slots, SlotsOptions};

use crate::common::{builder, ms, run_during};
use crate::support::hooked::Hooked;
use crate::support::{Effects, Virtual, fill, poll_once, round_robin};

const HOUR: Duration = Duration::from_secs(3_600);

/// A log whose time is that of the virtual clock. The wall clock starts at 0, like a log time.
struct Site {
    world: Virtual,
    log: MemoryLog,
    store: MemoryStore,
    effects: Effects,
    /// The age of each record when it ran.
    ages: RefCell<Vec<Duration>>,
}

impl Site {
    fn new(partitions: u32) -> Self {
        let world = Virtual::new();
        let clock = world.clone();
        let log = MemoryLog::builder().partitions(partitions);
        let log = log.clock(move || UNIX_EPOCH + clock.elapsed()).build().unwrap();
        let (effects, ages) = Default::default();
        Self { world, log, store: MemoryStore::new(), effects, ages }
    }

    fn builder(&self) -> ConsumerBuilder {
        builder(&self.world, &self.log, &self.store)
    }

    fn send(&self, key: &str, number: u64) -> impl Future<Output = ()> + use<> {
        fill(self.log.clone(), [(key.to_owned(), number.to_string())])
    }

    fn handle(&self, turn: &Turn) -> Ready<Result<(), Failure>> {
        let age =
            |time: Timestamp| self.world.elapsed().saturating_sub(ms(time.as_millis() as u64));
        self.ages.borrow_mut().extend(turn.records().iter().map(|it| age(it.log_time)));
        self.effects.add(turn);
        ready(Ok(()))
    }

    fn run(&self, builder: ConsumerBuilder, script: impl AsyncFnOnce(&Handle)) -> Summary {
        run_during(&self.world, builder, |turn| self.handle(&turn), script)
    }

    fn finish(&self, builder: ConsumerBuilder) -> Summary {
        self.world.block_on(builder.until_end().run_local(|turn| self.handle(&turn))).unwrap()
    }

    /// Asserts that `count` records have run, each within a second of being due.
    #[track_caller]
    fn assert_on_time(&self, count: usize) {
        let ages = self.ages.take();
        assert_eq!(ages.len(), count);
        assert_eq!(ages.iter().find(|age| !(HOUR..=HOUR + ms(1_000)).contains(age)), None);
    }
}

#[test]
fn each_record_runs_when_it_is_due_with_any_executor_and_in_batches() {
    for case in 0..3 {
        let site = Site::new(3);
        let builder = match case {
            0 => site.builder(),
            1 => site.builder().batch(8, ms(100)),
            _ => site.builder().executor(Slots::new(SlotsOptions::new())),
        };
        site.run(builder.delay_by(HOUR).on_warning(|it| panic!("{it}")), async |_| {
            for number in 0..60 {
                site.send(&format!("g{}", number % 4), number / 4).await;
                site.world.sleep(ms(97_003)).await;
            }
            site.world.sleep(HOUR).await;
        });
        site.assert_on_time(60);
    }
}

#[test]
fn a_backlog_waits_in_the_log_and_a_restart_does_not_prolong_the_wait() {
    let site = Site::new(2);
    site.world.block_on(fill(site.log.clone(), round_robin(50, 5_000)));
    let builder = || site.builder().budget(Budget::new(100, 1 << 20)).delay_by(HOUR);
    site.run(builder().on_warning(|it| panic!("{it}")), async |handle| {
        site.world.sleep(HOUR / 2).await;
        assert!((1..1_000).contains(&handle.load().held.bytes), "{:?}", handle.load());
    });
    site.finish(builder());
    assert_eq!(site.effects.assert_ordered_and_complete(5_000), 0);
    assert_eq!(site.ages.take().into_iter().min(), Some(HOUR));
}

#[test]
fn large_records_in_many_partitions_stay_near_the_budget() {
    let site = Site::new(64);
    let records = (0..200).map(|key| (key.to_string(), "0".repeat(200_000)));
    site.world.block_on(fill(site.log.clone(), records));
    site.run(site.builder().budget(Budget::new(1_000, 2 << 20)).delay_by(HOUR), async |handle| {
        site.world.sleep(HOUR / 2).await;
        assert!(handle.load().held.bytes < 4 << 20, "{:?}", handle.load());
        site.world.sleep(HOUR).await;
    });
    site.assert_on_time(200);
}

#[test]
fn the_wait_is_explained_and_is_no_fault() {
    let site = Site::new(1);
    site.world.block_on(fill(site.log.clone(), round_robin(100, 100)));
    site.run(site.builder().budget(Budget::new(10, 1 << 20)).delay_by(HOUR), async |handle| {
        site.world.sleep(HOUR / 4).await;
        let status = handle.status().await;
        assert_eq!((status.delay, status.health.problems), (Some(HOUR), Vec::new()));
        let partition = &status.partitions[0];
        assert_eq!(
            (partition.oldest_age, partition.stall, partition.unfinished),
            (None, None, 100)
        );
        // The second has not been read.
        for key in ["g0", "g99"] {
            let group = handle.explain_group(key).await.unwrap().remove(0);
            assert_eq!((group.state, group.due_in), (GroupCondition::Delayed, Some(HOUR / 4 * 3)));
            assert!(group.to_string().ends_with("1 unfinished, due in 2700s"), "{group}");
        }
        let until = site.world.now() + HOUR / 4 * 3;
        assert_eq!(handle.explain("g0").unwrap().state, GroupState::Delayed { until });
        handle.pause();
        site.world.sleep(HOUR).await;
        assert_eq!(handle.status().await.partitions[0].oldest_age, Some(HOUR / 4));
    });
}

#[test]
fn a_consumer_that_is_not_polled_while_records_wait_is_not_live() {
    let site = Site::new(1);
    site.world.block_on(site.send("a", 0));
    let consumer = site.builder().delay_by(HOUR).build().unwrap();
    let handle = consumer.handle();
    let mut run = Box::pin(consumer.run_local(|turn| site.handle(&turn)));
    site.world.block_on(futures::future::select(&mut run, Box::pin(site.world.sleep(HOUR / 2))));
    assert!(handle.health().live);
    site.world.block(HOUR);
    assert_eq!(handle.health().problems, [HealthProblem::NotPolled]);
    assert!(poll_once(run.as_mut()).is_pending());
}

#[test]
fn a_backlog_that_was_isolated_without_the_delay_is_not_run_early() {
    for has_tenants in [false, true] {
        let site = Site::new(1);
        let key = |n: usize| if has_tenants { format!("big/{}", n % 500) } else { "big/0".into() };
        let number = |n: usize| if has_tenants { n / 500 } else { n };
        let records = (0..2_000).map(|n| (key(n), number(n).to_string()));
        site.world.block_on(fill(site.log.clone(), records));
        site.world.block_on(site.send("small/0", 0));
        let builder = || {
            let builder = site.builder().budget(Budget::new(200, 1 << 20));
            let tenant = |key: &procession::GroupKey| Some(key.as_str()?.split_once('/')?.0.into());
            if has_tenants { builder.tenant("prefix", tenant) } else { builder }
        };
        let summary = site.run(builder(), async |handle| {
            match has_tenants {
                true => handle.pause_tenant("big").unwrap(),
                false => handle.pause_group("big/0"),
            };
            site.world.sleep(ms(60_000)).await;
        });
        assert!(summary.isolations > 0 && site.ages.take().len() == 1, "{summary:?}");
        site.run(builder().delay_by(HOUR), async |handle| {
            site.world.sleep(HOUR / 2).await;
            let group = handle.explain_group("big/0").await.unwrap().remove(0);
            assert_eq!((group.state, group.attempts), (GroupCondition::Delayed, 0));
            let status = handle.status().await;
            assert_eq!(
                (status.partitions[0].oldest_age, status.health.problems),
                (None, Vec::new())
            );
            site.world.sleep(HOUR).await;
        });
        assert_eq!(site.ages.take().into_iter().min(), Some(HOUR));
        assert_eq!(site.effects.assert_ordered_and_complete(2_001), 0);
    }
}

#[test]
fn a_record_that_was_parked_without_the_delay_is_not_redriven_early() {
    let (site, parked) = (Site::new(1), MemoryLog::new(1));
    site.world.block_on(site.send("a", 0));
    let builder = || site.builder().on_exhausted(Policy::park(parked.clone()));
    let fails = async |_| Err(Failure::permanent("closed"));
    site.world.block_on(builder().until_end().run_local(fails)).unwrap();
    site.run(builder().delay_by(HOUR), async |_| {
        site.world.sleep(ms(1_000)).await;
        Letters::new(parked.clone()).redrive_all().await.unwrap();
        site.world.sleep(HOUR).await;
    });
    site.assert_on_time(1);
}

#[test]
fn a_seek_and_a_resize_keep_the_delay_and_the_order() {
    let site = Site::new(1);
    site.run(site.builder().delay_by(HOUR), async |handle| {
        for number in 0..6 {
            for key in 0..10 {
                site.send(&format!("g{key}"), number).await;
            }
            site.world.sleep(HOUR / 10).await;
            match number {
                1 => site.log.resize(4).await.unwrap(),
                3 => drop(handle.seek(SeekTo::Earliest).execute().await.unwrap()),
                _ => {}
            }
        }
        site.world.sleep(HOUR).await;
    });
    assert_eq!(site.effects.assert_ordered_and_complete(60), 0);
    site.assert_on_time(60);
}

#[test]
fn a_record_from_the_future_holds_only_its_key_shows_as_a_stall_and_can_be_skipped() {
    let site = Site::new(1);
    let log = Hooked::new(site.log.clone()).on_read(async |log, wants, max| {
        let mut chunks = log.read(&wants, max).await?;
        let records = chunks.iter_mut().flat_map(|chunk| &mut chunk.records);
        for stored in records.filter(|stored| stored.offset == Offset::ZERO) {
            stored.log_time = Timestamp::from_millis(i64::MAX);
        }
        Ok(chunks)
    });
    let builder = ConsumerBuilder::new("test", log, site.store.clone());
    for (key, number) in [("a", 0), ("b", 0), ("a", 1)] {
        site.world.block_on(site.send(key, number));
    }
    site.world.block(HOUR);
    site.run(builder.runtime(site.world.clone()).workers(1).delay_by(HOUR), async |handle| {
        site.world.sleep(HOUR / 2).await;
        site.assert_on_time(1);
        assert_eq!(handle.explain_group("a").await.unwrap()[0].state, GroupCondition::Delayed);
        assert!(handle.status().await.partitions[0].oldest_age.is_some());
        let _report = handle.skip(Partition::new(0), Offset::ZERO).execute().await.unwrap();
        site.world.sleep(ms(1_000)).await;
    });
    assert_eq!(site.effects.all(), [("b".to_owned(), 0), ("a".to_owned(), 1)]);
}

/// A runtime whose wall clock is off by some seconds.
struct Stepped(Virtual, Arc<AtomicI64>);

impl Runtime for Stepped {
    fn now(&self) -> Instant {
        self.0.now()
    }

    fn wall(&self) -> SystemTime {
        let step = self.1.load(SeqCst);
        let by = Duration::from_secs(step.unsigned_abs());
        if step < 0 { self.0.wall() - by } else { self.0.wall() + by }
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.0.spawn(task);
    }

    fn timer(&self) -> Box<dyn Timer> {
        self.0.timer()
    }
}

#[test]
fn the_due_time_follows_a_step_of_the_wall_clock() {
    for (step, expected) in [(1_200, 2_400), (-300, 3_900), (-7_200, 10_800)] {
        let (site, offset, ran) = (Site::new(1), Arc::<AtomicI64>::default(), Cell::new(0));
        site.world.block_on(site.send("a", 0));
        let runtime = Stepped(site.world.clone(), Arc::clone(&offset));
        let handler = async |_| {
            ran.set(site.world.elapsed().as_secs());
            Ok(())
        };
        run_during(
            &site.world,
            site.builder().runtime(runtime).delay_by(HOUR),
            handler,
            async |_| {
                site.world.sleep(HOUR / 6).await;
                offset.store(step, SeqCst);
                site.world.sleep(HOUR * 4).await;
            },
        );
        assert_eq!(ran.get(), expected);
    }
}

//! Stuck keys leave their payloads in the log when bytes are short, and get them back when they are due.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::pending;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use procession::backend::{CleanupPolicy, Runtime};
use procession::consumer::OutOfRange;
use procession::{
    Budget, CircuitBreaker, ConsumerBuilder, Error, ErrorKind, Failure, Handle, Letters, Log,
    Offset, Partition, Policy, Retry, Turn, Warning,
};
use procession_memory::{MemoryLog, MemoryStore};
use procession_testkit::CountAttempts;

use crate::common::{long_back_off, ms, run_during};
use crate::support::hooked::Hooked;
use crate::support::metered::Metered;
use crate::support::{Virtual, fill};

/// It holds 64 records.
const BUDGET: Budget = Budget::new(100_000, 1 << 20);
const STUCK: usize = 300;

fn payload(offset: usize) -> String {
    format!("{offset:8}").repeat(2_048)
}

/// One record of each stuck key, then one of a healthy key.
fn records() -> impl Iterator<Item = (String, String)> {
    let keys = (0..STUCK).map(|n| format!("stuck/{n}")).chain(["healthy/0".to_owned()]);
    keys.enumerate().map(|(offset, key)| (key, payload(offset)))
}

struct Site {
    world: Virtual,
    log: MemoryLog,
    warnings: Arc<Mutex<Vec<Warning>>>,
    /// The attempt number of each turn, by offset.
    attempts: RefCell<BTreeMap<usize, Vec<u32>>>,
}

impl Site {
    fn new() -> Self {
        let world = Virtual::new();
        let clock = world.clone();
        let log = MemoryLog::builder().partitions(1).clock(move || clock.wall()).build().unwrap();
        world.block_on(fill(log.clone(), records()));
        Self { world, log, warnings: Arc::default(), attempts: RefCell::default() }
    }

    fn builder(&self, log: impl Log + 'static) -> ConsumerBuilder {
        let warnings = Arc::clone(&self.warnings);
        ConsumerBuilder::new("test", log, MemoryStore::new())
            .count_attempts()
            .runtime(self.world.clone())
            .workers(1)
            .budget(BUDGET)
            .on_warning(move |warning| warnings.lock().unwrap().push(warning.clone()))
    }

    /// Checks the payload, and returns whether the key is a stuck one.
    fn begin(&self, turn: &Turn) -> bool {
        let offset = turn.offset().get() as usize;
        assert!(turn.payload() == payload(offset).as_bytes(), "at offset {offset}");
        self.attempts.borrow_mut().entry(offset).or_default().push(turn.attempt());
        offset < STUCK
    }

    fn fail_once(&self, turn: &Turn) -> Result<(), Failure> {
        if self.begin(turn) && turn.attempt() == 1 { Err(long_back_off()) } else { Ok(()) }
    }

    fn has_healthy_run(&self) -> bool {
        self.attempts.borrow().contains_key(&STUCK)
    }

    fn count(&self, matches: fn(&Warning) -> bool) -> usize {
        self.warnings.lock().unwrap().iter().filter(|it| matches(it)).count()
    }
}

#[test]
fn a_reloaded_record_is_retried_parked_and_redriven_with_its_own_bytes_and_attempts() {
    let (site, parked) = (Site::new(), MemoryLog::new(1));
    let builder = site.builder(site.log.clone()).on_exhausted(Policy::park(parked.clone()));
    let handler = async |turn: Turn| match site.begin(&turn) && !turn.is_redriven() {
        true => Err(long_back_off()),
        false => Ok(()),
    };
    let summary = run_during(&site.world, builder, handler, async |handle: &Handle| {
        site.world.sleep(ms(1_000)).await;
        assert!(site.has_healthy_run());
        assert_eq!(handle.health().problems, []);
        assert_eq!(handle.load().held.records, STUCK as u64);
        site.world.sleep(ms(8 * 600_000)).await;
        assert_eq!(Letters::new(parked).redrive_all().await.unwrap(), STUCK as u64);
        site.world.sleep(ms(10_000)).await;
    });
    assert_eq!(summary.records_parked, STUCK as u64);
    for attempts in site.attempts.borrow().values().take(STUCK) {
        assert_eq!(attempts, &[1, 2, 3, 4, 5, 6, 7, 8, 1]);
    }
}

#[test]
fn the_records_of_an_isolated_tenant_keep_their_attempts() {
    let site = Site::new();
    let builder = site.builder(site.log.clone()).tenant("one", |_| Some("all".into())).until_end();
    let handler = async |turn: Turn| match site.begin(&turn) && turn.attempt() < 4 {
        true => Err(long_back_off()),
        false => Ok(()),
    };
    site.world.block_on(builder.run_local(handler)).unwrap();
    assert_ne!(site.count(|it| matches!(it, Warning::TenantIsolated { .. })), 0);
    for attempts in site.attempts.borrow().values().take(STUCK) {
        assert_eq!(attempts, &[1, 2, 3, 4]);
    }
}

#[test]
fn records_that_the_log_may_remove_keep_their_payloads() {
    let (mut full, mut expiring) = (CleanupPolicy::default(), CleanupPolicy::default());
    (full.retain_bytes, expiring.retain_for) = (Some(5 << 20), Some(ms(100_000)));
    // A size limit is near only for the oldest quarter, so the healthy key runs once that has finished.
    for (policy, done) in [(full, 65), (expiring, 64)] {
        let site = Site::new();
        site.world.block(ms(80_000));
        site.log.trim(Partition::new(0), Offset::new(1)).unwrap();
        let builder = site.builder(Hooked::new(site.log.clone()).with_cleanup_policy(policy));
        let handler = async |turn: Turn| site.fail_once(&turn);
        let summary = run_during(&site.world, builder, handler, async |handle: &Handle| {
            site.world.sleep(ms(70_000)).await;
            assert_eq!(handle.load().held.records, 64);
            assert_ne!(handle.health().problems, []);
            site.log.trim(Partition::new(0), Offset::new(65)).unwrap();
            site.world.sleep(ms(600_000)).await;
        });
        assert_eq!(summary.records_done, done);
    }
}

#[test]
fn a_deletion_far_from_the_size_limit_stalls_no_key() {
    let (site, mut policy) = (Site::new(), CleanupPolicy::default());
    policy.retain_bytes = Some(100 << 30);
    site.log.trim(Partition::new(0), Offset::new(1)).unwrap();
    let builder = site.builder(Hooked::new(site.log.clone()).with_cleanup_policy(policy));
    let handler = async |turn: Turn| site.fail_once(&turn);
    run_during(&site.world, builder, handler, async |_: &Handle| site.world.sleep(ms(5_000)).await);
    assert!(site.has_healthy_run());
    assert_eq!(site.count(|it| matches!(it, Warning::RetentionNear { .. })), 0);
}

#[test]
fn a_log_that_may_compact_evicts_only_when_it_is_full_and_reports_a_replaced_record() {
    // The records take nine tenths of the larger budget.
    let budgets = [(BUDGET, 1), (Budget::new(100_000, 5_500_000), 0)];
    for (compacts, (budget, skipped)) in
        [true, false].into_iter().flat_map(|it| budgets.map(|b| (it, b)))
    {
        let (site, mut policy) = (Site::new(), CleanupPolicy::default());
        (policy.compacts, policy.is_unknown) = (compacts, !compacts);
        let clock = site.world.clone();
        let log = Hooked::new(site.log.clone()).with_cleanup_policy(policy).on_read(
            move |log, wants, max| {
                let is_compacted = clock.elapsed() > ms(10_000);
                async move {
                    let mut chunks = log.read(&wants, max).await?;
                    for chunk in chunks.iter_mut().filter(|_| is_compacted) {
                        chunk.records.retain(|it| it.offset.get() != 3);
                    }
                    Ok(chunks)
                }
            },
        );
        let handler = async |turn: Turn| site.fail_once(&turn);
        let summary = run_during(
            &site.world,
            site.builder(log).budget(budget),
            handler,
            async |_: &Handle| {
                site.world.sleep(ms(5_000)).await;
                assert!(site.has_healthy_run());
                site.world.sleep(ms(700_000)).await;
            },
        );
        assert_eq!(summary.records_done as usize, STUCK + 1 - skipped);
        assert_eq!(site.count(|it| matches!(it, Warning::Skipped { .. })), skipped);
    }
}

#[test]
fn a_missing_record_is_skipped_only_if_compaction_was_turned_on_since_the_start() {
    for compacts in [true, false] {
        let (site, mut policy) = (Site::new(), CleanupPolicy::default());
        policy.compacts = compacts;
        let clock = site.world.clone();
        let later = Arc::new(OnceLock::new());
        let log = Hooked::new(site.log.clone())
            .with_later_cleanup_policy(Arc::clone(&later))
            .on_read(move |log, wants, max| {
                let is_removed = clock.elapsed() > ms(10_000);
                if is_removed && wants[0].from.get() == 3 {
                    later.get_or_init(|| policy);
                }
                async move {
                    let mut chunks = log.read(&wants, max).await?;
                    for chunk in chunks.iter_mut().filter(|_| is_removed) {
                        chunk.records.retain(|it| it.offset.get() != 3);
                    }
                    Ok(chunks)
                }
            });
        let run = site.builder(log).until_end().run_local(async |turn: Turn| site.fail_once(&turn));
        let result = site.world.block_on(run).map(|it| it.records_done).map_err(|it| it.kind());
        assert_eq!(result, if compacts { Ok(STUCK as u64) } else { Err(ErrorKind::Trimmed) });
        assert_eq!(site.count(|it| matches!(it, Warning::Skipped { .. })), usize::from(compacts));
    }
}

#[test]
fn a_restart_beside_stuck_keys_reads_few_finished_records() {
    for has_tenants in [false, true] {
        let (world, log, store) = (Virtual::new(), Metered::new(1), MemoryStore::new());
        let key =
            |n| if n % 5_000 == 0 { format!("stuck/{n}") } else { format!("healthy/{}", n % 100) };
        world.block_on(fill(log.clone(), (0..20_000).map(|n| (key(n), String::new()))));
        let run = || {
            let mut builder = ConsumerBuilder::new("test", log.clone(), store.clone())
                .count_attempts()
                .runtime(world.clone());
            if has_tenants {
                builder = builder.tenant("one", |_| Some("all".into()));
            }
            let handler = async |turn: Turn| match turn.offset().get() % 5_000 {
                0 => Err(long_back_off()),
                _ => Ok(()),
            };
            let summary = run_during(&world, builder, handler, async |_: &Handle| {
                world.sleep(ms(5_000)).await;
            });
            (summary.records_done, summary.turns_failed)
        };
        assert_eq!([run(), run()], [(19_996, 4), (0, 4)]);
        assert!(log.records() <= 20_000 + 4 * 64, "{}", log.records());
    }
}

#[test]
fn retention_that_reaches_an_evicted_record_is_announced_and_follows_out_of_range() {
    for out_of_range in [OutOfRange::Fail, OutOfRange::Earliest] {
        let (site, mut policy) = (Site::new(), CleanupPolicy::default());
        policy.retain_for = Some(ms(400_000));
        let log = Hooked::new(site.log.clone()).with_cleanup_policy(policy);
        let builder = site.builder(log).out_of_range(out_of_range).until_end();
        let trim = async {
            site.world.sleep(ms(400_000)).await;
            assert_eq!(site.count(|it| matches!(it, Warning::RetentionNear { .. })), 1);
            site.log.trim(Partition::new(0), Offset::new(3)).unwrap();
        };
        let run = builder.run_local(async |turn: Turn| site.fail_once(&turn));
        let (result, ()) = site.world.block_on(futures::future::join(run, trim));
        if out_of_range == OutOfRange::Fail {
            assert_eq!(result.unwrap_err().kind(), ErrorKind::Trimmed);
        } else {
            assert_eq!(result.unwrap().records_done, STUCK as u64 + 1 - 3);
            assert_eq!(site.count(|it| matches!(it, Warning::Skipped { .. })), 3);
        }
    }
}

#[test]
fn a_reload_waits_for_a_log_that_is_unavailable() {
    let (site, is_down) = (Site::new(), Arc::new(AtomicBool::new(false)));
    let flag = Arc::clone(&is_down);
    let log = Hooked::new(site.log.clone()).on_read(move |log, wants, max| async move {
        if flag.load(Ordering::SeqCst) && wants[0].from.get() < STUCK as u64 {
            return Err(Error::new(ErrorKind::Unavailable, "read"));
        }
        log.read(&wants, max).await
    });
    let handler = async |turn: Turn| site.fail_once(&turn);
    let summary = run_during(&site.world, site.builder(log), handler, async |_: &Handle| {
        for (wait, fails) in [(590_000, true), (60_000, false), (5_000, false)] {
            site.world.sleep(ms(wait)).await;
            is_down.store(fails, Ordering::SeqCst);
        }
    });
    assert_eq!(summary.records_done, STUCK as u64 + 1);
    assert_eq!(site.count(|it| matches!(it, Warning::CatchUpWaits { .. })), 1);
}

#[test]
fn retries_that_hang_fill_only_their_share_and_are_reported() {
    let site = Site::new();
    let handler = async |turn: Turn| match turn.attempt() {
        1 => site.fail_once(&turn),
        _ => pending().await,
    };
    run_during(&site.world, site.builder(site.log.clone()), handler, async |handle: &Handle| {
        site.world.sleep(ms(670_000)).await;
        assert!(handle.load().held.bytes < BUDGET.bytes * 3 / 2, "{:?}", handle.load());
        assert!(format!("{:?}", handle.health()).contains("PartitionsBlocked"));
        fill(site.log.clone(), [("healthy/1".to_owned(), payload(STUCK + 1))]).await;
        site.world.sleep(ms(10)).await;
        assert!(site.attempts.borrow().contains_key(&(STUCK + 1)));
    });
}

#[test]
fn an_outage_reads_few_records_for_each_probe() {
    for has_tenants in [false, true] {
        let (site, log, turns) = (Site::new(), Metered::new(1), Cell::new(0));
        site.world.block_on(fill(log.clone(), records()));
        let mut builder = site
            .builder(log.clone())
            .retry(Retry::unlimited())
            .circuit_breaker(CircuitBreaker::default());
        if has_tenants {
            builder = builder.tenant("one", |_| Some("all".into()));
        }
        let handler = async |turn: Turn| {
            site.begin(&turn);
            turns.set(turns.get() + 1);
            if site.world.elapsed() < ms(120_000) {
                Err(Failure::unavailable("down"))
            } else {
                Ok(())
            }
        };
        let summary = site.world.block_on(builder.until_end().run_local(handler)).unwrap();
        assert_eq!(summary.records_done, STUCK as u64 + 1);
        assert!(log.records() <= 4 * turns.get(), "{} for {turns:?}, {has_tenants}", log.records());
    }
}

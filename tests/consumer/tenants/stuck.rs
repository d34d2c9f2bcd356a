//! Healthy records run while other keys or tenants stay stuck, on both sides of each limit.

use std::ops::Range;

use super::*;

/// The default budget. That of a [`Site`] is 25 times smaller.
const BUDGET: Budget = Budget::new(100_000, 64 << 20);

/// A key such as `acme/failing-7` names what its turns do.
fn site(partitions: u32) -> Site {
    let site = Site::new(partitions);
    site.failure.set(|key| match key.split(['/', '-']).nth(1)? {
        "failing" => Some(Failure::transient("502")),
        "unavailable" => Some(Failure::unavailable("503")),
        "postponed" => Some(Failure::postpone(Duration::from_secs(3_600))),
        "blocked" => Some(Failure::permanent("closed")),
        _ => None,
    });
    site
}

impl Site {
    /// Sends `rounds` records for each of the keys of each tenant. The tenants alternate.
    fn add(&self, tenants: Range<usize>, kind: &str, keys: Range<usize>, rounds: usize) {
        let of_key = |key| tenants.clone().map(move |tenant| format!("t{tenant}/{kind}-{key}"));
        let all = (0..rounds).flat_map(|_| keys.clone()).flat_map(of_key);
        self.world.block_on(self.send_keys(all));
    }

    fn guarded(&self) -> ConsumerBuilder {
        self.builder().circuit_breaker(CircuitBreaker::default()).on_exhausted(Policy::Block)
    }

    /// Waits until this many records have succeeded.
    async fn expect_done(&self, records: usize, seconds: u64, case: &str) {
        let deadline = self.world.elapsed() + Duration::from_secs(seconds);
        while self.effects.len() < records && self.world.elapsed() < deadline {
            self.sleep(100).await;
        }
        assert_eq!(self.effects.assert_ordered_and_complete(self.effects.len()), 0, "{case}");
        assert_eq!(self.effects.len(), records, "{case}");
    }

    fn started(&self) -> usize {
        self.tenants.borrow().values().map(|it| it.started).sum()
    }
}

#[test]
fn healthy_tenants_run_behind_300_that_are_down() {
    let site = site(1);
    site.add(0..300, "failing", 0..50, 10);
    site.add(300..5_000, "ok", 0..2, 1);
    let builder = site.guarded().budget(BUDGET).concurrency(256);
    site.run(builder, async |_| site.expect_done(9_400, 10, "").await);
}

#[test]
fn healthy_tenants_run_behind_any_number_that_are_down() {
    for (down, keys, rounds, partitions) in [
        (3, 2_000, 1, 1),
        (99, 3, 20, 1),
        (101, 60, 1, 4),
        (500, 12, 1, 1),
        (500, 1, 12, 1),
        (250, 24, 1, 4),
    ] {
        let site = site(partitions);
        site.add(0..down, "failing", 0..keys, rounds);
        site.add(down..down + 50, "ok", 0..2, 2);
        let case = format!("{down} tenants of {keys} keys in {partitions} partitions");
        site.run(site.guarded(), async |_| site.expect_done(200, 10, &case).await);
        assert_eq!(site.finish(site.guarded()), 0, "{case}");
    }
}

#[test]
fn healthy_tenants_run_behind_those_that_are_down_under_a_size_limit() {
    // Beyond 30 tenants, their backlog must fit the budget or the progress must overflow.
    for (down, keys, overflows) in
        [(3, 2_000, false), (25, 240, false), (300, 10, false), (300, 20, true)]
    {
        let (site, overflow) = (site(1), MemoryLog::new(1));
        site.add(0..down, "failing", 0..keys, 1);
        site.add(down..down + 50, "ok", 0..2, 2);
        let builder = || match site.guarded().progress_bytes_max(KAFKA_BYTES) {
            builder if overflows => builder.progress_overflow(overflow.clone()),
            builder => builder,
        };
        let case = format!("{down} tenants of {keys} keys");
        let summary = site.run(builder(), async |_| site.expect_done(200, 10, &case).await);
        assert_eq!((summary.commits_failed, site.finish(builder())), (0, 0), "{case}");
    }
}

#[test]
fn tenants_that_are_paused_one_after_another_share_a_limited_progress() {
    let site = site(1);
    let builder = || site.builder().progress_bytes_max(KAFKA_BYTES);
    site.run(builder(), async |handle| {
        for number in 0..12 {
            let tenant = format!("t{number}");
            handle.pause_tenant(tenant.as_str()).unwrap();
            site.send(&tenant, 4_500, 4_500).await;
            site.send("quiet", 2, 2).await;
            site.expect_done(2 * (number + 1), 5, &tenant).await;
            site.sleep(1_000).await;
        }
    });
}

#[test]
fn in_an_outage_of_all_tenants_they_share_the_probes_and_each_recovers_by_itself() {
    let site = site(1);
    site.add(0..200, "failing", 0..3, 2);
    site.run(site.guarded().seed(1), async |handle| {
        site.sleep(10_000).await;
        let before = site.started();
        site.sleep(600_000).await;
        assert!(
            (2_900..=3_001).contains(&(site.started() - before)),
            "{}",
            site.started() - before
        );
        assert!(handle.is_circuit_open() && handle.counts().groups_blocked == 0);

        site.send("new", 5, 5).await;
        site.send("t7", 1, 1).await;
        site.expect_done(6, 1, "keys that have not failed").await;
        site.failure.set(|key| (!key.starts_with("t150/")).then(|| Failure::transient("502")));
        site.expect_done(12, 60, "one tenant").await;
        site.failure.set(|_| None);
        // That success has closed the breaker, so the other records wait for their own backoffs.
        site.expect_done(1_206, 31, "all tenants").await;
        assert!(!handle.is_circuit_open());
    });
}

#[test]
fn an_outage_of_a_small_tenant_delays_the_policy_by_a_minute_for_one_key_and_by_15_for_several() {
    for retry in [Retry::default(), Retry::for_up_to(ms(20_000))] {
        for (keys, minutes) in [(1, 1), (3, 15), (9, 15)] {
            let site = site(1);
            site.add(0..1, "failing", 0..keys, 1);
            site.run(site.guarded().retry(retry.clone()), async |handle| {
                for _ in 0..minutes * 6 - 1 {
                    site.send("quiet", 20, 20).await;
                    site.sleep(10_000).await;
                }
                site.expect_quiet_is_prompt().await;
                assert_eq!(handle.counts().groups_blocked, 0, "{keys} keys");
                site.sleep(40_000).await;
                assert_eq!(handle.counts().groups_blocked, keys, "{keys} keys");
            });
        }
    }
}

#[test]
fn a_short_outage_of_a_tenant_with_three_keys_does_not_stop_the_consumer() {
    let site = site(1);
    site.add(0..1, "failing", 0..3, 2);
    site.add(1..21, "ok", 0..3, 2);
    site.run(site.guarded().on_exhausted(Policy::Stop), async |_| {
        site.sleep(120_000).await;
        site.expect_quiet_is_prompt().await;
        site.failure.set(|_| None);
        site.expect_done(146, 1, "").await;
    });
}

#[test]
fn a_bad_key_among_the_healthy_keys_of_its_tenant_gets_only_its_attempts() {
    let site = site(1);
    site.add(0..1, "failing", 0..1, 1);
    let summary = site.run(site.guarded(), async |_| {
        for round in 1..=15 {
            site.send("t0", 1, 1).await;
            site.expect_done(round, 1, "").await;
            site.sleep(900).await;
        }
    });
    assert_eq!((summary.turns_failed, summary.groups_blocked), (8, 1));
    assert_eq!(site.warned(|it| matches!(it, Warning::CircuitOpened { .. })), 0);
}

/// Tenant `t0` has stuck keys and then 200 healthy ones. The paused tenants have 150 % of the budget behind them.
fn healthy_keys_pass(kind: &str, (keys, rounds): (usize, usize), paused: usize, budget: Budget) {
    let site = site(1);
    let backlog = budget.records as usize * 3 / 2;
    site.add(0..1, kind, 0..keys, rounds);
    site.add(1..paused + 1, "waiting", 0..backlog / paused.max(1), 1);
    site.add(0..1, "ok", 0..200, 1);
    let builder = || site.guarded().budget(budget).concurrency(256);
    let consumer = builder().build().unwrap();
    let handle = consumer.handle();
    (1..=paused).for_each(|it| _ = handle.pause_tenant(format!("t{it}")).unwrap());
    for key in (0..keys).filter(|_| kind == "paused") {
        handle.pause_group(format!("t0/paused-{key}"));
    }
    let script = async {
        let case = format!("{keys} {kind} keys of {rounds} records, {paused} paused tenants");
        site.expect_done(200, 30, &case).await;
        assert!(handle.load().held.records <= budget.records * 5 / 4, "{case}");
        handle.request_shutdown();
    };
    site.world.block_on(join(consumer.run_local(|turn| site.handle(turn)), script)).0.unwrap();
    if budget != BUDGET {
        assert_eq!(site.finish(builder()), 0);
    }
}

#[test]
fn the_healthy_keys_of_a_tenant_pass_its_stuck_keys() {
    for kind in ["postponed", "blocked", "paused", "failing"] {
        for (keys, paused) in [((1, 1), 3), ((40, 1), 100), ((2_400, 1), 20), ((12, 500), 20)] {
            healthy_keys_pass(kind, keys, paused, Budget::new(4_000, 64 << 20));
        }
    }
}

#[test]
fn the_healthy_keys_of_a_tenant_pass_1000_stuck_keys_beside_100_paused_tenants() {
    healthy_keys_pass("blocked", (1_000, 1), 100, BUDGET);
}

#[test]
fn the_healthy_keys_of_a_tenant_pass_60000_stuck_keys() {
    healthy_keys_pass("postponed", (60_000, 2), 0, BUDGET);
}

#[test]
fn stuck_keys_stay_out_of_their_tenants_part_of_a_limited_progress() {
    for (kind, step, pause_ms) in
        [("postponed", 100, 200), ("postponed", 1_000, 0), ("blocked", 1_000, 0)]
    {
        let site = site(1);
        site.run(site.guarded().progress_bytes_max(KAFKA_BYTES), async |_| {
            for from in (0..1_000).step_by(step) {
                site.send_keys((from..from + step).map(|key| format!("t0/{kind}-{key}"))).await;
                site.sleep(pause_ms).await;
            }
            site.send_keys((0..6_000).map(|n| format!("t{}/failing-{n}", 1 + n % 10))).await;
            site.send("t0", 200, 200).await;
            site.expect_done(200, 10, &format!("{step} {kind} keys at a time")).await;
            site.sleep(5_000).await;
            site.send("t0", 200, 200).await;
            site.expect_done(400, 10, &format!("later, {step} {kind} keys at a time")).await;
        });
    }
}

#[test]
fn the_probes_of_a_tenant_reach_the_healthy_keys_among_its_failing_ones() {
    let site = site(1);
    for at in 0..200 {
        site.add(0..1, "unavailable", 3 * at..3 * at + 3, 1);
        site.add(0..1, "ok", at..at + 1, 1);
    }
    site.run(site.guarded(), async |_| site.expect_done(200, 90, "").await);
}

#[test]
fn health_reports_a_tenant_with_more_stuck_keys_than_the_budget_holds() {
    let site = site(1);
    site.add(0..1, "postponed", 0..5_000, 1);
    site.run(site.guarded(), async |handle| {
        site.sleep(70_000).await;
        site.expect_quiet_is_prompt().await;
        let problems = handle.health().problems;
        assert!(matches!(problems[..], [HealthProblem::PartitionsBlocked { .. }]), "{problems:?}");
        site.failure.set(|_| None);
        site.sleep(3_600_000).await;
        assert_eq!((site.calls("t0").done, handle.health().problems), (5_000, vec![]));
    });
}

#[test]
fn hung_tenants_with_a_limit_leave_workers_to_the_others() {
    for hung in [3, 12, 13, 100, 250] {
        let site = Site::new(1);
        site.add(0..hung, "hung", 0..20, 1);
        let handler = async |turn: Turn| match turn.group().unwrap().as_ref() {
            [b't', ..] => std::future::pending().await,
            _ => site.handle(turn).await,
        };
        let builder = site.builder().budget(BUDGET).concurrency(256).drain_within(ms(1));
        let builder = builder.tenant_limits(TenantLimits::new().concurrency(20));
        run_during(&site.world, builder, handler, async |_| {
            site.sleep(1_000).await;
            site.expect_quiet_is_prompt().await;
        });
    }
}

#[test]
fn a_tenant_that_is_down_is_isolated_and_not_left_to_park_when_full() {
    for keys in [3, 12, 256, 1_000] {
        let site = site(1);
        site.add(0..1, "failing", 0..keys, 1_024 / keys);
        site.add(1..21, "ok", 0..2, 1);
        let builder = site.guarded().budget(Budget::new(256, 1 << 20));
        let builder = builder.park_when_full(MemoryLog::new(1));
        let summary = site.run(builder, async |_| {
            // Their backlog is isolated when the breaker opens, after 10 s.
            site.expect_done(40, if keys < 10 { 5 } else { 15 }, &format!("{keys} keys")).await;
        });
        assert!(keys < 10 || summary.records_parked == 0, "{keys} keys: {summary:?}");
    }
}

#[test]
fn blocked_keys_are_parked_when_they_fill_a_partition_together_with_others() {
    let site = site(1);
    site.add(0..1, "postponed", 0..1_500, 1);
    site.add(0..1, "blocked", 0..5, 1_000);
    site.add(0..1, "ok", 0..200, 1);
    let builder = site.without_tenants().on_exhausted(Policy::Block);
    site.run(builder.park_when_full(MemoryLog::new(1)), async |_| {
        site.expect_done(200, 10, "").await;
    });
}

#[test]
fn blocked_keys_are_parked_when_they_fill_the_room_of_their_tenant() {
    let site = site(1);
    site.add(0..1, "ok", 0..6_000, 1);
    site.add(0..1, "blocked", 0..2_000, 1);
    site.add(0..1, "ok", 0..200, 1);
    let builder = site.guarded().progress_bytes_max(KAFKA_BYTES);
    site.run(builder.park_when_full(MemoryLog::new(1)), async |_| {
        site.expect_done(6_200, 20, "").await;
    });
}

#[test]
fn an_open_breaker_without_tenants_reads_past_the_failing_keys() {
    for (keys, rounds, partitions, bytes_max) in [
        (12, 500, 1, usize::MAX),
        (100, 60, 1, KAFKA_BYTES),
        (2_400, 3, 1, usize::MAX),
        (2_400, 1, 8, usize::MAX),
        (3_000, 1, 1, KAFKA_BYTES),
    ] {
        let site = site(partitions);
        site.add(0..1, "failing", 0..keys, rounds);
        site.add(0..1, "ok", 0..200, 1);
        let builder = || site.without_tenants().progress_bytes_max(bytes_max);
        let case = format!("{keys} keys of {rounds} records in {partitions} partitions");
        site.run(builder().circuit_breaker(CircuitBreaker::default()), async |_| {
            site.expect_done(200, 15, &case).await;
        });
        assert_eq!(site.finish(builder()), 0, "{case}");
    }
}

#[test]
fn probes_find_healthy_keys_between_failing_ones() {
    let site = site(1);
    site.add(0..1, "failing", 0..2_000, 1);
    site.add(0..1, "ok", 0..100, 1);
    site.add(0..1, "failing", 2_000..3_500, 1);
    let builder = site.without_tenants().circuit_breaker(CircuitBreaker::default());
    site.run(builder.retry(Retry::unlimited()), async |_| site.expect_done(100, 60, "").await);
}

#[test]
fn paused_keys_take_no_room_in_a_limited_progress() {
    let site = site(1);
    site.run(site.without_tenants().progress_bytes_max(KAFKA_BYTES), async |handle| {
        (0..3_000).for_each(|key| _ = handle.pause_group(format!("paused/{key}")));
        site.send("paused", 3_000, 3_000).await;
        site.send("quiet", 200, 200).await;
        site.expect_done(200, 5, "").await;
    });
}

#[test]
fn a_key_is_redriven_behind_35000_that_are_stuck_in_their_redrive() {
    let (site, parked) = (Site::new(1), MemoryLog::new(1));
    site.add(0..1, "postponed", 0..35_000, 1);
    site.add(1..2, "ok", 0..1, 1);
    site.failure.set(|_| Some(Failure::permanent("closed")));
    let builder = site.without_tenants().budget(BUDGET).concurrency(256);
    site.run(builder.on_exhausted(Policy::park(parked.clone())), async |_| {
        site.sleep(10_000).await;
        site.failure.set(|key| key.starts_with("t0").then(|| Failure::postpone(ms(3_600_000))));
        assert_eq!(Letters::new(parked).redrive_all().await.unwrap(), 35_001);
        site.expect_done(1, 10, "").await;
    });
}

#[test]
fn health_reports_a_redrive_that_waits_for_stuck_ones() {
    let (site, parked) = (Site::new(1), MemoryLog::new(1));
    let large = |key| (format!("t0/postponed-{key}"), "x".repeat(900_000));
    site.world.block_on(fill(site.log.clone(), (0..60).map(large)));
    site.failure.set(|_| Some(Failure::permanent("closed")));
    site.run(site.without_tenants().on_exhausted(Policy::park(parked.clone())), async |handle| {
        site.sleep(10_000).await;
        site.failure.set(|_| Some(Failure::postpone(ms(60_000))));
        assert_eq!(Letters::new(parked).redrive_all().await.unwrap(), 60);
        site.sleep(10_000).await;
        let problems = handle.health().problems;
        assert!(
            matches!(&problems[..], [it] if it.to_string().contains("redrives wait")),
            "{problems:?}"
        );
        site.failure.set(|_| Some(Failure::permanent("closed")));
        site.sleep(70_000).await;
        let problems = handle.health().problems;
        assert!(
            matches!(problems[..], [HealthProblem::TurnsFailing { records: 60, .. }]),
            "{problems:?}"
        );
    });
}

//! Probes back off, and an outage that lasts too long ends in the failure policy.

use super::*;
use crate::logs::{assert_logged, capture};

fn is_down(key: &str) -> Option<Failure> {
    (!key.starts_with("quiet")).then(|| Failure::transient("503"))
}

/// With fewer than a thousand failures, the breaker opens after 10 s, and so gives up after 70.
fn giving_up(builder: ConsumerBuilder, policy: Policy) -> ConsumerBuilder {
    let breaker = CircuitBreaker::default().give_up_after(ms(60_000));
    builder.circuit_breaker(breaker).on_exhausted(policy)
}

#[test]
fn the_probes_of_a_tenant_back_off_to_30_seconds() {
    let site = Site::new(1).with("acme", 50, 200);
    site.failure.set(is_down);
    site.run(site.builder().circuit_breaker(CircuitBreaker::default()), async |_| {
        let calls_in = async |millis| {
            let before = site.calls("acme").started;
            site.sleep(millis).await;
            site.calls("acme").started - before
        };
        site.sleep(60_000).await;
        assert!((1..=3).contains(&calls_in(15_000).await));
        site.sleep(300_000).await;
        assert_eq!(calls_in(600_000).await, 20);
        site.failure.set(|_| None);
        site.sleep(31_000).await;
    });
    assert_eq!(site.effects.assert_ordered_and_complete(200), 0);
}

#[test]
fn a_backlog_is_parked_at_once_after_the_set_time_and_progress_moves_on() {
    let slow = TenantLimits::new().concurrency(1).turns_per_second(20);
    for bytes_max in [usize::MAX, KAFKA_BYTES] {
        let (site, parked) = (noisy(2), MemoryLog::new(1));
        site.failure.set(is_down);
        let builder = site.builder().progress_bytes_max(bytes_max).tenant_limits_of("noisy", slow);
        site.run(giving_up(builder, Policy::park(parked.clone())), async |handle| {
            site.sleep(69_000).await;
            site.expect_quiet_is_prompt().await;
            assert_eq!(handle.counts().records_parked, 0);
            // Until it gives up, the breaker tries the waiting keys at the tenant's rate.
            site.sleep(2_000).await;
            let calls = site.calls("noisy").started;
            assert!(calls <= 72 * 20, "{calls}");
            site.sleep(4_000).await;
            site.expect_quiet_is_prompt().await;
            site.sleep(200).await;
            assert_eq!(handle.counts().records_parked, 12_000, "{bytes_max} bytes");
            assert!(site.calls("noisy").started <= calls + 3);
            assert!(handle.status().await.partitions.iter().all(|it| it.lag == Some(0)));

            // Neither a new key nor a redrive is given up without a probe.
            site.failure.set(|_| None);
            handle.set_tenant_limits_of("noisy", TenantLimits::new()).unwrap();
            site.send_keys((0..50).map(|n| format!("noisy/new-{n}"))).await;
            assert_eq!(Letters::new(parked.clone()).redrive_all().await.unwrap(), 12_000);
            site.sleep(30_000).await;
        });
        assert_eq!(site.effects.assert_ordered_and_complete(12_090), 0);
    }
}

#[test]
fn a_tenant_with_a_few_keys_and_long_retries_is_reported_and_given_up() {
    for keys in [1, 4] {
        let site = Site::new(2).with("acme", keys, 20);
        site.failure.set(is_down);
        let builder = site.builder().retry(Retry::for_up_to(ms(3_600_000)).max(ms(5_000)));
        site.run(giving_up(builder, Policy::park(MemoryLog::new(1))), async |handle| {
            site.sleep(40_000).await;
            assert_eq!(handle.status().await.tenants[0].state, TenantState::CircuitOpen);
            assert_eq!(handle.counts().records_parked, 0);
            site.sleep(30_000).await;
            assert_eq!(handle.counts().records_parked, 20, "{keys} keys");
        });
    }
}

#[test]
fn a_healthy_key_is_not_given_up_with_the_one_bad_key_of_its_tenant() {
    for arrives_ms in (59_950..60_050).step_by(5) {
        let site = Site::new(1).with("acme", 1, 1);
        site.failure.set(|key| (key == "acme/0").then(|| Failure::transient("500")));
        let builder = site.builder().retry(Retry::unlimited().max(ms(5_000)));
        let summary = site.run(giving_up(builder, Policy::Skip), async |_| {
            site.sleep(arrives_ms).await;
            site.send_keys(["acme/new".to_owned()].into_iter()).await;
            site.sleep(10_000).await;
        });
        assert_eq!(summary.records_done, 1, "after {arrives_ms} ms");
    }
}

#[test]
fn the_successors_of_the_only_bad_record_are_not_skipped_with_it() {
    let site = Site::new(1).with("acme", 1, 5);
    let builder = site.builder().retry(Retry::unlimited().max(ms(5_000)));
    let handler = async |turn: Turn| match turn.payload() {
        b"0" => Err(Failure::transient("500")),
        _ => Ok(()),
    };
    let script = async |_: &Handle| site.sleep(70_000).await;
    let summary = run_during(&site.world, giving_up(builder, Policy::Skip), handler, script);
    assert_eq!((summary.records_skipped, summary.records_done), (1, 4));
}

#[test]
fn a_redrive_into_an_outage_stays_parked_without_a_call_for_each_key() {
    for has_tenants in [true, false] {
        let (site, parked) = (Site::new(1).with("acme", 1_000, 2_000), MemoryLog::new(1));
        site.failure.set(is_down);
        let builder = if has_tenants { site.builder() } else { site.without_tenants() };
        site.run(giving_up(builder, Policy::park(parked.clone())), async |handle| {
            site.sleep(62_000).await;
            let (calls, letters) = (site.calls("acme").started, Letters::new(parked.clone()));
            assert_eq!(letters.redrive_all().await.unwrap(), 2_000);
            site.send("acme", 1_000, 1_000).await;
            site.sleep(30_000).await;
            assert_eq!(handle.counts().records_parked, 3_000);
            assert!(
                site.calls("acme").started <= calls + 5,
                "{}",
                site.calls("acme").started - calls
            );
            site.failure.set(|_| None);
            letters.redrive_all().await.unwrap();
            site.sleep(40_000).await;
        });
        assert_eq!(site.effects.assert_ordered_and_complete(3_000), 0);
    }
}

#[test]
fn a_record_that_comes_after_a_failed_probe_waits_for_the_next() {
    for has_tenants in [true, false] {
        let site = Site::new(1).with("acme", 20, 200);
        site.failure.set(is_down);
        let builder = if has_tenants { site.builder() } else { site.without_tenants() };
        let summary = site.run(giving_up(builder, Policy::Skip), async |handle| {
            while handle.counts().records_skipped == 0 {
                site.sleep(10).await;
            }
            site.failure.set(|_| None);
            site.send_keys((0..30).map(|n| format!("acme/new-{n}"))).await;
            site.sleep(10_000).await;
        });
        assert_eq!((summary.records_skipped, summary.records_done), (200, 30));
        assert_eq!(
            site.warned(|it| matches!(it, Warning::Failed { error, .. } if error.ends_with("503"))),
            200
        );
    }
}

#[test]
fn a_success_or_a_pause_starts_the_time_again() {
    let site = Site::new(1).with("acme", 20, 20);
    site.failure.set(|key| (!key.ends_with("ok")).then(|| Failure::unavailable("503")));
    site.run(giving_up(site.builder(), Policy::Skip), async |handle| {
        site.sleep(50_000).await;
        site.send_keys(["acme/ok".to_owned()].into_iter()).await;
        site.sleep(50_000).await;
        handle.pause_tenant("acme").unwrap();
        site.sleep(600_000).await;
        handle.resume_tenant("acme").unwrap();
        site.sleep(50_000).await;
        handle.pause();
        site.sleep(600_000).await;
        handle.resume();
        site.sleep(59_000).await;
        assert_eq!(handle.counts().records_skipped, 0);
        site.sleep(2_000).await;
        assert_eq!(handle.counts().records_skipped, 20);
    });
}

#[test]
fn a_key_that_was_given_up_and_blocked_runs_when_it_is_retried() {
    let site = Site::new(1).with("acme", 20, 40);
    site.failure.set(is_down);
    site.run(giving_up(site.builder(), Policy::Block), async |handle| {
        site.sleep(71_000).await;
        assert_eq!(handle.counts().groups_blocked, 20);
        site.failure.set(|_| None);
        assert!((0..20).all(|key| handle.retry_blocked(format!("acme/{key}"))));
        site.sleep(2_000).await;
    });
    assert_eq!(site.effects.assert_ordered_and_complete(40), 0);
}

#[test]
fn health_reports_a_tenant_whose_blocked_keys_leave_nothing_to_probe_with() {
    let site = Site::new(1).with("acme", 5_000, 5_000);
    site.failure.set(is_down);
    site.run(giving_up(site.builder(), Policy::Block), async |handle| {
        let is_reported = || {
            let problems = handle.health().problems;
            problems.iter().any(|it| matches!(it, HealthProblem::PartitionsBlocked { .. }))
        };
        site.sleep(59_000).await;
        assert!(!is_reported());
        site.sleep(120_000).await;
        site.expect_quiet_is_prompt().await;
        assert!(is_reported(), "{:?}", handle.health());
    });
}

#[test]
fn under_the_default_policy_giving_up_stops_the_consumer_and_loses_nothing() {
    let site = Site::new(1).with("acme", 20, 40);
    site.failure.set(is_down);
    let run = giving_up(site.builder(), Policy::Stop).run_local(|turn| site.handle(turn));
    assert_eq!(site.world.block_on(run).unwrap_err().kind(), ErrorKind::Exhausted);
    assert_eq!((site.world.elapsed().as_secs(), site.finish(site.builder())), (70, 0));
}

#[test]
fn a_failed_attempt_is_logged_with_its_key_and_error_at_a_limited_rate() {
    capture();
    let site = Site::new(1).with("acme", 1, 1);
    let handler = async |turn: Turn| match turn.attempt() {
        1 | 2 => Err(Failure::transient("HTTP 502")),
        _ => Ok(()),
    };
    run_during(&site.world, site.builder(), handler, async |_| {
        site.sleep(1_000).await;
        assert_logged(2, &["INFO", "will be retried", "group=acme/0", "HTTP 502"]);
        site.send("other", 100, 100).await;
        site.sleep(60_000).await;
        assert_logged(5, &["will be retried"]);
        site.send("acme", 1, 1).await;
        site.sleep(1_000).await;
        assert_logged(1, &["will be retried", "suppressed=197"]);
    });
}

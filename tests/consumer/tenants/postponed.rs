//! A handler makes its whole tenant wait, or the whole consumer.

use super::*;

fn too_many_requests(key: &str) -> Option<Failure> {
    (!key.starts_with("quiet")).then(|| Failure::postpone_tenant(ms(100_000)))
}

#[test]
fn a_postponed_tenant_gets_no_call_spends_no_attempts_and_delays_no_other() {
    for bytes_max in [usize::MAX, KAFKA_BYTES] {
        let site = noisy(2);
        site.failure.set(too_many_requests);
        let builder = site.builder().progress_bytes_max(bytes_max).retry(Retry::never());
        let summary =
            site.run(builder.circuit_breaker(CircuitBreaker::default()), async |handle| {
                site.sleep(5).await;
                let started = site.calls("noisy").started;
                site.sleep(90_000).await;
                site.expect_quiet_is_prompt().await;
                assert_eq!(
                    (site.calls("noisy").started, handle.health().problems),
                    (started, vec![])
                );
                let status = handle.status().await;
                assert_eq!(status.tenants[0].state, TenantState::Limited);
                let group = handle.explain_group("noisy/100").await.unwrap().remove(0);
                assert_eq!(
                    (group.state, group.due_in.unwrap().as_secs()),
                    (GroupCondition::Postponed, 9)
                );
                site.failure.set(|_| None);
                site.sleep(20_000).await;
            });
        assert_eq!(
            (summary.turns_failed, site.effects.assert_ordered_and_complete(12_020)),
            (0, 0)
        );
    }
}

#[test]
fn healthy_tenants_run_behind_300_that_are_postponed() {
    let site = Site::new(1);
    site.world
        .block_on(site.send_keys((0..9_000).map(|n| format!("t{}/{}", n % 300, n / 300 % 3))));
    site.failure.set(too_many_requests);
    site.run(site.builder(), async |_| {
        site.sleep(5_000).await;
        site.expect_quiet_is_prompt().await;
    });
}

#[test]
fn without_tenants_the_whole_consumer_waits_and_is_not_stalled() {
    let site = noisy(2);
    site.failure.set(too_many_requests);
    site.run(site.without_tenants().retry(Retry::never()), async |handle| {
        site.sleep(90_000).await;
        assert_eq!((site.calls("noisy").started, handle.health().problems), (32, vec![]));
        let group = handle.explain_group("noisy/100").await.unwrap().remove(0);
        assert_eq!((group.state, group.due_in.unwrap().as_secs()), (GroupCondition::Postponed, 10));
        assert_eq!(handle.status().await.oldest[0].state, GroupCondition::Postponed);
        site.failure.set(|_| None);
        site.sleep(20_000).await;
    });
    assert_eq!(site.effects.assert_ordered_and_complete(12_000), 0);
}

#[test]
fn turns_that_a_worker_has_taken_do_not_start_and_the_wait_is_at_most_an_hour() {
    for has_tenants in [true, false] {
        let (site, calls) = (Site::new(1).with("acme", 500, 500), Cell::new(0));
        // A handler that returns at once makes the worker take many turns together.
        let handler = async |_| {
            calls.set(calls.get() + 1);
            if calls.get() == 100 { Err(Failure::postpone_tenant(Duration::MAX)) } else { Ok(()) }
        };
        let builder = if has_tenants { site.builder() } else { site.without_tenants() };
        let summary = run_during(&site.world, builder, handler, async |_| {
            site.sleep(3_599_000).await;
            assert_eq!(calls.get(), 100);
            site.sleep(2_000).await;
        });
        assert!(summary.turns_cancelled > 0 && summary.records_done == 500, "{summary:?}");
    }
}

#[test]
fn the_wait_does_not_use_up_the_retry_time_of_other_keys_and_is_not_shortened() {
    for has_tenants in [true, false] {
        let (site, calls) = (Site::new(1).with("acme", 3, 3), RefCell::new(Vec::new()));
        let handler = async |turn: Turn| {
            calls.borrow_mut().push(site.world.elapsed());
            site.sleep(10 + turn.offset().get()).await;
            match (turn.offset().get(), site.world.elapsed() < ms(1_000)) {
                (0, _) if turn.attempt() < 3 => Err(Failure::transient("502")),
                (1, true) => Err(Failure::postpone_tenant(ms(60_000))),
                (2, true) => Err(Failure::postpone_tenant(ms(1_000))),
                _ => Ok(()),
            }
        };
        let builder = if has_tenants { site.builder() } else { site.without_tenants() };
        let run = builder.retry(Retry::for_up_to(ms(5_000))).until_end().run_local(handler);
        assert_eq!(site.world.block_on(run).unwrap().records_done, 3);
        assert!(calls.borrow()[3] >= ms(60_000), "{calls:?}");
    }
}

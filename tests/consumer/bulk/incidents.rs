//! `Bulk` with sinks that refuse, hang or are slow, and with settings that keep bulks small.

use procession::GroupCondition;

use super::*;

const SECOND: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(25);
const REFUSALS: [fn() -> Failure; 3] = [
    || Failure::transient("busy").retry_after(SECOND),
    || Failure::postpone(SECOND),
    || Failure::postpone_tenant(SECOND),
];

impl Site {
    /// The settings that the guides recommend.
    fn guide(&self) -> ConsumerBuilder {
        let builder = self.parking().circuit_breaker(CircuitBreaker::default());
        builder.retry(Retry::for_up_to(600 * SECOND)).turn_timeout(TIMEOUT)
    }

    /// Sends a record for each of 100 new keys, twice a second.
    async fn traffic(&self, seconds: usize) {
        for nth in 0..2 * seconds {
            let record = |key| (format!("g{}", 100 * nth + key), "0".to_owned());
            fill(self.log.clone(), (0..100).map(record)).await;
            self.world.sleep(SECOND / 2).await;
        }
        self.world.sleep(60 * SECOND).await;
    }
}

/// A sink that takes `calls_max` calls in each second, and none in the `closed` seconds.
fn quota(
    calls_max: u32,
    closed: std::ops::Range<u64>,
    refusal: fn() -> Failure,
) -> impl Fn(&Call) -> Result<Duration, BoxError> {
    let used = Mutex::new((0, 0));
    move |call| {
        let (second, used) = (call.at.as_secs(), &mut *used.lock().unwrap());
        *used = (second, if used.0 == second { used.1 + 1 } else { 1 });
        if used.1 > calls_max || closed.contains(&second) {
            Err(refusal().into())
        } else {
            Ok(CALL)
        }
    }
}

#[test]
fn a_refusal_keeps_bulks_whole_and_parks_nothing() {
    for (refusal, seconds) in REFUSALS.into_iter().flat_map(|it| [(it, 1), (it, 10)]) {
        for builder in [Site::parking, Site::guide] {
            let site = Site::new(1, 0);
            let sink = quota(5, 5..5 + seconds, refusal);
            site.during(Bulk::new(100), builder(&site), sink, async |_| site.traffic(20).await);
            // Without a refusal, this traffic takes 40 calls.
            let calls = site.calls().len() as u64;
            println!("{calls} calls with {seconds} s of {:?}", refusal());
            assert!(calls <= 40 + 25 * seconds, "{:?}", site.sizes());
            site.assert_done(4000);
        }
    }
}

#[test]
fn a_backlog_uses_a_quota_for_large_bulks() {
    for (refusal, calls_max) in REFUSALS.into_iter().flat_map(|it| [(it, 1), (it, 5)]) {
        for builder in [Site::parking, Site::guide] {
            let site = Site::new(4000, 4000);
            site.to_end(Bulk::new(100), builder(&site), quota(calls_max, 0..0, refusal));
            println!("{:?} at {calls_max} a second with {:?}", site.world.elapsed(), refusal());
            assert!(site.world.elapsed() <= 80 * SECOND / calls_max, "{:?}", site.sizes());
            site.assert_done(4000);
        }
    }
}

#[test]
fn a_quota_of_fewer_records_than_a_bulk_does_not_stall_it() {
    for (refusal, records_max) in REFUSALS.into_iter().flat_map(|it| [(it, 10), (it, 50)]) {
        let (site, used) = (Site::new(1000, 1000), Mutex::new((0, 0)));
        let sink = move |call: &Call| {
            let (second, used) = (call.at.as_secs(), &mut *used.lock().unwrap());
            let records = call.keys.len() as u32 + if used.0 == second { used.1 } else { 0 };
            if records > records_max {
                return Err(refusal().into());
            }
            *used = (second, records);
            Ok(CALL)
        };
        site.during(Bulk::new(100), site.guide(), sink, async |_| {
            site.world.sleep(4000 * SECOND / records_max).await;
        });
        println!("{:?} at {records_max} records a second", site.calls().pop().unwrap().at);
        site.assert_done(1000);
    }
}

#[test]
fn bulks_are_full_again_soon_after_an_outage() {
    let failures: [fn() -> Failure; 3] = [
        || Failure::transient("500"),
        || Failure::transient("503").unanswered(),
        || Failure::unavailable("refused"),
    ];
    // Plain errors may be bad records, so they have split the bulks.
    for (failure, calls_max) in failures.into_iter().zip([20, 10, 10]) {
        let site = Site::new(1, 0);
        site.during(Bulk::new(100), site.guide(), quota(u32::MAX, 2..20, failure), async |_| {
            site.traffic(25).await;
        });
        let sizes =
            Vec::from_iter(site.sizes().iter().filter(|it| it.0 >= 20 * SECOND).map(|it| it.1));
        println!("after {:?}: {sizes:?}", failure());
        assert!(sizes[..calls_max].contains(&100) && sizes.len() < 100);
        site.assert_done(5000);
    }
}

#[test]
fn hung_records_delay_their_neighbours_by_at_most_three_timeouts() {
    let site = Site::new(2000, 2000);
    let sink =
        |call: &Call| Ok(if call.keys.iter().any(|it| it % 200 == 150) { HOUR } else { CALL });
    site.during(Bulk::new(100), site.guide(), sink, async |_| {
        site.world.sleep(3 * TIMEOUT + SECOND).await;
        site.assert_done(1990);
    });
}

#[test]
fn a_slow_sink_with_one_worker_gets_through_a_backlog() {
    for per_record in [ms(100), ms(400), ms(800)] {
        let (site, busy_until) = (Site::new(3000, 3000), Mutex::new(Duration::ZERO));
        let sink = move |call: &Call| {
            let mut until = busy_until.lock().unwrap();
            *until = call.at.max(*until) + per_record * call.keys.len() as u32;
            Ok(*until - call.at)
        };
        let summary = site.during(Bulk::new(100), site.guide(), sink, async |_| {
            site.world.sleep(200 * SECOND).await;
            println!("{} records of {per_record:?} in 200 s", site.ledger.done());
            assert!(per_record * site.ledger.done() as u32 >= 80 * SECOND, "{:?}", site.sizes());
        });
        assert_eq!(summary.records_parked, 0);
    }
}

#[test]
fn a_log_that_fails_every_call_does_not_hold_back_another() {
    let (site, failing) = (Site::new(1, 0), MemoryLog::new(1));
    let sink = |call: &Call| {
        if call.keys.iter().any(|it| *it >= 300) { Err("500".into()) } else { Ok(CALL) }
    };
    site.during(Bulk::new(100), site.guide().log(failing.clone()), sink, async |_| {
        for key in 0..300 {
            for (log, key) in [(&site.log, key), (&failing, key + 300)] {
                fill(log.clone(), [(format!("g{key}"), "0".to_owned())]).await;
            }
            site.world.sleep(ms(1) / 10).await;
        }
        site.world.sleep(30 * SECOND).await;
        site.assert_done(300);
    });
}

#[test]
fn a_handler_without_results_is_reported_and_stops_the_consumer_under_any_policy() {
    let site = Site::new(1000, 1000);
    let consumer = site.parking().circuit_breaker(CircuitBreaker::default()).build().unwrap();
    let handle = consumer.handle();
    let run =
        Bulk::new(500).run(consumer, async |_| Ok::<_, Failure>(Vec::<Result<(), Failure>>::new()));
    assert_eq!(site.world.block_on(run).unwrap_err().kind(), ErrorKind::Exhausted);
    assert_logged(1, &["bulk_failed", "0 results instead of 500"]);
    assert!(handle.counts().bulk_turns < 1100 && handle.counts().records_parked == 0);
}

#[test]
fn each_setting_that_keeps_bulks_small_is_reported_once() {
    let site = Site::new(100, 100);
    let bulk = Bulk::new(500).linger(60 * SECOND).bytes_max(4, |_| 1);
    let summary = site.to_end(bulk, site.builder().concurrency(8), |_| Ok(CALL));
    for cause in
        ["3s instead of 60s", "8 keys instead of 500", "`bytes_max` limits calls to about 4 keys"]
    {
        assert_logged(1, &["bulk_limited", cause]);
    }
    assert_eq!((summary.bulk_calls, summary.bulk_turns), (25, 100));
}

#[test]
fn the_status_tells_a_turn_that_waits_from_one_that_shares_a_call() {
    let site = Site::new(200, 200);
    site.during(
        Bulk::new(100).bytes_max(2, |_| 1),
        site.builder(),
        |_| Ok(10 * SECOND),
        async |handle| {
            site.world.sleep(45 * SECOND).await;
            for (key, state, seconds) in [
                ("g70", GroupCondition::SharingCall, 5),
                ("g199", GroupCondition::WaitingForCall, 45),
            ] {
                let group = handle.explain_group(key).await.unwrap().remove(0);
                assert_eq!((group.state, group.state_age), (state, Some(seconds * SECOND)));
            }
        },
    );
    assert_logged(0, &["turn_slow"]);
}

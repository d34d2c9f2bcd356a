//! `Bulk::window`, and what ends a wait for more records.

use futures::StreamExt;
use futures::future::Either;
use procession::{Budget, Delivery};

use super::*;

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const TIMEOUT: Duration = Duration::from_secs(25);
/// What a call waits for further turns.
const GATHER: Duration = Duration::from_millis(20);

impl Site {
    /// The start and the number of records of each call.
    fn records(&self) -> Vec<(Duration, usize)> {
        self.calls().iter().map(|it| (it.at, it.records)).collect()
    }

    fn lengths(&self) -> Vec<usize> {
        self.calls().iter().map(|it| it.records).collect()
    }

    /// After a quiet minute, appends `per_second` records in each of these seconds.
    async fn trickle(&self, keys: usize, per_second: usize, seconds: usize) {
        self.trickle_padded(keys, per_second, seconds, 0).await;
    }

    /// The same, with payloads of at least this many bytes.
    async fn trickle_padded(&self, keys: usize, per_second: usize, seconds: usize, bytes: usize) {
        self.world.sleep(MINUTE).await;
        let records = round_robin(keys, per_second * seconds);
        let mut records = records.map(|(key, number)| (key, format!("{number:0>bytes$}")));
        for _ in 0..seconds {
            fill(self.log.clone(), records.by_ref().take(per_second)).await;
            self.world.sleep(SECOND).await;
        }
    }
}

#[test]
fn a_backlog_of_few_keys_takes_one_call_for_each_window() {
    // The second limit is that of Kafka's offset metadata.
    for progress_bytes_max in [usize::MAX, 3000] {
        let site = Site::new(22, 21_000);
        let builder = site.builder().progress_bytes_max(progress_bytes_max);
        site.to_end(Bulk::window(10_000, HOUR), builder, |_| Ok(CALL));
        assert!(site.lengths().len() <= 5, "{:?}", site.records());
        assert!(site.lengths().iter().all(|it| *it <= 10_000), "{:?}", site.records());
        assert!(site.world.elapsed() < SECOND, "the last window ends with the log");
        site.assert_done(21_000);
    }
}

#[test]
fn a_timeout_that_no_call_reaches_keeps_windows_whole() {
    for per_call in [CALL, 2 * SECOND, 20 * SECOND] {
        let site = Site::new(22, 21_000);
        site.to_end(Bulk::window(10_000, 3 * SECOND), site.production(), move |_| Ok(per_call));
        println!("{} calls of {per_call:?} in {:?}", site.calls().len(), site.world.elapsed());
        assert!(site.calls().len() <= 5, "{:?}", site.records());
        site.assert_done(21_000);
    }
}

#[test]
fn one_full_call_runs_at_first_and_twice_as_many_after_each_success() {
    let site = Site::new(11_000, 11_000);
    site.to_end(Bulk::window(1000, 3 * SECOND), site.production(), |_| Ok(SECOND));
    let started = |second| site.calls().iter().filter(|it| it.at.as_secs() == second).count();
    assert_eq!(([0, 1, 2].map(started), site.lengths()), ([1, 2, 8], vec![1000; 11]));
}

#[test]
fn a_hung_key_in_the_first_call_delays_other_keys_by_at_most_two_timeouts() {
    // Key 11 shares its next call with two keys. Key 0 takes the one place that the overload limit leaves.
    for (hung, is_alone, keys_done) in [(0, true, 21), (11, false, 19), (0, false, 0)] {
        let site = Site::new(1, usize::from(is_alone));
        let world = site.world.clone();
        let sink = move |call: &Call| {
            Ok(if call.has(hung) && world.elapsed() < 2 * MINUTE { HOUR } else { CALL })
        };
        let builder = site.production().turn_timeout(TIMEOUT);
        site.during(Bulk::window(10_000, 3 * SECOND), builder, sink, async |_| {
            site.world.sleep(2 * SECOND).await;
            fill(site.log.clone(), round_robin(22, 22 * 450).skip(usize::from(is_alone))).await;
            site.world.sleep(TIMEOUT + 5 * SECOND).await;
            assert!(site.ledger.done() >= keys_done * 450, "{hung} {:?}", site.records());
            site.world.sleep(TIMEOUT).await;
            println!("{} calls beside hung key {hung}", site.calls().len());
            assert_eq!(site.ledger.done(), 21 * 450, "{hung} {is_alone} {:?}", site.records());
            site.world.sleep(5 * MINUTE).await;
        });
        site.assert_done(22 * 450);
    }
}

#[test]
fn a_sink_that_is_too_slow_for_a_window_gets_small_calls_after_a_timeout() {
    // Each key's records are adjacent, so that large turns wait behind the first call.
    for (keys, per_key) in [(1, 5000), (5, 1000), (20, 250), (5000, 1)] {
        let (site, busy_until) = (Site::new(1, 0), Mutex::new(Duration::ZERO));
        let records = (0..keys).flat_map(|key| {
            (0..per_key).map(move |number: usize| (format!("g{key}"), number.to_string()))
        });
        site.world.block_on(fill(site.log.clone(), records));
        // It has one worker, and goes on with a call that was dropped. A full call takes 40 s.
        let sink = move |call: &Call| {
            let mut until = busy_until.lock().unwrap();
            *until = call.at.max(*until) + ms(40) * call.records as u32;
            Ok(*until - call.at)
        };
        let builder = site.production().turn_timeout(TIMEOUT);
        let summary = site.to_end(Bulk::window(1000, 3 * SECOND), builder, sink);
        println!("{keys} keys: {} calls in {:?}", site.calls().len(), site.world.elapsed());
        let next = site.calls().into_iter().find(|it| it.at > TIMEOUT).unwrap();
        assert!(next.records <= 50, "{:?}", site.records());
        // The records need 200 s.
        assert!(site.world.elapsed() <= 6 * MINUTE, "{:?}", site.records());
        assert_eq!(summary.records_parked, 0);
        site.assert_done(5000);
    }
}

#[test]
fn stuck_keys_leave_progress_that_fits_its_limit() {
    let site = Site::new(22, 210_000);
    let builder = || site.builder().progress_bytes_max(3000).on_exhausted(Policy::Block);
    let sink = |call: &Call| match call.keys.iter().any(|key| key % 4 == 0) {
        true => Err(Failure::permanent("bad").into()),
        false => Ok(CALL),
    };
    site.during(Bulk::window(10_000, SECOND), builder(), sink, async |_| {
        site.world.sleep(MINUTE).await;
    });
    assert_eq!(site.ledger.done(), (0..210_000).filter(|it| it % 22 % 4 != 0).count());
    site.to_end(Bulk::window(10_000, SECOND), builder(), |_| Ok(CALL));
    site.assert_done(210_000);
}

#[test]
fn live_records_are_written_at_the_count_or_the_time() {
    for keys in [20, 10_000] {
        let site = Site::new(1, 0);
        site.during(
            Bulk::window(10_000, 10 * SECOND),
            site.builder(),
            |_| Ok(CALL),
            async |_| {
                site.trickle(keys, 3000, 7).await;
                site.world.sleep(HOUR).await;
            },
        );
        let at = |seconds| MINUTE + seconds * SECOND;
        // The last 1,000 records arrive at 6 s.
        assert_eq!(site.records(), [(at(3), 10_000), (at(6), 10_000), (at(16) + GATHER, 1000)]);
        site.assert_done(21_000);
    }
}

#[test]
fn a_long_window_makes_no_key_late_hot_or_stuck() {
    let site = Site::new(1, 0);
    let warnings = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&warnings);
    let builder = site.builder().on_warning(move |_| _ = count.fetch_add(1, SeqCst));
    site.during(
        Bulk::window(40_000, 5 * MINUTE),
        builder,
        |_| Ok(CALL),
        async |handle| {
            let watch = async {
                for _ in 0..90 {
                    site.world.sleep(ms(9999)).await;
                    let status = handle.status().await;
                    assert_eq!(
                        (status.health.problems, status.partitions[0].oldest_age),
                        (vec![], None)
                    );
                }
            };
            join(site.trickle(20, 100, 600), watch).await;
        },
    );
    assert_eq!((site.lengths(), warnings.load(SeqCst)), (vec![30_000; 2], 0));
}

#[test]
fn a_backlog_behind_slow_calls_makes_no_key_lag() {
    for keys in [20, 10_000] {
        let site = Site::new(keys, 150_000);
        let builder =
            site.builder().turn_timeout(25 * SECOND).circuit_breaker(CircuitBreaker::default());
        let summary = site.to_end(Bulk::window(10_000, MINUTE), builder, |_| Ok(2 * SECOND));
        assert_eq!(summary.isolations, 0);
        assert_logged(0, &["WARN"]);
        site.assert_done(150_000);
    }
}

#[test]
fn a_window_closes_before_it_fills_the_budget() {
    for budget in [Budget::new(1000, u64::MAX), Budget::new(100_000, 16_000_000)] {
        let site = Site::new(1, 0);
        site.during(
            Bulk::window(10_000, HOUR),
            site.builder().budget(budget),
            |_| Ok(CALL),
            async |handle| {
                let watch = async {
                    for _ in 0..200 {
                        site.world.sleep(SECOND).await;
                        let usage = handle.status().await.usage;
                        assert!(
                            usage.records <= budget.records && usage.bytes <= budget.bytes,
                            "{usage:?}"
                        );
                    }
                };
                join(site.trickle_padded(20, 100, 100, 16_000), watch).await;
                assert!(site.ledger.done() >= 9000, "{:?}", site.records());
                assert_eq!(handle.counts().isolations, 0);
            },
        );
        assert!(site.lengths().len() <= 25, "{:?}", site.records());
        assert_logged(
            usize::from(budget.records == 1000),
            &["bulk_limited", "closes at 500 records"],
        );
    }
}

#[test]
fn a_shutdown_leaves_the_window_to_the_next_owner_who_does_not_wait_again() {
    let site = Site::new(1, 0);
    let bulk = || Bulk::window(10_000, HOUR);
    site.during(bulk(), site.builder(), |_| Ok(CALL), async |_| site.trickle(20, 100, 5).await);
    assert_eq!((site.world.elapsed(), site.records()), (MINUTE + 5 * SECOND, vec![]));

    site.during(bulk(), site.builder(), |_| Ok(CALL), async |_| site.world.sleep(MINUTE).await);
    assert_eq!(site.records(), [(MINUTE + 6 * SECOND + GATHER, 500)]);
    site.assert_done(500);
}

#[test]
fn the_search_for_a_bad_record_waits_for_no_window() {
    let site = Site::new(20, 10_000);
    let consumer = site.parking().build().unwrap();
    let (handle, ledger) = (consumer.handle(), site.ledger.clone());
    let run = Bulk::window(10_000, HOUR).run(consumer, move |turns: Vec<Turn>| {
        let ledger = ledger.clone();
        async move {
            let is_bad = |turn: &Turn| {
                key_of(turn) == 7 && turn.records().iter().any(|it| it.payload() == b"300")
            };
            if turns.iter().any(is_bad) {
                return Err(Failure::permanent("bad"));
            }
            turns.iter().for_each(|turn| ledger.begin(turn).done(turn));
            Ok(())
        }
    });
    let script = async {
        site.world.sleep(5 * SECOND).await;
        handle.request_shutdown();
    };
    assert_eq!(site.world.block_on(join(run, script)).0.unwrap().records_parked, 200);
    site.assert_done(9800);
}

#[test]
fn turns_are_cut_to_the_limit_in_bytes_to_the_calls_after_a_timeout_and_to_a_quota() {
    let bulk = || Bulk::window(1000, HOUR);
    let site = Site::new(2, 1000);
    let summary =
        site.to_end(bulk().bytes_max(100, |turn| turn.records().len()), site.builder(), |_| {
            Ok(CALL)
        });
    assert_eq!(
        (site.lengths(), summary.turns_done, summary.turns_postponed),
        (vec![100; 10], 10, 0)
    );
    site.assert_done(1000);

    let site = Site::new(2, 5000);
    site.to_end(bulk(), site.builder().turn_timeout(TIMEOUT), |call| {
        Ok(if call.at < TIMEOUT { HOUR } else { CALL })
    });
    let after_timeout = site.lengths().split_off(1);
    assert_eq!((after_timeout[0], after_timeout.into_iter().max()), (8, Some(1000)));
    site.assert_done(5000);

    let site = Site::new(1, 1000);
    site.to_end(bulk(), site.strict(), |call| match call.records {
        ..=100 => Ok(CALL),
        _ => Err(Failure::postpone_tenant(SECOND).into()),
    });
    site.assert_done(1000);
}

#[test]
fn a_window_is_refused_beside_other_settings_that_choose_the_records_of_a_turn() {
    let site = Site::new(1, 0);
    for (builder, hint) in [
        (site.builder().batch(10, CALL), "remove `batch`"),
        (site.builder().keep_newest(), "remove `keep_newest`"),
        (site.builder().executor(procession::executor::Chains::default()), "the default executor"),
    ] {
        let run = site.start(Bulk::window(10, HOUR), builder, |_| Ok(CALL)).1;
        let error = site.world.block_on(run).unwrap_err();
        assert!(error.kind() == ErrorKind::Config && error.to_string().contains(hint), "{error}");
    }
}

#[test]
fn a_long_linger_beside_a_backlog_of_few_keys_names_the_window() {
    let site = Site::new(22, 21_000);
    let script = async |_: &Handle| site.world.sleep(MINUTE).await;
    site.during(Bulk::new(10_000).linger(3 * SECOND), site.builder(), |_| Ok(CALL), script);
    assert_logged(1, &["bulk_limited", "yields 22 turns", "`Bulk::window`"]);
}

#[test]
fn a_long_linger_is_reported_only_if_it_yields_few_records() {
    for (batch, warnings) in [(1000, 0), (500, 0), (250, 0), (10, 1), (1, 1)] {
        let site = Site::new(22, 21_000);
        let script = async |_: &Handle| site.world.sleep(MINUTE).await;
        let builder = site.production().batch(batch, CALL);
        site.during(Bulk::new(10_000).linger(3 * SECOND), builder, |_| Ok(CALL), script);
        println!("batches of {batch}: {:?}", site.lengths());
        assert_logged(warnings, &["bulk_limited"]);
        assert_logged(warnings, &["bulk_limited", "yields 22 turns"]);
    }
}

#[test]
fn the_limit_in_bytes_is_reported_only_if_it_leaves_a_window_few_records() {
    for (records_max, warnings) in [(900, 0), (100, 1)] {
        let site = Site::new(22, 21_000);
        let bulk = Bulk::window(1000, SECOND).bytes_max(records_max, |turn| turn.records().len());
        site.to_end(bulk, site.production(), |_| Ok(CALL));
        assert_logged(warnings, &["bulk_limited"]);
        assert_logged(warnings, &["`bytes_max` limits calls to about", " records;"]);
    }
}

#[test]
fn a_loop_that_collects_deliveries_learns_of_a_drain() {
    let site = Site::new(200, 200);
    let mut deliveries = site.builder().stream().unwrap();
    let (handle, mut held) = (deliveries.handle(), Vec::<Delivery>::new());
    let mut drains = handle.drains();
    let collect = async {
        loop {
            match select(deliveries.next(), drains.next()).await {
                Either::Left((Some(delivery), _)) => held.push(delivery.unwrap()),
                Either::Left((None, _)) => return,
                Either::Right(_) => held.drain(..).for_each(|it| it.complete(Ok::<_, Failure>(()))),
            }
        }
    };
    let script = async {
        site.world.sleep(SECOND).await;
        handle.request_shutdown();
    };
    site.world.block_on(join(collect, script));
    assert_eq!((site.world.elapsed(), handle.counts().records_done), (SECOND, 200));
    assert_eq!(site.to_end(Bulk::new(10), site.builder(), |_| Ok(CALL)).records_done, 0);
}

#[test]
fn bulks_fill_when_the_concurrency_has_room_for_one() {
    let site = Site::new(5000, 5000);
    let builder = site.builder().concurrency(100).turn_timeout(25 * SECOND);
    site.to_end(Bulk::new(100), builder, |_| Ok(ms(500)));
    assert!(site.lengths()[10..].iter().rev().skip(1).all(|it| *it == 100), "{:?}", site.lengths());
}

#[cfg(feature = "json")]
#[test]
fn records_that_wait_for_a_newer_reader_do_not_delay_their_bulks() {
    use procession::{Json, Record};

    let site = Site::new(1, 0);
    let producer = procession::Producer::new(site.log.clone());
    for key in 0..5000_u32 {
        let codec = Json::<u32>::version(if key % 1000 == 7 { 2 } else { 1 });
        let record = Record::encode(format!("g{key}"), &key, &codec).unwrap();
        site.world.block_on(producer.send(record)).unwrap();
    }
    let consumer = site.strict().build().unwrap();
    let (handle, world) = (consumer.handle(), site.world.clone());
    let run = Bulk::new(500).run(consumer, move |turns: Vec<Turn>| {
        let world = world.clone();
        async move {
            let codec = Json::<u32>::version(1).wait_for_newer();
            turns.iter().try_for_each(|turn| turn.decode(&codec).map(drop))?;
            world.sleep(CALL).await;
            Ok::<_, Failure>(())
        }
    });
    let script = async {
        site.world.sleep(SECOND).await;
        assert_eq!(handle.counts().records_done, 4995);
        site.world.sleep(HOUR).await;
        handle.request_shutdown();
    };
    assert_eq!(site.world.block_on(join(run, script)).0.unwrap().turns_failed, 0);
}

//! The values that a real Prometheus recorder gets from consumers, producers and file logs.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::{Duration, UNIX_EPOCH};

use futures::StreamExt;
use futures::future::{join, pending, select};
use metrics::{set_default_local_recorder, with_local_recorder};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusRecorder};
use procession::backend::CleanupPolicy;
use procession::{
    Budget, CircuitBreaker, Class, ConsumerBuilder, Failure, FileLog, Log, Output, Policy, Record,
    Retry, Turn,
};
use procession_memory::MemoryLog;
use procession_slots::{Slots, SlotsOptions};
use procession_testkit::CountAttempts;

use crate::support::hooked::{Call, Hooked};
use crate::support::{Virtual, fill, round_robin};

const SECOND: Duration = Duration::from_secs(1);

fn recorder() -> PrometheusRecorder {
    PrometheusBuilder::new().set_buckets(&[0.5, 2.5, 60.0]).unwrap().build_recorder()
}

/// The values of the series that `query` selects: a name, then parts of its labels, separated by spaces.
fn values(recorder: &PrometheusRecorder, query: &str) -> Vec<f64> {
    let (name, labels) = query.split_once(' ').unwrap_or((query, ""));
    let text = recorder.handle().render().replace('"', "");
    let mut lines: Vec<_> =
        text.lines().filter(|it| it.starts_with(&format!("{name}{{"))).collect();
    lines.retain(|line| labels.split(' ').all(|label| line.contains(label)));
    lines.sort_unstable();
    lines.iter().map(|line| line.rsplit_once(' ').unwrap().1.parse().unwrap()).collect()
}

/// Compares the sum of each query's series, of which there must be at least one.
#[track_caller]
fn expect(recorder: &PrometheusRecorder, expected: &[(&str, f64)]) {
    for (query, value) in expected {
        let found = values(recorder, query);
        let is_equal = !found.is_empty() && (found.iter().sum::<f64>() - value).abs() < 1e-6;
        assert!(is_equal, "{query}: {found:?}, expected {value}");
    }
}

/// A log whose time is that of the virtual clock.
fn log_of(world: &Virtual, partitions: u32, keys: &[&str]) -> MemoryLog {
    let clock = world.clone();
    let log = MemoryLog::builder().name("orders").partitions(partitions);
    let log = log.clock(move || UNIX_EPOCH + clock.elapsed()).build().unwrap();
    world.block_on(fill(log.clone(), keys.iter().map(|key| (key.to_string(), String::new()))));
    log
}

/// Member numbers are per process, so each test has its own subscription.
fn subscribe(world: &Virtual, log: &MemoryLog, name: &str) -> ConsumerBuilder {
    log.subscribe(name)
        .count_attempts()
        .runtime(world.clone())
        .workers(1)
        .drain_within(Duration::ZERO)
}

/// Runs the consumer until `script` is over, then shuts it down. The key says what the handler does.
fn run_during(
    world: &Virtual,
    builder: ConsumerBuilder,
    script: impl AsyncFnOnce(&procession::Handle),
) {
    let consumer = builder.build().unwrap();
    let handle = consumer.handle();
    let run =
        consumer.run_local(async |turn: Turn| match turn.group().unwrap().as_str().unwrap() {
            "hung" => pending().await,
            "retried" if turn.attempt() < 3 => Err(Failure::transient("busy").retry_after(SECOND)),
            "retried" => Err(Failure::transient("busy").retry_after(SECOND * 600)),
            "blocked" => Err(Failure::permanent("account closed")),
            "parked" => Err(Failure::corrupt("not JSON")),
            "postponed" => Err(Failure::postpone(SECOND * 600)),
            "throttled" => Err(Failure::postpone_tenant(SECOND * 600)),
            "outage" => Err(Failure::unavailable("down")),
            _ => Ok(()),
        });
    let script = async {
        script(&handle).await;
        handle.request_shutdown();
    };
    world.block_on(join(run, script)).0.unwrap();
}

#[test]
fn every_api_and_executor_reports_the_same_durations() {
    for case in ["handler", "stream", "slots"] {
        let (world, recorder) = (Virtual::new(), recorder());
        let log = log_of(&world, 1, &["a"; 3]);
        world.block_on(world.sleep(SECOND * 10));
        let mut builder = subscribe(&world, &log, case).until_end();
        if case == "slots" {
            builder = builder.executor(Slots::new(SlotsOptions::new().slots(1).batch(1, 1)));
        }
        let (consumer, clock) = (builder.build().unwrap(), world.clone());
        let _guard = set_default_local_recorder(&recorder);
        world.block_on(async {
            if case == "stream" {
                let mut deliveries = consumer.stream();
                while let Some(delivery) = deliveries.next().await {
                    clock.sleep(SECOND * 2).await;
                    delivery.unwrap().ack().unwrap();
                }
            } else {
                let handler = move |_| {
                    let clock = clock.clone();
                    async move {
                        clock.sleep(SECOND * 2).await;
                        Ok::<_, Failure>(())
                    }
                };
                consumer.run(handler).await.unwrap();
            }
        });
        let labels =
            format!("messaging_consumer_group_name={case} messaging_destination_name=orders");
        expect(
            &recorder,
            &[
                (&format!("messaging_client_consumed_messages {labels}"), 3.0),
                ("procession_turns outcome=done", 3.0),
                ("messaging_process_duration_sum operation_type=process", 6.0),
                ("messaging_process_duration_bucket le=0.5", 0.0),
                ("messaging_process_duration_bucket le=2.5", 3.0),
                ("procession_queue_duration_sum", 10.0 + 12.0 + 14.0),
                ("procession_end_to_end_duration_sum", 12.0 + 14.0 + 16.0),
                ("procession_consumer_live", 0.0),
            ],
        );
        let commits = values(&recorder, "procession_commits outcome=done")[0];
        assert!(commits >= 1.0);
        expect(&recorder, &[("messaging_client_operation_duration_count name=commit", commits)]);
    }
}

#[test]
fn gauges_show_each_kind_of_failure_and_are_reset_at_the_end() {
    let (world, recorder) = (Virtual::new(), recorder());
    let log =
        log_of(&world, 1, &["ok", "blocked", "hung", "parked", "retried", "hung", "parked", "ok"]);
    let builder = subscribe(&world, &log, "failures")
        .retry(Retry::exponential().attempts(4))
        .on_exhausted(Policy::Block)
        .on_exhausted_of(Class::Corrupt, Policy::park(MemoryLog::new(1)));
    let _guard = set_default_local_recorder(&recorder);
    run_during(&world, builder, async |handle| {
        world.sleep(SECOND * 11).await;
        expect(
            &recorder,
            &[
                ("procession_consumer_live", 1.0),
                ("procession_consumer_ready", 1.0),
                ("procession_consumer_last_update", 10.0),
                ("procession_groups_active", 3.0),
                ("procession_groups state=running", 1.0),
                ("procession_groups state=waiting", 1.0),
                ("procession_groups state=blocked", 1.0),
                ("procession_groups state=parked", 1.0),
                ("procession_groups_retrying", 1.0),
                ("procession_groups_near_retry_limit", 1.0),
                ("procession_retries", 2.0),
                ("procession_groups_failures", 3.0),
                ("procession_turns outcome=failed", 5.0),
                ("messaging_process_duration_count error_type=transient", 3.0),
                ("procession_records_parked", 2.0),
                ("procession_budget_usage resource=records", 4.0),
                ("procession_budget_limit resource=turns", 256.0),
                ("procession_partition_lag partition_id=0", 7.0),
                ("procession_partition_window_span", 7.0),
                ("procession_partition_unfinished", 4.0),
                ("procession_partition_oldest_age", 10.0),
                ("procession_partition_stall_time", 8.0),
                ("procession_partition_dead_letters", 2.0),
            ],
        );
        assert!(values(&recorder, "procession_groups_top_rate rank=1}")[0] > 0.0);
        assert!(!recorder.handle().render().contains("hung"), "a key is a label");
        handle.pause();
        world.sleep(SECOND * 2).await;
        expect(
            &recorder,
            &[("procession_consumer_paused", 1.0), ("procession_consumer_ready", 0.0)],
        );
    });
    let (text, docs) = (recorder.handle().render(), include_str!("../../docs/metrics.md"));
    for line in text.lines().filter_map(|line| line.strip_prefix("# TYPE ")) {
        let (name, kind) = line.split_once(' ').unwrap();
        assert!(text.contains(&format!("# HELP {name} ")), "{name} has no description");
        assert!(docs.replace('.', "_").contains(&format!("`{name}`")), "{name} is not documented");
        if kind == "gauge" && name != "procession_consumer_last_update" {
            expect(&recorder, &[(name, 0.0)]);
        }
    }
}

#[test]
fn only_the_partition_of_a_hung_key_stalls() {
    for case in ["chains", "isolated", "stalled slots"] {
        let (world, recorder) = (Virtual::new(), recorder());
        let log = log_of(&world, 4, &vec!["hung"; if case == "isolated" { 5_000 } else { 1 }]);
        let builder = subscribe(&world, &log, case);
        let builder = if case == "stalled slots" {
            builder.executor(Slots::new(SlotsOptions::new().slots(8).batch(1, 1)))
        } else {
            builder.budget(Budget::new(1_000, 1 << 20))
        };
        let _guard = set_default_local_recorder(&recorder);
        run_during(&world, builder, async |_| {
            for _ in 0..71 {
                fill(log.clone(), round_robin(20, 20)).await;
                world.sleep(SECOND).await;
            }
            let mut expected = [false; 4];
            expected[log.info().router.route(b"hung", log.info().partitions) as usize] = true;
            for name in ["procession_partition_stall_time", "procession_partition_oldest_age"] {
                let seconds = values(&recorder, name);
                assert_eq!(Vec::from_iter(seconds.iter().map(|it| *it > 60.0)), expected, "{case}");
            }
            expect(&recorder, &[("procession_groups_isolated", f64::from(case == "isolated"))]);
        });
    }
}

#[test]
fn a_delay_is_no_stall_and_does_not_hide_one() {
    let (world, recorder) = (Virtual::new(), recorder());
    world.block(SECOND * 3_600);
    let log = log_of(&world, 1, &["a", "hung"]);
    let builder = subscribe(&world, &log, "delayed").delay_by(SECOND * 1_000);
    let (age, stall) = ("procession_partition_oldest_age", "procession_partition_stall_time");
    let _guard = set_default_local_recorder(&recorder);
    run_during(&world, builder, async |_| {
        world.sleep(SECOND * 999).await;
        expect(&recorder, &[("procession_consumer_delay", 1_000.0), (age, 0.0), (stall, 0.0)]);
        expect(&recorder, &[("procession_consumer_ready", 1.0), ("procession_partition_lag", 2.0)]);
        world.sleep(SECOND * 72).await;
        expect(&recorder, &[(age, 70.0), ("procession_queue_duration_bucket le=0.5", 2.0)]);
        assert!(values(&recorder, stall)[0] > 60.0);
    });
}

#[test]
fn a_parked_record_uses_up_the_retention_of_its_log() {
    let (world, recorder) = (Virtual::new(), recorder());
    let mut cleanup = CleanupPolicy::default();
    cleanup.retain_for = Some(SECOND * 1_000);
    cleanup.park_retention = cleanup.retain_for;
    let parked = Hooked::new(log_of(&world, 1, &[])).with_cleanup_policy(cleanup);
    let builder = subscribe(&world, &log_of(&world, 1, &["blocked"]), "expiring");
    let _guard = set_default_local_recorder(&recorder);
    run_during(&world, builder.on_exhausted(Policy::park(parked)), async |_| {
        world.sleep(SECOND * 505).await;
        expect(&recorder, &[("procession_partition_park_retention_used", 0.5)]);
    });
}

#[test]
fn outputs_count_as_unsent_until_their_commit() {
    let (world, recorder, output) = (Virtual::new(), recorder(), Output::new(MemoryLog::new(1)));
    let builder = subscribe(&world, &log_of(&world, 1, &["a", "b"]), "outputs");
    let run = builder.output(&output).commit_every(SECOND * 60).run_local(async |turn| {
        // The first commit does not wait for the interval.
        if turn.offset().get() == 1 {
            world.sleep(SECOND).await;
            turn.emit(&output, Record::new("b", "1"))?;
            turn.emit(&output, Record::new("b", "2"))?;
        }
        Ok::<_, Failure>(())
    });
    let (sent, unsent) = ("procession_outputs_sent", "procession_partition_outputs_unsent");
    let _guard = set_default_local_recorder(&recorder);
    let script = async {
        world.sleep(SECOND * 30).await;
        expect(&recorder, &[(sent, 0.0), (unsent, 2.0)]);
        world.sleep(SECOND * 60).await;
    };
    let _running = world.block_on(select(Box::pin(run), Box::pin(script)));
    expect(&recorder, &[(sent, 2.0), (unsent, 0.0)]);
}

#[test]
fn an_outage_shows_as_an_open_circuit() {
    let (world, recorder) = (Virtual::new(), recorder());
    let builder = subscribe(&world, &log_of(&world, 1, &["outage"]), "outage");
    let _guard = set_default_local_recorder(&recorder);
    run_during(&world, builder.circuit_breaker(CircuitBreaker::default()), async |_| {
        world.sleep(SECOND * 11).await;
        expect(&recorder, &[("procession_consumer_circuit_open", 1.0)]);
    });
}

#[test]
fn the_outage_of_a_tenant_is_not_one_of_the_consumer_and_only_that_tenant_is_a_label() {
    let (world, recorder) = (Virtual::new(), recorder());
    let log = log_of(&world, 1, &["outage", "postponed", "rejected", "ok", "ok", "ok"]);
    let builder = subscribe(&world, &log, "tenants")
        .tenant("key", |key| Some(format!("customer-{key}").into()))
        .filter(|record| record.key().is_some_and(|key| *key != "rejected"))
        .keep_newest()
        .circuit_breaker(CircuitBreaker::default());
    let _guard = set_default_local_recorder(&recorder);
    run_during(&world, builder, async |_| {
        world.sleep(SECOND * 71).await;
        expect(
            &recorder,
            &[
                ("procession_tenants state=circuit_open", 1.0),
                ("procession_tenants state=active", 1.0),
                ("procession_tenants_top_groups", 2.0),
                ("procession_consumer_circuit_open", 0.0),
                ("procession_consumer_ready", 1.0),
                ("procession_turns outcome=postponed", 1.0),
                ("procession_records_filtered", 1.0),
                ("procession_records_outdated", 2.0),
                ("procession_partition_blocked", 0.0),
            ],
        );
        expect(
            &recorder,
            &[("procession_tenants_waiting tenant=customer-outage state=circuit_open", 1.0)],
        );
        assert_eq!(recorder.handle().render().matches("customer").count(), 1);
    });
    expect(&recorder, &[("procession_tenants", 0.0), ("procession_tenants_top_groups", 0.0)]);
    expect(&recorder, &[("procession_tenants_waiting", 0.0)]);
}

#[test]
fn the_stall_time_leaves_out_waiting_tenants_but_not_a_hung_key_behind_them() {
    // The larger backlog is isolated.
    for records in [1, 2_000] {
        let (world, recorder) = (Virtual::new(), recorder());
        let log = log_of(&world, 1, &["outage", "throttled", "paused"].repeat(records));
        let builder = subscribe(&world, &log, "waiting")
            .budget(Budget::new(1_000, 1 << 20))
            .tenant("key", |key| Some(key.clone()))
            .circuit_breaker(CircuitBreaker::default());
        let _guard = set_default_local_recorder(&recorder);
        run_during(&world, builder, async |handle| {
            handle.pause_tenant("paused").unwrap();
            world.sleep(SECOND * 91).await;
            expect(
                &recorder,
                &[
                    ("procession_partition_stall_time", 0.0),
                    ("procession_partition_blocked", 0.0),
                    ("procession_tenants_waiting tenant=outage state=circuit_open", 1.0),
                    ("procession_tenants_waiting tenant=throttled state=postponed", 1.0),
                    ("procession_tenants_waiting tenant=paused state=paused", 1.0),
                ],
            );
            fill(log.clone(), [("hung".to_owned(), String::new())]).await;
            world.sleep(SECOND * 70).await;
            assert!(values(&recorder, "procession_partition_stall_time")[0] > 60.0);
        });
    }
}

#[test]
fn more_lagging_keys_than_can_be_isolated_show_as_a_blocked_partition() {
    let (world, recorder) = (Virtual::new(), recorder());
    let log = log_of(&world, 1, &["hung", "retried", "postponed"].repeat(2_000));
    let builder = subscribe(&world, &log, "blocked").budget(Budget::new(1_000, 1 << 20));
    let _guard = set_default_local_recorder(&recorder);
    run_during(&world, builder.isolated_groups_max(1), async |_| {
        world.sleep(SECOND * 31).await;
        expect(
            &recorder,
            &[("procession_partition_blocked", 1.0), ("procession_consumer_ready", 1.0)],
        );
    });
}

#[test]
fn members_have_separate_gauges_and_a_revoked_partition_is_reset() {
    let (world, recorder) = (Virtual::new(), recorder());
    let log = log_of(&world, 4, &["a", "b", "c", "d", "e", "f"]);
    let _guard = set_default_local_recorder(&recorder);
    let owned = |member| values(&recorder, &format!("procession_partition_owned member={member}"));
    run_during(&world, subscribe(&world, &log, "members"), async |_| {
        world.sleep(SECOND * 5).await;
        assert_eq!(owned(0), [1.0; 4]);
        let second = subscribe(&world, &log, "members").run_local(async |_| Ok::<_, Failure>(()));
        // The second member is dropped without a shutdown.
        let check = async {
            world.sleep(SECOND * 5).await;
            assert_eq!((owned(0).iter().sum::<f64>(), owned(1)), (2.0, vec![1.0; 2]));
            assert_eq!(values(&recorder, "procession_consumer_live"), [1.0, 1.0]);
        };
        select(Box::pin(second), Box::pin(check)).await;
        assert_eq!(owned(1), [0.0; 2]);
        assert_eq!(values(&recorder, "procession_consumer_live"), [1.0, 0.0]);
        assert_eq!(values(&recorder, "messaging_client_consumed_messages"), [6.0]);
    });
}

#[test]
fn a_late_recorder_is_found_and_an_unanswered_request_delays_nothing() {
    let (world, recorder) = (Virtual::new(), recorder());
    let inner = log_of(&world, 1, &["a", "b"]);
    let (asked, is_down) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
    let (count, down) = (Arc::clone(&asked), Arc::clone(&is_down));
    let log = Hooked::new(inner.clone()).before(Call::Ends, async move || {
        count.fetch_add(1, SeqCst);
        if down.load(SeqCst) { pending().await } else { Ok(()) }
    });
    let builder = ConsumerBuilder::new("late", log, inner.store()).runtime(world.clone());
    run_during(&world, builder, async |_| {
        world.sleep(SECOND).await;
        let requests = asked.load(SeqCst);
        world.sleep(SECOND * 60).await;
        assert_eq!(asked.load(SeqCst), requests, "the log is asked without a recorder");
        is_down.store(true, SeqCst);
        let _guard = set_default_local_recorder(&recorder);
        for _ in 0..10 {
            fill(inner.clone(), round_robin(1, 1)).await;
            world.sleep(SECOND * 5).await;
        }
        assert_eq!(asked.load(SeqCst), requests + 1);
        expect(
            &recorder,
            &[("messaging_client_consumed_messages", 12.0), ("procession_partition_lag", 0.0)],
        );
    });
}

#[test]
#[should_panic = "asleep for ever"]
fn without_a_recorder_an_idle_consumer_has_no_timer() {
    let world = Virtual::new();
    run_during(&world, subscribe(&world, &log_of(&world, 1, &["a"]), "idle"), async |_| {
        pending::<()>().await;
    });
}

#[test]
fn a_burst_is_thinned_in_the_histograms_but_not_in_the_counters() {
    let (world, recorder) = (Virtual::new(), recorder());
    let log = log_of(&world, 1, &["a"; 120_000]);
    let builder = subscribe(&world, &log, "burst").batch(1_000, Duration::ZERO).until_end();
    let run = builder.run_local(async |turn| {
        assert!(!turn.records().is_empty());
        Ok::<_, Failure>(())
    });
    with_local_recorder(&recorder, || world.block_on(run)).unwrap();
    expect(
        &recorder,
        &[
            ("messaging_client_consumed_messages", 12e4),
            ("procession_end_to_end_duration_count", 1e5),
        ],
    );
}

/// The only test with a global recorder, because a file log syncs on its own thread. It has a process of its own,
/// so that the other tests still start without a recorder.
#[test]
fn sends_and_syncs_reach_a_global_recorder_that_is_installed_late() {
    const CHILD: &str = "PROCESSION_TEST_GLOBAL_RECORDER";
    if std::env::var_os(CHILD).is_none() {
        let mut child = std::process::Command::new(std::env::current_exe().unwrap());
        let output = child.arg("sends_and_syncs").env(CHILD, "1").output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        return assert!(text.contains("ok. 1 passed"), "{text}");
    }
    let (folder, recorder) = (tempfile::tempdir().unwrap(), Arc::new(recorder()));
    futures::executor::block_on(async {
        let log = FileLog::open(folder.path()).await.unwrap();
        let producer = log.producer();
        producer.send(Record::new("a", "before")).await.unwrap();
        metrics::set_global_recorder(Arc::clone(&recorder)).unwrap();
        for _ in 0..3 {
            producer.send(Record::new("a", "after")).await.unwrap();
        }
        drop(producer.send(Record::new("a", "not awaited")));
        producer.flush().await;
        producer
            .send(Record::from_parts(None, None, procession::Headers::default(), None))
            .await
            .unwrap_err();
    });
    expect(
        &recorder,
        &[
            ("messaging_client_sent_messages messaging_system=procession", 5.0),
            ("messaging_client_sent_messages error_type=Unsupported", 1.0),
            ("messaging_client_operation_duration_count operation_name=send", 4.0),
            ("procession_file_sync_duration_count", 4.0),
        ],
    );
    assert!(values(&recorder, "procession_file_sync_duration_sum")[0] > 0.0);
}

#[test]
fn the_workers_are_busy_while_a_handler_computes_and_not_while_it_awaits() {
    let (world, recorder) = (Virtual::new(), recorder());
    let _guard = set_default_local_recorder(&recorder);
    let log = log_of(&world, 1, &["a"; 10]);
    let handler = async |_| {
        world.block(SECOND * 7 / 10);
        world.sleep(SECOND * 5).await;
        expect(&recorder, &[("procession_workers", 1.0)]);
        Ok::<_, Failure>(())
    };
    let summary = world.block_on(subscribe(&world, &log, "busy").until_end().run_local(handler));
    assert_eq!(summary.unwrap().turns_failed, 0);
    expect(&recorder, &[("procession_workers_busy", 7.0), ("procession_workers", 0.0)]);
}

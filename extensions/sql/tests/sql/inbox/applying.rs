//! Duplicates, batches and failures of the handler.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::TryStreamExt;
use procession_core::{ErrorKind, Failure, Letters, Offset, Policy, Record, Turn};
use procession_memory::MemoryLog;
use procession_sql::Inbox;

use super::fixtures::*;

crate::on_each_database! {
    tests {
        async fn a_redelivery_is_skipped_for_its_subscription_only() {
            let db = test_db().await;
            let (inbox, log) = (setup(&db.pool).await, log_of([plain("a"), plain("a")]).await);
            drain(&inbox, once(&log)).await;
            assert_eq!(drain(&inbox, separate(&log)).await.records_done, 2);
            assert_eq!((effects(&db.pool).await.len(), inbox.duplicates()), (2, 2));
            drain(&inbox, log.subscribe("other").until_end()).await;
            assert_eq!((effects(&db.pool).await.len(), inbox.duplicates()), (4, 2));
        }

        async fn a_handler_that_reads_only_the_head_of_a_batch_applies_every_record() {
            for is_shared in [false, true] {
                let db = test_db().await;
                let payloads = Vec::from_iter((0..40).map(|number| number.to_string()));
                let records = payloads.iter().map(|it| Record::new((it.len() % 2).to_string(), it.clone()));
                let (inbox, log) = (setup(&db.pool).await, log_of(records).await);
                let inbox = if is_shared { inbox.group_commit(Duration::from_secs(10)) } else { inbox };
                inbox.run(batches(once(&log)), |tx, turn| {
                    insert(tx, Turn::from(turn.record().record.clone()))
                }).await.unwrap();
                let mut applied = effects(&db.pool).await;
                applied.sort_by_key(String::len);
                assert_eq!(applied, payloads);
            }
        }

        async fn a_handler_that_leaks_a_savepoint_fails_only_its_own_record() {
            let db = test_db().await;
            let (inbox, log) = (setup(&db.pool).await, log_of([plain("leak"), plain("a")]).await);
            let (builder, mut outages) = with_outages(once(&log).on_exhausted(Policy::Skip));
            let summary = inbox.run(builder, |tx, turn| Box::pin(async move {
                insert(tx, turn.clone()).await?;
                if turn.payload() == b"leak" {
                    std::mem::forget(sqlx::Connection::begin(&mut **tx).await?);
                    return Err("refused".into());
                }
                Ok(())
            }));
            assert_eq!(in_time(summary).await.unwrap().records_skipped, 1);
            assert_eq!((effects(&db.pool).await, outages.try_recv().ok()), (vec!["a".to_owned()], None));
        }

        async fn missing_and_newer_tables_fail_at_the_start() {
            let (db, log) = (test_db().await, MemoryLog::new(1));
            let error = Inbox::new(db.pool.clone()).run(once(&log), insert).await.unwrap_err();
            assert_eq!(error.kind(), ErrorKind::NotFound);
            assert!(error.to_string().contains("migrate"), "{error}");
            let inbox = setup(&db.pool).await;
            execute(&db.pool, "INSERT INTO procession_migrations VALUES (99)").await;
            assert_eq!(inbox.run(once(&log), insert).await.unwrap_err().kind(), ErrorKind::Version);
        }

        async fn a_recreated_log_has_new_records_but_the_same_events() {
            let db = test_db().await;
            let inbox = setup(&db.pool).await;
            drain(&inbox, once(&log_of([plain("a"), event("1", "b")]).await)).await;
            drain(&inbox, once(&log_of([plain("c"), event("1", "b"), event("2", "d")]).await)).await;
            assert_eq!(effects(&db.pool).await, ["a", "b", "c", "d"]);
        }

        async fn long_and_binary_ids_and_keys_work() {
            let db = test_db().await;
            let inbox = setup(&db.pool).await.event_id(|it| it.headers().get("id").map(<[u8]>::to_vec));
            let mut random = fastrand::Rng::with_seed(1);
            let long: Vec<u8> = std::iter::repeat_with(|| random.u8(..)).take(100_000).collect();
            let longer = [&long[..], &[0]].concat();
            let ids: [&[u8]; 6] = [&long, &longer, b"\0\xff'", b"\0\xff'\0", &long, b"\0\xff'"];
            let record = |(n, id)| Record::new(long.clone(), format!("{n}")).with_header("id", id);
            drain(&inbox, once(&log_of(ids.into_iter().enumerate().map(record)).await)).await;
            assert_eq!(effects(&db.pool).await, ["0", "1", "2", "3"]);
        }

        async fn a_failed_record_leaves_no_mark_and_its_redrive_is_applied() {
            let db = test_db().await;
            let (inbox, dead) = (setup(&db.pool).await, MemoryLog::new(1));
            let log = log_of([plain("a"), plain("b"), plain("c")]).await;
            let builder = || once(&log).on_exhausted(Policy::dead_letter(dead.clone()));
            let summary = inbox.run(builder(), |tx, turn| Box::pin(async move {
                insert(tx, turn.clone()).await?;
                if turn.payload() == b"b" { Err("refused".into()) } else { Ok(()) }
            }));
            assert_eq!(summary.await.unwrap().records_dead, 1);
            assert_eq!(effects(&db.pool).await, ["a", "c"]);
            Letters::new(dead.clone()).redrive_all().await.unwrap();
            assert_eq!(drain(&inbox, builder()).await.records_redriven, 1);
            // A high-water mark would have dropped `b`.
            assert_eq!(effects(&db.pool).await, ["a", "c", "b"]);
        }

        /// The service is the only part that is not rolled back, and it deduplicates by the key that it is given.
        async fn an_external_call_is_repeated_with_the_same_idempotency_key() {
            let db = test_db().await;
            let (inbox, log) = (setup(&db.pool).await, log_of([event("1", "a"), event("2", "b"), event("1", "a")]).await);
            let calls = Arc::new(Mutex::new(Vec::new()));
            let service = Arc::clone(&calls);
            let summary = inbox.run(log.subscribe("s").until_end(), move |tx, turn| {
                let service = Arc::clone(&service);
                Box::pin(async move {
                    insert(tx, turn.clone()).await?;
                    let key = turn.headers().get(procession_core::EVENT_ID_HEADER).unwrap();
                    service.lock().unwrap().push(String::from_utf8(key.to_vec())?);
                    if turn.attempt() == 1 { Err("the response was lost".into()) } else { Ok(()) }
                })
            });
            assert_eq!(summary.await.unwrap().turns_failed, 2);
            assert_eq!(*calls.lock().unwrap(), ["1", "1", "2", "2"]);
            assert_eq!(effects(&db.pool).await, ["a", "b"]);
        }

        async fn the_users_unique_violation_is_not_a_duplicate() {
            let db = test_db().await;
            let (inbox, log) = (setup(&db.pool).await, log_of([plain("bad")]).await);
            let error = inbox.run(once(&log), insert).await.unwrap_err();
            assert_eq!((error.kind(), inbox.duplicates()), (ErrorKind::Exhausted, 0));
        }

        async fn a_batch_has_only_its_new_records() {
            let db = test_db().await;
            let (inbox, log) = (setup(&db.pool).await, log_of([event("1", "a")]).await);
            drain(&inbox, once(&log)).await;
            send(&log, [event("1", "x"), event("3", "b"), event("2", "c"), event("3", "y"), plain("d")]).await;
            let turns = Arc::new(Mutex::new(Vec::new()));
            let seen = Arc::clone(&turns);
            inbox.run(batches(once(&log)), move |tx, turn| {
                seen.lock().unwrap().push(Vec::from_iter(turn.record_ids().map(|it| (it.log, it.offset.get()))));
                insert(tx, turn)
            }).await.unwrap();
            let uuid = procession_core::Log::info(&log).uuid;
            assert_eq!(*turns.lock().unwrap(), [[(uuid, 2), (uuid, 3), (uuid, 5)]]);
            assert_eq!(effects(&db.pool).await, ["a", "b", "c", "d"]);
            assert_eq!(inbox.duplicates(), 2);
        }

        async fn a_failed_batch_blames_the_right_record_and_loses_none() {
            for how in ["error", "after_first", "wrong count", "panic"] {
                let db = test_db().await;
                let (inbox, dead) = (setup(&db.pool).await, MemoryLog::new(1));
                let log = log_of([event("1", "a"), event("1", "x"), plain("b"), plain("bad"), plain("c")]).await;
                let builder = batches(once(&log)).on_exhausted(Policy::dead_letter(dead.clone()));
                inbox.run(builder, move |tx, turn| Box::pin(async move {
                    let at = turn.records().iter().position(|it| it.payload() == b"bad");
                    insert(tx, turn).await.map_err(|error| match how {
                        "error" => error,
                        "after_first" => Failure::permanent(error).after_first(at.unwrap() as u32).into(),
                        "wrong count" => Failure::transient(error).after_first(99).into(),
                        _ => panic!("expected"),
                    })
                })).await.unwrap();
                assert_eq!(effects(&db.pool).await, ["a", "b", "c"], "{how}");
                let letters = Letters::new(dead).show_all().await.unwrap();
                assert_eq!(Vec::from_iter(letters.iter().map(|it| it.1.stored.offset)), [Offset::new(3)], "{how}");
                assert_eq!(inbox.duplicates(), 1, "{how}");
            }
        }

        async fn an_error_in_a_savepoint_may_be_ignored() {
            let db = test_db().await;
            let (inbox, log) = (setup(&db.pool).await, log_of([plain("a")]).await);
            inbox.run(once(&log), |tx, turn| Box::pin(async move {
                let mut savepoint = sqlx::Acquire::begin(&mut *tx).await?;
                Db::sql(&mut savepoint, "INSERT INTO effects (payload) VALUES ('bad')").await.unwrap_err();
                drop(savepoint);
                insert(tx, turn).await
            })).await.unwrap();
            assert_eq!(effects(&db.pool).await, ["a"]);
        }

        async fn the_stream_applies_once_and_has_a_handle() {
            let db = test_db().await;
            let inbox = setup(&db.pool).await;
            let log = log_of([event("1", "a"), event("1", "x"), plain("b")]).await;
            let consumer = inbox.build(once(&log)).await.unwrap();
            let handle = consumer.handle();
            consumer.stream().try_for_each_concurrent(None, |it| it.apply(insert)).await.unwrap();
            assert_eq!(effects(&db.pool).await, ["a", "b"]);
            assert_eq!(handle.counts().records_done, 3);
        }

        async fn a_delivery_that_is_run_rolls_back_after_a_panic_and_is_retried() {
            let db = test_db().await;
            let (inbox, log) = (setup(&db.pool).await, log_of([plain("a"), plain("b")]).await);
            let mut deliveries = inbox.build(log.subscribe("test").until_end()).await.unwrap().stream();
            while let Some(delivery) = deliveries.try_next().await.unwrap() {
                delivery.run(|tx, turn| Box::pin(async move {
                    insert(tx, turn.clone()).await?;
                    assert!(turn.attempt() > 1, "a bug in the handler");
                    Ok(())
                })).await;
            }
            assert_eq!(effects(&db.pool).await, ["a", "b"]);
        }

        async fn more_keys_than_connections_spend_no_attempts() {
            let (db, log) = (test_db().await, MemoryLog::new(8));
            let inbox = setup(&db.pool).await;
            send(&log, (0..600).map(|n| Record::new(format!("k{}", n % 300), format!("{n}")))).await;
            let builder = once(&log).runtime(procession_tokio::Tokio::current());
            let consumer = inbox.build(builder).await.unwrap();
            assert!(consumer.handle().status().await.usage.turns_max < 10);
            let summary = consumer.run(insert).await.unwrap();
            assert_eq!((summary.records_done, summary.turns_failed), (600, 0));
            let applied = effects(&db.pool).await;
            let position = |n: i32| applied.iter().position(|it| *it == n.to_string()).unwrap();
            assert!(applied.len() == 600 && (0..300).all(|n| position(n) < position(n + 300)));
        }

        async fn a_slow_turn_with_its_duplicate_waiting_is_applied_once() {
            let db = test_db().await;
            let inbox = setup(&db.pool).await;
            // Two ordering keys let the copies run at once.
            let log = log_of(["1", "2"].map(|order| event("1", "a").with_header("order", order))).await;
            let summary = inbox.run(once(&log).ordering_header("order"), |tx, turn| Box::pin(async move {
                tokio::time::sleep(Duration::from_millis(200)).await;
                insert(tx, turn).await
            }));
            assert_eq!(summary.await.unwrap().turns_failed, 0);
            assert_eq!((effects(&db.pool).await.len(), inbox.duplicates()), (1, 1));
        }
    }
}

#[tokio::test]
async fn duplicates_are_a_metric() {
    let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
    let _installed = metrics::set_default_local_recorder(&recorder);
    let db = crate::support::sqlite().await;
    drain(&setup(&db.pool).await, once(&log_of([event("1", "a"), event("1", "a")]).await)).await;
    let text = recorder.handle().render();
    let line = text.lines().find(|line| line.starts_with("procession_inbox_duplicates"));
    assert!(line.unwrap().ends_with("{messaging_consumer_group_name=\"s\"} 1"), "{text}");
}

//! A refused record holds its own key until an operator resolves it.

use std::time::Duration;

use metrics_exporter_prometheus::PrometheusBuilder;
use procession_core::ErrorKind;
use procession_memory::MemoryLog;

use super::logs::*;

/// Refuses the records with "!" in their payload.
fn strict(log: &MemoryLog) -> FaultyLog {
    FaultyLog::new(log, |record, _| match text(record).contains('!') {
        true => Fault::Refuse(ErrorKind::TooLarge),
        false => Fault::None,
    })
}

crate::on_each_database! {
    tests {
        async fn a_refused_record_holds_only_its_key_until_it_is_retried() {
            let (db, log, warnings) = (test_db().await, MemoryLog::new(4), Warnings::default());
            let outbox = orders(&db.pool).await;
            let drain = || outbox.relay(db.pool.clone(), strict(&log)).on_warning(warnings.hook()).drain();
            commit(&outbox, &db.pool, records("a1 a2! b1 a3 b2")).await;
            assert_eq!(drain().await.unwrap().refused, 1);
            commit(&outbox, &db.pool, records("a4 b3")).await;
            assert_eq!(drain().await.unwrap().refused, 0);
            assert_eq!(payloads(&log).await, "a1 b1 b2 b3");
            let status = outbox.status(&db.pool).await.unwrap();
            assert_eq!((status.backlog, status.held_keys), (3, 1));
            assert!(status.oldest_age > Duration::ZERO && status.oldest_age < Duration::from_secs(600));
            let [held] = &outbox.held(&db.pool, 10).await.unwrap()[..] else { panic!() };
            assert_eq!((held.key.as_str(), held.sequence, &*held.error), (Some("a"), 2, "append: exceeds the size limit"));
            assert!(warnings.contain(&format!("key \"a\": the key is held until record {} is", held.id)));

            assert!(!outbox.retry(&db.pool, held.id + 1).await.unwrap());
            assert!(outbox.retry(&db.pool, held.id).await.unwrap());
            assert_eq!(drain().await.unwrap().refused, 1);
            assert_eq!(payloads(&log).await, "a1 b1 b2 b3");

            assert!(outbox.retry(&db.pool, held.id).await.unwrap());
            commit(&outbox, &db.pool, records("a5")).await;
            outbox.relay(db.pool.clone(), log.clone()).drain().await.unwrap();
            assert_eq!(payloads(&log).await, "a1 a2! a3 a4 a5 b1 b2 b3");
            assert_eq!(outbox.status(&db.pool).await.unwrap(), Default::default());
        }

        async fn a_running_relay_follows_a_discard_by_api_and_in_sql() {
            let (db, log) = (test_db().await, MemoryLog::new(4));
            let outbox = orders(&db.pool).await;
            commit(&outbox, &db.pool, records("a1! a2 a3! a4")).await;
            let held = async || outbox.held(&db.pool, 1).await.unwrap().pop();
            let operator = async {
                until(|| async { held().await.is_some() }).await;
                assert!(outbox.discard(&db.pool, held().await.unwrap().id).await.unwrap());
                until(|| async { held().await.is_some_and(|it| it.sequence == 3) }).await;
                let discard = sqlx::query("UPDATE procession_outbox_holds SET action = 'discard' WHERE id = $1");
                discard.bind(held().await.unwrap().id).execute(&db.pool).await.unwrap();
                commit(&outbox, &db.pool, records("a5")).await;
                until(|| async { outbox.status(&db.pool).await.unwrap().backlog == 0 }).await;
            };
            outbox.relay(db.pool.clone(), strict(&log)).run_until(Box::pin(operator)).await.unwrap();
            assert_eq!(read_all(&log).await.iter().map(sequence).collect::<Vec<_>>(), [2, 4, 5]);
        }

        async fn a_discard_that_races_with_enqueues_removes_exactly_its_record() {
            let (db, log) = (test_db().await, MemoryLog::new(4));
            let outbox = orders(&db.pool).await;
            let operator = async {
                for _ in 0..10 {
                    commit(&outbox, &db.pool, records("a! a")).await;
                    until(|| async { !outbox.held(&db.pool, 1).await.unwrap().is_empty() }).await;
                    let id = outbox.held(&db.pool, 1).await.unwrap()[0].id;
                    let (first, second, ()) = futures::join!(
                        outbox.discard(&db.pool, id),
                        outbox.discard(&db.pool, id),
                        commit(&outbox, &db.pool, records("a")),
                    );
                    assert!(first.unwrap() != second.unwrap());
                    assert!(!outbox.retry(&db.pool, id).await.unwrap());
                    commit(&outbox, &db.pool, records("a")).await;
                }
                until(|| async { outbox.status(&db.pool).await.unwrap().backlog == 0 }).await;
            };
            let relay = outbox.relay(db.pool.clone(), strict(&log)).poll_interval(Duration::from_millis(1));
            relay.lease(Duration::from_secs(3600)).run_until(Box::pin(operator)).await.unwrap();
            let expected: Vec<_> = (1..=40).filter(|n| n % 4 != 1).collect();
            assert_eq!(read_all(&log).await.iter().map(sequence).collect::<Vec<_>>(), expected);
        }

        async fn a_hold_cannot_be_deleted_while_records_wait_behind_it() {
            let (db, log) = (test_db().await, MemoryLog::new(1));
            let outbox = orders(&db.pool).await;
            commit(&outbox, &db.pool, records("a1! a2")).await;
            outbox.relay(db.pool.clone(), strict(&log)).drain().await.unwrap();
            let error = sqlx::query("DELETE FROM procession_outbox_holds").execute(&db.pool).await.unwrap_err();
            assert!(error.to_string().contains("set its action"), "{error}");
        }

        async fn a_held_backlog_longer_than_a_page_delays_no_other_key() {
            let (db, log) = (test_db().await, MemoryLog::new(4));
            let outbox = orders(&db.pool).await;
            commit(&outbox, &db.pool, records(&format!("a!{} b1", " a".repeat(4500)))).await;
            outbox.relay(db.pool.clone(), strict(&log)).drain().await.unwrap();
            assert_eq!(payloads(&log).await, "b1");
            outbox.retry(&db.pool, outbox.held(&db.pool, 1).await.unwrap()[0].id).await.unwrap();
            commit(&outbox, &db.pool, records("a")).await;
            outbox.relay(db.pool.clone(), log.clone()).drain().await.unwrap();
            assert_eq!(check_order(&log).await, (4503, 0));
        }

        async fn a_record_that_fails_its_whole_batch_holds_only_its_key() {
            let (db, log) = (test_db().await, MemoryLog::new(1));
            let outbox = orders(&db.pool).await;
            commit(&outbox, &db.pool, records("a1 b1 c1! d1 e1 a2 c2")).await;
            let like_kafka = FaultyLog::new(&log, |_, batch| match batch.iter().any(|it| text(it).contains('!')) {
                true => Fault::Refuse(ErrorKind::Config),
                false => Fault::None,
            });
            assert_eq!(outbox.relay(db.pool.clone(), like_kafka).drain().await.unwrap().refused, 1);
            assert_eq!(payloads(&log).await, "a1 a2 b1 d1 e1");
        }

        async fn an_unsupported_record_holds_its_key() {
            let (db, log) = (test_db().await, MemoryLog::new(1));
            let outbox = orders(&db.pool).await;
            commit(&outbox, &db.pool, records("a1")).await;
            let refusing = FaultyLog::new(&log, |_, _| Fault::Refuse(ErrorKind::Unsupported));
            assert_eq!(outbox.relay(db.pool.clone(), refusing).drain().await.unwrap().refused, 1);
        }

        async fn damaged_headers_hold_their_key() {
            let (db, log) = (test_db().await, MemoryLog::new(1));
            let outbox = orders(&db.pool).await;
            commit(&outbox, &db.pool, records("a1 b1 a2 b2 a3")).await;
            let damage = sqlx::query("UPDATE procession_outbox SET headers = $1 WHERE payload = $2");
            damage.bind(&b"x"[..]).bind(&b"a2"[..]).execute(&db.pool).await.unwrap();
            outbox.relay(db.pool.clone(), log.clone()).drain().await.unwrap();
            assert_eq!(payloads(&log).await, "a1 b1 b2");
            assert!(outbox.held(&db.pool, 1).await.unwrap()[0].error.contains("decode headers"));
        }

        async fn the_backlog_is_reported_as_metrics() {
            let (db, log, warnings) = (test_db().await, MemoryLog::new(1), Warnings::default());
            let outbox = orders(&db.pool).await;
            commit(&outbox, &db.pool, records("a1! a2 b1")).await;
            let recorder = PrometheusBuilder::new().build_recorder();
            let handle = recorder.handle();
            let value = |name: &str| {
                let series = format!("procession_outbox_{name}{{procession_outbox_name=\"orders\"");
                let line = handle.render().lines().find(|line| line.starts_with(&series))?.to_owned();
                line.rsplit(' ').next()?.parse::<f64>().ok()
            };
            let reported = until(|| async { (value("held_keys"), value("backlog")) == (Some(1.), Some(2.)) });
            let checked = async {
                reported.await;
                assert!(value("oldest_age").unwrap() > 0.);
            };
            let relay = outbox.relay(db.pool.clone(), strict(&log)).on_warning(warnings.hook());
            let mut running = Box::pin(relay.run_until(checked));
            let recorded = std::future::poll_fn(|cx| metrics::with_local_recorder(&recorder, || running.as_mut().poll(cx)));
            recorded.await.unwrap();
            assert_eq!((value("published"), value("backlog")), (Some(1.), Some(0.)));
            assert!(warnings.contain("keys held by a refused record: 1"));
        }
    }
}

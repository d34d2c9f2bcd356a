//! When, and in which order, the relay publishes due records.

use std::sync::Mutex;
use std::time::{Duration, SystemTime};

use procession_core::{ErrorKind, Record, Timestamp};
use procession_memory::MemoryLog;
use procession_sql::{OUTBOX_SEQUENCE_HEADER, TIMER_HEADER};
use tokio::sync::oneshot;

use super::shop::*;
use crate::inbox::fixtures::{App, HOUR, execute, plain};
use crate::outbox::logs::*;

/// Schedules `count` records of as many keys, which are due, faster than `enqueue_at` does.
async fn schedule_many<DB: App>(shop: &Shop<DB>, count: u32) {
    let sql = format!(
        "WITH RECURSIVE numbers (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < {count})
        INSERT INTO procession_outbox_scheduled (outbox, key_hash, key, headers, payload, due_at_ms)
        SELECT 'orders', key, key, substr(key, 1, 0), key, 0 FROM (SELECT CAST('t' || n AS {}) AS key FROM numbers) keys",
        if DB::NAME == "SQLite" { "BLOB" } else { "BYTEA" }
    );
    execute(&shop.pool, &sql).await;
}

crate::on_each_database! {
    tests {
        async fn a_timer_is_never_early_and_does_not_delay_its_key() {
            let db = test_db().await;
            let shop = Shop::new(&db.pool).await;
            shop.set("far", HOUR, plain("far")).await;
            let (delay, started) = (Duration::from_millis(300), SystemTime::now());
            let due = shop.set("near", delay, plain("near").with_header("order", "7")).await;
            assert!(due > Timestamp::from(started + delay));
            let log = FaultyLog::new(&shop.log, move |_, _| {
                assert!(Timestamp::from(SystemTime::now()) >= due);
                Fault::None
            });
            let scenario = async {
                until(|| async { payloads(&shop.log).await == "near" }).await;
                commit(&shop.outbox, &db.pool, [plain("ordinary")]).await;
                until(|| async { payloads(&shop.log).await == "near ordinary" }).await;
            };
            let relay = shop.outbox.relay(db.pool.clone(), log).poll_interval(Duration::from_millis(1));
            relay.run_until(Box::pin(scenario)).await.unwrap();
            let record = &read_all(&shop.log).await[0];
            let headers = [TIMER_HEADER, "order", OUTBOX_SEQUENCE_HEADER].map(|it| record.headers().get(it));
            assert_eq!((record.timestamp(), headers), (Some(due), [Some(&b"near"[..]), Some(b"7"), None]));
            assert_eq!((shop.consume().await, shop.list("k").await), ("near ordinary".into(), "far".into()));
        }

        async fn due_records_follow_the_outbox_by_time_and_setting_and_leave_no_gap_in_its_numbers() {
            let db = test_db().await;
            let shop = Shop::new(&db.pool).await;
            let mut tx = db.pool.begin().await.unwrap();
            for (payload, due_ms) in [("d", 20), ("b", 10), ("never", 1 << 44), ("e", 20)] {
                let record = plain(payload).with_header(OUTBOX_SEQUENCE_HEADER, "9");
                shop.outbox.enqueue_at(&mut tx, Timestamp::from_millis(due_ms), record).await.unwrap();
            }
            shop.timers.set(&mut tx, "t", Timestamp::from_millis(10), plain("c")).await.unwrap();
            shop.outbox.enqueue(&mut tx, plain("a")).await.unwrap();
            tx.commit().await.unwrap();
            shop.fire().await;
            commit(&shop.outbox, &db.pool, [plain("f")]).await;
            shop.fire().await;
            assert_eq!(shop.consume().await, "a b c d e f");
            let mut numbered = read_all(&shop.log).await;
            numbered.retain(|it| it.headers().get(OUTBOX_SEQUENCE_HEADER).is_some());
            assert_eq!(Vec::from_iter(numbered.iter().map(sequence)), [1, 2]);
        }

        async fn a_burst_of_due_records_does_not_delay_ordinary_ones() {
            let db = test_db().await;
            let shop = Shop::new(&db.pool).await;
            schedule_many(&shop, 10_000).await;
            // The log takes nothing until the record is enqueued, after the first move.
            let (enqueued, is_enqueued) = oneshot::channel::<()>();
            let (is_enqueued, warnings) = (Mutex::new(is_enqueued), Warnings::default());
            let log = FaultyLog::new(&shop.log, move |_, _| match is_enqueued.lock().unwrap().try_recv() {
                Err(oneshot::error::TryRecvError::Empty) => Fault::Refuse(ErrorKind::Unavailable),
                _ => Fault::None,
            });
            let enqueue = async {
                until(|| async { warnings.contain("append") }).await;
                commit(&shop.outbox, &db.pool, records("ordinary")).await;
                drop(enqueued);
            };
            let relay = shop.outbox.relay(db.pool.clone(), log).on_warning(warnings.hook());
            assert_eq!(tokio::join!(relay.drain(), enqueue).0.unwrap().published, 10_001);
            let position = read_all(&shop.log).await.iter().position(|it| text(it) == "ordinary");
            assert!(position.unwrap() < 8000, "{position:?}");
        }

        async fn a_backlog_of_ordinary_records_does_not_keep_due_ones_from_moving() {
            let db = test_db().await;
            let shop = Shop::new(&db.pool).await;
            schedule_many(&shop, 5000).await;
            let closed = FaultyLog::new(&shop.log, |_, _| Fault::Refuse(ErrorKind::Closed));
            for backlog in [3072, 3072 + 512] {
                shop.outbox.relay(db.pool.clone(), closed.clone()).drain().await.unwrap_err();
                assert_eq!(shop.outbox.status(&db.pool).await.unwrap().backlog, backlog);
            }
        }

        async fn large_records_are_moved_one_page_at_a_time() {
            let db = test_db().await;
            let shop = Shop::new(&db.pool).await;
            let mut tx = db.pool.begin().await.unwrap();
            for n in 0..20 {
                shop.outbox.enqueue_at(&mut tx, PAST, Record::new(format!("k{n}"), vec![0; 1 << 19])).await.unwrap();
            }
            tx.commit().await.unwrap();
            let log = FaultyLog::new(&shop.log, |_, _| Fault::Refuse(ErrorKind::Closed));
            shop.outbox.relay(db.pool.clone(), log).drain().await.unwrap_err();
            assert_eq!(shop.outbox.status(&db.pool).await.unwrap().backlog, 8);
            assert_eq!(shop.fire().await, 20);
        }

        async fn a_refused_timer_holds_its_key_like_any_record() {
            let db = test_db().await;
            let mut shop = Shop::new(&db.pool).await;
            shop.log = MemoryLog::builder().partitions(1).record_bytes_max(1000).build().unwrap();
            shop.set("large", PAST, plain(&"x".repeat(2000))).await;
            shop.set("small", PAST, plain("small")).await;
            assert_eq!(shop.fire().await, 0);
            let held = shop.outbox.held(&db.pool, 10).await.unwrap();
            assert!(shop.outbox.discard(&db.pool, held[0].id).await.unwrap());
            assert_eq!((shop.fire().await, shop.consume().await), (1, "small".into()));
        }

        async fn a_failure_to_move_due_records_is_reported_and_does_not_stop_the_others() {
            let db = test_db().await;
            let (shop, warnings) = (Shop::new(&db.pool).await, Warnings::default());
            shop.set("t", PAST, plain("rang")).await;
            commit(&shop.outbox, &db.pool, [plain("ordinary")]).await;
            execute(&db.pool, "ALTER TABLE procession_outbox_scheduled RENAME TO away").await;
            let scenario = async {
                until(|| async { payloads(&shop.log).await == "ordinary" }).await;
                assert!(warnings.contain("move the due records"));
                execute(&db.pool, "ALTER TABLE away RENAME TO procession_outbox_scheduled").await;
                until(|| async { payloads(&shop.log).await == "ordinary rang" }).await;
            };
            let relay = shop.outbox.relay(db.pool.clone(), shop.log.clone()).on_warning(warnings.hook());
            relay.run_until(Box::pin(scenario)).await.unwrap();
        }

        async fn overdue_timers_of_a_subscription_without_an_inbox_are_reported() {
            let db = test_db().await;
            let (shop, warnings) = (Shop::new(&db.pool).await, Warnings::default());
            shop.set("t", SystemTime::now() - HOUR, plain("")).await;
            let overdue_by = shop.outbox.status(&db.pool).await.unwrap().timers_overdue_by;
            assert!(overdue_by.abs_diff(HOUR) < Duration::from_secs(60), "{overdue_by:?}");
            let warned = until(|| async { warnings.contain("no inbox has run their subscription") });
            let relay = shop.outbox.relay(db.pool.clone(), shop.log.clone()).on_warning(warnings.hook());
            relay.run_until(Box::pin(warned)).await.unwrap();
            shop.fire().await;
            shop.consume().await;
            assert_eq!(shop.outbox.status(&db.pool).await.unwrap(), Default::default());
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn postgres_an_open_transaction_delays_only_the_timer_that_it_changes() {
    let db = crate::support::postgres().await;
    let shop = Shop::new(&db.pool).await;
    for (key, payload) in [("a", "a1"), ("b", "b1")] {
        shop.set("t", PAST, Record::new(key, payload)).await;
    }
    let mut open = db.pool.begin().await.unwrap();
    shop.timers.cancel(&mut open, "t", "a").await.unwrap();
    shop.outbox.enqueue(&mut open, Record::new("b", "b2")).await.unwrap();
    assert_eq!((shop.fire().await, payloads(&shop.log).await), (1, "b1".into()));
    open.rollback().await.unwrap();
    assert_eq!((shop.fire().await, payloads(&shop.log).await), (1, "a1 b1".into()));
}

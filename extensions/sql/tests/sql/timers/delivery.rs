//! What an inbox does with the record of a timer.

use std::sync::Arc;
use std::time::Duration;

use metrics_exporter_prometheus::PrometheusBuilder;
use procession_core::{ErrorKind, Letters, Policy, Record};
use procession_memory::MemoryLog;
use procession_sql::{Outbox, Reconcile, TIMER_HEADER};

use super::shop::*;
use crate::inbox::fixtures::*;
use crate::outbox::logs::{Fault, FaultyLog, read_all};

crate::on_each_database! {
    tests {
        async fn a_record_ahead_of_a_fired_timer_cancels_it() {
            let db = test_db().await;
            let mut shop = Shop::new(&db.pool).await;
            for batch in [1, 100] {
                shop.log = log_of([plain("placed")]).await;
                shop.consume().await;
                send(&shop.log, [plain("paid")]).await;
                assert_eq!((shop.fire().await, shop.list("k").await), (1, "unpaid!".into()));
                send(&shop.log, [plain("shipped")]).await;
                shop.run(once(&shop.log).batch(batch, Duration::ZERO)).await;
                assert_eq!(shop.effects().await, "placed paid shipped", "batches of {batch}");
                let (reconcile, store) = (Reconcile::new(&shop.inbox, "s"), shop.log.store());
                reconcile.run(&shop.log, &store, |it| panic!("{it}")).await.unwrap();
                execute(&db.pool, "DELETE FROM effects WHERE id > 0").await;
            }
            assert_eq!((shop.list("k").await, shop.inbox.duplicates()), (String::new(), 0));
        }

        async fn a_record_behind_a_fired_timer_is_too_late() {
            let db = test_db().await;
            let shop = Shop::new(&db.pool).await;
            send(&shop.log, [plain("placed")]).await;
            shop.consume().await;
            shop.fire().await;
            send(&shop.log, [plain("paid")]).await;
            shop.run(batches(once(&shop.log))).await;
            assert_eq!(shop.effects().await, "placed expired paid");
        }

        async fn a_timer_that_is_replaced_while_its_old_version_is_in_the_log_is_delivered_only_as_replaced() {
            let db = test_db().await;
            let shop = Shop::new(&db.pool).await;
            send(&shop.log, [plain("extended")]).await;
            shop.set("unpaid", PAST, plain("first")).await;
            shop.fire().await;
            assert_eq!((shop.consume().await, shop.list("k").await), ("extended".into(), "unpaid".into()));
            // Both have the same due time, and are in the log together.
            for payload in ["second", "third"] {
                shop.set("unpaid", PAST, plain(payload)).await;
                assert_eq!(shop.fire().await, 1);
            }
            assert_eq!((shop.consume().await, shop.list("k").await), ("extended third".into(), String::new()));
            assert!(!shop.cancel("unpaid", "k").await);
        }

        async fn a_timer_that_the_relay_repeats_is_delivered_once() {
            let db = test_db().await;
            let shop = Shop::new(&db.pool).await;
            shop.set("t", PAST, plain("rang")).await;
            let first = std::sync::Once::new();
            let log = FaultyLog::new(&shop.log, move |_, _| {
                let mut fault = Fault::None;
                first.call_once(|| fault = Fault::Unknown { stored: true });
                fault
            });
            shop.outbox.relay(db.pool.clone(), log).drain().await.unwrap();
            assert_eq!((read_all(&shop.log).await.len(), shop.consume().await), (2, "rang".into()));
        }

        async fn a_timer_whose_handler_fails_stays_and_is_redriven() {
            let db = test_db().await;
            let (shop, parked) = (Shop::new(&db.pool).await, MemoryLog::new(1));
            send(&shop.log, [plain("a"), plain("b")]).await;
            shop.set("t", PAST, plain("bad")).await;
            shop.fire().await;
            send(&shop.log, [plain("c")]).await;
            let builder = || batches(once(&shop.log)).on_exhausted(Policy::park(parked.clone()));
            shop.run(builder()).await;
            assert_eq!((shop.effects().await, shop.list("k").await), ("a b".into(), "t!".into()));
            execute(&db.pool, "DELETE FROM effects WHERE id = 0").await;
            Letters::new(parked.clone()).redrive_all().await.unwrap();
            assert_eq!(shop.run(builder()).await.records_redriven, 2);
            assert_eq!((shop.effects().await, shop.list("k").await), ("a b bad c".into(), String::new()));
        }

        async fn the_inbox_of_another_subscription_neither_gets_nor_takes_a_timer() {
            let db = test_db().await;
            let shop = Shop::new(&db.pool).await;
            shop.set("t", PAST, plain("rang")).await;
            shop.fire().await;
            drain(&shop.inbox, shop.log.subscribe("audit").until_end()).await;
            assert_eq!(shop.effects().await, "");
            assert_eq!(shop.consume().await, "rang");
        }

        /// The inbox's own ids would take the second setting for a duplicate.
        async fn a_handler_sets_its_timer_again_and_forwards_it_as_an_ordinary_record() {
            let db = test_db().await;
            let (shop, copies) = (Shop::new(&db.pool).await, MemoryLog::new(1));
            let inbox = shop.inbox.clone().event_id(|it| it.payload().cloned());
            shop.set("t", PAST, plain("tick").with_header("order", "7")).await;
            for _ in 0..3 {
                assert_eq!(shop.fire().await, 1);
                inbox.run(once(&shop.log).ordering_header("order"), |tx, turn| Box::pin(async move {
                    assert_eq!(turn.headers().get(TIMER_HEADER), Some(&b"t"[..]));
                    let record = Record::clone(&turn.record().original());
                    Outbox::new("copies").enqueue(tx, record.clone()).await?;
                    Outbox::new("orders").timers("s").set(tx, "t", PAST, record).await?;
                    Ok(())
                })).await.unwrap();
            }
            let sizes = Vec::from_iter(read_all(&shop.log).await.iter().map(Record::size_bytes));
            assert_eq!(sizes, [sizes[0]; 3]);
            Outbox::new("copies").relay(db.pool.clone(), copies.clone()).drain().await.unwrap();
            drain(&shop.inbox, copies.subscribe("downstream").until_end()).await;
            assert_eq!(shop.effects().await, "tick tick tick");
        }

        async fn timers_change_with_their_transaction_and_are_named_per_key_subscription_and_outbox() {
            let db = test_db().await;
            let shop = Shop::new(&db.pool).await;
            shop.set("a", 2 * HOUR, plain("")).await;
            shop.set("b", HOUR, plain("")).await;
            let mut tx = db.pool.begin().await.unwrap();
            assert!(!shop.timers.cancel(&mut tx, "a", "other").await.unwrap());
            assert!(!shop.outbox.timers("other").cancel(&mut tx, "a", "k").await.unwrap());
            assert!(!Outbox::new("other").timers("s").cancel(&mut tx, "a", "k").await.unwrap());
            assert!(shop.timers.cancel(&mut tx, "a", "k").await.unwrap());
            for name in ["b", "c"] {
                shop.timers.set(&mut tx, name, PAST, plain("")).await.unwrap();
            }
            tx.rollback().await.unwrap();
            assert_eq!((shop.fire().await, shop.list("k").await), (0, "b a".into()));

            shop.set("a", PAST, plain("")).await;
            shop.set("a", HOUR, plain("")).await;
            assert!(shop.cancel("a", "k").await && shop.cancel("b", "k").await);
            assert_eq!(Db::column(&db.pool, "SELECT outbox FROM procession_outbox_scheduled").await, [""; 0]);
        }

        async fn bad_input_and_newer_tables_are_refused_and_odd_input_works() {
            let db = test_db().await;
            let shop = Shop::new(&db.pool).await;
            let mut tx = db.pool.begin().await.unwrap();
            for (name, delay) in [("", HOUR), ("a\0", HOUR), (&"a".repeat(256), HOUR), ("a", Duration::MAX)] {
                let error = shop.timers.set(&mut tx, name, delay, plain("")).await.unwrap_err();
                assert_eq!(error.kind(), ErrorKind::Config, "{error}");
            }
            let keyless = Record::from_parts(None, None, Default::default(), None);
            assert_eq!(shop.timers.set(&mut tx, "a", HOUR, keyless).await.unwrap_err().kind(), ErrorKind::Unsupported);
            let key: Vec<u8> = std::iter::repeat_with(|| fastrand::u8(..)).take(100_000).collect();
            shop.timers.set(&mut tx, "'; é", PAST - HOUR, Record::new(key, "rang")).await.unwrap();
            tx.commit().await.unwrap();
            assert_eq!((shop.fire().await, shop.consume().await), (1, "rang".into()));

            execute(&db.pool, "INSERT INTO procession_migrations VALUES (99)").await;
            let mut tx = db.pool.begin().await.unwrap();
            let errors = [
                shop.timers.set(&mut tx, "a", HOUR, plain("")).await.unwrap_err(),
                shop.timers.cancel(&mut tx, "a", "k").await.unwrap_err(),
                shop.outbox.enqueue_at(&mut tx, HOUR, plain("")).await.unwrap_err(),
            ];
            assert_eq!(errors.map(|it| it.kind()), [ErrorKind::Version; 3]);
        }

        async fn lateness_and_skipped_timers_are_reported_as_metrics() {
            let db = test_db().await;
            let shop = Shop::new(&db.pool).await;
            for name in ["kept", "cancelled"] {
                shop.set(name, std::time::SystemTime::now() - HOUR, plain("")).await;
            }
            let recorder = Arc::new(PrometheusBuilder::new().build_recorder());
            let mut work = Box::pin(async {
                shop.fire().await;
                shop.cancel("cancelled", "k").await;
                shop.consume().await
            });
            std::future::poll_fn(|cx| metrics::with_local_recorder(&*recorder, || work.as_mut().poll(cx))).await;
            let text = recorder.handle().render();
            let value = |name: &str| {
                let line = text.lines().find(|line| line.starts_with(&format!("procession_timers_{name}{{")));
                line.expect(name).rsplit(' ').next().unwrap().parse::<f64>().unwrap()
            };
            assert_eq!(["fire_lateness_count", "delivery_lateness_count", "skipped"].map(value), [2., 1., 1.]);
            assert!((7199.0..7300.).contains(&value("fire_lateness_sum")), "{text}");
            assert!((3599.0..3650.).contains(&value("delivery_lateness_sum")), "{text}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn postgres_a_cancellation_and_a_delivery_exclude_each_other() {
    let db = crate::support::postgres().await;
    let shop = Shop::new(&db.pool).await;
    let one_waits = || {
        let sql = "SELECT query FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'transactionid'";
        crate::outbox::logs::until(|| async { !App::column(&db.pool, sql).await.is_empty() })
    };
    shop.set("t", PAST, plain("cancelled")).await;
    shop.fire().await;
    let mut tx = db.pool.begin().await.unwrap();
    assert!(shop.timers.cancel(&mut tx, "t", "k").await.unwrap());
    let commit = async {
        one_waits().await;
        tx.commit().await.unwrap();
    };
    assert_eq!(tokio::join!(shop.consume(), commit).0, "");

    shop.set("t", PAST, plain("delivered")).await;
    shop.fire().await;
    let pause = Pause::default();
    let inside = pause.clone();
    let run = shop.inbox.run(once(&shop.log), move |tx, turn| inside.insert(tx, turn));
    let cancel = async {
        pause.reached.notified().await;
        let resume = async {
            one_waits().await;
            pause.resume.notify_one();
        };
        tokio::join!(shop.cancel("t", "k"), resume).0
    };
    assert!(!tokio::join!(cancel, run).0);
    assert_eq!(shop.effects().await, "delivered");
}

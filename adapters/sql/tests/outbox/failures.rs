//! Failures of the log and of the database.

use std::sync::Mutex;
use std::time::Duration;

use procession_core::{ErrorKind, Record};
use procession_memory::MemoryLog;
use procession_sql::Outbox;
use sqlx::pool::PoolOptions;

use crate::logs::*;

crate::on_each_database! {
    tests {
        async fn nothing_follows_a_failed_or_unknown_record_of_its_key() {
            let (db, log, warnings) = (test_db().await, MemoryLog::new(4), Warnings::default());
            let outbox = orders(&db.pool).await;
            commit(&outbox, &db.pool, numbered(20, 20)).await;
            let random = Mutex::new(fastrand::Rng::with_seed(1));
            let flaky = FaultyLog::new(&log, move |_, _| match random.lock().unwrap().u8(..30) {
                0 => Fault::Unknown { stored: true },
                1 => Fault::Unknown { stored: false },
                2 => Fault::Refuse(ErrorKind::Unavailable),
                3 => Fault::Refuse(ErrorKind::Denied),
                _ => Fault::None,
            });
            let relay = outbox.relay(db.pool.clone(), flaky).on_warning(warnings.hook());
            assert_eq!(relay.drain().await.unwrap().refused, 0);
            let (distinct, repeats) = check_order(&log).await;
            assert!(distinct == 400 && repeats > 0, "{distinct} {repeats}");
            assert!(warnings.contain("append"));
        }

        async fn a_closed_log_ends_the_relay_and_keeps_the_rows() {
            let (db, log) = (test_db().await, MemoryLog::new(1));
            let outbox = orders(&db.pool).await;
            commit(&outbox, &db.pool, records("a1")).await;
            let closed = FaultyLog::new(&log, |_, _| Fault::Refuse(ErrorKind::Closed));
            let error = outbox.relay(db.pool.clone(), closed).run().await.unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Closed);
            assert_eq!(outbox.relay(db.pool.clone(), log).drain().await.unwrap().published, 1);
        }

        async fn a_relay_with_one_connection_survives_losing_it() {
            let (db, log, warnings) = (test_db().await, MemoryLog::new(1), Warnings::default());
            let outbox = orders(&db.pool).await;
            let options = PoolOptions::<Db>::new().max_connections(1).acquire_timeout(Duration::from_millis(500));
            let small = options.connect_lazy(&db.url).unwrap();
            commit(&outbox, &db.pool, records("a1")).await;
            let outage = async {
                until(|| async { payloads(&log).await == "a1" }).await;
                let taken = small.acquire().await.unwrap();
                commit(&outbox, &db.pool, records("a2")).await;
                until(|| async { warnings.contain("pool timed out") }).await;
                taken.close().await.unwrap();
                until(|| async { payloads(&log).await == "a1 a2" }).await;
            };
            let relay = outbox.relay(small.clone(), log.clone()).on_warning(warnings.hook());
            relay.run_until(Box::pin(outage)).await.unwrap();
        }

        async fn a_running_relay_waits_until_an_operator_repairs_the_database() {
            let (db, log, warnings) = (test_db().await, MemoryLog::new(1), Warnings::default());
            let outbox = orders(&db.pool).await;
            commit(&outbox, &db.pool, records("a1")).await;
            let execute = async |sql: &'static str| sqlx::query(sql).execute(&db.pool).await.unwrap();
            let operator = async {
                until(|| async { outbox.status(&db.pool).await.unwrap().backlog == 0 }).await;
                execute("ALTER TABLE procession_outbox_holds RENAME TO moved").await;
                commit(&outbox, &db.pool, records("a2")).await;
                until(|| async { warnings.contain("NotFound") }).await;
                execute("ALTER TABLE moved RENAME TO procession_outbox_holds").await;
                until(|| async { payloads(&log).await == "a1 a2" }).await;
            };
            let relay = outbox.relay(db.pool.clone(), log.clone()).on_warning(warnings.hook());
            assert_eq!(relay.run_until(Box::pin(operator)).await.unwrap().published, 2);
        }

        async fn missing_and_newer_tables_are_reported() {
            let (db, log, outbox) = (test_db().await, MemoryLog::new(1), Outbox::new("orders"));
            let run = async || outbox.relay(db.pool.clone(), log.clone()).run().await.unwrap_err();
            let mut tx = db.pool.begin().await.unwrap();
            let enqueue = outbox.enqueue(&mut tx, Record::new("a", "a1")).await.unwrap_err();
            tx.rollback().await.unwrap();
            for error in [enqueue, run().await, outbox.status(&db.pool).await.unwrap_err()] {
                assert_eq!(error.kind(), ErrorKind::NotFound);
                assert!(error.to_string().contains("migrate"), "{error}");
            }
            orders(&db.pool).await;
            sqlx::query("INSERT INTO procession_migrations VALUES (99)").execute(&db.pool).await.unwrap();
            assert_eq!(run().await.kind(), ErrorKind::Version);
        }
    }
}

/// The connections end between a receipt and its delete.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn postgres_a_delete_that_loses_its_connection_repeats_no_record() {
    let (db, log, warnings) =
        (crate::support::postgres().await, MemoryLog::new(1), Warnings::default());
    let outbox = orders(&db.pool).await;
    commit(&outbox, &db.pool, records("a1 a2")).await;
    let mut tx = db.pool.begin().await.unwrap();
    sqlx::query("SELECT FROM procession_outbox FOR UPDATE").execute(&mut *tx).await.unwrap();
    let outage = async {
        let end = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'transactionid'";
        until(|| async { !sqlx::query(end).fetch_all(&db.pool).await.unwrap().is_empty() }).await;
        until(|| async { warnings.contain("delete from outbox") }).await;
        tx.rollback().await.unwrap();
    };
    let relay = outbox.relay(db.pool.clone(), log.clone()).on_warning(warnings.hook());
    futures::join!(relay.drain(), outage).0.unwrap();
    assert_eq!(payloads(&log).await, "a1 a2");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sqlite_a_relay_waits_for_a_busy_database() {
    let (db, log, warnings) =
        (crate::support::sqlite().await, MemoryLog::new(1), Warnings::default());
    let outbox = orders(&db.pool).await;
    let options = (*db.pool.connect_options()).clone().busy_timeout(Duration::from_millis(10));
    let mut tx = db.pool.begin().await.unwrap();
    outbox.enqueue_all(&mut tx, records("a1 a2")).await.unwrap();
    let writer = async {
        until(|| async { warnings.contain("database is locked") }).await;
        tx.commit().await.unwrap();
    };
    let relay = outbox.relay(sqlx::SqlitePool::connect_lazy_with(options), log.clone());
    futures::join!(relay.on_warning(warnings.hook()).drain(), writer).0.unwrap();
    assert_eq!(payloads(&log).await, "a1 a2");
}

//! Failures of the log and of the database.

use std::sync::Mutex;
use std::time::Duration;

use procession_core::{ErrorKind, Record};
use procession_memory::MemoryLog;
use procession_sql::Outbox;
use sqlx::pool::PoolOptions;

use super::logs::*;
use crate::proxy::{self, Lose};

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
            let mut tx = db.pool.begin().await.unwrap();
            let one = outbox.enqueue(&mut tx, Record::new("a", "a1")).await.unwrap_err();
            for error in [one, outbox.enqueue_all(&mut tx, records("a1 b1")).await.unwrap_err()] {
                assert_eq!(error.kind(), ErrorKind::Version);
                assert!(error.to_string().contains("upgrade"), "{error}");
            }
            tx.commit().await.unwrap();
            let rows = sqlx::query("SELECT 1 FROM procession_outbox UNION SELECT 1 FROM procession_outbox_keys");
            assert!(rows.fetch_all(&db.pool).await.unwrap().is_empty());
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn postgres_a_record_shares_the_outcome_of_a_commit_that_loses_its_connection() {
    let (db, log) = (crate::support::postgres().await, MemoryLog::new(1));
    let outbox = orders(&db.pool).await;
    sqlx::query("CREATE TABLE changes (name TEXT)").execute(&db.pool).await.unwrap();
    let (options, proxy) = proxy::start(&db.url).await;
    proxy.lock().unwrap().commits.extend([Lose::Request, Lose::Response]);
    let pool = sqlx::PgPool::connect_lazy_with(options);
    for (name, is_acknowledged) in [("a-lost", false), ("a-unseen", false), ("a-seen", true)] {
        let mut tx = pool.begin().await.unwrap();
        sqlx::query("INSERT INTO changes VALUES ($1)").bind(name).execute(&mut *tx).await.unwrap();
        outbox.enqueue(&mut tx, Record::new("a", name)).await.unwrap();
        assert_eq!(tx.commit().await.is_ok(), is_acknowledged, "{name}");
    }
    outbox.relay(db.pool.clone(), log.clone()).drain().await.unwrap();
    let changes = sqlx::query_scalar::<_, String>("SELECT name FROM changes ORDER BY 1 DESC");
    assert_eq!(changes.fetch_all(&db.pool).await.unwrap(), ["a-unseen", "a-seen"]);
    assert_eq!(payloads(&log).await, "a-unseen a-seen");
    assert_eq!(check_order(&log).await, (2, 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn postgres_enqueue_and_a_version_check_take_one_round_trip_each() {
    let db = crate::support::postgres().await;
    let (outbox, versions) = (orders(&db.pool).await, procession_sql::Versions::new("orders"));
    let (options, proxy) = proxy::start(&db.url).await;
    let mut tx = sqlx::PgPool::connect_lazy_with(options).begin().await.unwrap();
    // The first calls prepare the statements.
    for version in [1, 2] {
        proxy.lock().unwrap().round_trips = 0;
        outbox.enqueue(&mut tx, Record::new("a", "")).await.unwrap();
        outbox.enqueue_all(&mut tx, records("a b")).await.unwrap();
        versions.accept(&mut tx, version, Record::new("a", "")).await.unwrap();
    }
    assert_eq!(proxy.lock().unwrap().round_trips, 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sqlite_a_busy_enqueue_or_commit_is_retryable_and_leaves_no_gap() {
    let (db, log) = (crate::support::sqlite().await, MemoryLog::new(1));
    let outbox = orders(&db.pool).await;
    let options = (*db.pool.connect_options()).clone().busy_timeout(Duration::from_millis(10));
    let impatient =
        PoolOptions::<sqlx::Sqlite>::new().max_connections(1).connect_lazy_with(options);

    let mut writer = db.pool.begin().await.unwrap();
    outbox.enqueue(&mut writer, Record::new("a", "a1")).await.unwrap();
    let mut tx = impatient.begin().await.unwrap();
    let error = outbox.enqueue(&mut tx, Record::new("a", "a-busy")).await.unwrap_err();
    assert!(error.kind() == ErrorKind::Timeout && error.is_retryable(), "{error:?}");
    tx.rollback().await.unwrap();
    writer.commit().await.unwrap();

    // Without WAL, a reader blocks the commit.
    let mut reader = db.pool.begin().await.unwrap();
    sqlx::query("SELECT 1 FROM procession_outbox").fetch_all(&mut *reader).await.unwrap();
    let mut tx = impatient.begin().await.unwrap();
    outbox.enqueue(&mut tx, Record::new("a", "a-uncommitted")).await.unwrap();
    assert!(tx.commit().await.unwrap_err().to_string().contains("locked"));
    drop(impatient.acquire().await.unwrap());
    reader.rollback().await.unwrap();

    commit(&outbox, &impatient, records("a2")).await;
    outbox.relay(db.pool.clone(), log.clone()).drain().await.unwrap();
    assert_eq!(payloads(&log).await, "a1 a2");
    assert_eq!(check_order(&log).await, (2, 0));
}

/// The transaction outlasts the lease, the polls and a change of relay. Set `PROCESSION_OPEN_SECONDS` to keep it
/// open for longer.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn postgres_a_transaction_that_outlasts_every_timer_is_published_when_it_commits() {
    let seconds = std::env::var("PROCESSION_OPEN_SECONDS").map_or(2, |it| it.parse().unwrap());
    let (db, log) = (crate::support::postgres().await, MemoryLog::new(1));
    let outbox = orders(&db.pool).await;
    let relay = || outbox.relay(db.pool.clone(), log.clone()).lease(Duration::from_secs(1));
    let mut open = db.pool.begin().await.unwrap();
    outbox.enqueue(&mut open, Record::new("a", "a1")).await.unwrap();
    // As if it had begun a day ago.
    let age = "UPDATE procession_outbox SET enqueued_at_ms = enqueued_at_ms - 86400000";
    sqlx::query(age).execute(&mut *open).await.unwrap();
    let others = async {
        let (started, mut count) = (std::time::Instant::now(), 0);
        while started.elapsed() < Duration::from_secs(seconds) {
            commit(&outbox, &db.pool, records("b")).await;
            count += 1;
            until(|| async { check_order(&log).await.0 == count }).await;
        }
    };
    relay().run_until(Box::pin(others)).await.unwrap();
    let (before, _) = check_order(&log).await;
    outbox.enqueue(&mut open, Record::new("a", "a2")).await.unwrap();
    open.commit().await.unwrap();
    relay().drain().await.unwrap();
    assert!(payloads(&log).await.starts_with("a1 a2 b"));
    assert_eq!(check_order(&log).await.0, before + 2);
}

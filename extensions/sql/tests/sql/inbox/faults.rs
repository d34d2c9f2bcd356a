//! Lost connections, conflicts, aborted transactions and cancellation.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::StreamExt;
use procession_core::{ErrorKind, Record};
use procession_sql::Inbox;
use sqlx::pool::PoolOptions;
use sqlx::sqlite::SqliteConnectOptions;
use sqlx::{Pool, Postgres, Sqlite};

use super::fixtures::*;
use crate::proxy::{self, Lose};
use crate::support;

crate::on_each_database! {
    tests {
        async fn a_swallowed_error_that_aborts_the_transaction_is_a_failure() {
            let db = test_db().await;
            setup(&db.pool).await;
            let inbox = Inbox::new(PoolOptions::<Db>::new().max_connections(1).connect(&db.url).await.unwrap());
            let log = log_of([plain("a")]).await;
            for swallows in [true, false] {
                let failed = inbox.run(once(&log), move |tx, turn| Box::pin(async move {
                    insert(tx, turn).await?;
                    // On PostgreSQL it is a syntax error, which also aborts.
                    let result = Db::sql(tx, "INSERT OR ROLLBACK INTO effects (payload) VALUES ('bad')").await;
                    if swallows { Ok(()) } else { Ok(result?) }
                }));
                let error = failed.await.unwrap_err();
                assert_eq!(error.kind(), ErrorKind::Exhausted);
                assert_eq!(format!("{error:?}").contains("returned `Ok`"), swallows, "{error:?}");
            }
            // The only connection is still usable.
            assert_eq!(drain(&inbox, once(&log)).await.turns_failed, 0);
            assert_eq!(effects(&db.pool).await, ["a"]);
        }

        async fn a_turn_that_is_cancelled_at_any_await_leaves_no_open_transaction() {
            let db = test_db().await;
            setup(&db.pool).await;
            let pool = PoolOptions::<Db>::new().max_connections(1).connect(&db.url).await.unwrap();
            let (inbox, mut applied) = (Inbox::new(pool.clone()), 0);
            for polls in 1.. {
                let log = log_of([plain("a")]).await;
                let mut deliveries = inbox.build(separate(&log)).await.unwrap().stream();
                let mut apply = Box::pin(deliveries.next().await.unwrap().unwrap().apply(insert));
                let mut left = polls;
                let completed = std::future::poll_fn(|cx| {
                    left -= 1;
                    match apply.as_mut().poll(cx) {
                        std::task::Poll::Pending if left > 0 => std::task::Poll::Pending,
                        poll => std::task::Poll::Ready(poll.is_ready()),
                    }
                }).await;
                drop(apply);
                // In an open transaction, this would be invisible to the other pool.
                execute(&pool, "INSERT INTO effects (payload) VALUES ('outside')").await;
                assert_eq!(effects(&db.pool).await.last().unwrap(), "outside", "after {polls} polls");
                assert_eq!(drain(&inbox, once(&log)).await.turns_failed, 0);
                applied += 2;
                assert_eq!(effects(&db.pool).await.len(), applied, "after {polls} polls");
                if completed {
                    break;
                }
            }
        }
    }
}

#[tokio::test]
async fn sqlite_busy_spends_no_attempts() {
    // Another writer blocks BEGIN, and a reader blocks COMMIT.
    for blocker in ["BEGIN IMMEDIATE", "BEGIN; SELECT * FROM effects"] {
        let db = support::sqlite().await;
        setup(&db.pool).await;
        let options =
            db.url.parse::<SqliteConnectOptions>().unwrap().busy_timeout(Duration::from_millis(20));
        let inbox = Inbox::new(Pool::<Sqlite>::connect_with(options).await.unwrap());
        let log = log_of([plain("a"), plain("b")]).await;
        let (builder, mut outages) = with_outages(once(&log));
        let mut deliveries = inbox.build(builder).await.unwrap().stream();
        let first = deliveries.next().await.unwrap().unwrap();
        let mut other = db.pool.acquire().await.unwrap();
        Sqlite::sql(&mut other, blocker).await.unwrap();
        first.apply(insert).await.unwrap();
        assert!(outages.try_recv().unwrap().contains("locked"), "{blocker}");
        Sqlite::sql(&mut other, "ROLLBACK").await.unwrap();
        while let Some(delivery) = deliveries.next().await {
            delivery.unwrap().apply(insert).await.unwrap();
        }
        assert_eq!(effects(&db.pool).await, ["a", "b"], "{blocker}");
    }
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn postgres_applies_once_when_a_commit_or_its_response_is_lost() {
    for batch in [1, 100] {
        let db = support::postgres().await;
        setup(&db.pool).await;
        let (options, proxy) = proxy::start(&db.url).await;
        proxy.lock().unwrap().commits.extend([Lose::Request, Lose::Request, Lose::Response]);
        let inbox = Inbox::new(Pool::<Postgres>::connect_with(options).await.unwrap());
        let log = log_of([plain("a"), plain("b")]).await;
        assert_eq!(drain(&inbox, once(&log).batch(batch, Duration::ZERO)).await.turns_failed, 3);
        assert_eq!(effects(&db.pool).await, ["a", "b"]);
        assert_eq!(inbox.duplicates(), u64::from(batch.min(2)));
    }
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn postgres_needs_one_extra_round_trip() {
    let db = support::postgres().await;
    setup(&db.pool).await;
    let (options, proxy) = proxy::start(&db.url).await;
    let pool =
        PoolOptions::<Postgres>::new().max_connections(1).connect_with(options).await.unwrap();
    let log = log_of(["a"; 3].map(plain)).await;
    let mut deliveries = Inbox::new(pool.clone()).build(once(&log)).await.unwrap().stream();
    let round_trips = async || {
        // Holding the connection shows that its release is complete.
        let connection = pool.acquire().await.unwrap();
        let count = std::mem::take(&mut proxy.lock().unwrap().round_trips);
        drop(connection);
        count
    };
    // The first turn prepares the statement.
    deliveries.next().await.unwrap().unwrap().apply(insert).await.unwrap();
    let delivery = deliveries.next().await.unwrap().unwrap();
    round_trips().await;
    let mut tx = pool.begin().await.unwrap();
    insert(&mut tx, (*delivery).clone()).await.unwrap();
    tx.commit().await.unwrap();
    let without = round_trips().await;
    delivery.apply(insert).await.unwrap();
    assert_eq!(round_trips().await, without + 1);
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn postgres_repeats_a_deadlock_without_an_attempt() {
    let db = support::postgres().await;
    let inbox = setup(&db.pool).await;
    execute(&db.pool, "CREATE TABLE rows AS SELECT generate_series(0, 1) AS n").await;
    let log = log_of([Record::new("k1", "a"), Record::new("k2", "b")]).await;
    let state = Arc::new((AtomicUsize::new(0), tokio::sync::Barrier::new(2)));
    let shared = Arc::clone(&state);
    let summary = inbox.run(once(&log), move |tx, turn| {
        let state = Arc::clone(&shared);
        Box::pin(async move {
            let call = state.0.fetch_add(1, Ordering::SeqCst);
            if call < 2 {
                Postgres::sql(tx, &format!("SELECT FROM rows WHERE n = {call} FOR UPDATE")).await?;
                state.1.wait().await;
                Postgres::sql(tx, "SELECT FROM rows FOR UPDATE").await?;
            }
            insert(tx, turn).await
        })
    });
    assert_eq!(summary.await.unwrap().turns_failed, 0);
    assert_eq!((effects(&db.pool).await.len(), state.0.load(Ordering::SeqCst)), (2, 3));
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn postgres_blames_the_record_for_a_deferred_constraint() {
    let db = support::postgres().await;
    let inbox = setup(&db.pool).await;
    execute(&db.pool, "ALTER TABLE effects ADD UNIQUE (payload) INITIALLY DEFERRED").await;
    let log = log_of([plain("a"), plain("a"), plain("b")]).await;
    let error = inbox.run(batches(once(&log)), insert).await.unwrap_err();
    assert_eq!((error.kind(), error.offset().unwrap().get()), (ErrorKind::Exhausted, 1));
    assert_eq!(effects(&db.pool).await, ["a"]);
}

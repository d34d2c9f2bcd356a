//! Failovers, silent connections, cancelled queries and a pool that several subscriptions share.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::{join_all, try_join_all};
use procession_core::{Policy, Record, Retry};
use procession_sql::Inbox;
use sqlx::pool::PoolOptions;
use sqlx::{Pool, Postgres, Sqlite};
use tokio::sync::{Semaphore, mpsc};

use super::fixtures::*;
use crate::{proxy, support};

fn keys(count: usize) -> impl Iterator<Item = Record> {
    (0..count).map(|n| Record::new(format!("k{n}"), "a"))
}

/// Opens all connections of the pool, and waits until they are idle.
async fn fill(pool: &Pool<Postgres>) {
    let size = pool.options().get_max_connections() as usize;
    drop(try_join_all((0..size).map(|_| pool.acquire())).await.unwrap());
    while pool.num_idle() < size {
        tokio::task::yield_now().await;
    }
}

/// Waits until `count` sessions run `pg_sleep`.
async fn sleepers(pool: &Pool<Postgres>, count: usize) {
    let sql = "SELECT '' FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'PgSleep'";
    while Postgres::column(pool, sql).await.len() != count {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn postgres_replaces_sessions_that_a_failover_left_read_only() {
    for before_claim in [true, false] {
        let db = support::postgres().await;
        setup(&db.pool).await;
        let (pool, log) =
            (Pool::<Postgres>::connect_lazy(&db.url).unwrap(), log_of(keys(20)).await);
        let fail_over = async || {
            let mut all = try_join_all((0..10).map(|_| pool.acquire())).await.unwrap();
            for session in &mut all {
                Postgres::sql(session, "SET default_transaction_read_only = on").await.unwrap();
            }
        };
        let mut deliveries = Inbox::new(pool.clone()).build(once(&log)).await.unwrap().stream();
        if before_claim {
            fail_over().await;
        }
        in_time(async {
            let first = deliveries.next().await.unwrap().unwrap();
            if !before_claim {
                fail_over().await;
            }
            first.apply(insert).await.unwrap();
            while let Some(delivery) = deliveries.next().await {
                delivery.unwrap().apply(insert).await.unwrap();
            }
        })
        .await;
        assert_eq!(effects(&db.pool).await.len(), 20);
    }
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn postgres_replaces_idle_connections_that_have_gone_silent() {
    let db = support::postgres().await;
    setup(&db.pool).await;
    let (options, proxy) = proxy::start(&db.url).await;
    let pool = Pool::<Postgres>::connect_with(options).await.unwrap();
    let log = log_of(keys(20)).await;
    let consumer = Inbox::new(pool.clone()).build(once(&log)).await.unwrap();
    fill(&pool).await;
    proxy.lock().unwrap().silence();
    assert_eq!(in_time(consumer.run(insert)).await.unwrap().turns_failed, 0);
    assert_eq!(effects(&db.pool).await.len(), 20);
}

/// The pool has one connection, and the server keeps the silent one's transaction open with its mark.
#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn postgres_continues_when_a_connection_goes_silent_in_any_statement() {
    let silence_after = async |text| {
        let db = support::postgres().await;
        setup(&db.pool).await;
        let (options, proxy) = proxy::start(&db.url).await;
        let pool = PoolOptions::<Postgres>::new().max_connections(1).connect_lazy_with(options);
        let log = log_of([event("first event", "a"), plain("b")]).await;
        proxy.lock().unwrap().silence_after = Some(text);
        let inbox = Inbox::new(pool).idle_timeout(Duration::from_secs(1));
        in_time(Box::pin(drain(&inbox, once(&log)))).await;
        assert_eq!(proxy.lock().unwrap().silence_after, None);
        assert_eq!(effects(&db.pool).await, ["a", "b"], "{text}");
    };
    let texts = ["inbox_raise", "BEGIN", "first event", "INTO effects", "COMMIT", "ROLLBACK"];
    join_all(texts.map(silence_after)).await;
}

#[tokio::test]
#[ignore = "needs scripts/postgres --pgbouncer"]
async fn postgres_ends_the_query_of_a_cancelled_turn_also_through_pgbouncer() {
    for is_direct in [true, false] {
        let db = support::postgres().await;
        setup(&db.pool).await;
        let url = if is_direct { db.url.clone() } else { support::through_pgbouncer(&db) };
        let pool = PoolOptions::<Postgres>::new().max_connections(1).connect_lazy(&url).unwrap();
        let (inbox, log) = (Inbox::new(pool), log_of([plain("a")]).await);
        let consumer = inbox.build(separate(&log)).await.unwrap();
        let running = tokio::spawn(consumer.run(|tx, _| {
            Box::pin(async move { Ok(Postgres::sql(tx, "SELECT pg_sleep(100)").await?) })
        }));
        sleepers(&db.pool, 1).await;
        running.abort();
        in_time(sleepers(&db.pool, 0)).await;
        assert_eq!(drain(&inbox, once(&log)).await.turns_failed, 0);
        assert_eq!(effects(&db.pool).await, ["a"]);
    }
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn postgres_blames_the_record_whose_handler_gives_up_on_its_query() {
    let db = support::postgres().await;
    let (inbox, log) = (setup(&db.pool).await, log_of([plain("slow"), plain("a")]).await);
    let pool = db.pool.clone();
    let summary = inbox.run(once(&log).on_exhausted(Policy::Skip), move |tx, turn| {
        let pool = pool.clone();
        Box::pin(async move {
            if turn.payload() == b"a" {
                return insert(tx, turn).await;
            }
            tokio::select! {
                result = Postgres::sql(tx, "SELECT pg_sleep(100)") => Ok(result?),
                () = sleepers(&pool, 1) => Err("too slow".into()),
            }
        })
    });
    assert_eq!(in_time(summary).await.unwrap().turns_failed, 1);
    in_time(sleepers(&db.pool, 0)).await;
    assert_eq!(effects(&db.pool).await, ["a"]);
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn postgres_takes_neither_a_slow_query_nor_a_slow_handler_for_an_outage() {
    let db = support::postgres().await;
    let inbox = setup(&db.pool).await.idle_timeout(Duration::from_millis(500));
    let log = log_of([plain("query"), plain("call")]).await;
    let (called, mut calls) = mpsc::unbounded_channel();
    let summary = inbox.run(once(&log), move |tx, turn| {
        called.send(turn.offset().get()).unwrap();
        Box::pin(async move {
            // One message, so that the transaction is not idle in between.
            if turn.payload() == b"query" {
                let sql = "SELECT pg_sleep(1.2); INSERT INTO effects (payload) VALUES ('query')";
                return Ok(Postgres::sql(tx, sql).await?);
            }
            tokio::time::sleep(Duration::from_millis(1200)).await;
            insert(tx, turn).await
        })
    });
    assert_eq!(in_time(summary).await.unwrap().turns_failed, 0);
    assert_eq!(effects(&db.pool).await, ["query", "call"]);
    assert_eq!([calls.recv().await, calls.recv().await], [Some(0), Some(1)]);
}

#[tokio::test]
async fn sqlite_interrupts_the_query_of_a_cancelled_turn() {
    let db = support::sqlite().await;
    let (inbox, log) = (setup(&db.pool).await, log_of([plain("a")]).await);
    let endless = "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i FROM n)
                   INSERT INTO effects (payload) SELECT max(i) FROM n";
    let builder = once(&log).turn_timeout(Duration::from_millis(200));
    let cancelled = inbox
        .run(builder, move |tx, _| Box::pin(async move { Ok(Sqlite::sql(tx, endless).await?) }));
    cancelled.await.unwrap_err();
    in_time(drain(&inbox, once(&log))).await;
    assert_eq!(effects(&db.pool).await, ["a"]);
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn postgres_subscriptions_on_one_pool_leave_a_connection_free() {
    // With more subscriptions than connections, too.
    for (size, subscriptions) in [(10, 3), (3, 4)] {
        let db = support::postgres().await;
        setup(&db.pool).await;
        let pool = PoolOptions::<Postgres>::new().max_connections(size);
        let (pool, log) = (pool.connect_lazy(&db.url).unwrap(), log_of(keys(12)).await);
        let (gate, (started, mut starts)) =
            (Arc::new(Semaphore::new(0)), mpsc::unbounded_channel());
        let (mut consumers, mut runs) = (Vec::new(), Vec::new());
        for n in 0..subscriptions {
            let builder = log.subscribe(format!("s{n}")).until_end();
            consumers.push(Inbox::new(pool.clone()).build(builder).await.unwrap());
        }
        for consumer in consumers {
            let (gate, started) = (Arc::clone(&gate), started.clone());
            runs.push(tokio::spawn(consumer.run(move |tx, turn| {
                let gate = Arc::clone(&gate);
                started.send(()).unwrap();
                Box::pin(async move {
                    drop(gate.acquire().await?);
                    insert(tx, turn).await
                })
            })));
        }
        for _ in 1..size {
            in_time(starts.recv()).await;
        }
        // A turn that was queued for the last connection would get it before the second call.
        for _ in 0..2 {
            execute(&pool, "SELECT 1").await;
        }
        assert!(starts.try_recv().is_err());
        gate.add_permits(100);
        for run in runs {
            assert_eq!(run.await.unwrap().unwrap().turns_failed, 0);
        }
        assert_eq!(effects(&db.pool).await.len(), 12 * subscriptions);
    }
}

#[tokio::test]
async fn sqlite_the_wait_for_another_subscription_does_not_count_towards_the_turn_timeout() {
    const TIMEOUT: Duration = Duration::from_millis(400);
    let db = support::sqlite().await;
    let (inbox, log) = (setup(&db.pool).await, log_of([]).await);
    let (assigned, mut claims) = mpsc::unbounded_channel();
    let builder = log.subscribe("timed").retry(Retry::never()).turn_timeout(TIMEOUT);
    let builder = builder.on_assigned(move |_| assigned.send(()).unwrap());
    let consumer = inbox.build(builder).await.unwrap();
    let handle = consumer.handle();
    let timed = tokio::spawn(consumer.run(|_, _| Box::pin(std::future::pending())));
    in_time(claims.recv()).await;

    let (pause, other) = (Pause::default(), log_of([plain("a")]).await);
    let (holder, paused) = (inbox.build(once(&other)).await.unwrap(), pause.clone());
    let holder = tokio::spawn(holder.run(move |tx, turn| paused.insert(tx, turn)));
    in_time(pause.reached.notified()).await;
    send(&log, [plain("b")]).await;
    tokio::time::sleep(3 * TIMEOUT).await;
    assert_eq!(handle.counts().turns_failed, 0);

    // The timeout continues once the turn has the connection.
    pause.resume.notify_one();
    in_time(holder).await.unwrap().unwrap();
    in_time(timed).await.unwrap().unwrap_err();
    assert_eq!(handle.counts().turns_timed_out, 1);
}

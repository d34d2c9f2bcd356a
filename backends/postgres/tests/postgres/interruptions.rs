//! A running consumer beside long transactions, conflicts, lost replies, a restart and a failover.

use std::time::Duration;

use procession_core::{ErrorKind, Log, Position, Record};
use procession_postgres::PostgresLog;
use sqlx::PgPool;

use crate::support::{
    Proxy, Seen, Server, commit, database, eventually, execute, number, numbered, payloads,
};

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn a_long_transaction_delays_no_other_key_and_outlasts_housekeeping_and_a_resize() {
    let db = database().await;
    let (log, seen) = (PostgresLog::open(&db.pool, "orders").await.unwrap(), Seen::default());
    seen.consume(&log);
    let mut long = db.pool.begin_with("BEGIN ISOLATION LEVEL REPEATABLE READ").await.unwrap();
    for round in 0..4 {
        log.send_in(&mut long, Record::new("long", (400 + round).to_string())).await.unwrap();
        commit(&db.pool, &log, numbered(round * 100..round * 100 + 100)).await;
        seen.expect(0..round * 100 + 100).await;
        execute(&db.pool, "UPDATE procession_log_sweeps SET time_ms = 0").await;
        execute(
            &db.pool,
            "SELECT procession_log_maintain(id) FROM procession_logs WHERE name = 'orders'",
        )
        .await;
        log.resize(round + 1).await.unwrap();
    }
    long.commit().await.unwrap();
    seen.expect(0..404).await;
    let mut own = payloads(&log).await;
    own.retain(|it| it.parse::<u32>().unwrap() >= 400);
    assert_eq!(own, ["400", "401", "402", "403"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn serializable_senders_of_the_same_keys_get_only_retryable_errors() {
    let db = database().await;
    let (log, seen) = (PostgresLog::open(&db.pool, "orders").await.unwrap(), Seen::default());
    seen.consume(&log);
    let attempt = async || {
        let mut transaction =
            db.pool.begin_with("BEGIN ISOLATION LEVEL SERIALIZABLE").await.unwrap();
        log.send_all_in(&mut transaction, numbered(0..20)).await?;
        transaction.commit().await.unwrap();
        Ok::<_, procession_core::Error>(())
    };
    let send = async || {
        for _ in 0..10 {
            while let Err(error) = attempt().await {
                assert!(error.is_retryable(), "{error:?}");
            }
        }
    };
    tokio::join!(send(), send(), send());
    seen.expect(0..20).await;
    assert_eq!(payloads(&log).await.len(), 600);
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn a_consumer_continues_when_the_replies_to_its_statements_are_lost() {
    let db = database().await;
    // At this level, each of the log's statements has a `COMMIT` of its own.
    let name = db.url.rsplit_once('/').unwrap().1;
    let strict = format!("ALTER DATABASE {name} SET default_transaction_isolation = serializable");
    execute(&db.pool, &strict).await;
    let (proxy, seen) = (Proxy::start(&db.url).await, Seen::default());
    let log = PostgresLog::open(&db.pool, "orders").await.unwrap();
    let pool = PgPool::connect(&proxy.url).await.unwrap();
    let consumer = seen.consume(&PostgresLog::open(&pool, "orders").await.unwrap());
    let mut sent = 0;
    for _ in 0..40 {
        proxy.lose_reply_to(b"COMMIT");
        commit(&db.pool, &log, numbered(sent..sent + 10)).await;
        sent += 10;
        eventually("a reply is lost", async || proxy.has_lost_reply()).await;
    }
    seen.expect(0..sent).await;
    eventually("all is committed", async || log.lag("billing").await.unwrap() == [0; 8]).await;
    assert!(!consumer.is_finished(), "{:?}", consumer.await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn a_clean_restart_fails_no_append_and_ends_an_open_transaction_without_its_record() {
    let server = Server::start();
    let pool = PgPool::connect(&server.url).await.unwrap();
    let (log, seen) = (PostgresLog::open(&pool, "orders").await.unwrap(), Seen::default());
    let consumer = seen.consume(&log);
    commit(&pool, &log, numbered(0..100)).await;
    let mut open = pool.begin().await.unwrap();
    log.send_in(&mut open, Record::new("uncommitted", "9999")).await.unwrap();
    let restart = tokio::task::spawn_blocking(move || {
        server.restart();
        server
    });
    let mut next = 100;
    while !restart.is_finished() {
        log.producer().send(numbered(next..next + 1).remove(0)).await.unwrap();
        next += 1;
    }
    let _server = restart.await.unwrap();
    open.commit().await.unwrap_err();
    commit(&pool, &log, numbered(next..next + 100)).await;
    seen.expect(0..next + 100).await;
    assert_eq!(payloads(&log).await.len() as u32, next + 100);
    assert_eq!(number(&pool, "SELECT max(epoch) FROM procession_log_progress").await, 1);
    assert!(!consumer.is_finished(), "{:?}", consumer.await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn a_resize_that_is_repeated_after_a_failover_has_lost_it_keeps_the_order() {
    let server = Server::start();
    let proxy = Proxy::start(&server.url).await;
    let pool = PgPool::connect(&proxy.url).await.unwrap();
    let log = PostgresLog::open(&pool, "orders")
        .partitions(2)
        .lease(Duration::from_secs(2))
        .await
        .unwrap();
    let url = server.replicate();
    let replica = PgPool::connect(&url).await.unwrap();
    execute(&replica, "ALTER SYSTEM SET primary_conninfo = ''").await;
    execute(&replica, "SELECT pg_reload_conf()").await;
    let receivers = "SELECT count(*) FROM pg_stat_wal_receiver";
    eventually("replication stops", async || number(&replica, receivers).await == 0).await;
    let seen = Seen::default();
    let consumer = seen.consume(&log);
    log.resize(5).await.unwrap();
    commit(&pool, &log, numbered(0..100)).await;
    seen.expect(0..100).await;

    // An operator resizes again before the consumer's process reaches the new primary.
    server.fail_over();
    let operator = PostgresLog::open(&replica, "orders").await.unwrap();
    commit(&replica, &operator, numbered(100..200)).await;
    operator.ends(Position::End).await.unwrap();
    operator.resize(3).await.unwrap();
    commit(&replica, &operator, numbered(200..300)).await;
    proxy.point_at(&url);
    log.ends(Position::End).await.unwrap();
    assert_eq!(log.resizes().await.unwrap(), operator.resizes().await.unwrap());

    // It stops if it reads a lost partition before it loses its claims.
    let restart = async {
        assert_eq!(consumer.await.unwrap().unwrap_err().kind(), ErrorKind::NotFound);
        seen.consume(&log).await
    };
    tokio::select! {
        () = seen.expect(0..300) => {}
        result = restart => panic!("{result:?}"),
    }
}

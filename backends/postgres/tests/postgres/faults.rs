//! Lost replies, crashes, failovers, restores and poolers.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use procession_core::{
    Budget, Commit, Committed, Epoch, ErrorKind, Key, Log, Offset, OffsetStore, Partition,
    Position, Record, Want,
};
use procession_postgres::PostgresLog;
use sqlx::PgPool;
use sqlx::postgres::PgPoolOptions;

use crate::support::{
    Proxy, Seen, Server, commit, database, eventually, execute, number, numbered, payloads,
    send_numbered,
};

async fn send(log: &PostgresLog, numbers: std::ops::Range<u32>) {
    let producer = log.producer();
    let sends = numbered(numbers).into_iter().map(|record| producer.send(record));
    futures::future::try_join_all(sends).await.unwrap();
}

/// Sends in both ways from two handles, with a resize, and consumes.
async fn round_trip(url: &str) {
    let pool = PgPool::connect(url).await.unwrap();
    let open = async || PostgresLog::open(&pool, "orders").await.unwrap();
    let ((log, other), seen) = (tokio::join!(open(), open()), Seen::default());
    seen.consume(&log);
    for round in 0..10 {
        commit(&pool, &log, numbered(round * 40..round * 40 + 20)).await;
        send(&other, round * 40 + 20..round * 40 + 40).await;
    }
    other.resize(3).await.unwrap();
    send(&log, 400..500).await;
    seen.expect(0..500).await;
    eventually("all is committed", async || log.lag("billing").await.unwrap() == [0; 8]).await;
}

#[tokio::test]
#[ignore = "needs scripts/postgres --pgbouncer"]
async fn it_works_through_pgbouncer() {
    let db = database().await;
    let bouncer =
        std::env::var("PROCESSION_PGBOUNCER").expect("run `scripts/postgres run --pgbouncer`");
    let name = db.url.rsplit_once('/').unwrap().1;
    round_trip(&format!("{}/{name}", bouncer.rsplit_once('/').unwrap().0)).await;
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn it_works_with_a_serializable_default() {
    let db = database().await;
    let name = db.url.rsplit_once('/').unwrap().1;
    let sql = format!("ALTER DATABASE {name} SET default_transaction_isolation = serializable");
    execute(&db.pool, &sql).await;
    round_trip(&db.url).await;
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn an_append_whose_reply_is_lost_is_stored_once() {
    let db = database().await;
    let proxy = Proxy::start(&db.url).await;
    let log = PostgresLog::connect(&format!("{}?log=orders", proxy.url)).await.unwrap();
    proxy.lose_reply_to(b"its reply is lost");
    for (offset, payload) in (0..).zip(["its reply is lost", "next"]) {
        let receipt = log.producer().send(Record::new("a", payload)).await.unwrap();
        assert_eq!(receipt.offset, Offset::new(offset));
    }
    assert!(proxy.has_lost_reply());
    assert_eq!(payloads(&log).await, ["its reply is lost", "next"]);
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn a_transaction_whose_commit_reply_is_lost_has_its_record() {
    let db = database().await;
    let proxy = Proxy::start(&db.url).await;
    let pool = PgPool::connect(&proxy.url).await.unwrap();
    let log = PostgresLog::open(&pool, "orders").await.unwrap();
    let mut transaction = pool.begin().await.unwrap();
    log.send_in(&mut transaction, Record::new("a", "paid")).await.unwrap();
    proxy.lose_reply_to(b"COMMIT");
    transaction.commit().await.unwrap_err();
    assert_eq!(payloads(&log).await, ["paid"]);
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn an_exhausted_pool_delays_and_a_closed_one_stops() {
    let db = database().await;
    let options = PgPoolOptions::new().max_connections(1).acquire_timeout(Duration::from_secs(1));
    let pool = options.connect(&db.url).await.unwrap();
    let (log, seen) = (PostgresLog::open(&pool, "orders").await.unwrap(), Seen::default());
    let taken = pool.acquire().await.unwrap();
    let consumer = seen.consume(&log);
    let exhaust = async {
        for _ in 0..2 {
            assert!(matches!(pool.acquire().await, Err(sqlx::Error::PoolTimedOut)));
        }
        drop(taken);
    };
    tokio::join!(exhaust, send(&log, 0..100));
    seen.expect(0..100).await;
    pool.close().await;
    assert_eq!(consumer.await.unwrap().unwrap_err().kind(), ErrorKind::Closed);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn a_consumer_and_a_producer_continue_after_a_crash_of_the_server() {
    let server = Server::start();
    let pool = PgPool::connect(&server.url).await.unwrap();
    let (log, seen) = (PostgresLog::open(&pool, "orders").await.unwrap(), Seen::default());
    seen.consume(&log);
    commit(&pool, &log, numbered(0..100)).await;
    let mut open = pool.begin().await.unwrap();
    log.send_in(&mut open, Record::new("uncommitted", "9999")).await.unwrap();
    let crash = tokio::task::spawn_blocking(move || {
        server.crash();
        server
    });
    let mut next = 100;
    while !crash.is_finished() {
        send(&log, next..next + 10).await;
        next += 10;
    }
    let _server = crash.await.unwrap();
    commit(&pool, &log, numbered(next..next + 100)).await;
    seen.expect(0..next + 100).await;
    assert_eq!(payloads(&log).await.len() as u32, next + 100);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn a_consumer_that_is_ahead_of_a_promoted_replica_misses_no_new_record() {
    let server = Server::start();
    let proxy = Proxy::start(&server.url).await;
    let pool = PgPool::connect(&proxy.url).await.unwrap();
    let (log, seen) = (PostgresLog::open(&pool, "orders").await.unwrap(), Seen::default());
    let url = server.replicate();
    let replica = PgPool::connect(&url).await.unwrap();
    let consumer = seen.consume(&log);
    commit(&pool, &log, numbered(0..100)).await;
    let finished = "SELECT coalesce(sum(next), 0)::BIGINT FROM procession_log_progress";
    eventually("it is replicated", async || number(&replica, finished).await == 100).await;
    execute(&replica, "ALTER SYSTEM SET primary_conninfo = ''").await;
    execute(&replica, "SELECT pg_reload_conf()").await;
    let receivers = "SELECT count(*) FROM pg_stat_wal_receiver";
    eventually("replication stops", async || number(&replica, receivers).await == 0).await;
    send(&log, 100..200).await;
    seen.expect(0..200).await;

    proxy.point_at(&url);
    server.fail_over();
    send(&log, 200..250).await;
    commit(&pool, &log, numbered(250..300)).await;
    seen.expect(0..300).await;
    assert_eq!(payloads(&log).await.len(), 200);
    let is_done = async || consumer.is_finished() || log.lag("billing").await.unwrap() == [0; 8];
    eventually("all is committed", is_done).await;
    assert!(!consumer.is_finished(), "{:?}", consumer.await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn a_read_can_be_retried_if_its_statements_reach_both_servers_of_a_failover() {
    let server = Server::start();
    let proxy = Arc::new(Proxy::start(&server.url).await);
    // The servers for the pool's next statements, each of which gets a new connection.
    let next = Arc::new(Mutex::new(Vec::<String>::new()));
    let hook = (Arc::clone(&proxy), Arc::clone(&next));
    let options = PgPoolOptions::new().max_connections(1).before_acquire(move |_, _| {
        let is_moved = hook.1.lock().unwrap().pop().map(|url| hook.0.point_at(&url)).is_some();
        Box::pin(async move { Ok(!is_moved) })
    });
    let pool = options.connect(&proxy.url).await.unwrap();
    let log = PostgresLog::open(&pool, "orders").partitions(1).await.unwrap();
    let url = server.replicate();
    let promoted = PgPool::connect(&url).await.unwrap();
    execute(&promoted, "SELECT pg_promote()").await;
    send(&log, 0..10).await;
    let read = async |from| {
        let (partition, max) = (Partition::new(0), Budget::MAX);
        log.read(&[Want { partition, from, max }], max).await
    };
    let end = read(Offset::ZERO).await.unwrap()[0].next;
    // The connection that waits for records stays with the old primary.
    let waiting = "SELECT count(*) FROM pg_stat_activity WHERE query LIKE 'SELECT * FROM %procession_log_changed%'";
    eventually("it has connected", async || number(&pool, waiting).await == 1).await;

    *next.lock().unwrap() = vec![url.clone(), server.url.clone(), url.clone()];
    // It succeeds if housekeeping has reached the promoted server first.
    if let Err(error) = read(end).await {
        assert!(error.is_retryable(), "{error}");
    }
    // While both run, each moves its ends whenever the handle has seen a newer tick of the other.
    next.lock().unwrap().clear();
    proxy.point_at(&url);
    server.run("pg_ctl -D data -m immediate -w stop");
    commit(&promoted, &log, numbered(10..15)).await;
    log.ends(Position::End).await.unwrap();
    let chunk = read(end).await.unwrap().remove(0);
    assert_eq!(chunk.records.len(), 5);
    let beyond = read(Offset::new(chunk.next.get() + 1)).await;
    assert_eq!(beyond.unwrap_err().kind(), ErrorKind::NotYetWritten);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn a_consumer_that_is_ahead_of_a_restored_copy_misses_no_new_record() {
    let server = Server::start();
    let proxy = Proxy::start(&server.url).await;
    let pool = PgPool::connect(&proxy.url).await.unwrap();
    let options = PostgresLog::open(&pool, "orders").lease(Duration::from_secs(2));
    let (log, seen) = (options.await.unwrap(), Seen::default());
    let consumer = seen.consume(&log);
    send(&log, 0..100).await;
    seen.expect(0..100).await;
    let url = server.copy();
    for round in 5..10 {
        send(&log, round * 20..round * 20 + 20).await;
    }
    seen.expect(0..200).await;

    proxy.point_at(&url);
    server.crash();
    let copy = PgPool::connect(&url).await.unwrap();
    let restores = "SELECT count(*) FROM procession_log_restores";
    eventually("the restore is noticed", async || number(&copy, restores).await == 1).await;
    commit(&copy, &log, numbered(200..300)).await;
    seen.expect(0..300).await;
    assert_eq!(payloads(&log).await.len(), 200);
    assert!(!consumer.is_finished(), "{:?}", consumer.await);
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn a_dump_restored_into_a_new_cluster_has_each_record_once_and_fences_old_claims() {
    let db = database().await;
    let log = PostgresLog::open(&db.pool, "orders").await.unwrap();
    commit(&db.pool, &log, numbered(0..100)).await;
    log.ends(Position::End).await.unwrap();
    let key =
        &Key { subscription: "old".into(), log: log.info().uuid, partition: Partition::new(0) };
    let claim = log.store().claim(key, Epoch::FIRST, Some(Offset::ZERO)).await;
    let (epoch, progress) = &claim.unwrap().unwrap();
    drop(log);
    execute(&db.pool, &send_numbered(100..200)).await;

    let server = Server::start();
    server.restore(&db.url);
    let pool = PgPool::connect(&server.url).await.unwrap();
    execute(&pool, &send_numbered(200..300)).await;
    let (log, seen) = (PostgresLog::open(&pool, "orders").await.unwrap(), Seen::default());
    seen.consume(&log);
    seen.expect(0..300).await;
    assert_eq!(payloads(&log).await.len(), 300);
    let committed = log.store().commit(&[Commit { key, epoch: *epoch, progress }]).await.unwrap();
    assert!(matches!(committed[..], [Committed::Fenced(_)]), "{committed:?}");
}

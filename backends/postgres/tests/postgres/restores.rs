//! The database goes back to a backup, which lacks a resize, a subscription and a log.

use std::collections::HashSet;
use std::ops::Range;
use std::time::Duration;

use procession_core::{Epoch, Key, Log, Offset, OffsetStore, Partition, Position};
use procession_postgres::{PostgresLog, migrations};
use sqlx::PgPool;

use crate::support::{
    Proxy, Seen, Server, create_released, database, eventually, execute, guide, numbered, read_all,
    send_numbered,
};

const MARK: &str = "INSERT INTO procession_log_restores DEFAULT VALUES";
const BASE_BACKUP: &str =
    "pg_basebackup -d $DATABASE -D backup --no-sync -c fast; cp data/postmaster.opts backup";
const REPLACE_DATA: &str = "pg_ctl -D data -m immediate stop; mv data lost; mv backup data";
/// Unlike `start`, it uses the options of the last run.
const START: &str = "pg_ctl -D data -l postgres.log restart";

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn nothing_is_reused_after_pg_restore() {
    let [back_up, restore, _] = guide("Restore PostgreSQL");
    reuses_nothing(&back_up, &restore).await;
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn nothing_is_reused_after_a_restore_of_only_the_data() {
    let restore = r#"psql -At $DATABASE -c "SELECT 'DELETE FROM ' || tablename || ';' FROM pg_tables WHERE schemaname = 'public'" |
        psql -1 -v ON_ERROR_STOP=1 -f - $DATABASE
        pg_restore --data-only --single-transaction --dbname=$DATABASE backup"#;
    reuses_nothing("pg_dump -Fc -f backup $DATABASE", restore).await;
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn nothing_is_reused_in_another_database_of_the_cluster() {
    let psql = "psql -v ON_ERROR_STOP=1 ${DATABASE%/*}";
    let template = format!("{psql}/template1 -c 'CREATE DATABASE copy TEMPLATE postgres'");
    let dump =
        format!("{psql}/template1 -c 'CREATE DATABASE copy'; pg_dump $DATABASE | {psql}/copy");
    let rename = format!(
        "{psql}/template1 -c 'DROP DATABASE postgres (FORCE)' -c 'ALTER DATABASE copy RENAME TO postgres'"
    );
    reuses_nothing(&template, &rename).await;
    reuses_nothing(&dump, &rename).await;
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn nothing_is_reused_in_a_marked_copy_of_the_data_directory() {
    let [_, _, mark] = guide("Restore PostgreSQL");
    reuses_nothing(BASE_BACKUP, &format!("{REPLACE_DATA}; {START}; {mark}")).await;
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn nothing_is_reused_after_point_in_time_recovery() {
    let back_up =
        format!(r#"{BASE_BACKUP}; psql $DATABASE -c "SELECT pg_create_restore_point('good')""#);
    let restore = format!(
        r#"{REPLACE_DATA}; touch data/recovery.signal
        echo "restore_command = 'cp ../lost/pg_wal/%f %p'
            recovery_target_name = good
            recovery_target_action = promote" >>data/postgresql.conf
        {START}
        while [ "$(psql -At $DATABASE -c 'SELECT pg_is_in_recovery()')" = t ]; do sleep 0.1; done"#
    );
    reuses_nothing(&back_up, &restore).await;
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn barriers_do_not_wait_for_the_gap_that_a_restore_leaves() {
    let (server, [back_up, restore, _]) = (Server::start(), guide("Restore PostgreSQL"));
    let pool = PgPool::connect(&server.url).await.unwrap();
    let (log, seen) = (open(&pool, "orders").await, Seen::default());
    send(&log, 0..100).await;
    let handler = |_| async { Ok::<_, std::io::Error>(()) };
    log.subscribe("billing").until_end().run(handler).await.unwrap();
    pool.close().await;
    server.run(&format!("{back_up}{restore}"));

    let log = open(&PgPool::connect(&server.url).await.unwrap(), "orders").await;
    // The partitions that the first resize adds have only a gap before the second.
    log.resize(4).await.unwrap();
    log.resize(8).await.unwrap();
    send(&log, 100..200).await;
    seen.consume(&log);
    seen.expect(100..200).await;
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn a_resize_that_a_release_stored_after_a_restore_ends_at_its_last_records() {
    for version in [3, 9] {
        let pool = released(version).await;
        execute(&pool, &send_numbered(0..100)).await;
        execute(&pool, "SELECT procession_log_tick(id) FROM procession_logs").await;
        execute(&pool, MARK).await;
        execute(&pool, "SELECT procession_log_resize(id, 8) FROM procession_logs").await;
        execute(&pool, &send_numbered(100..200)).await;
        execute(&pool, "SELECT procession_log_tick(id) FROM procession_logs").await;
        let resizes = open(&pool, "orders").await.resizes().await.unwrap();
        assert_eq!(resizes[0].ends, [60, 40].map(Offset::new), "version {version}");
    }
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn neither_the_upgrade_nor_vacuum_changes_offsets_or_epochs() {
    let pool = released(9).await;
    let before = origin(&pool).await;
    let log = open(&pool, "orders").await;
    execute(&pool, "VACUUM (FULL, FREEZE) procession_log_identity, procession_logs").await;
    assert_eq!(origin(&pool).await, before);
    log.resize(4).await.unwrap();
    assert_eq!(log.ends(Position::End).await.unwrap(), [Offset::ZERO; 4]);
    assert_eq!(claim(&log, 3).await, Epoch::FIRST);
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn a_snapshot_that_is_marked_twice_has_two_origins() {
    let pool = released(9).await;
    execute(&pool, "INSERT INTO procession_log_restores VALUES (now() - INTERVAL '1 hour')").await;
    let first = origin(&pool).await;
    open(&pool, "orders").await;
    assert_eq!(origin(&pool).await, first);

    // Data from before the upgrade also lacks the later versions.
    let back = "DELETE FROM procession_log_restores; DELETE FROM procession_log_migrations WHERE version >= 10";
    execute(&pool, &format!("{back}; {MARK}")).await;
    open(&pool, "orders").await;
    assert_ne!(origin(&pool).await, first);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn a_running_producer_does_not_route_by_a_lost_resize() {
    let server = Server::start();
    let proxy = Proxy::start(&server.url).await;
    let log = open(&PgPool::connect(&proxy.url).await.unwrap(), "orders").await;
    let (url, new) = fork(&server).await;
    log.resize(3).await.unwrap();
    new.resize(8).await.unwrap();
    proxy.point_at(&url);
    server.crash();
    send(&log, 0..20).await;
    send(&new, 20..40).await;
    let records = read_all(&new).await;
    let places: HashSet<_> = records.iter().map(|(partition, it)| (partition, it.key())).collect();
    assert_eq!((records.len(), places.len()), (40, 20), "each key has one partition");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn a_running_member_misses_nothing_when_its_partitions_are_lost() {
    let server = Server::start();
    let proxy = Proxy::start(&server.url).await;
    let log = open(&PgPool::connect(&proxy.url).await.unwrap(), "orders").await;
    let (url, new) = fork(&server).await;
    log.resize(8).await.unwrap();
    let seen = Seen::default();
    let consumer = seen.consume(&log);
    send(&log, 0..100).await;
    seen.expect(0..100).await;
    proxy.point_at(&url);
    server.crash();
    send(&new, 100..200).await;

    // It stops if it reads a lost partition before it has lost its claims.
    let is_done = async || new.lag("billing").await.is_ok_and(|it| it == [0; 2]);
    eventually("it stops or continues", async || consumer.is_finished() || is_done().await).await;
    if consumer.is_finished() {
        let error = consumer.await.unwrap().unwrap_err();
        assert!(error.to_string().contains("has undone a resize"), "{error}");
        seen.consume(&new);
    }
    seen.expect(0..200).await;
}

/// What the database has handed out since the backup.
struct Issued {
    starts: Vec<Offset>,
    ends: Vec<Offset>,
    epochs: [Epoch; 3],
}

async fn reuses_nothing(back_up: &str, restore: &str) {
    let server = Server::start();
    let pool = PgPool::connect(&server.url).await.unwrap();
    send(&open(&pool, "orders").await, 0..20).await;
    pool.close().await;
    server.run(back_up);
    let lost = resize_send_and_claim(&server.url).await;
    server.run(restore);
    let new = resize_send_and_claim(&server.url).await;
    for (start, lost) in new.starts.iter().zip(&lost.ends) {
        assert!(start >= lost, "offset {start} is used again");
    }
    for (epoch, lost) in new.epochs.iter().zip(&lost.epochs) {
        assert!(epoch > lost, "epoch {epoch} follows {lost}");
    }
    let (pool, seen) = (PgPool::connect(&server.url).await.unwrap(), Seen::default());
    seen.consume(&open(&pool, "orders").await);
    seen.expect(0..120).await;
}

async fn resize_send_and_claim(url: &str) -> Issued {
    let pool = PgPool::connect(url).await.unwrap();
    let (log, young) = (open(&pool, "orders").await, open(&pool, "young").await);
    log.resize(8).await.unwrap();
    let starts = log.ends(Position::End).await.unwrap();
    send(&log, 20..120).await;
    let ends = log.ends(Position::End).await.unwrap();
    let epochs = [claim(&log, 0).await, claim(&log, 7).await, claim(&young, 0).await];
    pool.close().await;
    Issued { starts, ends, epochs }
}

/// Promotes a standby beside the primary. Returns its URL and its log.
async fn fork(server: &Server) -> (String, PostgresLog) {
    let url = server.replicate();
    let pool = PgPool::connect(&url).await.unwrap();
    execute(&pool, "SELECT pg_promote()").await;
    (url, open(&pool, "orders").await)
}

/// A database with the migrations up to `version`, and a log.
async fn released(version: usize) -> PgPool {
    let pool = database().await.pool;
    create_released(&pool, "orders", 2).await;
    for migration in &migrations()[3..version] {
        execute(&pool, migration.sql).await;
    }
    pool
}

async fn open(pool: &PgPool, name: &str) -> PostgresLog {
    PostgresLog::open(pool, name).partitions(2).lease(Duration::from_secs(2)).await.unwrap()
}

async fn send(log: &PostgresLog, numbers: Range<u32>) {
    let producer = log.producer();
    let sends = numbered(numbers).into_iter().map(|record| producer.send(record));
    futures::future::try_join_all(sends).await.unwrap();
}

async fn claim(log: &PostgresLog, partition: u32) -> Epoch {
    let partition = Partition::new(partition);
    let key = Key { subscription: "audit".into(), log: log.info().uuid, partition };
    log.store().claim(&key, Epoch::FIRST, Some(Offset::ZERO)).await.unwrap().unwrap().0
}

async fn origin(pool: &PgPool) -> String {
    sqlx::query_scalar("SELECT procession_log_origin()").fetch_one(pool).await.unwrap()
}

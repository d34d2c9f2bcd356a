//! The migration to plain tables, beside clients of release 1160061. Those only call its SQL functions.

use std::cell::Cell;

use procession_core::{Log, Position};
use procession_postgres::{PostgresLog, migrate, migrations};
use sqlx::{AssertSqlSafe, PgPool};

use crate::support::{
    Seen, Server, commit, create_released, database, eventually, execute, guide, number, numbered,
    payloads, read_all, send_numbered,
};

const POLL: &str = "SELECT FROM procession_logs, procession_log_poll(id, 0)";
const WAITING: &str = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'";

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn calls_that_wait_for_the_migration_store_each_record_once() {
    let db = database().await;
    create_released(&db.pool, "orders", 1).await;
    for sql in [&send_numbered(0..20), POLL, &send_numbered(20..40)] {
        execute(&db.pool, sql).await;
    }
    let mut migration = db.pool.begin().await.unwrap();
    for step in &migrations()[3..] {
        sqlx::raw_sql(step.sql).execute(&mut *migration).await.unwrap();
    }
    let read = "SELECT FROM procession_logs, procession_log_read(id, '{0}', '{0}', '{9}', '{999}', 9, 999)";
    let calls = [&send_numbered(40..45), &append(45), POLL, read].map(str::to_owned);
    let release = async {
        eventually("all calls wait", async || number(&db.pool, WAITING).await == 4).await;
        migration.commit().await.unwrap();
    };
    tokio::join!(release, futures::future::join_all(calls.iter().map(|sql| call(&db.pool, sql))));
    expect_once(&db.pool, 46).await;
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn the_migration_runs_under_traffic_and_delays_no_send_while_a_backup_runs() {
    for table in ["staged", "members"] {
        migrate_while_reading(&format!("LOCK procession_log_{table} IN ACCESS SHARE MODE")).await;
    }
}

#[expect(clippy::future_not_send, reason = "its parts share cells on one thread")]
async fn migrate_while_reading(lock: &str) {
    let db = database().await;
    create_released(&db.pool, "orders", 1).await;
    let mut backup = db.pool.begin().await.unwrap();
    sqlx::raw_sql(AssertSqlSafe(lock)).execute(&mut *backup).await.unwrap();
    let (next, is_done) = (Cell::new(0), Cell::new(false));
    let send = async {
        while !is_done.get() {
            execute(&db.pool, &send_numbered(next.get()..next.get() + 6)).await;
            call(&db.pool, &append(next.get() + 6)).await;
            next.set(next.get() + 7);
        }
    };
    let poll = async {
        while !is_done.get() {
            call(&db.pool, POLL).await;
        }
    };
    let advance = async || {
        let queued =
            "SELECT count(*) FROM pg_locks WHERE relation = 'procession_log_staged'::regclass
            AND mode = 'AccessExclusiveLock'";
        let until = next.get() + 100;
        while next.get() < until {
            assert_eq!(number(&db.pool, queued).await, 0);
        }
    };
    let end_backup = async {
        let sleeps = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'PgSleep'";
        eventually("the migration waits", async || number(&db.pool, sleeps).await == 1).await;
        advance().await;
        backup.commit().await.unwrap();
    };
    let upgrade = async {
        PostgresLog::open(&db.pool, "orders").must_exist().await.unwrap();
        advance().await;
        is_done.set(true);
    };
    tokio::join!(send, poll, end_backup, upgrade);
    expect_once(&db.pool, next.get()).await;
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn sends_between_a_move_and_the_migration_are_not_taken_for_copied_rows() {
    let db = database().await;
    create_released(&db.pool, "orders", 1).await;
    let moved = "ALTER TABLE procession_log_staged ALTER id RESTART;
        UPDATE procession_log_ticks SET origin = 'elsewhere', below = below + 1000000;
        UPDATE procession_log_staged SET xid = xid + 1000000; UPDATE procession_log_slot SET slot = 1";
    for sql in
        [&send_numbered(0..200), POLL, &send_numbered(200..300), moved, &send_numbered(300..400)]
    {
        execute(&db.pool, sql).await;
    }
    expect_once(&db.pool, 400).await;
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn old_segments_are_searched_by_time_emptied_by_retention_and_dropped_by_the_command() {
    let (server, [drop_segments]) = (Server::start(), guide("Upgrade procession"));
    let pool = PgPool::connect(&server.url).await.unwrap();
    create_released(&pool, "orders", 1).await;
    execute(&pool, "UPDATE procession_logs SET segment_bytes = 65536").await;
    for from in [0, 1000, 2000] {
        execute(&pool, &send_numbered(from..from + 1000)).await;
        execute(&pool, POLL).await;
    }
    let log = PostgresLog::open(&pool, "orders").await.unwrap();
    commit(&pool, &log, numbered(3000..4000)).await;
    assert_eq!(server.run(&drop_segments), "0");
    let all = read_all(&log).await;
    assert!(all.iter().map(|(_, it)| it.offset.get()).eq(0..4000));
    for (_, stored) in all.iter().step_by(1000) {
        assert_eq!(log.ends(Position::Time(stored.log_time)).await.unwrap(), [stored.offset]);
    }

    let id = number(&pool, "UPDATE procession_logs SET retain_bytes = 150000 RETURNING id::BIGINT")
        .await;
    let is_emptied = async || {
        execute(&pool, &format!("SELECT procession_log_maintain({id})")).await;
        number(&pool, &format!("SELECT count(*) FROM procession_log_{id}_2")).await == 0
    };
    eventually("two segments are emptied", is_emptied).await;
    assert_eq!([server.run(&drop_segments), server.run(&drop_segments)], ["2", "0"]);
    assert!(read_all(&log).await.iter().map(|(_, it)| it.offset.get()).eq(2000..4000));
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn an_upgrade_by_another_role_keeps_the_owner_and_the_grants() {
    let db = database().await;
    let name = db.url.rsplit_once('/').unwrap().1;
    let roles = format!(
        "CREATE ROLE {name}_owner LOGIN; CREATE ROLE {name}_app LOGIN; GRANT CREATE ON SCHEMA public TO {name}_owner;
        ALTER DEFAULT PRIVILEGES FOR ROLE {name}_owner IN SCHEMA public GRANT EXECUTE ON FUNCTIONS TO {name}_app"
    );
    execute(&db.pool, &roles).await;
    let url = |role| db.url.replacen("postgres@", &format!("{name}_{role}@"), 1);
    create_released(&PgPool::connect(&url("owner")).await.unwrap(), "orders", 1).await;
    let app = PgPool::connect(&url("app")).await.unwrap();
    let error = PostgresLog::open(&app, "orders").await.unwrap_err();
    assert!(error.to_string().contains("as the owner of the tables"), "{error}");

    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/migrations/0004_plain_tables.sql");
    let psql = format!("{}/bin/psql", std::env::var("PROCESSION_POSTGRES_STATE").unwrap());
    let output =
        std::process::Command::new(psql).args(["-1", "-f", file, &db.url]).output().unwrap();
    let warning = String::from_utf8_lossy(&output.stderr);
    assert!(warning.contains(&format!("default privileges let {name}_app use")), "{warning}");
    migrate(&db.pool).await.unwrap();
    execute(&app, &send_numbered(0..10)).await;
    expect_once(&app, 10).await;
}

/// Appends one of the [`numbered`] records. It fails like a conflict if the log asks for another attempt.
fn append(n: u32) -> String {
    format!(
        "DO $$ BEGIN IF procession_log_append((SELECT id FROM procession_logs), md5('writer')::UUID, {n}, 1, '{{0}}',
            '{{NULL}}', '{{key-{}}}', ARRAY[''::BYTEA], '{{{n}}}') IS NULL THEN RAISE SQLSTATE '40001'; END IF; END $$",
        n % 20
    )
}

/// Repeats a call after the error that the release retries.
async fn call(pool: &PgPool, sql: &str) {
    while let Err(error) = sqlx::query(AssertSqlSafe(sql)).execute(pool).await {
        assert_eq!(error.as_database_error().unwrap().code().unwrap(), "40001", "{sql}: {error}");
    }
}

async fn expect_once(pool: &PgPool, count: u32) {
    let (log, seen) = (PostgresLog::open(pool, "orders").await.unwrap(), Seen::default());
    assert_eq!(payloads(&log).await.len() as u32, count);
    seen.consume(&log);
    seen.expect(0..count).await;
}

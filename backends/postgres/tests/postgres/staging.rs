//! Staged rows when sequences and transaction ids are not those of this server, and behind an old snapshot.

use procession_postgres::{PostgresLog, migrate};
use sqlx::{Connection, PgConnection, PgPool};

use crate::support::{TestDb, database, execute, number, payloads, send_numbered};

const TICK: &str = "SELECT (procession_log_tick(id, 100)).ends[1] FROM procession_logs";

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn every_way_to_send_follows_the_staged_rows_after_the_sequence_has_gone_back() {
    let (db, mut next) = (unopened_log().await, 1);
    execute(&db.pool, &send_numbered(0..1)).await;
    let sends = [
        "procession_send(name, 'a', 'N')",
        "procession_log_stage_one(uuid, 0, 0, 'a', '', 'N')",
        "procession_log_stage(uuid, '{0}', '{a}', ARRAY[''::BYTEA], '{N}')",
    ];
    for level in ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"] {
        for send in sends {
            let restart =
                "SELECT setval(sequence_name::TEXT, 1, false) FROM information_schema.sequences";
            execute(&db.pool, restart).await;
            let send = send.replace('N', &next.to_string());
            execute(
                &db.pool,
                &format!(
                    "BEGIN ISOLATION LEVEL {level}; SELECT {send} FROM procession_logs; COMMIT"
                ),
            )
            .await;
            next += 1;
        }
    }
    assert_eq!(numbers(&db.pool).await, Vec::from_iter(0..next));
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn rows_of_another_server_are_moved_in_pages_and_a_late_commit_keeps_its_place() {
    let db = unopened_log().await;
    let mut late = db.pool.begin().await.unwrap();
    sqlx::raw_sql("SELECT procession_send('orders', 'late', '1000')")
        .execute(&mut *late)
        .await
        .unwrap();
    execute(&db.pool, &send_numbered(0..250)).await;
    let moved = "UPDATE procession_log_ticks SET server = server - INTERVAL '1 day', below = 1e12;
        UPDATE procession_log_staged SET xid = id * 1e10";
    execute(&db.pool, moved).await;
    assert_eq!(number(&db.pool, TICK).await, 100);
    late.commit().await.unwrap();
    execute(&db.pool, "SELECT procession_send('orders', 'late', '1001')").await;
    assert_eq!([number(&db.pool, TICK).await, number(&db.pool, TICK).await], [200, 252]);
    let expected = (0..100).chain([1000]).chain(100..250).chain([1001]);
    assert_eq!(numbers(&db.pool).await, Vec::from_iter(expected));
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn a_row_that_is_replicated_back_to_a_running_server_is_found() {
    let db = unopened_log().await;
    execute(&db.pool, &send_numbered(0..1)).await;
    execute(&db.pool, TICK).await;
    let apply = "SET LOCAL session_replication_role = replica;
        INSERT INTO procession_log_staged SELECT 500, 3, 0, 0, id, 'a', '', '1' FROM procession_logs";
    execute(&db.pool, apply).await;
    assert_eq!(numbers(&db.pool).await, [0, 1]);
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn sends_and_ticks_do_not_scan_the_moved_rows_that_an_old_snapshot_retains() {
    let db = unopened_log().await;
    let mut old = db.pool.begin_with("BEGIN ISOLATION LEVEL REPEATABLE READ").await.unwrap();
    sqlx::raw_sql("SELECT 1").execute(&mut *old).await.unwrap();
    execute(&db.pool, &send_numbered(0..5000)).await;
    while number(&db.pool, TICK).await < 5000 {}
    execute(&db.pool, TICK).await;
    // The planner now takes the table for empty.
    execute(&db.pool, "VACUUM ANALYZE procession_log_staged, procession_log_ticks").await;
    for sql in [&send_numbered(5000..5150), TICK, TICK, &send_numbered(5150..5151), TICK, TICK] {
        let mut session = PgConnection::connect(&db.url).await.unwrap();
        sqlx::raw_sql(sqlx::AssertSqlSafe(format!("BEGIN; {sql}")))
            .execute(&mut session)
            .await
            .unwrap();
        let work = "SELECT sum(pg_stat_get_xact_tuples_returned(oid))::BIGINT,
                sum(pg_stat_get_xact_numscans(oid)) FILTER (WHERE relkind = 'r')::BIGINT
            FROM pg_class WHERE relname ~ '^procession_log_(staged|ticks)'";
        let (entries, table_scans): (i64, i64) =
            sqlx::query_as(work).fetch_one(&mut session).await.unwrap();
        assert!(entries < 500 && table_scans == 0, "{sql}: {entries} entries, {table_scans} scans");
        sqlx::raw_sql("COMMIT").execute(&mut session).await.unwrap();
    }
    assert_eq!(number(&db.pool, TICK).await, 5151);
}

/// A log of one partition that no process ticks.
async fn unopened_log() -> TestDb {
    let db = database().await;
    migrate(&db.pool).await.unwrap();
    execute(&db.pool, "SELECT procession_log_create('orders', 1)").await;
    db
}

async fn numbers(pool: &PgPool) -> Vec<u32> {
    let log = PostgresLog::open(pool, "orders").await.unwrap();
    payloads(&log).await.iter().map(|it| it.parse().unwrap()).collect()
}

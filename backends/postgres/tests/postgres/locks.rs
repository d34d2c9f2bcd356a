//! Statements beside the locks of maintenance.

use std::time::Duration;

use futures::FutureExt;
use procession_postgres::migrate;
use procession_sql::backend::{Running, on_connection};
use sqlx::{AssertSqlSafe, PgPool};

use crate::support::{database, eventually, execute, number, send_numbered};

async fn until_waiting(pool: &PgPool, count: i64) {
    let waiting = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'";
    eventually(&format!("{count} statements wait"), async || number(pool, waiting).await == count)
        .await;
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn a_statement_that_was_given_up_is_cancelled_and_that_of_the_application_is_not() {
    const OURS: &str = "SELECT FROM locked";
    let db = database().await;
    execute(&db.pool, "CREATE TABLE locked ()").await;
    let lock = db.pool.begin_with("BEGIN; LOCK locked").await.unwrap();
    let give_up = async {
        until_waiting(&db.pool, 1).await;
        let ours = on_connection(&db.pool, Duration::from_secs(3), |connection| {
            async move {
                let _running = Running(OURS.into());
                sqlx::query(OURS).execute(connection).await
            }
            .boxed()
        });
        tokio::join!(ours, until_waiting(&db.pool, 2)).0.unwrap().unwrap_err();
        until_waiting(&db.pool, 1).await;
        lock.commit().await.unwrap();
    };
    tokio::join!(execute(&db.pool, "SELECT 1 FROM locked"), give_up);
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn no_statement_deadlocks_with_reindex() {
    let db = database().await;
    migrate(&db.pool).await.unwrap();
    execute(&db.pool, "SELECT procession_log_open('orders', 1, NULL, 1, 0, NULL, NULL)").await;
    let append = "procession_log_append(id, gen_random_uuid(), 1, 1, '{0}', '{NULL}', '{a}', ARRAY[''::BYTEA], '{1}')";
    let fenced = format!("CASE WHEN procession_log_expect(id, 0, NULL, NULL) THEN {append} END");
    let renew = "procession_log_renew_with('s', 1, 1, procession_log_now(), 9000, '', 1, false, '{}', '{}', '{}', '{}', '{}', 1)";
    for (call, tables) in [
        ("procession_log_stage_one(uuid, 1, NULL, 'a', '', '')", "staged keys"),
        ("procession_log_stage(uuid, '{NULL}', '{a}', ARRAY[''::BYTEA], '{1}')", "staged"),
        ("procession_send_record(name, 'a', '', at_commit => true)", "staged deferred"),
        ("procession_log_poll(id, 0)", "ticks staged segments records"),
        (&fenced, "ticks staged segments appends"),
        ("procession_log_maintain(id)", "segments removals"),
        (renew, "members owners heartbeats"),
    ] {
        for table in tables.split(' ') {
            execute(&db.pool, &send_numbered(0..1)).await;
            // REINDEX takes this lock first.
            let begin = format!("BEGIN; LOCK procession_log_{table} IN SHARE MODE");
            let mut admin = db.pool.begin_with(AssertSqlSafe(begin)).await.unwrap();
            let reindex = async {
                until_waiting(&db.pool, 1).await;
                let sql = format!("REINDEX TABLE procession_log_{table}");
                sqlx::raw_sql(AssertSqlSafe(sql)).execute(&mut *admin).await.unwrap();
                admin.commit().await.unwrap();
            };
            let sql = format!("SELECT {call} FROM procession_logs");
            println!("{table}: {sql}");
            tokio::join!(execute(&db.pool, &sql), reindex);
        }
    }
}

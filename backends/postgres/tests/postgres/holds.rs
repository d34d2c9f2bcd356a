//! What holds back retention and vacuum.

use std::time::Duration;

use procession_core::{BoxError, Log, Position, Record, SeekTo};
use procession_postgres::{Holds, PostgresLog, VacuumHold};
use sqlx::PgPool;

use crate::support::{Server, commit, database, eventually, execute};

/// Fills one segment.
async fn fill(pool: &PgPool, log: &PostgresLog) {
    commit(pool, log, vec![Record::new("k", vec![0; 100_000])]).await;
    log.ends(Position::End).await.unwrap();
}

/// Each subscription's name, number of segments, and whether it has members.
async fn held(log: &PostgresLog) -> Vec<String> {
    let holds = log.holds().await.unwrap().retention.into_iter();
    holds
        .map(|it| format!("{} {} {}", it.subscription, it.bytes / 100_000, it.has_members))
        .collect()
}

async fn vacuum_hold(log: &PostgresLog) -> VacuumHold {
    log.holds().await.unwrap().vacuum.unwrap()
}

/// Uses up 100,000 transaction ids.
async fn burn_ids(pool: &PgPool) {
    let burn = "DO $$ BEGIN FOR n IN 1 .. 100000 LOOP PERFORM pg_current_xact_id(); COMMIT; END LOOP; END $$";
    execute(pool, burn).await;
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn only_subscriptions_that_keep_expired_segments_hold_retention() {
    let db = database().await;
    let open = || PostgresLog::open(&db.pool, "orders").partitions(2).segment_bytes(64 << 10);
    let log = open().await.unwrap();
    for name in ["look", "behind", "stuck", "done"] {
        log.offsets(name).seek(SeekTo::Earliest).execute().await.unwrap();
    }
    for segment in 0..6 {
        if segment == 3 {
            log.offsets("behind").seek(SeekTo::Latest).execute().await.unwrap();
        }
        fill(&db.pool, &log).await;
    }
    log.offsets("done").seek(SeekTo::Latest).execute().await.unwrap();
    assert_eq!(held(&log).await, [""; 0], "there are no limits");

    let log = open().retain_bytes(150_000).await.unwrap();
    let hang = |_| std::future::pending::<Result<(), BoxError>>();
    let stuck = tokio::spawn(log.subscribe("stuck").run(hang));
    eventually("the member joins", async || !log.members("stuck").await.unwrap().is_empty()).await;
    assert_eq!(held(&log).await, ["behind 1 false", "look 4 false", "stuck 4 true"]);
    log.remove_subscription("look").await.unwrap();
    assert_eq!(held(&log).await, ["behind 1 false", "stuck 4 true"]);
    stuck.abort();
    assert_eq!(held(&open().trim_unfinished(true).await.unwrap()).await, [""; 0]);
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn an_old_snapshot_is_named_even_to_a_role_that_cannot_see_its_session() {
    // The transactions of other databases count too.
    let server = Server::start();
    let admin = PgPool::connect(&server.url).await.unwrap();
    execute(&admin, "CREATE ROLE app LOGIN; CREATE SCHEMA app AUTHORIZATION app").await;
    let app = PgPool::connect(&server.url.replacen("//postgres@", "//app@", 1)).await.unwrap();
    let log = PostgresLog::open(&app, "orders").await.unwrap();

    let reader = PgPool::connect(&server.url).await.unwrap();
    let mut snapshot = reader.begin_with("BEGIN ISOLATION LEVEL REPEATABLE READ").await.unwrap();
    let pid: i32 =
        sqlx::query_scalar("SELECT pg_backend_pid()").fetch_one(&mut *snapshot).await.unwrap();
    fill(&app, &log).await;
    assert_eq!(log.holds().await.unwrap(), Holds::default());
    burn_ids(&admin).await;
    let hold = vacuum_hold(&log).await;
    assert_eq!((&*hold.kind, &hold.name, hold.age), ("session", &pid.to_string(), None));
    assert!(hold.transactions >= 100_000);
    assert!(hold.to_string().contains(&format!("pg_terminate_backend({pid})")), "{hold}");

    // Where the time is known, it decides.
    execute(&admin, "GRANT pg_read_all_stats TO app").await;
    assert_eq!(log.holds().await.unwrap().vacuum, None);
    let later = "CREATE OR REPLACE FUNCTION procession_log_now() RETURNS BIGINT LANGUAGE sql AS
        $$ SELECT (date_part('epoch', clock_timestamp()) * 1000)::BIGINT + 300000 $$";
    execute(&app, later).await;
    let hold = vacuum_hold(&log).await;
    assert!(hold.name == pid.to_string() && hold.age >= Some(Duration::from_secs(300)), "{hold}");

    execute(&admin, "REVOKE SELECT ON pg_stat_activity FROM PUBLIC").await;
    assert_eq!(log.holds().await.unwrap(), Holds::default());
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn a_prepared_transaction_is_named() {
    let server = Server::start();
    server.run("psql $DATABASE -c 'ALTER SYSTEM SET max_prepared_transactions = 1'");
    server.restart();
    let pool = PgPool::connect(&server.url).await.unwrap();
    let log = PostgresLog::open(&pool, "orders").await.unwrap();
    execute(&pool, "BEGIN; CREATE TABLE forgotten (); PREPARE TRANSACTION 'xa-7'").await;
    let later = "CREATE OR REPLACE FUNCTION procession_log_now() RETURNS BIGINT LANGUAGE sql AS
        $$ SELECT (date_part('epoch', clock_timestamp()) * 1000)::BIGINT + 300000 $$";
    execute(&pool, later).await;
    let hold = vacuum_hold(&log).await;
    assert_eq!((&*hold.kind, &*hold.name), ("prepared", "xa-7"));
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn the_feedback_of_a_standby_and_its_slot_are_named() {
    let server = Server::start();
    let pool = PgPool::connect(&server.url).await.unwrap();
    let log = PostgresLog::open(&pool, "orders").await.unwrap();
    let standby = PgPool::connect(&server.replicate()).await.unwrap();
    let set = async |setting: &str| {
        execute(&standby, &format!("ALTER SYSTEM SET {setting}")).await;
        execute(&standby, "SELECT pg_reload_conf()").await;
    };
    let is_held_by =
        async |kind| log.holds().await.unwrap().vacuum.is_some_and(|it| it.kind == kind);
    let mut snapshot = standby.begin_with("BEGIN ISOLATION LEVEL REPEATABLE READ").await.unwrap();
    sqlx::query("SELECT 1").execute(&mut *snapshot).await.unwrap();
    set("hot_standby_feedback = on").await;
    burn_ids(&pool).await;
    eventually("the standby is named", async || is_held_by("standby").await).await;
    execute(&pool, "SELECT pg_create_physical_replication_slot('reports')").await;
    set("primary_slot_name = reports").await;
    eventually("the slot is named", async || is_held_by("slot").await).await;
    assert_eq!(vacuum_hold(&log).await.name, "reports");
}

//! The log's migrations in a database of release 6162ec9. `scripts/check-released` also runs that release on one.

use procession_postgres::PostgresLog;
use sqlx::PgPool;

use crate::support::{Seen, commit, database, execute, number, numbered};

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn the_migrations_neither_change_nor_lock_the_tables_of_a_release() {
    let db = database().await;
    let restore = concat!(
        "BEGIN; SET LOCAL check_function_bodies = false;",
        include_str!("../../../../extensions/sql/tests/fixtures/6162ec9-postgres.sql"),
        "COMMIT"
    );
    execute(&db.pool, restore).await;
    let before = definitions(&db.pool).await;

    // A replica is inside its migrator, and has locked every table.
    let mut replica = db.pool.begin().await.unwrap();
    let lock = "DO $$ BEGIN
        PERFORM pg_advisory_xact_lock(31651020127039852);
        EXECUTE (SELECT 'LOCK ' || string_agg(tablename, ', ') FROM pg_tables WHERE schemaname = 'public'); END $$";
    sqlx::raw_sql(lock).execute(&mut *replica).await.unwrap();
    let url = format!("{}?options=-cstatement_timeout%3D20s", db.url);
    let pool = PgPool::connect(&url).await.unwrap();
    let (log, seen) = (PostgresLog::open(&pool, "orders").await.unwrap(), Seen::default());
    commit(&pool, &log, numbered(0..10)).await;
    seen.consume(&log);
    seen.expect(0..10).await;
    replica.commit().await.unwrap();

    let mut after = definitions(&db.pool).await;
    after.retain(|it| !it.starts_with("procession_log") && !it.starts_with("procession_send"));
    assert_eq!(after, before);
    let version = number(&db.pool, "SELECT max(version) FROM procession_migrations").await;
    assert_eq!(version, 6, "the release refuses any other");
}

/// The name of each table, index and function, with the transaction that last changed it.
async fn definitions(pool: &PgPool) -> Vec<String> {
    let sql = "SELECT relname || ' ' || xmin FROM pg_class WHERE relnamespace = 'public'::regnamespace
        UNION ALL SELECT proname || ' ' || xmin FROM pg_proc WHERE pronamespace = 'public'::regnamespace ORDER BY 1";
    sqlx::query_scalar(sql).fetch_all(pool).await.unwrap()
}

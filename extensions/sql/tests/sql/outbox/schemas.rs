//! PostgreSQL pools whose search path also has a schema with procession's tables.

use procession_memory::MemoryLog;
use procession_sql::{Outbox, migrations};
use sqlx::{AssertSqlSafe, PgPool, Postgres};

use super::logs::*;
use crate::support::{TestDb, postgres};

/// Creates `schema`, and returns a pool with the search path `schema,public`.
async fn pool_of(db: &TestDb<Postgres>, schema: &str) -> PgPool {
    let create = AssertSqlSafe(format!("CREATE SCHEMA \"{schema}\""));
    sqlx::raw_sql(create).execute(&db.pool).await.unwrap();
    let url = format!("{}?options=-c search_path=\"{schema}\",public", db.url);
    sqlx::pool::PoolOptions::new().max_connections(1).connect_lazy(&url).unwrap()
}

async fn drain(pool: &PgPool) -> String {
    let log = MemoryLog::new(1);
    Outbox::new("orders").relay(pool.clone(), log.clone()).drain().await.unwrap();
    payloads(&log).await
}

/// Creates the tables as a release with six migrations did.
async fn migrate_to_six(pool: &PgPool) {
    for migration in &migrations::<Postgres>()[..6] {
        sqlx::raw_sql(migration.sql).execute(pool).await.unwrap();
    }
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn each_first_schema_gets_its_own_tables() {
    for is_public_current in [true, false] {
        let db = postgres().await;
        let (north, south) = (pool_of(&db, "north").await, pool_of(&db, "South").await);
        match is_public_current {
            true => commit(&orders(&db.pool).await, &db.pool, records("p1")).await,
            false => migrate_to_six(&db.pool).await,
        }
        commit(&orders(&north).await, &north, records("n1")).await;
        commit(&orders(&south).await, &south, records("s1")).await;
        assert_eq!([drain(&north).await, drain(&south).await], ["n1", "s1"]);
    }
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn an_upgrade_keeps_using_the_tables_that_hold_its_data() {
    let db = postgres().await;
    migrate_to_six(&db.pool).await;
    let (first, second) = (pool_of(&db, "first").await, pool_of(&db, "second").await);
    let enqueue = "INSERT INTO procession_outbox (outbox, key_hash, key, headers, payload, timestamp_ms, sequence)
        VALUES ('orders', sha256('a'), 'a', '', 'a1', 0, 1);
        INSERT INTO procession_outbox_keys VALUES ('orders', sha256('a'), 1)";
    sqlx::raw_sql(enqueue).execute(&first).await.unwrap();
    commit(&orders(&first).await, &first, records("a2")).await;
    commit(&orders(&second).await, &second, records("a3")).await;

    let later = pool_of(&db, "later").await;
    commit(&orders(&later).await, &later, records("b1")).await;
    orders(&first).await;
    assert_eq!([drain(&first).await, drain(&later).await], ["a1 a2 a3", "b1"]);
    assert_eq!(drain(&db.pool).await, "");
}

/// The default search path is `"$user", public`.
#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn a_role_that_gets_a_schema_of_its_name_keeps_its_tables() {
    let db = postgres().await;
    commit(&orders(&db.pool).await, &db.pool, records("a1")).await;
    sqlx::raw_sql("CREATE SCHEMA AUTHORIZATION CURRENT_USER").execute(&db.pool).await.unwrap();
    commit(&orders(&db.pool).await, &db.pool, records("a2")).await;
    assert_eq!(drain(&db.pool).await, "a1 a2");
}

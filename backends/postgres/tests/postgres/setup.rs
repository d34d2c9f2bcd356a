//! Installing and finding the tables, and test databases.

use std::process::Command;

use procession_core::{ErrorKind, Record};
use procession_postgres::{PostgresLog, migrate, migrations, setup};
use sqlx::PgPool;

use crate::support::{
    Seen, commit, create_released, database, execute, number, payloads, send_numbered,
};

const VERSION: &str = "SELECT max(version) FROM procession_log_migrations";

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn creating_a_log_refills_truncated_tables() {
    let db = database().await;
    let truncate = "DO $$ BEGIN EXECUTE (SELECT 'TRUNCATE ' || string_agg(tablename, ', ') || ' RESTART IDENTITY'
        FROM pg_tables WHERE schemaname = 'public'); END $$";
    migrate(&db.pool).await.unwrap();
    procession_sql::migrate(&db.pool).await.unwrap();
    for sql in [
        truncate,
        &setup::script(),
        "SELECT procession_log_create('orders', 1)",
        &send_numbered(50..60),
        truncate,
    ] {
        execute(&db.pool, sql).await;
    }
    let open = || PostgresLog::open(&db.pool, "orders");
    assert_eq!(open().must_exist().await.unwrap_err().kind(), ErrorKind::NotFound);
    let logs = futures::future::try_join_all((0..4).map(|_| open().into_future())).await.unwrap();
    assert_eq!(number(&db.pool, VERSION).await, migrations().len() as i64);
    procession_sql::migrate(&db.pool).await.unwrap();
    execute(&db.pool, &send_numbered(0..10)).await;
    let seen = Seen::default();
    seen.consume(&logs[0]);
    seen.expect(0..10).await;
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn the_tables_of_a_dedicated_schema_are_not_hidden_by_a_second_installation() {
    let db = database().await;
    execute(&db.pool, "CREATE SCHEMA events; CREATE SCHEMA shop").await;
    let [events, public, shop] = ["events", "public,events", "shop,events"].map(|path| {
        PgPool::connect_lazy(&format!("{}?options=-csearch_path%3D{path}", db.url)).unwrap()
    });
    create_released(&events, "orders", 1).await;
    let log = PostgresLog::open(&public, "orders").await.unwrap();
    execute(&public, &setup::script()).await;
    for pool in [&events, &public] {
        procession_sql::migrate(pool).await.unwrap();
    }
    let error = PostgresLog::open(&shop, "orders").await.unwrap_err();
    assert!(error.to_string().contains("would hide those in schema \"events\""), "{error}");
    let elsewhere = "SELECT count(*) FROM pg_proc WHERE proname ~ '^procession' AND pronamespace <> 'events'::regnamespace";
    assert_eq!(number(&db.pool, elsewhere).await, 0);
    commit(&public, &log, vec![Record::new("a", "found")]).await;
    assert_eq!(payloads(&PostgresLog::open(&events, "orders").await.unwrap()).await, ["found"]);
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn the_printed_sql_installs_or_upgrades_and_can_be_repeated() {
    let (new, old) = (database().await.pool, database().await.pool);
    create_released(&old, "orders", 1).await;
    for pool in [&new, &old, &old] {
        execute(pool, &setup::script()).await;
        assert_eq!(number(pool, VERSION).await, migrations().len() as i64);
    }
    assert!(!setup::script().contains("${"), "Flyway takes that for a placeholder");
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn newer_migrations_refuse_to_run_outside_a_transaction_and_wait_for_no_client() {
    let db = database().await;
    let migrations = migrations();
    let (released, newer) = migrations.split_at(9);
    for migration in released {
        execute(&db.pool, migration.sql).await;
    }
    let psql = format!("{}/bin/psql", std::env::var("PROCESSION_POSTGRES_STATE").unwrap());
    let functions = "SELECT count(*) FROM pg_proc";
    let before = number(&db.pool, functions).await;
    for migration in newer {
        let file = format!("{}/migrations/{}.sql", env!("CARGO_MANIFEST_DIR"), migration.name);
        let output = Command::new(&psql).args(["-f", &file, &db.url]).output().unwrap();
        assert!(
            String::from_utf8_lossy(&output.stderr).contains("in one transaction"),
            "{output:?}"
        );
        assert_eq!(number(&db.pool, functions).await, before);
    }
    let mut client = db.pool.begin().await.unwrap();
    let lock = "DO $$ BEGIN EXECUTE (SELECT 'LOCK ' || string_agg(tablename, ', ') || ' IN ROW EXCLUSIVE MODE'
        FROM pg_tables WHERE schemaname = 'public'); END $$";
    sqlx::raw_sql(lock).execute(&mut *client).await.unwrap();
    migrate(&db.pool).await.unwrap();
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn a_failed_migration_names_the_view_that_prevents_it() {
    let db = database().await;
    create_released(&db.pool, "orders", 1).await;
    execute(&db.pool, "CREATE VIEW waiting AS SELECT * FROM procession_log_staged").await;
    let error = migrate(&db.pool).await.unwrap_err();
    assert!(error.to_string().contains("view waiting depends on"), "{error}");
}

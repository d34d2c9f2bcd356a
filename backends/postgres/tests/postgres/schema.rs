//! Migrations, schemas and roles.

use procession_core::{ErrorKind, Failure, Record, Turn};
use procession_postgres::{PostgresLog, migrate, migrations};
use sqlx::PgPool;
use sqlx::postgres::PgPoolOptions;

use crate::support::{Seen, commit, database, eventually, execute, number, numbered, payloads};

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn several_processes_migrate_at_once_and_only_a_breaking_later_migration_is_refused() {
    let db = database().await;
    futures::future::try_join_all((0..4).map(|_| migrate(&db.pool))).await.unwrap();
    let applied = number(&db.pool, "SELECT count(*) FROM procession_log_migrations").await;
    assert_eq!(applied, migrations().len() as i64);
    execute(&db.pool, "INSERT INTO procession_log_migrations VALUES (1000)").await;
    PostgresLog::open(&db.pool, "orders").await.unwrap();
    execute(&db.pool, "INSERT INTO procession_log_migrations VALUES (1001, true)").await;
    assert_eq!(migrate(&db.pool).await.unwrap_err().kind(), ErrorKind::Version);
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn each_schema_has_its_own_logs() {
    let db = database().await;
    execute(&db.pool, "CREATE SCHEMA \"Tenant\"").await;
    let url = format!("{}?options=-csearch_path%3D%22Tenant%22,public", db.url);
    let pool = PgPool::connect(&url).await.unwrap();
    let public = PostgresLog::open(&db.pool, "orders").await.unwrap();
    let missing = PostgresLog::open(&pool, "orders").must_exist().await.unwrap_err();
    assert_eq!(missing.kind(), ErrorKind::NotFound);
    let tenant = PostgresLog::open(&pool, "orders").await.unwrap();
    commit(&pool, &tenant, vec![Record::new("a", "tenant")]).await;
    commit(&db.pool, &public, vec![Record::new("a", "public")]).await;
    commit(&pool, &public, vec![Record::new("a", "from the tenant")]).await;
    assert_eq!(payloads(&tenant).await, ["tenant"]);
    assert_eq!(payloads(&public).await, ["public", "from the tenant"]);
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn a_log_keeps_its_schema_when_a_pooled_connection_keeps_another_search_path() {
    let db = database().await;
    execute(&db.pool, "CREATE SCHEMA acme").await;
    let pool = PgPoolOptions::new().max_connections(1).connect(&db.url).await.unwrap();
    let log = PostgresLog::open(&pool, "orders").await.unwrap();
    execute(&pool, "SET search_path = acme, public").await;
    let builder = log.subscribe_for_production("billing").await.unwrap();
    let tables = "SELECT count(*) FROM pg_class WHERE relnamespace = 'acme'::regnamespace";
    assert_eq!(number(&db.pool, tables).await, 0);

    // The tenant's own log has the same name and number.
    let tenant = PostgresLog::open(&pool, "orders").await.unwrap();
    let seen = Seen::default();
    seen.consume(&tenant);
    commit(&pool, &log, vec![Record::new("a", "good")]).await;
    log.producer().send(Record::new("b", "bad")).await.unwrap();
    let run = builder.until_end().run(async |turn: Turn| match turn.payload() {
        b"bad" => Err(Failure::permanent("bad")),
        _ => Ok(()),
    });
    let summary = run.await.unwrap();
    assert_eq!((summary.records_done, summary.records_parked), (1, 1));
    commit(&pool, &tenant, numbered(0..10)).await;
    seen.expect(0..10).await;
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn the_owner_is_no_superuser_and_an_application_needs_only_execute() {
    let db = database().await;
    let name = db.url.rsplit_once('/').unwrap().1;
    let roles = format!(
        "CREATE ROLE {name}_owner LOGIN; CREATE ROLE {name}_app LOGIN; GRANT CREATE ON SCHEMA public TO {name}_owner"
    );
    execute(&db.pool, &roles).await;
    let url = |role| db.url.replacen("postgres@", &format!("{name}_{role}@"), 1);
    let owner = PgPool::connect(&url("owner")).await.unwrap();
    migrate(&owner).await.unwrap();
    let pool = PgPool::connect(&url("app")).await.unwrap();
    assert_eq!(PostgresLog::open(&pool, "orders").await.unwrap_err().kind(), ErrorKind::Denied);
    execute(&owner, &format!("GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA public TO {name}_app"))
        .await;
    let (log, seen) = (PostgresLog::open(&pool, "orders").await.unwrap(), Seen::default());
    commit(&pool, &log, numbered(0..10)).await;
    seen.consume(&log);
    seen.expect(0..10).await;
}

#[tokio::test]
async fn a_malformed_url_is_refused_and_not_repeated() {
    let rests = [
        "secret@127.0.0.1/b",
        "1/secret@127.0.0.1/b?log=a",
        "secret@127.0.0.1/b?log=a&log=b",
        "secret@127.0.0.1/b?log=",
        "secret@127.0.0.1/b?log=a&sslmod=require",
    ];
    for rest in rests {
        let options = PostgresLog::connect(&format!("postgres://me:{rest}"));
        let shown = format!("{options:?}");
        let error = options.await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Config, "{rest}");
        assert!(!format!("{shown} {error:?}").contains("secret"), "{error:?}");
    }
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn a_handle_never_reaches_another_log_after_its_own_is_gone() {
    let recreate = "DROP SCHEMA public CASCADE; CREATE SCHEMA public";
    for remove in ["SELECT procession_log_drop('orders')", recreate] {
        let db = database().await;
        let (log, seen) = (PostgresLog::open(&db.pool, "orders").await.unwrap(), Seen::default());
        let consumer = seen.consume(&log);
        commit(&db.pool, &log, numbered(0..10)).await;
        seen.expect(0..10).await;
        eventually("it is committed", async || log.lag("billing").await.unwrap() == [0; 8]).await;
        // Dropping the schema can deadlock with the consumer.
        let removed = async || sqlx::raw_sql(remove).execute(&db.pool).await.is_ok();
        eventually("it is removed", removed).await;
        let other = PostgresLog::open(&db.pool, "payments").await.unwrap();
        let error = log.producer().send(Record::new("a", "order")).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::NotFound, "{error:?}");
        assert_eq!(payloads(&other).await, [""; 0]);
        assert_eq!(consumer.await.unwrap().unwrap_err().kind(), ErrorKind::NotFound);
    }
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn a_read_only_session_is_refused_at_once() {
    let db = database().await;
    PostgresLog::open(&db.pool, "orders").await.unwrap();
    let url = format!("{}?log=orders&options=-cdefault_transaction_read_only%3Don", db.url);
    let error = PostgresLog::connect(&url).await.unwrap_err();
    assert!(error.to_string().contains("the session is read-only"), "{error}");
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn it_works_where_the_position_in_the_write_ahead_log_is_not_available() {
    let db = database().await;
    let name = db.url.rsplit_once('/').unwrap().1;
    let sql = format!(
        "CREATE ROLE {name} LOGIN; GRANT CREATE ON SCHEMA public TO {name};
        REVOKE EXECUTE ON FUNCTION pg_current_wal_lsn FROM PUBLIC"
    );
    execute(&db.pool, &sql).await;
    let pool =
        PgPool::connect(&db.url.replacen("postgres@", &format!("{name}@"), 1)).await.unwrap();
    let (log, seen) = (PostgresLog::open(&pool, "orders").await.unwrap(), Seen::default());
    commit(&pool, &log, numbered(0..10)).await;
    seen.consume(&log);
    seen.expect(0..10).await;
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn a_consumer_reconnects_with_the_new_credentials_of_its_pool() {
    let db = database().await;
    let name = db.url.rsplit_once('/').unwrap().1;
    let sql = format!("CREATE ROLE {name}_old LOGIN SUPERUSER");
    execute(&db.pool, &sql).await;
    let options = db.pool.connect_options();
    let pool =
        PgPool::connect_with((*options).clone().username(&format!("{name}_old"))).await.unwrap();
    let (log, seen) = (PostgresLog::open(&pool, "orders").await.unwrap(), Seen::default());
    let consumer = seen.consume(&log);
    commit(&db.pool, &log, numbered(0..10)).await;
    seen.expect(0..10).await;
    pool.set_connect_options((*options).clone());
    let sql = format!(
        "ALTER ROLE {name}_old NOLOGIN; COMMIT;
        SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = '{name}_old'"
    );
    execute(&db.pool, &sql).await;
    let renewed = "SELECT max(renewed_ms) FROM procession_log_leases('{billing}')";
    for _ in 0..2 {
        let before = number(&db.pool, renewed).await;
        let has_renewed = async || number(&db.pool, renewed).await > before;
        eventually("it renews", async || consumer.is_finished() || has_renewed().await).await;
    }
    assert!(!consumer.is_finished(), "{:?}", consumer.await);
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn a_consumer_stops_if_committed_records_cannot_be_copied() {
    let db = database().await;
    let (log, seen) = (PostgresLog::open(&db.pool, "orders").await.unwrap(), Seen::default());
    let consumer = seen.consume(&log);
    commit(&db.pool, &log, numbered(0..10)).await;
    seen.expect(0..10).await;
    execute(&db.pool, "ALTER TABLE procession_log_ticks ADD CHECK (false) NOT VALID").await;
    commit(&db.pool, &log, numbered(10..20)).await;
    eventually("it stops", async || consumer.is_finished()).await;
    let error = consumer.await.unwrap().unwrap_err();
    assert!(error.to_string().contains("violates check constraint"), "{error}");
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn tables_that_have_lost_their_initial_rows_refuse_to_send_and_say_why() {
    let db = database().await;
    PostgresLog::open(&db.pool, "orders").await.unwrap();
    execute(&db.pool, "DELETE FROM procession_log_slot").await;
    for sql in ["SELECT procession_send('orders', 'a', '')", "SELECT procession_log_create('b', 1)"]
    {
        let error = sqlx::raw_sql(sql).execute(&db.pool).await.unwrap_err();
        assert!(error.to_string().contains("restored without their data"), "{error}");
    }
    execute(&db.pool, "DELETE FROM procession_log_migrations").await;
    let error = PostgresLog::open(&db.pool, "orders").await.unwrap_err();
    assert!(error.to_string().contains("restored without their data"), "{error}");
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn default_privileges_give_no_access_to_a_new_installation() {
    let db = database().await;
    let web = db.url.rsplit_once('/').unwrap().1;
    execute(&db.pool, &format!("CREATE ROLE {web}")).await;
    for kind in ["TABLES", "SEQUENCES", "FUNCTIONS"] {
        let grant =
            format!("ALTER DEFAULT PRIVILEGES IN SCHEMA public GRANT ALL ON {kind} TO {web}");
        execute(&db.pool, &grant).await;
    }
    migrate(&db.pool).await.unwrap();
    procession_sql::migrate(&db.pool).await.unwrap();
    let usable = "SELECT proname::TEXT FROM pg_proc WHERE prosecdef AND has_function_privilege($1, oid, 'EXECUTE')
        UNION ALL SELECT relname || ' ' || it FROM pg_class, unnest('{SELECT, INSERT, UPDATE, DELETE}'::TEXT[]) it
        WHERE relname ~ '^procession' AND has_table_privilege($1, oid, it)";
    let usable: Vec<String> =
        sqlx::query_scalar(usable).bind(web).fetch_all(&db.pool).await.unwrap();
    assert_eq!(usable, ["procession_log_migrations SELECT"]);
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn every_table_is_plain_has_a_key_and_is_not_truncated_by_vacuum() {
    let db = database().await;
    migrate(&db.pool).await.unwrap();
    procession_sql::migrate(&db.pool).await.unwrap();
    let others = "SELECT t.relname::TEXT FROM pg_class t JOIN pg_class part ON part.oid IN (t.oid, t.reltoastrelid)
        WHERE t.relname ~ '^procession' AND t.relkind IN ('r', 'p') AND (
            t.relkind = 'r' AND 'vacuum_truncate=false' = ANY (part.reloptions)
            AND EXISTS (SELECT FROM pg_index WHERE indrelid = t.oid AND indisprimary)) IS NOT TRUE";
    let others: Vec<String> = sqlx::query_scalar(others).fetch_all(&db.pool).await.unwrap();
    assert_eq!(others, [""; 0]);
}

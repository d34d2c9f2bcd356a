//! Migrations, and the classes of real database errors.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should panic")]

mod support;

use futures::future::try_join_all;
use procession_core::{Class, ErrorKind, Failure};
use procession_sql::{classify, migrate, migrations};

on_each_database! {
    tests {
        async fn concurrent_starts_apply_each_migration_once() {
            let db = test_db().await;
            try_join_all((0..8).map(|_| migrate(&db.pool))).await.unwrap();
            let query = sqlx::query_scalar("SELECT version FROM procession_migrations ORDER BY 1");
            let applied: Vec<i64> = query.fetch_all(&db.pool).await.unwrap();
            assert_eq!(applied, migrations::<Db>().iter().map(|it| it.version).collect::<Vec<_>>());
        }

        async fn plain_sql_and_migrate_continue_each_other() {
            let db = test_db().await;
            for migration in &migrations::<Db>()[..2] {
                sqlx::raw_sql(migration.sql).execute(&db.pool).await.unwrap();
            }
            migrate(&db.pool).await.unwrap();
            let query = sqlx::query_scalar::<_, i64>("SELECT count(*) FROM procession_migrations");
            assert_eq!(query.fetch_one(&db.pool).await.unwrap(), migrations::<Db>().len() as i64);
        }

        async fn newer_tables_are_refused() {
            let db = test_db().await;
            migrate(&db.pool).await.unwrap();
            sqlx::raw_sql("INSERT INTO procession_migrations VALUES (99)").execute(&db.pool).await.unwrap();
            let error = migrate(&db.pool).await.unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Version);
            assert!(error.to_string().contains("version 99"), "{error}");
        }

        async fn a_unique_violation_is_a_failure_of_the_record() {
            let db = test_db().await;
            let twice = "CREATE TABLE t (n BIGINT UNIQUE); INSERT INTO t VALUES (1), (1)";
            let failure = classify(sqlx::raw_sql(twice).execute(&db.pool).await.unwrap_err());
            assert_eq!((failure.class(), failure.is_unavailable()), (Class::Transient, false));
        }
    }
}

#[test]
fn a_connection_error_is_an_outage_also_inside_a_failure() {
    let lost = || sqlx::Error::Io(std::io::ErrorKind::ConnectionReset.into());
    assert!(classify(lost()).is_unavailable());
    assert!(classify(Failure::transient(lost())).is_unavailable());
    assert_eq!(classify(Failure::permanent(lost())).class(), Class::Permanent);
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn a_limit_that_one_record_can_exceed_is_no_outage() {
    let db = support::postgres().await;
    for (code, is_outage) in [("53200", false), ("53400", false), ("25P03", false), ("53300", true)]
    {
        let raise = format!("DO $$ BEGIN RAISE SQLSTATE '{code}'; END $$");
        let error = sqlx::raw_sql(sqlx::AssertSqlSafe(raise)).execute(&db.pool).await.unwrap_err();
        assert_eq!(classify(error).is_unavailable(), is_outage, "{code}");
    }
}

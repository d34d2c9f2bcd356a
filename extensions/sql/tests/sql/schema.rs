//! Migrations, and the classes of real database errors.

use futures::future::try_join_all;
use procession_core::{Class, ErrorKind, Failure, Record};
use procession_sql::{Outbox, Versions, classify, migrate, migrations};

const APPLIED: &str = "SELECT version FROM procession_migrations UNION ALL SELECT version FROM procession_additions ORDER BY 1";

crate::on_each_database! {
    tests {
        async fn concurrent_starts_apply_each_migration_once() {
            let db = test_db().await;
            try_join_all((0..8).map(|_| migrate(&db.pool))).await.unwrap();
            let query = sqlx::query_scalar(APPLIED);
            let applied: Vec<i64> = query.fetch_all(&db.pool).await.unwrap();
            assert_eq!(applied, migrations::<Db>().iter().map(|it| it.version).collect::<Vec<_>>());
        }

        async fn plain_sql_and_migrate_continue_each_other() {
            let db = test_db().await;
            for migration in &migrations::<Db>()[..2] {
                sqlx::raw_sql(migration.sql).execute(&db.pool).await.unwrap();
            }
            migrate(&db.pool).await.unwrap();
            let applied = sqlx::query(APPLIED).fetch_all(&db.pool).await.unwrap();
            assert_eq!(applied.len(), migrations::<Db>().len());
        }

        /// For an application that applies the versions above the newest in `procession_migrations` at every start.
        async fn an_addition_can_be_applied_again() {
            let db = test_db().await;
            migrate(&db.pool).await.unwrap();
            for migration in &migrations::<Db>()[6..] {
                sqlx::raw_sql(migration.sql).execute(&db.pool).await.unwrap();
            }
            let applied = sqlx::query(APPLIED).fetch_all(&db.pool).await.unwrap();
            assert_eq!(applied.len(), migrations::<Db>().len());
        }

        async fn newer_tables_are_refused() {
            let db = test_db().await;
            migrate(&db.pool).await.unwrap();
            sqlx::raw_sql("INSERT INTO procession_migrations VALUES (99)").execute(&db.pool).await.unwrap();
            let error = migrate(&db.pool).await.unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Version);
            assert!(error.to_string().contains("version 99"), "{error}");
        }

        async fn migrations_after_the_sixth_are_recorded_apart_and_later_ones_are_tolerated() {
            let db = test_db().await;
            migrate(&db.pool).await.unwrap();
            let newest = sqlx::query_scalar::<_, i64>("SELECT max(version) FROM procession_migrations");
            assert_eq!(newest.fetch_one(&db.pool).await.unwrap(), 6);
            sqlx::raw_sql("INSERT INTO procession_additions VALUES (99)").execute(&db.pool).await.unwrap();
            migrate(&db.pool).await.unwrap();
            let (outbox, mut tx) = (Outbox::new("orders"), db.pool.begin().await.unwrap());
            assert_eq!(outbox.enqueue(&mut tx, Record::new("a", "")).await.unwrap(), 1);
            assert_eq!(Versions::new("orders").accept(&mut tx, 1, Record::new("a", "")).await.unwrap().len(), 1);
            tx.commit().await.unwrap();
            assert_eq!(outbox.status(&db.pool).await.unwrap().backlog, 1);
        }

        async fn a_unique_violation_is_a_failure_of_the_record() {
            let db = test_db().await;
            let twice = "CREATE TABLE t (n BIGINT UNIQUE); INSERT INTO t VALUES (1), (1)";
            let failure = classify(sqlx::raw_sql(twice).execute(&db.pool).await.unwrap_err());
            assert_eq!((failure.class(), failure.is_unavailable()), (Class::Transient, false));
        }
    }
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn concurrent_starts_succeed_at_any_default_isolation_level() {
    for level in ["serializable", "repeatable\\ read"] {
        let db = crate::support::postgres().await;
        let url = format!("{}?options=-c default_transaction_isolation={level}", db.url);
        let pool = sqlx::PgPool::connect_lazy(&url).unwrap();
        // Every replica has begun its transaction before the first one gets the lock.
        let mut first = db.pool.begin().await.unwrap();
        let lock = "SELECT pg_advisory_xact_lock(31651020127039852)";
        sqlx::raw_sql(lock).execute(&mut *first).await.unwrap();
        let release = async {
            let waiting = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'advisory'";
            while sqlx::query_scalar::<_, i64>(waiting).fetch_one(&db.pool).await.unwrap() < 6 {
                tokio::time::sleep(std::time::Duration::from_millis(10)).await;
            }
            Ok(first.rollback().await)
        };
        let replicas = try_join_all((0..6).map(|_| migrate(&pool)));
        futures::try_join!(replicas, release).unwrap().1.unwrap();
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
    let db = crate::support::postgres().await;
    for (code, is_outage) in [("53200", false), ("53400", false), ("25P03", false), ("53300", true)]
    {
        let raise = format!("DO $$ BEGIN RAISE SQLSTATE '{code}'; END $$");
        let error = sqlx::raw_sql(sqlx::AssertSqlSafe(raise)).execute(&db.pool).await.unwrap_err();
        assert_eq!(classify(error).is_unavailable(), is_outage, "{code}");
    }
}

//! A new, empty database for each test.

#![allow(unreachable_pub, reason = "a module of a test binary")]
#![allow(clippy::unwrap_used, reason = "a test that cannot go on should panic")]

use sqlx::{AssertSqlSafe, Connection, PgConnection, Pool, Postgres, Sqlite};

/// A database and a pool for it, with the default settings.
pub struct TestDb<DB: sqlx::Database> {
    pub pool: Pool<DB>,
    pub url: String,
    /// For files of the test, and SQLite's database.
    pub dir: tempfile::TempDir,
}

pub async fn sqlite() -> TestDb<Sqlite> {
    let dir = tempfile::tempdir().unwrap();
    let url = format!("sqlite://{}?mode=rwc", dir.path().join("app.db").display());
    TestDb { pool: Pool::connect(&url).await.unwrap(), url, dir }
}

/// Needs `scripts/postgres run`.
pub async fn postgres() -> TestDb<Postgres> {
    let server =
        std::env::var("PROCESSION_POSTGRES").expect("run this under `scripts/postgres run --`");
    let name = format!("test_{:016x}", fastrand::u64(..));
    let mut connection = PgConnection::connect(&server).await.unwrap();
    sqlx::raw_sql(AssertSqlSafe(format!("CREATE DATABASE {name}")))
        .execute(&mut connection)
        .await
        .unwrap();
    let url = format!("{}/{name}", server.rsplit_once('/').unwrap().0);
    TestDb { pool: Pool::connect(&url).await.unwrap(), url, dir: tempfile::tempdir().unwrap() }
}

/// Makes the database's new sessions read-only or writable. Open ones stay as they are, as after a failover.
pub async fn set_read_only(db: &TestDb<Postgres>, read_only: bool) {
    let server = std::env::var("PROCESSION_POSTGRES").unwrap();
    let name = db.url.rsplit_once('/').unwrap().1;
    let sql = format!("ALTER DATABASE {name} SET default_transaction_read_only = {read_only}");
    let mut connection = PgConnection::connect(&server).await.unwrap();
    sqlx::raw_sql(AssertSqlSafe(sql)).execute(&mut connection).await.unwrap();
}

/// The database's URL through PgBouncer.
pub fn through_pgbouncer(db: &TestDb<Postgres>) -> String {
    let bouncer = std::env::var("PROCESSION_PGBOUNCER")
        .expect("run this under `scripts/postgres run --pgbouncer --`");
    format!("{}/{}", bouncer.rsplit_once('/').unwrap().0, db.url.rsplit_once('/').unwrap().1)
}

/// Declares tests in the modules `sqlite` and `postgres`; the second are ignored by default. The items can use `Db`,
/// the database's type, and `test_db().await`.
///
/// ```ignore
/// on_each_database! {
///     tests { async fn it_works() { let db = test_db().await; } }
///     helpers { async fn count(pool: &Pool<Db>) -> i64 { … } }
/// }
/// ```
#[macro_export]
macro_rules! on_each_database {
    (tests { $($test:item)* } $(helpers { $($helper:item)* })?) => {
        mod sqlite {
            use super::*;
            use $crate::support::sqlite as test_db;
            #[allow(dead_code, reason = "not every test names the type")]
            type Db = sqlx::Sqlite;
            $($($helper)*)?
            $(#[tokio::test(flavor = "multi_thread", worker_threads = 2)] $test)*
        }
        mod postgres {
            use super::*;
            use $crate::support::postgres as test_db;
            #[allow(dead_code, reason = "not every test names the type")]
            type Db = sqlx::Postgres;
            $($($helper)*)?
            $(#[tokio::test(flavor = "multi_thread", worker_threads = 2)] #[ignore = "needs scripts/postgres"] $test)*
        }
    };
}

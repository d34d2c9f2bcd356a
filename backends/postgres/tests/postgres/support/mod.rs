//! A new, empty database for each test.

mod guide;
mod proxy;
mod records;
mod released;
mod server;
mod wrapper;

use std::sync::LazyLock;
use std::time::{Duration, Instant};

pub(crate) use procession_testkit::Process;
use sqlx::{AssertSqlSafe, Connection, PgConnection, PgPool};
use tokio::runtime::Runtime;

pub(crate) use self::guide::guide;
pub(crate) use self::proxy::Proxy;
pub(crate) use self::records::{Seen, commit, numbered, payloads, read_all, send_numbered};
pub(crate) use self::released::{create_released, prepare_log};
pub(crate) use self::server::Server;
pub(crate) use self::wrapper::Tagging;

/// For tests that do not run on tokio, such as the conformance suites.
pub(crate) static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
    tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap()
});

/// An empty database and a pool for it, with the default settings.
pub(crate) struct TestDb {
    pub(crate) pool: PgPool,
    pub(crate) url: String,
}

/// Needs `scripts/postgres run`.
pub(crate) async fn database() -> TestDb {
    let server =
        std::env::var("PROCESSION_POSTGRES").expect("run this under `scripts/postgres run --`");
    let name = format!("test_{:016x}", fastrand::u64(..));
    let mut connection = PgConnection::connect(&server).await.unwrap();
    let create = sqlx::raw_sql(AssertSqlSafe(format!("CREATE DATABASE {name}")));
    create.execute(&mut connection).await.unwrap();
    let url = format!("{}/{name}", server.rsplit_once('/').unwrap().0);
    TestDb { pool: PgPool::connect(&url).await.unwrap(), url }
}

pub(crate) async fn execute(pool: &PgPool, sql: &str) {
    sqlx::raw_sql(AssertSqlSafe(sql)).execute(pool).await.unwrap();
}

/// The BIGINT that a query returns.
pub(crate) async fn number(pool: &PgPool, sql: &str) -> i64 {
    sqlx::query_scalar(AssertSqlSafe(sql)).fetch_one(pool).await.unwrap()
}

/// Waits up to a minute for a condition.
pub(crate) async fn eventually(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !holds().await {
        assert!(Instant::now() < deadline, "timed out: {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// The error of statements that must fail.
pub(crate) async fn refusal(pool: &PgPool, sql: &str) -> String {
    sqlx::raw_sql(AssertSqlSafe(sql)).execute(pool).await.unwrap_err().to_string()
}

//! Logs in the tables of release 1160061, which the next `open` migrates.

use procession_postgres::migrations;
use sqlx::PgPool;

use super::{RUNTIME, execute, number};

/// Creates the release's tables and a log.
pub(crate) async fn create_released(pool: &PgPool, name: &str, partitions: u32) {
    for migration in &migrations()[..3] {
        execute(pool, migration.sql).await;
    }
    execute(pool, &format!("SELECT procession_log_create('{name}', {partitions})")).await;
}

/// With `PROCESSION_MIGRATED` set, makes the first log of a database one of the release. Works on any executor.
pub(crate) async fn prepare_log(url: &str, name: &str, partitions: u32) {
    if std::env::var_os("PROCESSION_MIGRATED").is_none() {
        return;
    }
    let (url, name) = (url.to_owned(), name.to_owned());
    let prepare = async move {
        let pool = PgPool::connect(&url).await.unwrap();
        if number(&pool, "SELECT count(to_regclass('procession_logs'))").await == 0 {
            create_released(&pool, &name, partitions).await;
        }
    };
    RUNTIME.spawn(prepare).await.unwrap();
}

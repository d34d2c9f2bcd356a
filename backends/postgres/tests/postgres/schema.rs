//! Migrations, schemas and roles.

use procession_core::ErrorKind;
use procession_postgres::{migrate, migrations};

use crate::support::{database, execute, number};

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn several_processes_migrate_at_once_and_a_newer_version_is_refused() {
    let db = database().await;
    futures::future::try_join_all((0..4).map(|_| migrate(&db.pool))).await.unwrap();
    let applied = number(&db.pool, "SELECT count(*) FROM procession_log_migrations").await;
    assert_eq!(applied, migrations().len() as i64);
    execute(&db.pool, "INSERT INTO procession_log_migrations VALUES (1000)").await;
    assert_eq!(migrate(&db.pool).await.unwrap_err().kind(), ErrorKind::Version);
}

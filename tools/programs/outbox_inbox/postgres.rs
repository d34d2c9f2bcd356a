//! The pool and the tables on PostgreSQL.

#[path = "direct.rs"]
pub(crate) mod direct;
#[path = "pipeline.rs"]
pub(crate) mod pipeline;

use procession::BoxError;
use sqlx::{Connection, PgConnection, PgPool};

type Db = sqlx::Postgres;

const TABLES: &str = "
    CREATE TABLE IF NOT EXISTS permit_events (
        id BIGINT PRIMARY KEY, case_id TEXT NOT NULL, activity TEXT NOT NULL, timestamp TEXT NOT NULL);
    CREATE TABLE IF NOT EXISTS effects (
        id BIGSERIAL PRIMARY KEY, case_id TEXT NOT NULL, activity TEXT NOT NULL, timestamp TEXT NOT NULL)";

pub(crate) async fn connect(url: &str) -> Result<PgPool, BoxError> {
    // A pool would retry a refused connection for 30 s, and then report only a timeout.
    let probe = PgConnection::connect(url).await;
    probe.map_err(|error| format!("cannot connect to PostgreSQL: {error}"))?.close().await?;
    Ok(PgPool::connect(url).await?)
}

//! An empty database for one measurement.

use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Context, Result};
use sqlx::postgres::{PgConnectOptions, PgPoolOptions};
use sqlx::{AssertSqlSafe, PgPool};

pub(crate) struct Database {
    pub(crate) name: String,
    pub(crate) pool: PgPool,
    /// Connected to another database of the server.
    pub(crate) server: PgPool,
}

impl Database {
    pub(crate) async fn create() -> Result<Self> {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let name = format!("bench_{}_{}", std::process::id(), COUNT.fetch_add(1, Ordering::SeqCst));
        let server = PgPool::connect_with(server()?).await?;
        sqlx::raw_sql(AssertSqlSafe(format!("CREATE DATABASE {name}"))).execute(&server).await?;
        Ok(Self { pool: connect(&name).await?, name, server })
    }

    /// This also causes a checkpoint, so the next contender does not pay for these writes.
    pub(crate) async fn remove(self) -> Result<()> {
        self.pool.close().await;
        let remove = format!("DROP DATABASE {} (FORCE)", self.name);
        sqlx::raw_sql(AssertSqlSafe(remove)).execute(&self.server).await?;
        self.server.close().await;
        Ok(())
    }
}

/// The pool has room for all senders and readers.
pub(crate) async fn connect(name: &str) -> Result<PgPool> {
    Ok(PgPoolOptions::new().max_connections(20).connect_with(server()?.database(name)).await?)
}

fn server() -> Result<PgConnectOptions> {
    let url = std::env::var("PROCESSION_POSTGRES")
        .context("PROCESSION_POSTGRES is not set; run this under `scripts/postgres run --`")?;
    Ok(url.parse()?)
}

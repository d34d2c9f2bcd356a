//! Measures the SQL adapter on PostgreSQL, interleaved with the same work without procession.
//!
//! ```sh
//! scripts/postgres run -- cargo run --release --manifest-path benches/Cargo.toml -p sql-bench -- [enqueue] [inbox] [relay] [timers]
//! ```
//!
//! It uses one thread, and a database of its own on the server in `PROCESSION_POSTGRES`. `timers` runs only if it
//! is named, because it needs about 8 GB of disk.

mod relay;
mod report;
mod timers;
mod transactions;

use anyhow::{Context, Result, ensure};
use sqlx::{AssertSqlSafe, PgPool};

const PARTS: [&str; 4] = ["enqueue", "inbox", "relay", "timers"];

fn main() -> Result<()> {
    let parts: Vec<_> = std::env::args().skip(1).collect();
    ensure!(parts.iter().all(|part| PARTS.contains(&&**part)), "usage: sql-bench {PARTS:?}");
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(run(&parts))
}

async fn run(parts: &[String]) -> Result<()> {
    let url = std::env::var("PROCESSION_POSTGRES")
        .context("PROCESSION_POSTGRES is not set; run this under `scripts/postgres run --`")?;
    let (server, name) = (PgPool::connect(&url).await?, format!("bench_{}", std::process::id()));
    sqlx::raw_sql(AssertSqlSafe(format!("CREATE DATABASE {name}"))).execute(&server).await?;
    let pool = PgPool::connect_with((*server.connect_options()).clone().database(&name)).await?;
    let wanted =
        |part: &str| (parts.is_empty() && part != "timers") || parts.iter().any(|it| it == part);
    let result = measure(&pool, wanted).await;
    pool.close().await;
    sqlx::raw_sql(AssertSqlSafe(format!("DROP DATABASE {name} (FORCE)"))).execute(&server).await?;
    result
}

async fn measure(pool: &PgPool, wanted: impl Fn(&str) -> bool) -> Result<()> {
    procession_sql::migrate(pool).await?;
    transactions::create_tables(pool).await?;
    report::load_average();
    if PARTS[..3].iter().any(|part| wanted(part)) {
        report::header();
    }
    if wanted("enqueue") {
        transactions::enqueue(pool).await?;
    }
    if wanted("inbox") {
        transactions::inbox(pool).await?;
    }
    if wanted("relay") {
        relay::run(pool).await?;
    }
    if wanted("timers") {
        timers::run(pool).await?;
    }
    report::load_average();
    Ok(())
}

//! Measures the SQL adapter on PostgreSQL, interleaved with the same work without procession.
//!
//! ```sh
//! scripts/postgres run -- cargo run --release --manifest-path benches/Cargo.toml -p sql-bench -- CASE [RUNS [SCALE]]
//! ```
//!
//! It uses one thread, and a database of its own on the server in `PROCESSION_POSTGRES`. `SCALE` multiplies the
//! number of records in a run.

mod relay;
mod report;
mod timers;
mod transactions;

use anyhow::{Context, Result, bail};
use sqlx::{AssertSqlSafe, PgPool};

const USAGE: &str = "usage: sql-bench enqueue|inbox|relay|backlog|timers [RUNS [SCALE]]";

fn main() -> Result<()> {
    let mut args = std::env::args().skip(1);
    let case = args.next().context(USAGE)?;
    let runs = args.next().map_or(Ok(1), |it| it.parse()).context(USAGE)?;
    let scale = args.next().map_or(Ok(1.), |it| it.parse()).context(USAGE)?;
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?
        .block_on(run(&case, runs, scale))
}

async fn run(case: &str, runs: i64, scale: f64) -> Result<()> {
    let url = std::env::var("PROCESSION_POSTGRES")
        .context("PROCESSION_POSTGRES is not set; run this under `scripts/postgres run --`")?;
    let (server, name) = (PgPool::connect(&url).await?, format!("bench_{}", std::process::id()));
    sqlx::raw_sql(AssertSqlSafe(format!("CREATE DATABASE {name}"))).execute(&server).await?;
    let pool = PgPool::connect_with((*server.connect_options()).clone().database(&name)).await?;
    let result = measure(&pool, case, runs, scale).await;
    pool.close().await;
    sqlx::raw_sql(AssertSqlSafe(format!("DROP DATABASE {name} (FORCE)"))).execute(&server).await?;
    result
}

async fn measure(pool: &PgPool, case: &str, runs: i64, scale: f64) -> Result<()> {
    procession_sql::migrate(pool).await?;
    transactions::create_tables(pool).await?;
    let scaled = |count: f64| (count * scale).max(1.) as i64;
    for run in 1..=runs {
        match case {
            "enqueue" => transactions::enqueue(pool, run, scaled(6000.)).await?,
            "inbox" => transactions::inbox(pool, run, scaled(8000.)).await?,
            "relay" => relay::run(pool, run, scaled(100_000.)).await?,
            "backlog" => relay::backlog(pool, run, scaled(100_000.)).await?,
            // Its runs share the pending timers.
            "timers" => return timers::run(pool, runs, scaled(400.) as u32).await,
            _ => bail!(USAGE),
        }
    }
    Ok(())
}

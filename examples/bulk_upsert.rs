//! Keeps a table of stock levels, with one statement for up to 500 keys. One row is refused, and only its key is parked.
//!
//! ```sh
//! scripts/postgres run -- cargo run --example bulk_upsert --features postgres
//! ```

use procession::{BoxError, Bulk, CircuitBreaker, Failure, FileLog, Policy, Record, Turn};
use sqlx::PgPool;
use sqlx::postgres::PgConnectOptions;

/// The offset makes a repeated or late statement harmless.
const UPSERT: &str = "INSERT INTO stock SELECT * FROM unnest($1::text[], $2::int[], $3::bigint[])
    ON CONFLICT (item) DO UPDATE SET level = excluded.level, log_offset = excluded.log_offset
    WHERE stock.log_offset < excluded.log_offset";

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let url = std::env::var("PROCESSION_POSTGRES")
        .map_err(|_| "set PROCESSION_POSTGRES to a database's URL")?;
    // Only the server can end a statement that waits for a lock, and release the other rows.
    let options = url.parse::<PgConnectOptions>()?.options([("statement_timeout", "5s")]);
    let pool = PgPool::connect_with(options).await?;
    let table = "CREATE TABLE IF NOT EXISTS stock (item TEXT PRIMARY KEY, level INT CHECK (level >= 0), log_offset BIGINT)";
    sqlx::query(table).execute(&pool).await?;

    let folder = tempfile::tempdir()?;
    let log = FileLog::open(folder.path().join("stock")).await?;
    let parked = FileLog::open(folder.path().join("parked")).await?;
    let producer = log.producer();
    let sends = (0..3000).map(|n| {
        let level = if n == 1017 { -1 } else { n };
        producer.send(Record::new(format!("item-{}", n % 1000), level.to_string()))
    });
    futures::future::try_join_all(sends).await?;

    let consumer = log
        .subscribe("stock")
        .on_exhausted(Policy::park(parked))
        .circuit_breaker(CircuitBreaker::default())
        .until_end()
        .build()?;
    let summary = Bulk::new(500).run(consumer, move |turns| upsert(pool.clone(), turns)).await?;
    println!("{} records written, {} parked", summary.records_done, summary.records_parked);
    Ok(())
}

async fn upsert(pool: PgPool, turns: Vec<Turn>) -> Result<(), BoxError> {
    let (mut items, mut levels, mut offsets) = (Vec::new(), Vec::new(), Vec::new());
    for turn in &turns {
        items.push(turn.group().map(ToString::to_string));
        levels.push(
            String::from_utf8_lossy(turn.payload()).parse::<i32>().map_err(Failure::corrupt)?,
        );
        offsets.push(i64::try_from(turn.offset().get())?);
    }
    match sqlx::query(UPSERT).bind(items).bind(levels).bind(offsets).execute(&pool).await {
        Ok(_) => Ok(()),
        Err(sqlx::Error::Database(error)) if error.is_check_violation() => {
            Err(Failure::permanent(error.to_string()).into())
        }
        Err(error) => Err(error.into()),
    }
}

//! Keeps a table of stock levels, with one statement for up to 500 keys. One row is refused, and only its key is parked.
//!
//! ```sh
//! scripts/postgres run -- cargo run --example bulk_upsert --features postgres
//! ```
//!
//! With the arguments `LOG PARK_LOG`, it reads your log instead. Payloads look like `{"level": 7, "version": 3}`.

use procession::{AnyLog, BoxError, Bulk, Failure, Policy, Record, Turn};
use sqlx::PgPool;
use sqlx::postgres::PgConnectOptions;

/// A tombstone leaves a row without data, which keeps its version.
const TABLE: &str = "CREATE TABLE IF NOT EXISTS stock_levels (
    item BYTEA PRIMARY KEY,
    data JSONB CONSTRAINT valid CHECK ((data->>'level')::int >= 0),
    version BIGINT CHECK (version IS NOT NULL OR data IS NULL))";

/// The payload's version keeps a late statement from undoing a newer one. Offsets cannot do that, because they start
/// again when a key moves to another partition.
const UPSERT: &str = "INSERT INTO stock_levels AS stored
    SELECT item, data, (data->>'version')::bigint FROM unnest($1::bytea[], $2::text[]::jsonb[]) AS given (item, data)
    ON CONFLICT (item) DO UPDATE SET data = excluded.data, version = coalesce(excluded.version, stored.version)
    WHERE (excluded.version < stored.version) IS NOT TRUE";

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let url = std::env::var("PROCESSION_POSTGRES")
        .map_err(|_| "set PROCESSION_POSTGRES to a database's URL")?;
    // Only the server can end a statement that waits for a lock, and release the other rows.
    let options = url.parse::<PgConnectOptions>()?.options([("statement_timeout", "5s")]);
    let pool = PgPool::connect_with(options).await?;
    sqlx::query(TABLE).execute(&pool).await?;

    let folder = tempfile::tempdir()?;
    let (log, parked) = match &Vec::from_iter(std::env::args().skip(1))[..] {
        [] => (sample(folder.path()).await?, AnyLog::open(folder.path().join("parked")).await?),
        [log, parked] => (AnyLog::open(log).await?, AnyLog::open(parked).await?),
        _ => return Err("usage: bulk_upsert [LOG PARK_LOG]".into()),
    };
    // Plain `subscribe`, because the park log is an argument. `subscribe_for_production` creates its own.
    let consumer = log.subscribe("stock").on_exhausted(Policy::park(parked)).until_end().build()?;
    let summary = Bulk::new(500).run(consumer, move |turns| upsert(pool.clone(), turns)).await?;
    println!("{} records written, {} parked", summary.records_done, summary.records_parked);
    Ok(log.close().await?)
}

async fn upsert(pool: PgPool, turns: Vec<Turn>) -> Result<(), Failure> {
    // With `batch`, a turn has several records. Each has its key's whole state, so the last one makes the row.
    let mut rows = std::collections::BTreeMap::new();
    for stored in turns.iter().flat_map(Turn::records) {
        let item: &[u8] = stored.key().ok_or_else(|| Failure::corrupt("no key"))?.as_ref();
        let data = stored.record.payload().map(|it| str::from_utf8(it)).transpose();
        rows.insert(item, data.map_err(Failure::corrupt)?);
    }
    let (items, data): (Vec<_>, Vec<_>) = rows.into_iter().unzip();
    sqlx::query(UPSERT).bind(items).bind(data).execute(&pool).await.map(drop).map_err(failure_of)
}

fn failure_of(error: sqlx::Error) -> Failure {
    let code = error.as_database_error().and_then(|it| it.code()).unwrap_or_default().into_owned();
    // The classes 22 and 23 are invalid data and broken constraints.
    if code.starts_with("22") || code.starts_with("23") {
        Failure::permanent(error)
    } else if code == "57014" {
        Failure::transient(error).timed_out()
    } else {
        Failure::transient(error)
    }
}

async fn sample(folder: &std::path::Path) -> Result<AnyLog, BoxError> {
    let log = AnyLog::open(folder.join("stock")).await?;
    let producer = log.producer();
    let sends = (0..3000).map(|n| {
        let level = if n == 1017 { -1 } else { n };
        let data = format!(r#"{{"level": {level}, "version": {}}}"#, n / 1000);
        producer.send(Record::new(format!("item-{}", n % 1000), data))
    });
    futures::future::try_join_all(sends).await?;
    Ok(log)
}

//! The relay to a file log, beside a loop that selects and deletes the rows of a plain table and sends nothing.

use anyhow::{Result, ensure};
use procession_core::{EVENT_ID_HEADER, Headers, Record};
use procession_file::FileLog;
use procession_sql::Outbox;
use sqlx::PgPool;

use crate::report::{Rate, rate};

const KEYS: i64 = 10_000;

pub(crate) async fn run(pool: &PgPool, run: i64, rows: i64) -> Result<()> {
    ours(pool, rows, KEYS).await?.print(run, "relay");
    bare(pool, rows).await?.print(run, "bare");
    ours(pool, rows, 1).await?.print(run, "relay-one-key");
    Ok(())
}

pub(crate) async fn backlog(pool: &PgPool, run: i64, rows: i64) -> Result<()> {
    // The first drain moves the held key's backlog aside, once.
    let outbox = empty_outbox(pool).await?;
    let mut tx = pool.begin().await?;
    outbox.enqueue(&mut tx, Record::new("held-1", vec![0; 2000])).await?;
    tx.commit().await?;
    fill(pool, "held-", 2 * rows, 1).await?;
    rate(2 * rows, drain(pool, 0)).await?.print(run, "setting-aside");
    fill(pool, "key-", rows, KEYS).await?;
    rate(rows, drain(pool, rows)).await?.print(run, "relay-behind-held-key");

    // A transaction with an id keeps the deleted rows from being cleaned up.
    let mut open = pool.begin().await?;
    sqlx::query("SELECT txid_current()").execute(&mut *open).await?;
    ours(pool, rows, KEYS).await?.print(run, "relay-open-transaction");
    bare(pool, rows).await?.print(run, "bare-open-transaction");
    open.rollback().await?;

    ours(pool, 10 * rows, KEYS).await?.print(run, "relay-tenfold");
    bare(pool, 10 * rows).await?.print(run, "bare-tenfold");
    Ok(())
}

async fn ours(pool: &PgPool, rows: i64, keys: i64) -> Result<Rate> {
    empty_outbox(pool).await?;
    fill(pool, "key-", rows, keys).await?;
    rate(rows, drain(pool, rows)).await
}

async fn empty_outbox(pool: &PgPool) -> Result<Outbox> {
    sqlx::raw_sql("TRUNCATE procession_outbox, procession_outbox_holds").execute(pool).await?;
    Ok(Outbox::new("relay"))
}

/// Inserts the rows that `enqueue` would, but faster. The table is not analyzed, as after an outage of the log.
async fn fill(pool: &PgPool, prefix: &str, rows: i64, keys: i64) -> Result<()> {
    let sql = "INSERT INTO procession_outbox (outbox, key_hash, key, headers, payload, timestamp_ms, sequence)
        SELECT 'relay', sha256(key), key, $4, $5, 1700000000000, n / $3 + 1
        FROM (SELECT n, ($1 || 1 + n % $3)::BYTEA AS key FROM generate_series(0, $2 - 1) n) numbers";
    let headers = Headers::EMPTY.with(EVENT_ID_HEADER, Some(&[b'0'; 32]));
    let insert = sqlx::query(sql).bind(prefix).bind(rows).bind(keys);
    insert.bind(&headers.encoded()[..]).bind(&[b'x'; 200][..]).execute(pool).await?;
    Ok(())
}

async fn drain(pool: &PgPool, rows: i64) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let log = FileLog::open(dir.path().join("log")).record_bytes_max(1000).await?;
    let summary = Outbox::new("relay").relay(pool.clone(), log).drain().await?;
    ensure!(summary.published == rows as u64, "{summary:?}");
    Ok(())
}

async fn bare(pool: &PgPool, rows: i64) -> Result<Rate> {
    sqlx::raw_sql("TRUNCATE plain_outbox").execute(pool).await?;
    let sql = "INSERT INTO plain_outbox (key, payload) SELECT ('key-' || n % $2)::BYTEA, $3 FROM generate_series(1, $1) n";
    sqlx::query(sql).bind(rows).bind(KEYS).bind(&[b'x'; 200][..]).execute(pool).await?;
    sqlx::raw_sql("ANALYZE plain_outbox").execute(pool).await?;
    let drain = async {
        loop {
            let select = "SELECT id, key, payload FROM plain_outbox ORDER BY id LIMIT 4096";
            let page: Vec<(i64, Vec<u8>, Vec<u8>)> = sqlx::query_as(select).fetch_all(pool).await?;
            if page.is_empty() {
                return Ok(());
            }
            let ids: Vec<_> = page.iter().map(|row| row.0).collect();
            let delete = sqlx::query("DELETE FROM plain_outbox WHERE id = ANY ($1)");
            delete.bind(ids).execute(pool).await?;
        }
    };
    rate(rows, drain).await
}

//! A business transaction with and without `enqueue` and the inbox.

use std::time::Duration;

use anyhow::{Result, ensure};
use futures::future::try_join_all;
use procession_core::{ConsumerBuilder, Record};
use procession_file::FileLog;
use procession_sql::{Inbox, Outbox};
use sqlx::{PgConnection, PgPool, PgTransaction};

use crate::report::rate;

const CONCURRENCY: usize = 8;
const ACCOUNTS: i64 = 200;
const PAYLOAD: &[u8] = &[b'x'; 200];

pub(crate) async fn create_tables(pool: &PgPool) -> Result<()> {
    let sql = "CREATE TABLE accounts (id BIGINT PRIMARY KEY, balance BIGINT NOT NULL);
        CREATE TABLE entries (id BIGSERIAL PRIMARY KEY, account BIGINT NOT NULL, body BYTEA NOT NULL);
        CREATE TABLE plain_outbox (id BIGSERIAL PRIMARY KEY, key BYTEA NOT NULL, payload BYTEA)";
    sqlx::raw_sql(sql).execute(pool).await?;
    let fill = sqlx::query("INSERT INTO accounts SELECT n, 0 FROM generate_series(0, $1) n");
    fill.bind(ACCOUNTS).execute(pool).await?;
    // Opens the connections and prepares the statements.
    transactions(pool, 1000, async |_, _| Ok(())).await
}

pub(crate) async fn enqueue(pool: &PgPool, run: i64, records: i64) -> Result<()> {
    let outbox = Outbox::new("enqueue");
    rate(records, transactions(pool, records, async |_, _| Ok(()))).await?.print(run, "bare");
    let ours = transactions(pool, records, async |tx, account| {
        outbox.enqueue(tx, Record::new(account.to_string(), PAYLOAD)).await?;
        Ok(())
    });
    rate(records, ours).await?.print(run, "enqueue");
    let plain = transactions(pool, records, async |tx, account| {
        let insert = sqlx::query("INSERT INTO plain_outbox (key, payload) VALUES ($1, $2)");
        insert.bind(account.to_string().into_bytes()).bind(PAYLOAD).execute(&mut **tx).await?;
        Ok(())
    });
    rate(records, plain).await?.print(run, "insert");
    let empty = transactions(pool, records, async |tx, _| {
        Ok(sqlx::query("SELECT").execute(&mut **tx).await.map(drop)?)
    });
    rate(records, empty).await?.print(run, "empty-statement");
    Ok(())
}

pub(crate) async fn inbox(pool: &PgPool, run: i64, records: i64) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let log = FileLog::open(dir.path().join("log")).await?;
    let producer = log.producer();
    let send = |n: i64| producer.send(Record::new((n % ACCOUNTS).to_string(), PAYLOAD));
    try_join_all((0..records).map(send)).await?;
    let (inbox, builder) =
        (Inbox::new(pool.clone()), |name| log.subscribe(format!("{name}-{run}")));
    let single = builder("single").concurrency(CONCURRENCY);
    rate(records, consume(&inbox, single, records)).await?.print(run, "inbox");
    rate(records, transactions(pool, records, async |_, _| Ok(()))).await?.print(run, "bare");
    let grouped = inbox.clone().group_commit(Duration::from_millis(100));
    rate(records, consume(&grouped, builder("grouped"), records)).await?.print(run, "group-commit");
    let batches = builder("batches").concurrency(CONCURRENCY).batch(20, Duration::ZERO);
    rate(records, consume(&inbox, batches, records)).await?.print(run, "batches-of-20");
    Ok(())
}

/// Runs one transaction per record, with `extra` before each commit. No two tasks share an account.
async fn transactions(
    pool: &PgPool,
    records: i64,
    extra: impl AsyncFn(&mut PgTransaction<'static>, i64) -> Result<()>,
) -> Result<()> {
    let task = async |first| {
        for account in (first..records).step_by(CONCURRENCY).map(|n| n % ACCOUNTS) {
            let mut tx = pool.begin().await?;
            book(&mut tx, account).await?;
            extra(&mut tx, account).await?;
            tx.commit().await?;
        }
        anyhow::Ok(())
    };
    try_join_all((0..CONCURRENCY as i64).map(task)).await.map(drop)
}

async fn consume(
    inbox: &Inbox<sqlx::Postgres>,
    builder: ConsumerBuilder,
    records: i64,
) -> Result<()> {
    let running = inbox.run(builder.until_end(), |tx, turn| {
        Box::pin(async move {
            for stored in turn.records() {
                let key = stored.key().and_then(|key| key.as_str()).unwrap_or_default();
                book(tx, key.parse()?).await?;
            }
            Ok(())
        })
    });
    let summary = running.await?;
    ensure!(summary.records_done == records as u64 && inbox.duplicates() == 0, "{summary:?}");
    Ok(())
}

/// The business work: one update and one insert.
async fn book(connection: &mut PgConnection, account: i64) -> sqlx::Result<()> {
    let update = sqlx::query("UPDATE accounts SET balance = balance + 1 WHERE id = $1");
    update.bind(account).execute(&mut *connection).await?;
    let insert = sqlx::query("INSERT INTO entries (account, body) VALUES ($1, $2)");
    insert.bind(account).bind(PAYLOAD).execute(connection).await.map(drop)
}

//! A business transaction with and without `enqueue` and the inbox.

use std::time::Duration;

use anyhow::{Result, ensure};
use futures::future::try_join_all;
use procession_core::Record;
use procession_file::FileLog;
use procession_sql::{Inbox, Outbox};
use sqlx::{PgConnection, PgPool, PgTransaction};

use crate::report::{rate, row};

const CONCURRENCY: usize = 8;
const ACCOUNTS: i64 = 200;
const RECORDS: i64 = 4000;
const ROUNDS: usize = 5;
const PAYLOAD: &[u8] = &[b'x'; 200];

pub(crate) async fn create_tables(pool: &PgPool) -> Result<()> {
    let sql = "CREATE TABLE accounts (id BIGINT PRIMARY KEY, balance BIGINT NOT NULL);
        CREATE TABLE entries (id BIGSERIAL PRIMARY KEY, account BIGINT NOT NULL, body BYTEA NOT NULL);
        CREATE TABLE plain_outbox (id BIGSERIAL PRIMARY KEY, key BYTEA NOT NULL, payload BYTEA)";
    sqlx::raw_sql(sql).execute(pool).await?;
    let fill = sqlx::query("INSERT INTO accounts SELECT n, 0 FROM generate_series(0, $1) n");
    fill.bind(ACCOUNTS).execute(pool).await?;
    // Opens the connections and prepares the statements.
    transactions(pool, async |_, _| Ok(())).await
}

pub(crate) async fn enqueue(pool: &PgPool) -> Result<()> {
    let outbox = Outbox::new("enqueue");
    let (mut beside_none, mut beside_insert, mut round_trip) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        let bare = rate(RECORDS, transactions(pool, async |_, _| Ok(()))).await?;
        let ours = transactions(pool, async |tx, account| {
            outbox.enqueue(tx, Record::new(account.to_string(), PAYLOAD)).await?;
            Ok(())
        });
        let ours = rate(RECORDS, ours).await?;
        let plain = transactions(pool, async |tx, account| {
            let insert = sqlx::query("INSERT INTO plain_outbox (key, payload) VALUES ($1, $2)");
            insert.bind(account.to_string().into_bytes()).bind(PAYLOAD).execute(&mut **tx).await?;
            Ok(())
        });
        beside_insert.push((ours, rate(RECORDS, plain).await?));
        beside_none.push((ours, bare));
        let empty = transactions(pool, async |tx, _| {
            Ok(sqlx::query("SELECT").execute(&mut **tx).await.map(drop)?)
        });
        round_trip.push((rate(RECORDS, empty).await?, bare));
    }
    row("`enqueue`, beside the transaction without it", &beside_none);
    row("`enqueue`, beside a plain `INSERT` in its place", &beside_insert);
    row("An empty statement, beside the transaction without it", &round_trip);
    Ok(())
}

pub(crate) async fn inbox(pool: &PgPool) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let log = FileLog::open(dir.path().join("log")).await?;
    let producer = log.producer();
    let send = |n: i64| producer.send(Record::new((n % ACCOUNTS).to_string(), PAYLOAD));
    try_join_all((0..RECORDS).map(send)).await?;
    let (mut single, mut batched) = (Vec::new(), Vec::new());
    for round in 0..ROUNDS {
        let ours = rate(RECORDS, consume(pool, &log, round, 1)).await?;
        let bare = rate(RECORDS, transactions(pool, async |_, _| Ok(()))).await?;
        single.push((ours, bare));
        batched.push((rate(RECORDS, consume(pool, &log, round, 20)).await?, bare));
    }
    row("Inbox, beside the transaction without it", &single);
    row("Inbox with batches of 20, beside the same", &batched);
    Ok(())
}

/// Runs one transaction per record, with `extra` before each commit. No two tasks share an account.
async fn transactions(
    pool: &PgPool,
    extra: impl AsyncFn(&mut PgTransaction<'static>, i64) -> Result<()>,
) -> Result<()> {
    let task = async |first| {
        for account in (first..RECORDS).step_by(CONCURRENCY).map(|n| n % ACCOUNTS) {
            let mut tx = pool.begin().await?;
            book(&mut tx, account).await?;
            extra(&mut tx, account).await?;
            tx.commit().await?;
        }
        anyhow::Ok(())
    };
    try_join_all((0..CONCURRENCY as i64).map(task)).await.map(drop)
}

async fn consume(pool: &PgPool, log: &FileLog, round: usize, batch: u32) -> Result<()> {
    let inbox = Inbox::new(pool.clone());
    let builder = log.subscribe(format!("bench-{round}-{batch}")).concurrency(CONCURRENCY);
    let running = inbox.run(builder.batch(batch, Duration::ZERO).until_end(), |tx, turn| {
        Box::pin(async move {
            for stored in turn.records() {
                let key = stored.key().and_then(|key| key.as_str()).unwrap_or_default();
                book(tx, key.parse()?).await?;
            }
            Ok(())
        })
    });
    let summary = running.await?;
    ensure!(summary.records_done == RECORDS as u64 && inbox.duplicates() == 0, "{summary:?}");
    Ok(())
}

/// The business work: one update and one insert.
async fn book(connection: &mut PgConnection, account: i64) -> sqlx::Result<()> {
    let update = sqlx::query("UPDATE accounts SET balance = balance + 1 WHERE id = $1");
    update.bind(account).execute(&mut *connection).await?;
    let insert = sqlx::query("INSERT INTO entries (account, body) VALUES ($1, $2)");
    insert.bind(account).bind(PAYLOAD).execute(connection).await.map(drop)
}

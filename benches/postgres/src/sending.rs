//! What `send_in` costs a transaction, and how soon its record runs.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use procession_postgres::PostgresLog;

use crate::database::Database;
use crate::ledger::{Entry, Ledger};
use crate::ours::{LOG, consuming, record};
use crate::settings::Settings;

const TABLES: &str = "CREATE TABLE accounts (id BIGINT PRIMARY KEY, balance BIGINT NOT NULL);
    INSERT INTO accounts SELECT n, 0 FROM generate_series(0, 999) n;
    CREATE TABLE entries (id BIGSERIAL PRIMARY KEY, account BIGINT NOT NULL, body TEXT NOT NULL);
    CREATE TABLE plain (id BIGSERIAL PRIMARY KEY, key BYTEA NOT NULL, payload BYTEA)";

/// Transactions with `send_in`, or with an `insert` in its place. No consumer runs.
pub(crate) async fn cost(db: &Database, settings: &Settings) -> Result<String> {
    ensure!(matches!(&*settings.name, "send_in" | "insert"), "use send_in or insert");
    let (log, ledger) = (PostgresLog::open(&db.pool, LOG).await?, Ledger::new());
    sqlx::raw_sql(TABLES).execute(&db.pool).await?;
    let send = async |entries: &[Entry]| {
        let mut tx = db.pool.begin().await?;
        for entry in entries {
            if settings.work > 0 {
                let update = sqlx::query("UPDATE accounts SET balance = balance + 1 WHERE id = $1");
                update.bind(entry.key as i64).execute(&mut *tx).await?;
                let insert = sqlx::query("INSERT INTO entries (account, body) VALUES ($1, $2)");
                insert.bind(entry.key as i64).bind(entry.payload()).execute(&mut *tx).await?;
            }
            if settings.name == "send_in" {
                log.send_in(&mut tx, record(entry)).await?;
            } else {
                let insert = sqlx::query("INSERT INTO plain (key, payload) VALUES ($1, $2)");
                let (key, payload) = (entry.key.to_string(), entry.payload());
                insert.bind(key.as_bytes()).bind(payload.as_bytes()).execute(&mut *tx).await?;
            }
            ledger.handle(Some(*entry));
        }
        Ok(tx.commit().await?)
    };
    // Opens the connections and prepares the statements.
    ledger.drive(&Settings { duration: settings.duration / 4, ..settings.clone() }, &send).await?;
    Ok(format!("records_per_s={:.0}", ledger.drive(settings, &send).await?))
}

/// From just before `COMMIT` is sent until the handler starts.
pub(crate) async fn latency(db: &Database, settings: &Settings) -> Result<String> {
    let (log, ledger) = (PostgresLog::open(&db.pool, LOG).await?, Arc::new(Ledger::new()));
    let times = Arc::new(Mutex::new((HashMap::<Entry, Instant>::new(), Vec::<Duration>::new())));
    let lock = || times.lock().unwrap_or_else(PoisonError::into_inner);
    let send = async |entries: &[Entry]| {
        let mut tx = db.pool.begin().await?;
        for entry in entries {
            log.send_in(&mut tx, record(entry)).await?;
        }
        lock().0.extend(entries.iter().map(|it| (*it, Instant::now())));
        Ok(tx.commit().await?)
    };
    let (noted, timed) = (Arc::clone(&ledger), Arc::clone(&times));
    let handle = move |entry: Option<Entry>| {
        let (commits, delays) = &mut *timed.lock().unwrap_or_else(PoisonError::into_inner);
        delays.extend(entry.and_then(|it| commits.remove(&it)).map(|it| it.elapsed()));
        noted.handle(entry);
    };
    let measure = async {
        ledger.round(&send).await?;
        ledger
            .drive(&Settings { duration: settings.duration / 4, ..settings.clone() }, &send)
            .await?;
        lock().1.clear();
        ledger.drive(settings, &send).await
    };
    consuming(&db.name, handle, measure).await?;
    let mut delays = std::mem::take(&mut lock().1);
    ensure!(!delays.is_empty(), "no record was sent; send for longer");
    delays.sort_unstable();
    let [p50, p99] = [50, 99].map(|percent| delays[delays.len() * percent / 100].as_micros());
    Ok(format!("p50_us={p50} p99_us={p99}"))
}

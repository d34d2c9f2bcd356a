//! procession from end to end, with default settings.

use std::sync::Arc;
use std::time::Instant;

use anyhow::{Result, bail};
use procession_core::{Failure, Policy, Record};
use procession_postgres::PostgresLog;
use sqlx::PgPool;

use crate::database::{Database, connect};
use crate::ledger::{BLOCKED, Entry, Ledger};
use crate::settings::Settings;

pub(crate) const LOG: &str = "orders";
pub(crate) const SUBSCRIPTION: &str = "bench";

pub(crate) async fn rate(db: &Database, settings: &Settings) -> Result<String> {
    let log = PostgresLog::open(&db.pool, LOG).await?;
    let (producer, ledger) = (log.producer(), Arc::new(Ledger::new()));
    let produce = async |entries: &[Entry]| {
        for result in producer.send_many(entries.iter().map(record)).await {
            result?;
        }
        Ok(())
    };
    let send = async |entries: &[Entry]| match &*settings.name {
        "producer" => produce(entries).await,
        "send_in" | "send_all_in" => commit(&db.pool, &log, entries).await,
        name => bail!("there is no contender {name}"),
    };
    for entries in Entry::blocked(settings.blocked) {
        produce(&entries).await?;
    }
    let (started, noted) = (Instant::now(), Arc::clone(&ledger));
    let measure = async {
        ledger.round(&send).await?;
        let first_ms = started.elapsed().as_millis();
        let rate = ledger.drive(settings, &send).await?;
        let past = (settings.blocked > 0).then(|| format!("read_past_ms={first_ms}"));
        Ok(format!("records_per_s={rate:.0} {}", past.unwrap_or_default()))
    };
    consuming(&db.name, move |entry| noted.handle(entry), measure).await
}

/// Runs a consumer until `measure` ends. The blocked key's first record fails permanently.
pub(crate) async fn consuming<T>(
    database: &str,
    handle: impl Fn(Option<Entry>) + Send + Sync + 'static,
    measure: impl Future<Output = Result<T>>,
) -> Result<T> {
    // With its own pool, it finds records as it would on another host.
    let pool = connect(database).await?;
    let log = PostgresLog::open(&pool, LOG).await?;
    let consumer = log.subscribe(SUBSCRIPTION).on_exhausted(Policy::Block).build()?;
    let control = consumer.handle();
    let mut running = tokio::spawn(consumer.run(move |turn| {
        std::future::ready(match Entry::parse(turn.payload()) {
            Some(Entry { key: BLOCKED, number: 0 }) => Err(Failure::permanent("blocked")),
            entry => {
                handle(entry);
                Ok(())
            }
        })
    }));
    let result = tokio::select! {
        result = measure => result,
        ended = &mut running => bail!("the consumer has stopped: {ended:?}"),
    };
    control.request_shutdown();
    running.await??;
    pool.close().await;
    result
}

/// Sends in one transaction.
pub(crate) async fn commit(pool: &PgPool, log: &PostgresLog, entries: &[Entry]) -> Result<()> {
    let mut tx = pool.begin().await?;
    match entries {
        [entry] => log.send_in(&mut tx, record(entry)).await?,
        _ => log.send_all_in(&mut tx, entries.iter().map(record)).await?,
    }
    Ok(tx.commit().await?)
}

pub(crate) fn record(entry: &Entry) -> Record {
    Record::new(entry.key.to_string(), entry.payload())
}

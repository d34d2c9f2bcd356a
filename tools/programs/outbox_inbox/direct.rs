//! The same without an outbox and a relay: the source sends to a log in its own PostgreSQL database.

use std::time::Duration;

use futures::TryFutureExt;
use procession::sql::Inbox;
use procession::{BoxError, PostgresLog};
use sqlx::PgPool;

use super::pipeline::{BATCH, apply, effects, insert, prepare, retry};
use crate::events::Event;
use crate::logs::LEASE;

/// Changes the source table and sends the changes, in one transaction.
async fn store(pool: &PgPool, log: &PostgresLog, rows: &[(i64, &Event)]) -> Result<(), BoxError> {
    let mut tx = pool.begin().await?;
    let records = insert(&mut tx, rows).await?;
    log.send_all_in(&mut tx, records).await?;
    Ok(tx.commit().await?)
}

/// Runs the source and the consumer until every event is applied. Returns the rows of `effects`.
pub(crate) async fn run(pool: &PgPool, events: &[Event]) -> Result<Vec<Event>, BoxError> {
    retry(|| resume(pool, events)).await
}

async fn resume(pool: &PgPool, events: &[Event]) -> Result<Vec<Event>, BoxError> {
    let rows = prepare(pool, events).await?;
    let log = PostgresLog::open(pool, "permits").lease(LEASE).await?;
    let inbox = Inbox::new(pool.clone()).group_commit(Duration::from_millis(100));
    let subscribe = || log.subscribe("effects").batch(BATCH, Duration::ZERO);
    let consumer = inbox.build(subscribe()).await?;
    let handle = consumer.handle();

    let source = async {
        for rows in rows.chunks(BATCH as usize) {
            retry(|| store(pool, &log, rows)).await?;
        }
        handle.request_shutdown();
        Ok::<_, BoxError>(())
    };
    futures::try_join!(source, consumer.run(apply).err_into())?;
    // A service would keep running. This program consumes the rest of the log, and exits.
    inbox.run(subscribe().until_end(), apply).await?;
    effects(pool).await
}

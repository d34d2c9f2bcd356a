//! The three stages. In production they are often separate services, and the inbox has its own database.

use std::sync::Arc;
use std::time::Duration;

use futures::channel::oneshot;
use futures::{FutureExt, TryFutureExt};
use procession::sql::{self, Inbox, Outbox};
use procession::{BoxError, BoxFuture, Record, Turn};
use sqlx::{Pool, Transaction};

use super::{Db, TABLES};
use crate::events::Event;
use crate::logs::OpenLog;

/// Changes the source table and enqueues the change, in one transaction.
async fn store(pool: &Pool<Db>, outbox: &Outbox, id: i64, event: &Event) -> Result<(), BoxError> {
    let mut tx = pool.begin().await?;
    let insert = "INSERT INTO permit_events VALUES ($1, $2, $3, $4) ON CONFLICT DO NOTHING";
    let insert = sqlx::query(insert).bind(id).bind(&event.case_id);
    let stored = insert.bind(&event.activity).bind(&event.timestamp).execute(&mut *tx).await?;
    // The row exists if this is a retry after a `COMMIT` whose reply was lost.
    if stored.rows_affected() == 1 {
        outbox.enqueue(&mut tx, Record::new(&event.case_id, serde_json::to_vec(event)?)).await?;
    }
    Ok(tx.commit().await?)
}

/// Applies an event. The inbox skips duplicates, and commits the transaction.
fn apply<'t>(
    tx: &'t mut Transaction<'static, Db>,
    turn: Turn,
) -> BoxFuture<'t, Result<(), BoxError>> {
    Box::pin(async move {
        let Event { case_id, activity, timestamp } = serde_json::from_slice(turn.payload())?;
        let insert = "INSERT INTO effects (case_id, activity, timestamp) VALUES ($1, $2, $3)";
        sqlx::query(insert).bind(case_id).bind(activity).bind(timestamp).execute(&mut **tx).await?;
        Ok(())
    })
}

/// Runs the source, the relay and the consumer until every event is applied. Returns the rows of `effects`.
pub(crate) async fn run(
    pool: &Pool<Db>,
    log: OpenLog,
    events: &[Event],
) -> Result<Vec<Event>, BoxError> {
    sql::migrate(pool).await?;
    sqlx::raw_sql(TABLES).execute(pool).await?;
    let (outbox, inbox) = (Outbox::new("permits"), Inbox::new(pool.clone()));
    // After a kill, the next relay waits for the lease to expire. The default is 10 s.
    let relay = || outbox.relay(pool.clone(), Arc::clone(&log.log)).lease(Duration::from_secs(1));

    let consumer = inbox.build(log.subscribe("effects")).await?;
    let handle = consumer.handle();
    let (stored, all_stored) = oneshot::channel();
    let source = async {
        store_all(pool, &outbox, events).await?;
        stored.send(()).ok();
        Ok::<_, BoxError>(())
    };
    let publisher = async {
        relay().run_until(all_stored.map(drop)).await?;
        relay().drain().await?;
        handle.request_shutdown();
        Ok(())
    };
    futures::try_join!(source, publisher, consumer.run(apply).err_into())?;
    // A service would keep running. This program consumes the rest of the log, and exits.
    inbox.run(log.subscribe("effects").until_end(), apply).await?;

    let select = "SELECT case_id, activity, timestamp FROM effects ORDER BY id";
    let rows = sqlx::query_as(select).fetch_all(pool).await?.into_iter();
    Ok(rows.map(|(case_id, activity, timestamp)| Event { case_id, activity, timestamp }).collect())
}

/// Stores the events that the source table does not have yet. Waits while the database is unavailable.
async fn store_all(pool: &Pool<Db>, outbox: &Outbox, events: &[Event]) -> Result<(), BoxError> {
    let count: i64 =
        sqlx::query_scalar("SELECT count(*) FROM permit_events").fetch_one(pool).await?;
    for (id, event) in (1..).zip(events).skip_while(|(id, _)| *id <= count) {
        while let Err(failure) = store(pool, outbox, id, event).await.map_err(sql::classify) {
            if !failure.is_unavailable() {
                return Err(failure.into_inner());
            }
            tracing::warn!("cannot store event {id}; retrying: {}", failure.into_inner());
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    }
    Ok(())
}

//! The three stages. In production they are often separate services, and the inbox has its own database.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use futures::channel::oneshot;
use futures::{FutureExt, TryFutureExt};
use procession::sql::{self, Inbox, Outbox};
use procession::{BoxError, BoxFuture, Failure, Record, Turn};
use sqlx::{Pool, Transaction};

use super::{Db, TABLES};
use crate::events::Event;
use crate::logs::{LEASE, OpenLog};

/// The most events in one transaction, at each end.
pub(super) const BATCH: u32 = 10;

/// Changes the source table and enqueues the changes, in one transaction.
async fn store(pool: &Pool<Db>, outbox: &Outbox, rows: &[(i64, &Event)]) -> Result<(), BoxError> {
    let mut tx = pool.begin().await?;
    let records = insert(&mut tx, rows).await?;
    outbox.enqueue_all(&mut tx, records).await?;
    Ok(tx.commit().await?)
}

/// Returns a record for each new row.
pub(super) async fn insert(
    tx: &mut Transaction<'_, Db>,
    rows: &[(i64, &Event)],
) -> Result<Vec<Record>, BoxError> {
    let mut records = Vec::new();
    for (id, event) in rows {
        let insert = "INSERT INTO permit_events VALUES ($1, $2, $3, $4) ON CONFLICT DO NOTHING";
        let insert = sqlx::query(insert).bind(id).bind(&event.case_id);
        let stored = insert.bind(&event.activity).bind(&event.timestamp).execute(&mut **tx).await?;
        // The row exists if this is a retry after a `COMMIT` whose reply was lost.
        if stored.rows_affected() == 1 {
            records.push(Record::new(&event.case_id, serde_json::to_vec(event)?));
        }
    }
    Ok(records)
}

/// Applies the next events of a case. The inbox removes duplicates first, and commits afterwards.
pub(super) fn apply<'t>(
    tx: &'t mut Transaction<'static, Db>,
    turn: Turn,
) -> BoxFuture<'t, Result<(), BoxError>> {
    Box::pin(async move {
        for stored in turn.records() {
            let payload = stored.record.payload().ok_or("the record has no payload")?;
            let Event { case_id, activity, timestamp } = serde_json::from_slice(payload)?;
            let insert = "INSERT INTO effects (case_id, activity, timestamp) VALUES ($1, $2, $3)";
            let insert = sqlx::query(insert).bind(case_id).bind(activity).bind(timestamp);
            insert.execute(&mut **tx).await?;
        }
        Ok(())
    })
}

/// Runs the source, the relay and the consumer until every event is applied. Returns the rows of `effects`.
pub(crate) async fn run(
    pool: &Pool<Db>,
    log: OpenLog,
    events: &[Event],
) -> Result<Vec<Event>, BoxError> {
    // The relay and the inbox wait out an outage by themselves. This covers the statements before and after them.
    retry(|| resume(pool, &log, events)).await
}

async fn resume(pool: &Pool<Db>, log: &OpenLog, events: &[Event]) -> Result<Vec<Event>, BoxError> {
    let rows = prepare(pool, events).await?;
    let (outbox, inbox) = (Outbox::new("permits"), Inbox::new(pool.clone()));
    let relay = || outbox.relay(pool.clone(), Arc::clone(&log.log)).lease(LEASE);
    let subscribe = || log.subscribe("effects").batch(BATCH, Duration::ZERO);
    let consumer = inbox.build(subscribe()).await?;
    let handle = consumer.handle();

    let (finish, source_finished) = oneshot::channel();
    let source = async {
        for rows in rows.chunks(BATCH as usize) {
            retry(|| store(pool, &outbox, rows)).await?;
        }
        finish.send(()).ok();
        Ok::<_, BoxError>(())
    };
    let publisher = async {
        relay().run_until(source_finished.map(drop)).await?;
        relay().drain().await?;
        handle.request_shutdown();
        Ok(())
    };
    futures::try_join!(source, publisher, consumer.run(apply).err_into())?;
    // A service would keep running. This program consumes the rest of the log, and exits.
    inbox.run(subscribe().until_end(), apply).await?;

    match outbox.status(pool).await?.held_keys {
        0 => effects(pool).await,
        held => Err(format!(
            "the log refused records of {held} cases; see the table procession_outbox_holds"
        )
        .into()),
    }
}

/// Creates the tables, and returns the events that the source table lacks, with their ids.
pub(super) async fn prepare<'a>(
    pool: &Pool<Db>,
    events: &'a [Event],
) -> Result<Vec<(i64, &'a Event)>, BoxError> {
    sql::migrate(pool).await?;
    sqlx::raw_sql(TABLES).execute(pool).await?;
    let stored =
        select(pool, "SELECT case_id, activity, timestamp FROM permit_events ORDER BY id").await?;
    if let Some(row) = (0..stored.len()).find(|row| events.get(*row) != stored.get(*row)) {
        let problem =
            format!("the database was started with other data (event {} differs)", row + 1);
        return Err(format!("{problem}; use the same --data, or a new database and log").into());
    }
    Ok((1..).zip(events).skip(stored.len()).collect())
}

pub(super) async fn effects(pool: &Pool<Db>) -> Result<Vec<Event>, BoxError> {
    select(pool, "SELECT case_id, activity, timestamp FROM effects ORDER BY id").await
}

async fn select(pool: &Pool<Db>, sql: &'static str) -> Result<Vec<Event>, BoxError> {
    let rows = sqlx::query_as(sql).fetch_all(pool).await?.into_iter();
    Ok(rows.map(|(case_id, activity, timestamp)| Event { case_id, activity, timestamp }).collect())
}

/// Repeats an idempotent step while the database is unavailable.
pub(super) async fn retry<T, F: Future<Output = Result<T, BoxError>> + Send>(
    step: impl Fn() -> F + Send,
) -> Result<T, BoxError> {
    loop {
        match step().await.map_err(classify) {
            Err(failure) if failure.is_unavailable() => {
                tracing::warn!("retrying: {}", failure.into_inner());
            }
            result => return result.map_err(Failure::into_inner),
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

/// Also counts `idle_in_transaction_session_timeout` as an outage: these steps reach it only if the process was frozen.
fn classify(error: BoxError) -> Failure {
    let causes = std::iter::successors(Some(&*error as &dyn Error), |it| (*it).source());
    let mut codes =
        causes.filter_map(|it| it.downcast_ref::<sqlx::Error>()?.as_database_error()?.code());
    if codes.any(|code| code == "25P03") {
        Failure::unavailable(error)
    } else {
        sql::classify(error)
    }
}

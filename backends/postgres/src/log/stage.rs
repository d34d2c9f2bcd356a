//! Sends records in the application's transaction.

use std::pin::pin;
use std::time::{Duration, Instant};

use procession_core::{Error, ErrorKind, LogUuid, Record, Timestamp};
use procession_sql::backend::timeout;
use sqlx::PgConnection;

use super::shared::Shared;
use super::{columns, router};
use crate::db::{Statement, failed};

/// The interval of warnings while a send waits.
const WARN_EVERY: Duration = Duration::from_secs(10);

pub(crate) async fn stage(
    shared: &Shared,
    connection: &mut PgConnection,
    records: Vec<Record>,
) -> Result<(), Error> {
    #[cfg(feature = "opentelemetry")]
    let records: Vec<_> = records.into_iter().map(Record::with_trace_context).collect();
    let (info, _) = shared.layout();
    for record in &records {
        columns::check_size(&info, record)?;
        if record.key().is_none() {
            let error = Error::new(ErrorKind::Config, shared.operation("send to"));
            return Err(error.with_hint("the record has no key; add one"));
        }
    }
    let statement = statement(info.uuid, &records);
    let insert = statement.fetch(connection, shared.db.schema().clone(), false);
    let (mut insert, started) = (pin!(insert), Instant::now());
    // The transaction is the application's, so a wait is reported but not ended.
    loop {
        if let Some(result) = timeout(WARN_EVERY, &mut insert).await {
            return result.map(drop).map_err(|error| failed(shared.operation("send to"), error));
        }
        tracing::warn!(
            target: "procession::postgres",
            log = info.name,
            "`send_in` has waited for {} s: an open transaction has sent the same key, or the database does not \
             answer; see `pg_blocking_pids` and set `idle_in_transaction_session_timeout`",
            started.elapsed().as_secs()
        );
    }
}

fn statement(log: LogUuid, records: &[Record]) -> Statement {
    if let [record] = records
        && let Some(key) = record.key().map(AsRef::<[u8]>::as_ref)
    {
        return Statement::new(
            "SELECT procession_log_stage_one($1::TEXT::UUID, $2, $3, $4, $5, $6)",
        )
        .bind(log.to_string())
        .bind(router::hash(key))
        .bind(record.timestamp().map(Timestamp::as_millis))
        .bind(key)
        .bind(&record.headers().encoded()[..])
        .bind(record.payload().map(AsRef::<[u8]>::as_ref));
    }
    let sql = "SELECT procession_log_stage($1::TEXT::UUID, $2, $3, $4, $5)";
    columns::bind(Statement::new(sql).bind(log.to_string()), records.iter())
}

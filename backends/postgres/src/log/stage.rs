//! Sends records in the application's transaction.

use std::pin::pin;
use std::time::{Duration, Instant};

use procession_core::{Error, ErrorKind, Record};
use sqlx::PgConnection;

use super::columns;
use super::shared::Shared;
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
    let sql = "SELECT procession_log_stage($1::TEXT::UUID, $2, $3, $4, $5)";
    let statement = columns::bind(Statement::new(sql).bind(info.uuid.to_string()), records.iter());
    let (mut insert, started) = (pin!(statement.fetch(connection, false)), Instant::now());
    // The transaction is the application's, so a wait is reported but not ended.
    loop {
        if let Ok(result) = sqlx::__rt::timeout(WARN_EVERY, &mut insert).await {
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

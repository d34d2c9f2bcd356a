//! Commits a transaction that a handler may have aborted.

use procession_core::{ErrorKind, Failure};

use crate::database::{Database, Dialect, by_dialect};
use crate::errors::{classify, failed};

pub(super) const COMMIT: &str = "commit the inbox's transaction";

/// Commits, and fails if the transaction was aborted.
pub(super) async fn commit<DB: Database>(tx: &mut DB::Connection) -> Result<(), Failure> {
    ensure_open::<DB>(tx).await?;
    // In an aborted transaction PostgreSQL's COMMIT reports success, but any other statement fails; this one needs no
    // plan. The chained transaction is empty. It is there for the ROLLBACK that sqlx queues when `tx` is dropped.
    let sql = by_dialect::<DB>("SET CONSTRAINTS ALL IMMEDIATE; COMMIT AND CHAIN", "COMMIT");
    DB::script(tx, sql).await.map_err(commit_failure::<DB>)
}

/// Fails if further statements would run outside the transaction.
pub(super) async fn ensure_open<DB: Database>(tx: &mut DB::Connection) -> Result<(), Failure> {
    // BEGIN succeeds only if SQLite has rolled back the transaction, as it does on a full disk.
    if DB::DIALECT == Dialect::Sqlite && DB::execute(tx, "BEGIN", &[]).await.is_ok() {
        return Err(aborted());
    }
    Ok(())
}

fn commit_failure<DB: Database>(error: sqlx::Error) -> Failure {
    let code = error.as_database_error().and_then(|error| error.code());
    if matches!(code.as_deref(), Some("25P01" | "25P02")) {
        return aborted();
    }
    let error = failed(COMMIT, error);
    match (DB::DIALECT, error.kind()) {
        // Without WAL, a reader on another connection blocks the commit of every record.
        (Dialect::Sqlite, ErrorKind::Timeout) => Failure::unavailable(error),
        // A deferred constraint is the record's failure.
        _ => classify(error),
    }
}

fn aborted() -> Failure {
    Failure::transient(
        "cannot commit the inbox's transaction: the handler returned `Ok` after the transaction had \
         failed or ended; return the error of every statement, or run the statement in a savepoint",
    )
}

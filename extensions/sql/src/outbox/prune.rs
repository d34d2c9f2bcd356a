//! Deletes the counters of keys, so that no number of a key is used twice.
//!
//! A new counter starts above the outbox's floor. So the floor is raised first, and a counter at or below it is deleted
//! once no statement can still see the old floor.

use std::time::{Duration, Instant};

use procession_core::{Error, ErrorKind};

use super::statement::{Table, bytes, int, int_at};
use crate::database::{Database, Dialect, by_dialect};
use crate::time::sleep;

const VERB: &str = "prune";
/// For statements that read many counters.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(600);
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// About so many counters are locked and deleted by one statement.
const BATCH_ROWS: i64 = 4096;

/// Returns the number of deleted counters.
pub(super) async fn counters<DB: Database>(table: &Table<DB>) -> Result<u64, Error> {
    let table = table.with_timeout(STATEMENT_TIMEOUT);
    let sql = "SELECT count(*), max(sequence) FROM procession_outbox_keys WHERE outbox = $1";
    let decode = |row: &DB::Row| Ok((int_at::<DB>(row, 0)?, int_at::<DB>(row, 1)?));
    let Some((count @ 1.., floor)) = table.query(VERB, sql, &[], decode).await?.pop() else {
        return Ok(0);
    };
    let sql = "INSERT INTO procession_outbox_floors AS f VALUES ($1, $2)
        ON CONFLICT (outbox) DO UPDATE SET sequence = $2 WHERE f.sequence < $2";
    table.any(VERB, sql, &[int(floor)]).await?;
    // SQLite lets a transaction write only if its snapshot is current.
    if DB::DIALECT == Dialect::Postgres {
        wait_for_snapshots(&table).await?;
    }
    let sql = by_dialect::<DB>(
        // Waiting for a writer's lock could deadlock with that writer.
        "DELETE FROM procession_outbox_keys WHERE ctid = ANY (ARRAY(
            SELECT ctid FROM procession_outbox_keys WHERE outbox = $1 AND key_hash BETWEEN $2 AND $3 AND sequence <= $4
                AND key_hash NOT IN (SELECT key_hash FROM procession_outbox WHERE outbox = $1 AND key_hash BETWEEN $2 AND $3)
            FOR UPDATE SKIP LOCKED
        )) RETURNING 1",
        "DELETE FROM procession_outbox_keys WHERE outbox = $1 AND key_hash BETWEEN $2 AND $3 AND sequence <= $4
            AND key_hash NOT IN (SELECT key_hash FROM procession_outbox WHERE outbox = $1 AND key_hash BETWEEN $2 AND $3)
        RETURNING 1",
    );
    let (batches, mut deleted) = ((count / BATCH_ROWS + 1).unsigned_abs(), 0);
    // Hashes are uniform, so equal ranges make equal batches.
    let start_of = |batch: u64| (u64::MAX / batches * batch).to_be_bytes().to_vec();
    for batch in 0..batches {
        let end = if batch + 1 < batches { start_of(batch + 1) } else { vec![u8::MAX; 32] };
        let start = start_of(batch);
        let params = [bytes(&start), bytes(&end), int(floor)];
        deleted += table.query(VERB, sql, &params, |_| Ok(())).await?.len() as u64;
    }
    Ok(deleted)
}

/// Waits until the transactions that have a snapshot now have ended or have released it.
async fn wait_for_snapshots<DB: Database>(table: &Table<DB>) -> Result<(), Error> {
    // Background workers, such as autovacuum, have no user.
    let sql = "SELECT pid::BIGINT, virtualxid FROM pg_locks JOIN pg_stat_activity USING (pid)
        WHERE locktype = 'virtualxid' AND granted AND datname = current_database() AND usesysid IS NOT NULL
            AND backend_xmin IS NOT NULL AND pid <> pg_backend_pid()";
    let decode = |row: &DB::Row| Ok((int_at::<DB>(row, 0)?, DB::text(row, 1)?.map(str::to_owned)));
    let (mut open, started) = (table.query(VERB, sql, &[], decode).await?, Instant::now());
    while let Some(&(pid, _)) = open.first() {
        if started.elapsed() > SNAPSHOT_TIMEOUT {
            let operation = format!("{VERB} outbox \"{}\"", table.name());
            return Err(Error::new(ErrorKind::Timeout, operation).with_hint(format!(
                "PostgreSQL process {pid} has had a snapshot open for over {SNAPSHOT_TIMEOUT:?}; try again once its transaction has ended"
            )));
        }
        sleep(POLL_INTERVAL).await;
        let current = table.query(VERB, sql, &[], decode).await?;
        open.retain(|transaction| current.contains(transaction));
    }
    Ok(())
}

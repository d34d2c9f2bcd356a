//! The backlog of an outbox.

use std::time::Duration;

use procession_core::Error;

use super::statement::{Table, sql, unsigned_at};
use crate::database::Database;

/// The backlog of an outbox; see [`Outbox::status`](crate::Outbox::status).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct OutboxStatus {
    /// The committed records that are not published yet, including those of held keys.
    pub backlog: u64,
    /// The time since the oldest of them was enqueued, by the database's clock; zero if there is none.
    pub oldest_age: Duration,
    /// The keys that wait for an operator; see [`Outbox::held`](crate::Outbox::held).
    pub held_keys: u64,
    /// The time since the first [timer](crate::Timers) that is not delivered yet was due; zero if none is due.
    pub timers_overdue_by: Duration,
}

pub(super) async fn read<DB: Database>(table: &Table<DB>) -> Result<OutboxStatus, Error> {
    let sql = sql!("SELECT count(*), " now " - min(enqueued_at_ms),
            (SELECT count(*) FROM procession_outbox_holds WHERE outbox = $1 AND action IS NULL),
            " now " - (SELECT due_at_ms FROM procession_timers WHERE outbox = $1 ORDER BY due_at_ms LIMIT 1)
        FROM procession_outbox WHERE outbox = $1");
    let decode = |row: &DB::Row| {
        Ok(OutboxStatus {
            backlog: unsigned_at::<DB>(row, 0)?,
            oldest_age: Duration::from_millis(unsigned_at::<DB>(row, 1)?),
            held_keys: unsigned_at::<DB>(row, 2)?,
            timers_overdue_by: Duration::from_millis(unsigned_at::<DB>(row, 3)?),
        })
    };
    let table = table.with_timeout(Duration::from_secs(60));
    Ok(table.query("read the status of", sql, &[], decode).await?.pop().unwrap_or_default())
}

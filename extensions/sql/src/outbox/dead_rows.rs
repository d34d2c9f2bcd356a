//! Bounds the work of a relay while an old snapshot keeps PostgreSQL from removing published rows.
//!
//! Each page must pass those rows, because it has no cursor. The relay measures that cost and reads pages less often.
//! In between, it looks for new rows above the last id that it has seen, which is cheap. A lower id that commits later
//! is found by the next page.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::{Duration, Instant};

use procession_core::Error;

use super::statement::{Table, int, int_at};
use crate::database::{Database, Dialect};
use crate::time::sleep;

/// Fewer blocks are not worth a delay or a warning.
const BLOCKS_MIN: u32 = 200;
/// The blocks per second for pages while records arrive.
const BUSY_RATE: u32 = 20_000;
/// The same for the pages of an idle relay, for its status, and for measuring.
const IDLE_RATE: u32 = 500;
const MEASURE_EVERY_MIN: Duration = Duration::from_secs(1);
const INTERVAL_MAX: Duration = Duration::from_secs(30);
const WARN_EVERY: Duration = Duration::from_secs(60);

/// The cost of passing the dead rows.
#[derive(Default)]
pub(super) struct DeadRows {
    /// 0 unless an old snapshot keeps many.
    blocks: AtomicU32,
}

/// A measurement that found many blocks.
struct Sample {
    blocks: u32,
    /// The oldest transaction id that anything needs.
    horizon: String,
    holder: String,
}

impl DeadRows {
    /// The time from one page to the next. It doubles with each round that finds nothing.
    pub(super) fn page_interval(&self, idle_rounds: u32) -> Duration {
        self.interval(BUSY_RATE.checked_shr(idle_rounds).unwrap_or(0).max(IDLE_RATE))
    }

    pub(super) fn status_interval(&self) -> Duration {
        self.interval(IDLE_RATE)
    }

    /// Never returns. The publishing loop reports a database that fails.
    pub(super) async fn watch<DB: Database>(
        &self,
        table: &Table<DB>,
        warn: impl Fn(String) + Send,
    ) {
        if DB::DIALECT == Dialect::Sqlite {
            return std::future::pending().await;
        }
        let (mut previous, mut warned) = (None::<Sample>, None::<Instant>);
        loop {
            let sample = measure(table).await.ok().flatten();
            // Rows that were deleted a moment ago are passed once, whatever the snapshots.
            let lasting = (sample.as_ref())
                .filter(|now| previous.as_ref().is_some_and(|it| it.horizon == now.horizon));
            self.blocks.store(lasting.map_or(0, |it| it.blocks), Relaxed);
            if let Some(Sample { blocks, holder, .. }) = lasting
                && warned.is_none_or(|at| at.elapsed() >= WARN_EVERY)
            {
                warned = Some(Instant::now());
                warn(format!(
                    "{holder} keeps PostgreSQL from removing published rows, so each read passes {blocks} blocks; \
                     the relay reads less often, which delays records, until you end that transaction or it ends"
                ));
            }
            previous = sample;
            sleep(self.interval(IDLE_RATE).max(MEASURE_EVERY_MIN)).await;
        }
    }

    fn interval(&self, blocks_per_second: u32) -> Duration {
        (Duration::from_secs(self.blocks.load(Relaxed).into()) / blocks_per_second)
            .min(INTERVAL_MAX)
    }
}

/// Whether a key is released, or a row is above `last_id`. If that is unknown, it becomes the last id taken so far.
pub(super) async fn has_work<DB: Database>(
    table: &Table<DB>,
    last_id: &mut Option<i64>,
) -> Result<bool, Error> {
    if last_id.is_none() {
        let sql = "SELECT CASE WHEN has_sequence_privilege(name, 'SELECT, USAGE') THEN pg_sequence_last_value(name::regclass) END
            FROM pg_get_serial_sequence('procession_outbox', 'id') AS name";
        let taken = table.query("read", sql, &[], |row| DB::int(row, 0)).await?.pop().flatten();
        *last_id = Some(taken.unwrap_or(i64::MAX));
    }
    let sql = "SELECT WHERE procession_outbox_has_work_after($1, $2)";
    table.any("read", sql, &[int(last_id.unwrap_or(i64::MAX))]).await
}

async fn measure<DB: Database>(table: &Table<DB>) -> Result<Option<Sample>, Error> {
    let sql = "SELECT procession_outbox_skipped_blocks($1)";
    let blocks = table.query("measure", sql, &[], |row| int_at::<DB>(row, 0)).await?.pop();
    let Some(blocks @ BLOCKS_MIN..) = blocks.and_then(|it| u32::try_from(it).ok()) else {
        return Ok(None);
    };
    // Every snapshot is as old as the oldest open write of any database, so that write is named first.
    let sql = "SELECT id::TEXT, holder FROM (
            SELECT backend_xid AS id, 0 AS rank, 'the transaction of process ' || pid AS holder FROM pg_stat_activity
            UNION ALL SELECT transaction, 0, 'the prepared transaction ' || gid FROM pg_prepared_xacts
            UNION ALL SELECT xmin, 1, 'a standby on replication slot ' || slot_name FROM pg_replication_slots
            UNION ALL SELECT backend_xmin, 2, 'the snapshot of process ' || pid FROM pg_stat_activity
            WHERE pid <> pg_backend_pid() AND (datname IS NULL OR datname = current_database())
        ) holders WHERE id IS NOT NULL ORDER BY age(id) DESC, rank LIMIT 1";
    let decode = |row: &DB::Row| {
        let text = |column| DB::text(row, column).map(|it| it.unwrap_or_default().to_owned());
        Ok((text(0)?, text(1)?))
    };
    let oldest = table.query("measure", sql, &[], decode).await?.pop();
    Ok(oldest.map(|(horizon, holder)| Sample { blocks, horizon, holder }))
}

//! Lists timers, and cancels one for an operator.

use procession_core::{Error, GroupKey, Timestamp};
use sqlx::Pool;

use super::token::{Token, delete_sql, id_prefix};
use crate::database::{Database, Param};
use crate::errors::failed;
use crate::outbox::Outbox;
use crate::outbox::operator::{COUNTED_MAX, transact};
use crate::outbox::statement::{Table, bytes, int, int_at, sql, unsigned_at};
use crate::schema;

/// A timer that is not delivered yet; see [`Timers::list`](crate::Timers::list).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Timer {
    /// Its key.
    pub key: GroupKey,
    /// Its name.
    pub name: String,
    /// The subscription whose inbox delivers it.
    pub subscription: String,
    /// Its due time.
    pub due: Timestamp,
    /// Whether its record has left for the log. It can still be cancelled.
    pub has_fired: bool,
    token: Token,
}

impl Timer {
    /// Names this setting of the timer, for the admin routes.
    #[cfg(feature = "_internal")]
    #[doc(hidden)]
    #[must_use]
    pub fn id(&self) -> String {
        format!(
            "{}-{}",
            const_hex::encode(&self.token.id),
            String::from_utf8_lossy(&self.token.event_id)
        )
    }
}

/// For procession-admin; not a stable API.
#[derive(Debug)]
#[non_exhaustive]
#[cfg_attr(feature = "_internal", doc(hidden))]
pub struct TimerOverview {
    pub now: Timestamp,
    pub count: u64,
    pub is_count_capped: bool,
    pub has_relay: bool,
    pub timers: Vec<Timer>,
}

impl Outbox {
    /// Reads the timers that are due first, or those of a key and optionally a name, at a cost that does not grow with
    /// the number of timers.
    #[cfg(feature = "_internal")]
    #[doc(hidden)]
    pub async fn timer_overview<DB: Database>(
        &self,
        pool: &Pool<DB>,
        of: Option<(&GroupKey, Option<&str>)>,
        limit: u32,
    ) -> Result<TimerOverview, Error> {
        let sql = sql!("SELECT " clock ",
            (SELECT count(*) FROM (SELECT 1 FROM procession_timers WHERE outbox = $1 ORDER BY due_at_ms LIMIT $2) counted),
            (SELECT count(*) FROM procession_outbox_leases WHERE outbox = $1 AND expires_at_ms > " now ")");
        let timers = read(self.name(), pool, of, limit).await?;
        let params = [Param::Text(Some(self.name())), int(COUNTED_MAX + 1)];
        let overview = transact(pool, &[(sql, &params)]).await.and_then(|results| {
            let (row, counted_max) = (&results[0][0], COUNTED_MAX.unsigned_abs());
            let counted = unsigned_at::<DB>(row, 1)?;
            Ok(TimerOverview {
                now: Timestamp::from_millis(int_at::<DB>(row, 0)?),
                count: counted.min(counted_max),
                is_count_capped: counted > counted_max,
                has_relay: int_at::<DB>(row, 2)? > 0,
                timers,
            })
        });
        overview.map_err(|error| failed(operation(self.name()), error))
    }

    /// Cancels the timer with this [id](Timer::id), unless it was set again. If the future is dropped while it waits for
    /// a lock, nothing changes later.
    #[cfg(feature = "_internal")]
    #[doc(hidden)]
    pub async fn cancel_timer<DB: Database>(
        &self,
        pool: &Pool<DB>,
        id: &str,
    ) -> Result<bool, Error> {
        let (id, event_id) = id.split_once('-').unwrap_or_default();
        let id = const_hex::decode(id).unwrap_or_default();
        let params = [bytes(&id), Param::Text(None), bytes(event_id.as_bytes())];
        schema::check(pool).await?;
        let deleted = transact(pool, &[(delete_sql::<DB>(), &params)]).await;
        let deleted = deleted.and_then(|it| it[0].first().map_or(Ok(None), |row| DB::int(row, 0)));
        let operation = format!("cancel a timer of outbox \"{}\"", self.name());
        Ok(deleted.map_err(|error| failed(operation, error))?.is_some())
    }
}

pub(super) async fn read<DB: Database>(
    outbox: &str,
    pool: &Pool<DB>,
    of: Option<(&GroupKey, Option<&str>)>,
    limit: u32,
) -> Result<Vec<Timer>, Error> {
    macro_rules! select {
        ($condition:literal) => {
            concat!(
                "SELECT key, name, subscription, due_at_ms, id, event_id, (
                    SELECT count(*) FROM procession_outbox_scheduled s
                    WHERE s.outbox = t.outbox AND s.due_at_ms = t.due_at_ms AND s.serial = t.serial
                ) FROM procession_timers t WHERE ",
                $condition,
                " ORDER BY due_at_ms LIMIT $1"
            )
        };
    }
    let first = of.map_or_else(Vec::new, |(key, _)| id_prefix(outbox, key.as_ref()));
    let (last, limit) = ([&first[..], &[u8::MAX; 16]].concat(), int(limit.into()));
    let (sql, params) = match of {
        None => (select!("outbox = $2"), vec![limit, Param::Text(Some(outbox))]),
        Some((_, name)) => (
            select!("id BETWEEN $2 AND $3 AND name = coalesce($4, name)"),
            vec![limit, bytes(&first), bytes(&last), Param::Text(name)],
        ),
    };
    schema::check(pool).await?;
    let rows = transact(pool, &[(sql, &params)]).await;
    let timers = rows.and_then(|results| results[0].iter().map(decode::<DB>).collect());
    timers.map_err(|error| failed(operation(outbox), error))
}

/// The subscription of the first timer, if no inbox has ever run it.
pub(in crate::outbox) async fn without_inbox<DB: Database>(
    table: &Table<DB>,
) -> Result<Option<String>, Error> {
    let sql = "SELECT subscription FROM (SELECT subscription FROM procession_timers WHERE outbox = $1 ORDER BY due_at_ms LIMIT 1) t
        WHERE NOT EXISTS (SELECT 1 FROM procession_inbox_partitions p WHERE p.subscription = t.subscription)";
    let decode = |row: &DB::Row| Ok(DB::text(row, 0)?.unwrap_or_default().to_owned());
    Ok(table.query("read the timers of", sql, &[], decode).await?.pop())
}

fn decode<DB: Database>(row: &DB::Row) -> sqlx::Result<Timer> {
    let bytes = |column| DB::bytes(row, column).map(|it| it.unwrap_or_default().to_vec());
    let text = |column| DB::text(row, column).map(|it| it.unwrap_or_default().to_owned());
    Ok(Timer {
        key: bytes(0)?.into(),
        name: text(1)?,
        subscription: text(2)?,
        due: Timestamp::from_millis(int_at::<DB>(row, 3)?),
        token: Token { id: bytes(4)?, event_id: bytes(5)? },
        has_fired: int_at::<DB>(row, 6)? == 0,
    })
}

fn operation(outbox: &str) -> String {
    format!("read the timers of outbox \"{outbox}\"")
}

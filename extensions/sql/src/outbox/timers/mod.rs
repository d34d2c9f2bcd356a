//! Named timers: scheduled records that can be replaced or cancelled until an inbox delivers them.

mod list;
mod token;

use std::sync::Arc;

pub(super) use list::without_inbox;
pub use list::{Timer, TimerOverview};
use procession_core::{Error, ErrorKind, GroupKey, Record, Timestamp};
use sqlx::{Pool, Transaction};
pub use token::TIMER_HEADER;
pub(crate) use token::{EVENT_ID_PREFIX, Token, is_timer, without_token};

use super::due::Due;
use super::enqueue::NewRow;
use super::scheduled::{insert_params, insert_sql};
use super::statement::{bytes, int, int_at, sql};
use crate::database::{Database, Dialect, Param};
use crate::errors::failed;
use crate::schema;

const NAME_BYTES_MAX: usize = 255;

/// Sets, replaces and cancels the named timers of keys, in your own transaction. [`Outbox::timers`](crate::Outbox::timers)
/// creates it.
///
/// A timer is a record that is stored until it is due. The outbox's relay then publishes it, and the
/// [`Inbox`](crate::Inbox) of the timers' subscription delivers it like any other record of its key.
///
/// ```
/// # use std::time::Duration;
/// # use procession_core::*;
/// # use procession_sql::{Database, Inbox, Outbox};
/// # async fn f<DB: Database>(pool: sqlx::Pool<DB>, log: procession_memory::MemoryLog) -> Result<(), Error> {
/// let outbox = Outbox::new("orders");
/// let (timers, inbox) = (outbox.timers("billing"), Inbox::new(pool.clone()));
/// let consumer = inbox.run(log.subscribe("billing"), move |tx, turn| {
///     let timers = timers.clone();
///     Box::pin(async move {
///         let order = turn.key().ok_or("no key")?.clone();
///         match turn.payload() {
///             b"placed" => _ = timers.set(tx, "unpaid", Duration::from_secs(1800), Record::new(order, "expired")).await?,
///             b"paid" => _ = timers.cancel(tx, "unpaid", order).await?,
///             _ => println!("{order} has expired"),
///         }
///         Ok(())
///     })
/// });
/// futures::try_join!(consumer, outbox.relay(pool, log.clone()).run())?;
/// # Ok(()) }
/// ```
///
/// # Guarantees
/// - **Never early.** A timer fires only when the database's clock has reached its due time. No other clock counts.
/// - **In order.** It follows every record of its key that was in the log, or committed to the outbox, when it became
///   due. Timers fire by due time, and then in the order in which they were set. One that an open transaction is
///   replacing or cancelling waits for that transaction, and the others pass it.
/// - **Once, or not at all.** The inbox deletes the timer in the transaction that calls the handler. It skips the record
///   if the timer was cancelled or replaced by then, for example by a record ahead of it.
/// - **A pending timer blocks nothing,** and takes no memory.
///
/// # The record
/// It keeps the key, the payload and the headers that were set. Its timestamp is the due time, it has a new
/// [event id](procession_core::EVENT_ID_HEADER), and [`TIMER_HEADER`] has the timer's name. It has no
/// [sequence number](crate::OUTBOX_SEQUENCE_HEADER). If the consumer has an `ordering_key` or a `filter`, give it the
/// headers or the payload that they need.
///
/// The inboxes of other subscriptions skip it. A consumer without an inbox gets every timer that has fired, also one
/// that was cancelled afterwards.
///
/// # Failures and seeks
/// If the handler fails, the timer stays, and its record is retried, parked or redriven like any other. If the record is
/// skipped, discarded or passed by a seek, the timer is listed as [fired](Timer::has_fired) until it is cancelled or set
/// again. No seek changes a pending timer, or delivers a timer twice.
///
/// # Cancel safety
/// If a method that takes a transaction is cancelled or fails, roll the transaction back.
#[derive(Clone, Debug)]
pub struct Timers {
    outbox: Arc<str>,
    subscription: Arc<str>,
}

impl Timers {
    pub(super) const fn new(outbox: Arc<str>, subscription: Arc<str>) -> Self {
        Self { outbox, subscription }
    }

    /// Sets the timer `name` of the record's key, and returns its due time. It replaces a timer of that name, even one
    /// that has fired and is not delivered yet. On PostgreSQL this is one statement.
    ///
    /// The timer is locked until the transaction ends.
    ///
    /// # Errors
    /// - [`Config`](ErrorKind::Config) unless `name` has 1 to 255 bytes and no NUL, or if the due time is after the year
    ///   9999.
    /// - Otherwise as for [`Outbox::enqueue`](crate::Outbox::enqueue).
    pub async fn set<DB: Database>(
        &self,
        transaction: &mut Transaction<'_, DB>,
        name: &str,
        due: impl Into<Due> + Send,
        record: Record,
    ) -> Result<Timestamp, Error> {
        macro_rules! replace {
            ($values:literal) => {
                concat!(
                    "INSERT INTO procession_timers (outbox, key, id, event_id, subscription, name, serial, due_at_ms) ",
                    $values,
                    " ON CONFLICT (id) DO UPDATE
                    SET event_id = excluded.event_id, serial = excluded.serial, due_at_ms = excluded.due_at_ms
                    RETURNING serial, due_at_ms"
                )
            };
        }
        let operation = || self.operation("set", name);
        let Some(key) = record.key() else {
            let hint = "the record has no key; add one";
            return Err(Error::new(ErrorKind::Unsupported, operation()).with_hint(hint));
        };
        let token = Token::new(self.id("set", name, key)?);
        let row = NewRow::new(&self.outbox, token.attach(name, record))?;
        let scheduled = insert_params(&self.outbox, &row, due.into().params(operation)?);
        let [subscription, name] = [&*self.subscription, name].map(|it| Param::Text(Some(it)));
        let timer = [bytes(&token.id), bytes(&token.event_id), subscription, name];
        let mut params = [&scheduled[..], &timer].concat();
        let failed = |error| failed(operation(), error);
        let sql = match DB::DIALECT {
            Dialect::Postgres => insert_sql!(
                "WITH scheduled AS (",
                (concat!(") ", replace!("SELECT $1, $3, $9, $10, $11, $12, * FROM scheduled")))
            ),
            Dialect::Sqlite => insert_sql!("", ""),
        };
        let rows = DB::fetch(transaction, sql, &params).await.map_err(failed)?;
        let row = rows.first().ok_or_else(|| schema::newer(operation()))?;
        let (serial, due_at_ms) =
            (int_at::<DB>(row, 0).map_err(failed)?, int_at::<DB>(row, 1).map_err(failed)?);
        if DB::DIALECT == Dialect::Sqlite {
            params.extend([int(serial), int(due_at_ms)]);
            let sql = replace!("VALUES ($1, $3, $9, $10, $11, $12, $13, $14)");
            DB::fetch(transaction, sql, &params).await.map_err(failed)?;
        }
        Ok(Timestamp::from_millis(due_at_ms))
    }

    /// Cancels the timer `name` of `key`, even if it has fired and is not delivered yet. Returns `false` if there is no
    /// such timer: it was never set, or it was cancelled or delivered.
    ///
    /// If an inbox is delivering the timer, this waits for the outcome. So a timer is cancelled or delivered, never both.
    ///
    /// # Errors
    /// As for [`set`](Self::set).
    pub async fn cancel<DB: Database>(
        &self,
        transaction: &mut Transaction<'_, DB>,
        name: &str,
        key: impl Into<GroupKey> + Send,
    ) -> Result<bool, Error> {
        let id = self.id("cancel", name, &key.into())?;
        let params = [bytes(&id), Param::Text(None), Param::Bytes(None), int(schema::COMPATIBLE)];
        let failed = |error| failed(self.operation("cancel", name), error);
        let sql = match DB::DIALECT {
            Dialect::Postgres => {
                "SELECT procession_timers_delete($1, $2, $3)
                WHERE NOT EXISTS (SELECT FROM procession_migrations WHERE version > $4)"
            }
            // First, because SQLite does not wait for its write lock in a transaction that has read.
            Dialect::Sqlite => token::delete_sql::<DB>(),
        };
        let rows = DB::fetch(transaction, sql, &params).await.map_err(failed)?;
        let is_newer = match DB::DIALECT {
            Dialect::Postgres => rows.is_empty(),
            Dialect::Sqlite => {
                let sql = "SELECT 1 FROM procession_migrations WHERE version > $4";
                !DB::fetch(transaction, sql, &params).await.map_err(failed)?.is_empty()
            }
        };
        if is_newer {
            return Err(schema::newer(self.operation("cancel", name)));
        }
        Ok(rows.first().map_or(Ok(None), |row| DB::int(row, 0)).map_err(failed)?.is_some())
    }

    /// Lists the timers of `key` that are not delivered yet, by due time. Cancel safe.
    ///
    /// # Errors
    /// As for [`Outbox::status`](crate::Outbox::status).
    pub async fn list<DB: Database>(
        &self,
        pool: &Pool<DB>,
        key: impl Into<GroupKey> + Send,
    ) -> Result<Vec<Timer>, Error> {
        let mut timers =
            list::read(&self.outbox, pool, Some((&key.into(), None)), u32::MAX).await?;
        timers.retain(|timer| *timer.subscription == *self.subscription);
        Ok(timers)
    }

    fn id(&self, verb: &str, name: &str, key: &GroupKey) -> Result<Vec<u8>, Error> {
        if !(1..=NAME_BYTES_MAX).contains(&name.len()) || name.contains('\0') {
            let hint = format!("a name has 1 to {NAME_BYTES_MAX} bytes and no NUL");
            return Err(Error::new(ErrorKind::Config, self.operation(verb, name)).with_hint(hint));
        }
        Ok(token::id(&self.outbox, key.as_ref(), &self.subscription, name))
    }

    fn operation(&self, verb: &str, name: &str) -> String {
        format!("{verb} timer {name:?} in outbox \"{}\"", self.outbox)
    }
}

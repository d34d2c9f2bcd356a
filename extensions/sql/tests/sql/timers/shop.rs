//! An application whose subscription `s` has timers, and stores the payloads that it handles.

use std::time::{SystemTime, UNIX_EPOCH};

use procession_core::{ConsumerBuilder, Record, Summary, Timestamp, Turn};
use procession_memory::MemoryLog;
use procession_sql::{Due, Inbox, Outbox, Timers};
use sqlx::{Pool, Transaction};

use crate::inbox::fixtures::{App, Applying, HOUR, effects, insert, once, setup};

/// A time at which a timer is due at once.
pub(crate) const PAST: SystemTime = UNIX_EPOCH;

pub(crate) struct Shop<DB: App> {
    pub(crate) pool: Pool<DB>,
    pub(crate) log: MemoryLog,
    pub(crate) inbox: Inbox<DB>,
    pub(crate) outbox: Outbox,
    pub(crate) timers: Timers,
}

impl<DB: App> Shop<DB> {
    pub(crate) async fn new(pool: &Pool<DB>) -> Self {
        let (inbox, outbox) = (setup(pool).await, Outbox::new("orders"));
        Self { pool: pool.clone(), log: MemoryLog::new(1), inbox, timers: timers(), outbox }
    }

    pub(crate) async fn set(
        &self,
        name: &str,
        due: impl Into<Due> + Send,
        record: Record,
    ) -> Timestamp {
        let mut tx = self.pool.begin().await.unwrap();
        let due = self.timers.set(&mut tx, name, due, record).await.unwrap();
        tx.commit().await.unwrap();
        due
    }

    pub(crate) async fn cancel(&self, name: &str, key: &'static str) -> bool {
        let mut tx = self.pool.begin().await.unwrap();
        let was_set = self.timers.cancel(&mut tx, name, key).await.unwrap();
        tx.commit().await.unwrap();
        was_set
    }

    /// Returns the number of published records.
    pub(crate) async fn fire(&self) -> u64 {
        self.outbox.relay(self.pool.clone(), self.log.clone()).drain().await.unwrap().published
    }

    pub(crate) async fn run(&self, builder: ConsumerBuilder) -> Summary {
        self.inbox.run(builder, handle).await.unwrap()
    }

    /// Returns all effects so far.
    pub(crate) async fn consume(&self) -> String {
        self.run(once(&self.log)).await;
        self.effects().await
    }

    pub(crate) async fn effects(&self) -> String {
        effects(&self.pool).await.join(" ")
    }

    /// The names of a key's timers, with `!` after those that have fired.
    pub(crate) async fn list(&self, key: &'static str) -> String {
        let timers = self.timers.list(&self.pool, key).await.unwrap();
        let names =
            timers.iter().map(|it| format!("{}{}", it.name, if it.has_fired { "!" } else { "" }));
        Vec::from_iter(names).join(" ")
    }
}

fn timers() -> Timers {
    Outbox::new("orders").timers("s")
}

/// `placed` sets the timer `unpaid`, which is due at once. `extended` moves it by an hour, and `paid` cancels it.
pub(crate) fn handle<'t, DB: App>(
    tx: &'t mut Transaction<'static, DB>,
    turn: Turn,
) -> Applying<'t> {
    Box::pin(async move {
        let timers = timers();
        for stored in turn.records() {
            let key = stored.key().unwrap().clone();
            match stored.payload() {
                b"placed" => {
                    _ = timers.set(tx, "unpaid", PAST, Record::new(key, "expired")).await?;
                }
                b"extended" => {
                    _ = timers.set(tx, "unpaid", HOUR, Record::new(key, "later")).await?;
                }
                b"paid" => _ = timers.cancel(tx, "unpaid", key).await?,
                _ => {}
            }
        }
        insert(tx, turn).await
    })
}

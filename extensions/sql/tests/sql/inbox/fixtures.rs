//! An application with one table, whose rows are the payloads that it has applied.

use std::sync::Arc;
use std::time::Duration;

use procession_core::{
    BoxError, BoxFuture, ConsumerBuilder, EVENT_ID_HEADER, Record, Retry, Summary, Turn,
};
use procession_memory::{MemoryLog, MemoryStore};
use procession_sql::{Database, Inbox, migrate};
use sqlx::{AssertSqlSafe, Pool, Transaction};
use tokio::sync::Notify;

pub(crate) const HOUR: Duration = Duration::from_secs(3600);
pub(crate) const AGE_BY_TWO_HOURS: &str =
    "UPDATE procession_inbox SET seen_at_ms = seen_at_ms - 7200000";

pub(crate) type Applying<'t> = BoxFuture<'t, Result<(), BoxError>>;

pub(crate) trait App: Database {
    const SERIAL: &str;
    fn sql<'t>(connection: &'t mut Self::Connection, sql: &str) -> BoxFuture<'t, sqlx::Result<()>>;
    fn column<'t>(pool: &'t Pool<Self>, sql: &'static str) -> BoxFuture<'t, Vec<String>>;
}

macro_rules! app {
    ($database:ty, $serial:literal) => {
        impl App for $database {
            const SERIAL: &str = $serial;

            fn sql<'t>(
                connection: &'t mut Self::Connection,
                sql: &str,
            ) -> BoxFuture<'t, sqlx::Result<()>> {
                let done = sqlx::Executor::execute(
                    connection,
                    sqlx::raw_sql(AssertSqlSafe(sql.to_owned())),
                );
                Box::pin(async { done.await.map(drop) })
            }

            fn column<'t>(pool: &'t Pool<Self>, sql: &'static str) -> BoxFuture<'t, Vec<String>> {
                Box::pin(async move { sqlx::query_scalar(sql).fetch_all(pool).await.unwrap() })
            }
        }
    };
}
app!(sqlx::Sqlite, "INTEGER");
app!(sqlx::Postgres, "BIGSERIAL");

pub(crate) async fn execute<DB: App>(pool: &Pool<DB>, sql: &str) {
    DB::sql(&mut pool.acquire().await.unwrap(), sql).await.unwrap();
}

/// Creates the tables. The payload `bad` violates a unique constraint of the application.
pub(crate) async fn setup<DB: App>(pool: &Pool<DB>) -> Inbox<DB> {
    migrate(pool).await.unwrap();
    let tables = format!(
        "CREATE TABLE effects (id {} PRIMARY KEY, payload TEXT);
         CREATE UNIQUE INDEX bad ON effects (payload) WHERE payload = 'bad';
         INSERT INTO effects VALUES (0, 'bad')",
        DB::SERIAL
    );
    execute(pool, &tables).await;
    Inbox::new(pool.clone())
}

/// The usual handler.
pub(crate) fn insert<'t, DB: App>(
    tx: &'t mut Transaction<'static, DB>,
    turn: Turn,
) -> Applying<'t> {
    Box::pin(async move {
        for stored in turn.records() {
            let payload = str::from_utf8(stored.payload())?;
            DB::sql(tx, &format!("INSERT INTO effects (payload) VALUES ('{payload}')")).await?;
        }
        Ok(())
    })
}

/// A handler that inserts, reports that, and waits in its open transaction.
#[derive(Clone, Default)]
pub(crate) struct Pause {
    pub(crate) reached: Arc<Notify>,
    pub(crate) resume: Arc<Notify>,
}

impl Pause {
    pub(crate) fn insert<'t, DB: App>(
        &self,
        tx: &'t mut Transaction<'static, DB>,
        turn: Turn,
    ) -> Applying<'t> {
        let pause = self.clone();
        Box::pin(async move {
            insert(tx, turn).await?;
            pause.reached.notify_one();
            pause.resume.notified().await;
            Ok(())
        })
    }
}

/// The applied payloads, in order.
pub(crate) async fn effects<DB: App>(pool: &Pool<DB>) -> Vec<String> {
    DB::column(pool, "SELECT payload FROM effects WHERE id > 0 ORDER BY id").await
}

pub(crate) fn plain(payload: &str) -> Record {
    Record::new("k", payload.to_owned())
}

pub(crate) fn event(id: &str, payload: &str) -> Record {
    plain(payload).with_header(EVENT_ID_HEADER, id)
}

pub(crate) async fn send(log: &MemoryLog, records: impl IntoIterator<Item = Record>) {
    let producer = log.producer();
    for record in records {
        producer.send(record).await.unwrap();
    }
}

/// A log with one partition.
pub(crate) async fn log_of(records: impl IntoIterator<Item = Record>) -> MemoryLog {
    let log = MemoryLog::new(1);
    send(&log, records).await;
    log
}

/// The subscription `s`, up to the end of the log. Any failure that spends an attempt goes to the policy.
pub(crate) fn once(log: &MemoryLog) -> ConsumerBuilder {
    log.subscribe("s").until_end().retry(Retry::never())
}

/// Like `once`, for a member that has neither the progress nor the membership of the others.
pub(crate) fn separate(log: &MemoryLog) -> ConsumerBuilder {
    ConsumerBuilder::new("s", log.clone(), MemoryStore::new()).until_end().retry(Retry::never())
}

pub(crate) fn batches(builder: ConsumerBuilder) -> ConsumerBuilder {
    builder.batch(100, Duration::ZERO)
}

pub(crate) async fn drain<DB: App>(inbox: &Inbox<DB>, builder: ConsumerBuilder) -> Summary {
    inbox.run(builder, insert).await.unwrap()
}

/// Adds a callback for the errors that open the circuit breaker.
pub(crate) fn with_outages(
    builder: ConsumerBuilder,
) -> (ConsumerBuilder, tokio::sync::mpsc::UnboundedReceiver<String>) {
    let (sender, receiver) = tokio::sync::mpsc::unbounded_channel();
    let builder = builder.on_warning(move |warning| {
        if let procession_core::Warning::CircuitOpened { error, .. } = warning {
            let _ = sender.send(error.clone());
        }
    });
    (builder, receiver)
}

/// Fails a test that would otherwise hang.
pub(crate) async fn in_time<T>(future: impl Future<Output = T> + Send) -> T {
    tokio::time::timeout(Duration::from_secs(60), future).await.expect("it has stalled")
}

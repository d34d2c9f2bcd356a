//! Runs statements on the pool's runtime, so that their futures work on any executor.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures::channel::{mpsc, oneshot};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use procession_core::{Error, ErrorKind, LogUuid};
use procession_sql::backend::{KeptConnection, Running, message, on_connection, sleep, spawn};
use sqlx::postgres::{PgArguments, PgConnectOptions, PgRow};
use sqlx::{
    Arguments, AssertSqlSafe, Connection, Decode, Encode, Executor, PgConnection, PgPool, Postgres,
    Row, Type,
};

/// Above the 10 s for which the functions wait for a lock, so that such a wait gets its own error.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(15);
/// How long transient errors are retried.
const RETRY_FOR: Duration = Duration::from_secs(30);
/// The SQLSTATE with which a function asks for READ COMMITTED.
const WRONG_ISOLATION: &str = "25000";
/// The SQLSTATE of `procession_log_expect`.
const LOST_HISTORY: &str = "PR002";

/// The constraint that a claim above the last epoch violates.
const LAST_EPOCH: &str = "procession_log_last_epoch";

/// The start of the name of every function, and of nothing else in a [`Statement`].
const FUNCTION_PREFIX: &str = "procession_log_";

/// A pool, and a way to reach its runtime. Clones share both.
#[derive(Clone)]
pub(crate) struct Db {
    pool: Arc<PgPool>,
    /// Set if `pool` is a dedicated connection.
    dedicated: Option<Arc<Dedicated>>,
    tasks: mpsc::UnboundedSender<BoxFuture<'static, ()>>,
    /// The default isolation level is above READ COMMITTED, so each statement needs an explicit transaction.
    is_strict: Arc<AtomicBool>,
    schema: Schema,
}

/// The schema in which a log was opened. Statements name it, because a pooled connection may have kept another
/// `search_path`. The functions that they call set their own.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Schema(Arc<str>);

impl Schema {
    pub(crate) fn named(name: &str) -> Self {
        Self(format!("\"{}\".", name.replace('"', "\"\"")).into())
    }

    fn qualify(&self, sql: &str) -> String {
        sql.replace(FUNCTION_PREFIX, &[&self.0, FUNCTION_PREFIX].concat())
    }
}

struct Dedicated {
    /// The application's pool.
    parent: Arc<PgPool>,
    connection: KeptConnection,
}

/// A statement with its parameters.
#[derive(Clone)]
pub(crate) struct Statement {
    sql: Cow<'static, str>,
    /// `None` if the values are in the text.
    arguments: Option<Result<PgArguments, String>>,
}

/// The error of one attempt.
#[derive(Clone)]
pub(crate) struct Failed {
    pub(crate) error: Error,
    /// The statement may have been committed.
    pub(crate) is_uncertain: bool,
    /// `procession_log_expect` has refused it.
    pub(crate) is_outdated: bool,
}

impl Failed {
    /// The statement was not run.
    pub(crate) const fn certain(error: Error) -> Self {
        Self { error, is_uncertain: false, is_outdated: false }
    }
}

impl Db {
    /// Must be called on the pool's runtime.
    pub(crate) async fn new(pool: &Arc<PgPool>) -> Result<Self, Error> {
        let db = Self {
            pool: Arc::clone(pool),
            dedicated: None,
            tasks: dispatcher(),
            is_strict: Arc::default(),
            schema: Schema::default(),
        };
        let settings = "SELECT current_setting('transaction_isolation') <> 'read committed',
            current_setting('transaction_read_only') = 'on'";
        let operation = "connect to PostgreSQL";
        let rows = db.run(operation.to_owned(), Statement::new(settings)).await?;
        if column(one(&rows)?, 1)? {
            return Err(Error::new(ErrorKind::Unavailable, operation).with_hint(
                "the session is read-only; even reading a log needs a session on the primary that may write",
            ));
        }
        db.is_strict.store(column(one(&rows)?, 0)?, Ordering::Relaxed);
        Ok(db)
    }

    /// One connection outside the pool's limit, with the pool's options and hooks. It is opened on first use, and
    /// belongs to the runtime on which this is called. Run one statement at a time on it.
    pub(crate) fn dedicated(&self) -> Self {
        let options = self.pool.options().clone().min_connections(0).max_connections(1);
        let pool = Arc::new(options.connect_lazy_with((*self.connect_options()).clone()));
        let (parent, connection) = (Arc::clone(&self.pool), KeptConnection::default());
        let dedicated = Some(Arc::new(Dedicated { parent, connection }));
        let (is_strict, schema) = (Arc::clone(&self.is_strict), self.schema.clone());
        Self { pool, dedicated, tasks: dispatcher(), is_strict, schema }
    }

    /// Like [`dedicated`](Self::dedicated), but returns once it has logged in.
    pub(crate) async fn log_in(&self, operation: &str) -> Result<Self, Error> {
        let db = self.dedicated();
        if let Some(Dedicated { connection, .. }) = db.dedicated.as_deref() {
            connection
                .open(db.pool())
                .await
                .map_err(|error| failed(operation.to_owned(), error))?;
        }
        Ok(db)
    }

    pub(crate) fn in_schema(self, schema: Schema) -> Self {
        Self { schema, ..self }
    }

    pub(crate) const fn schema(&self) -> &Schema {
        &self.schema
    }

    pub(crate) fn connect_options(&self) -> Arc<PgConnectOptions> {
        self.pool.connect_options()
    }

    pub(crate) fn pool(&self) -> &PgPool {
        &self.pool
    }

    pub(crate) fn shared_pool(&self) -> Arc<PgPool> {
        Arc::clone(&self.pool)
    }

    /// Whether the application has closed the pool.
    pub(crate) fn is_closed(&self) -> bool {
        self.pool.is_closed()
    }

    /// Runs a statement once, as its own transaction at READ COMMITTED. It starts at the call, and dropping the future
    /// does not cancel it.
    pub(crate) fn run(
        &self,
        operation: String,
        statement: Statement,
    ) -> BoxFuture<'static, Result<Vec<PgRow>, Error>> {
        let db = self.clone();
        self.on_runtime(
            async move { db.attempt(&operation, statement).await.map_err(|it| it.error) },
        )
    }

    /// Like [`run`](Self::run), and says whether a statement that has failed may be committed.
    pub(crate) async fn try_run(
        &self,
        operation: &'static str,
        statement: Statement,
    ) -> Result<Vec<PgRow>, Failed> {
        let db = self.clone();
        let attempt = self.on_runtime(async move { Ok(db.attempt(operation, statement).await) });
        attempt
            .await
            .unwrap_or_else(|error| Err(Failed { is_uncertain: true, ..Failed::certain(error) }))
    }

    /// Like [`run`](Self::run), but retries transient errors for 30 s. Dropping the future ends the retries.
    pub(crate) async fn retry(
        &self,
        operation: String,
        statement: Statement,
    ) -> Result<Vec<PgRow>, Error> {
        self.retry_if(Error::is_retryable, operation, statement).await
    }

    /// Like [`retry`](Self::retry), for the errors that `is_retried` selects.
    pub(crate) async fn retry_if(
        &self,
        is_retried: fn(&Error) -> bool,
        operation: String,
        statement: Statement,
    ) -> Result<Vec<PgRow>, Error> {
        let mut backoff = Backoff::new();
        loop {
            match self.run(operation.clone(), statement.clone()).await {
                Err(error) if is_retried(&error) && !backoff.is_exhausted() => {
                    self.sleep(backoff.next_delay()).await;
                }
                result => return result,
            }
        }
    }

    /// Like [`run`](Self::run), for a task that is on the pool's runtime.
    pub(crate) async fn attempt(
        &self,
        operation: &str,
        statement: Statement,
    ) -> Result<Vec<PgRow>, Failed> {
        if let Some(Dedicated { parent, .. }) = self.dedicated.as_deref() {
            // The application may have changed its password.
            self.pool.set_connect_options((*parent.connect_options()).clone());
        }
        loop {
            let (is_strict, statement) =
                (self.is_strict.load(Ordering::Relaxed), statement.clone());
            let (pool, limit, schema) = (self.pool(), STATEMENT_TIMEOUT, self.schema.clone());
            let result = match self.dedicated.as_deref() {
                Some(Dedicated { connection, .. }) => {
                    connection
                        .run(pool, limit, move |it| statement.fetch(it, schema, is_strict).boxed())
                        .await
                }
                None => {
                    on_connection(pool, limit, move |it| {
                        statement.fetch(it, schema, is_strict).boxed()
                    })
                    .await
                }
            };
            let (error, is_uncertain) = match result {
                Ok(Ok(rows)) => return Ok(rows),
                // The default has changed since the log was opened.
                Ok(Err(error)) if !is_strict && has_code(&error, WRONG_ISOLATION) => {
                    self.is_strict.store(true, Ordering::Relaxed);
                    continue;
                }
                Ok(Err(error)) => (error, true),
                Err(error) => (error, false),
            };
            let is_answer = error.as_database_error().is_some();
            let is_outdated = has_code(&error, LOST_HISTORY);
            let error = failed(operation.to_owned(), error);
            // A server that ends the session, or a proxy, may do so after the commit.
            let is_rolled_back = is_outdated || is_answer && error.kind() != ErrorKind::Unavailable;
            return Err(Failed {
                error,
                is_uncertain: is_uncertain && !is_rolled_back,
                is_outdated,
            });
        }
    }

    /// Starts a task. It is dropped if the runtime has shut down.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        _ = self.tasks.unbounded_send(task.boxed());
    }

    pub(crate) async fn sleep(&self, duration: Duration) {
        let slept = self.on_runtime(async move {
            sleep(duration).await;
            Ok(())
        });
        // Without a runtime, the next statement fails.
        _ = slept.await;
    }

    pub(crate) fn on_runtime<T: Send + 'static>(
        &self,
        task: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> BoxFuture<'static, Result<T, Error>> {
        let (sender, receiver) = oneshot::channel();
        self.spawn(async move { _ = sender.send(task.await) });
        receiver.map(|result| result.unwrap_or_else(|_| Err(runtime_gone()))).boxed()
    }
}

/// Leaves out the pool, whose options have the password.
impl std::fmt::Debug for Db {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Db").finish_non_exhaustive()
    }
}

impl Statement {
    pub(crate) fn new(sql: &'static str) -> Self {
        Self { sql: sql.into(), arguments: Some(Ok(PgArguments::default())) }
    }

    /// A statement that takes one round trip, also on a new connection and under a stricter isolation level. It has no
    /// parameters, and its rows are in text format.
    pub(crate) fn unprepared(sql: &str) -> Self {
        // The statements of one message are one transaction. sqlx decodes only hexadecimal bytes.
        let settings =
            "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; SET LOCAL bytea_output = hex";
        Self { sql: format!("{settings}; {sql}").into(), arguments: None }
    }

    pub(crate) fn bind<'a>(mut self, value: impl Encode<'a, Postgres> + Type<Postgres>) -> Self {
        if let Some(Ok(arguments)) = &mut self.arguments
            && let Err(error) = arguments.add(value)
        {
            self.arguments = Some(Err(error.to_string()));
        }
        self
    }

    /// Runs it on a connection; with `is_strict`, in a transaction of its own.
    pub(crate) async fn fetch(
        self,
        connection: &mut PgConnection,
        schema: Schema,
        is_strict: bool,
    ) -> sqlx::Result<Vec<PgRow>> {
        let sql = schema.qualify(&self.sql);
        let _running = Running(sql.clone().into());
        let Some(arguments) = self.arguments else {
            return connection.fetch_all(sqlx::raw_sql(AssertSqlSafe(sql))).await;
        };
        let arguments = arguments.map_err(|error| sqlx::Error::Encode(error.into()))?;
        let query = sqlx::query_with(AssertSqlSafe(sql), arguments);
        if !is_strict {
            return query.fetch_all(connection).await;
        }
        // A frozen process must not keep its locks.
        let begin = "BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL idle_in_transaction_session_timeout = '1s'";
        let mut transaction = connection.begin_with(begin).await?;
        let rows = query.fetch_all(&mut *transaction).await?;
        transaction.commit().await?;
        Ok(rows)
    }
}

/// The delays between attempts: doubling from 20 ms to 1 s.
pub(crate) struct Backoff {
    started: Instant,
    delay: Duration,
}

impl Backoff {
    pub(crate) fn new() -> Self {
        Self { started: Instant::now(), delay: Duration::from_millis(10) }
    }

    pub(crate) fn next_delay(&mut self) -> Duration {
        self.delay = (self.delay * 2).min(Duration::from_secs(1));
        self.delay
    }

    pub(crate) fn is_exhausted(&self) -> bool {
        self.started.elapsed() >= RETRY_FOR
    }
}

/// The row of a statement that always returns one.
pub(crate) fn one(rows: &[PgRow]) -> Result<&PgRow, Error> {
    rows.first().ok_or_else(|| unexpected(sqlx::Error::RowNotFound))
}

pub(crate) fn column<'a, T>(row: &'a PgRow, index: usize) -> Result<T, Error>
where
    T: Decode<'a, Postgres> + Type<Postgres>,
{
    row.try_get(index).map_err(unexpected)
}

/// A UUID that was selected as text.
pub(crate) fn uuid_at(row: &PgRow, index: usize) -> Result<LogUuid, Error> {
    let uuid = uuid::Uuid::try_parse(column(row, index)?);
    let uuid = uuid.map_err(|error| unexpected(sqlx::Error::Decode(error.into())))?;
    Ok(LogUuid::from_u128(uuid.as_u128()))
}

/// A number as a BIGINT, or the highest one.
pub(crate) fn signed(number: impl TryInto<i64>) -> i64 {
    number.try_into().unwrap_or(i64::MAX)
}

/// Classifies an error. The hint has the server's message, or says how to get the tables.
pub(crate) fn failed(operation: String, error: sqlx::Error) -> Error {
    let database = error.as_database_error();
    let kind = match database.and_then(|it| it.code()).as_deref() {
        Some("42704") => Some(ErrorKind::NotFound),
        // The caller's claims or its term will end, after which it writes again.
        Some(LOST_HISTORY) => Some(ErrorKind::Unavailable),
        // A restore has dropped a table during the statement. The next attempt finds its successor, or reports that.
        Some("XX000") if database.is_some_and(|it| is_dropped(it.message())) => {
            Some(ErrorKind::Unavailable)
        }
        Some("54000") => Some(ErrorKind::TooLarge),
        Some("22004" | "22023") => Some(ErrorKind::Config),
        Some("23514") if database.and_then(|it| it.constraint()) == Some(LAST_EPOCH) => {
            Some(ErrorKind::Exhausted)
        }
        _ => None,
    };
    let message = message(&error);
    if let Some((kind, message)) = kind.zip(message.clone()) {
        return Error::new(kind, operation).with_hint(message).caused_by(error);
    }
    let error = procession_sql::backend::failed(operation, error);
    match (error.kind(), message) {
        (ErrorKind::NotFound, _) => error.with_hint(MIGRATE_HINT),
        (_, Some(message)) => error.with_hint(message),
        (_, None) => error,
    }
}

pub(crate) const MIGRATE_HINT: &str = "the log tables are missing or out of date; check the `search_path`, create a log, run `procession migrate`, or call `procession::postgres::migrate`";

pub(crate) fn runtime_gone() -> Error {
    Error::new(ErrorKind::Closed, "use a PostgreSQL log")
        .with_hint("the runtime on which it was opened has shut down")
}

/// Starts each task that it receives on the current runtime, until its senders are dropped.
fn dispatcher() -> mpsc::UnboundedSender<BoxFuture<'static, ()>> {
    let (tasks, queue) = mpsc::unbounded::<BoxFuture<'static, ()>>();
    spawn(queue.for_each(|task| async { spawn(task) }));
    tasks
}

/// The server does not translate these messages.
fn is_dropped(message: &str) -> bool {
    message.starts_with("could not open relation with OID")
        || message.starts_with("cache lookup failed")
}

fn has_code(error: &sqlx::Error, code: &str) -> bool {
    error.as_database_error().and_then(|it| it.code()).is_some_and(|it| it == code)
}

fn unexpected(error: sqlx::Error) -> Error {
    Error::new(ErrorKind::Corrupt, "decode an answer of PostgreSQL").caused_by(error)
}

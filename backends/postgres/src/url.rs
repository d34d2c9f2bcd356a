//! Connects by URL, on a runtime of this crate's own.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};
use std::time::Duration;

use procession_core::{Error, ErrorKind};
use sqlx::postgres::{PgConnectOptions, PgPoolOptions};
use sqlx::{Connection, PgConnection, PgPool};
use tokio::runtime::{Builder, Handle};

use crate::db::{failed, runtime_gone};

const OPERATION: &str = "connect to PostgreSQL";
/// The default of `max_connections`. Twelve processes then use 72 of PostgreSQL's default 100 connections.
const CONNECTIONS: u32 = 6;
/// The connections for leases and for the wait for records. They are outside the pool, so a busy pool delays neither.
const DEDICATED: u32 = 2;
/// A connection that was used more recently is not pinged before a statement.
const PING_AFTER: Duration = Duration::from_secs(5);
/// sqlx would ignore any other, so a misspelt `sslmode` would allow an unencrypted connection.
const TLS_PARAMETERS: [&str; 9] = [
    "sslmode",
    "ssl-mode",
    "sslrootcert",
    "ssl-root-cert",
    "ssl-ca",
    "sslcert",
    "ssl-cert",
    "sslkey",
    "ssl-key",
];

/// The other parameters that sqlx knows, apart from `options[NAME]`.
const PARAMETERS: [&str; 9] = [
    "host",
    "hostaddr",
    "port",
    "dbname",
    "user",
    "password",
    "application_name",
    "options",
    "statement-cache-capacity",
];

/// How to reach a database. Not `Debug`, because it has the password.
#[derive(Clone)]
pub(crate) struct Database {
    options: PgConnectOptions,
    /// The URL without procession's own parameters.
    url: String,
    /// `max_connections` minus the [`DEDICATED`] connections, if the URL sets it.
    pool_size: Option<u32>,
    /// `lease_seconds`, if the URL sets it.
    pub(crate) lease: Option<Duration>,
}

/// Splits a URL into the connection and the log's name. No error repeats any of it, because it may have a password.
pub(crate) fn parse(text: &str) -> Result<(Database, String), Error> {
    let (options, name) = parse_database(text)?;
    Ok((options, name.ok_or_else(malformed)?))
}

/// Like [`parse`], for a URL that need not name a log.
pub(crate) fn parse_database(text: &str) -> Result<(Database, Option<String>), Error> {
    let mut url = url::Url::parse(text).map_err(|_| malformed())?;
    let (mut names, others): (Vec<_>, Vec<_>) =
        url.query_pairs().into_owned().partition(|(name, _)| name == "log");
    // An `@` in the path or a fragment is part of a password that was not encoded.
    let is_plain = !url.path().contains('@') && url.fragment().is_none();
    let is_valid =
        is_plain && matches!(url.scheme(), "postgres" | "postgresql") && names.len() <= 1;
    if !is_valid {
        return Err(malformed());
    }
    let is_unknown = |name: &str| name.starts_with("ssl") && !TLS_PARAMETERS.contains(&name);
    if others.iter().any(|(name, _)| is_unknown(name)) {
        return Err(Error::new(ErrorKind::Config, OPERATION).with_hint(
            "the URL has an unknown TLS parameter; use sslmode, sslrootcert, sslcert or sslkey",
        ));
    }
    // sqlx would log the values of the parameters that it does not know.
    url.set_query(None);
    let (mut follows_password, mut pool_size, mut lease) = (false, None, None);
    for (name, value) in &others {
        if PARAMETERS.contains(&&**name)
            || TLS_PARAMETERS.contains(&&**name)
            || name.starts_with("options[")
        {
            url.query_pairs_mut().append_pair(name, value);
        } else if name == "max_connections" {
            pool_size = Some(parse_pool_size(value)?);
        } else if name == "lease_seconds" {
            lease = Some(parse_lease(value)?);
        } else if follows_password {
            // It may be the rest of a password that was not encoded.
            warn_of_parameter("after `password`".to_owned());
        } else {
            warn_of_parameter(format!("{name:?}"));
        }
        follows_password |= name == "password";
    }
    let options = url.as_str().parse().map_err(|_| malformed())?;
    Ok((Database { options, url: url.into(), pool_size, lease }, names.pop().map(|(_, name)| name)))
}

fn parse_pool_size(max_connections: &str) -> Result<u32, Error> {
    match max_connections.parse() {
        Ok(total @ 3..=1000) => Ok(total - DEDICATED),
        _ => Err(Error::new(ErrorKind::Config, OPERATION).with_hint(
            "set `max_connections` in the URL to a number from 3 to 1000; leases and the wait for records take one each",
        )),
    }
}

fn parse_lease(seconds: &str) -> Result<Duration, Error> {
    match seconds.parse() {
        Ok(seconds @ 1..=86_400) => Ok(Duration::from_secs(seconds)),
        _ => Err(Error::new(ErrorKind::Config, OPERATION)
            .with_hint("set `lease_seconds` in the URL to a whole number from 1 to 86400")),
    }
}

fn malformed() -> Error {
    Error::new(ErrorKind::Config, OPERATION).with_hint(
        "expected postgres://USER:PASSWORD@HOST:PORT/DATABASE?log=NAME, with special characters percent-encoded",
    )
}

/// Once per process, because one command may open its log several times.
fn warn_of_parameter(which: String) {
    static WARNED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    if WARNED.lock().unwrap_or_else(PoisonError::into_inner).insert(which.clone()) {
        tracing::warn!(
            target: "procession::postgres",
            "ignoring the unknown URL parameter {which}; set up a log with `procession create` and `procession \
             retention`, and pass settings of the server as options[NAME]=VALUE"
        );
    }
}

/// The pool that the open logs of this database share. No statement holds a connection while it waits for another, so
/// a pool of any size makes progress.
pub(crate) async fn shared_pool(database: &Database) -> Result<Arc<PgPool>, Error> {
    static POOLS: Mutex<Vec<(String, Weak<PgPool>)>> = Mutex::new(Vec::new());
    let pools = || POOLS.lock().unwrap_or_else(PoisonError::into_inner);
    let fits = |pool: &Arc<PgPool>| {
        database.pool_size.is_none_or(|it| it == pool.options().get_max_connections())
    };
    let find = || {
        pools().iter().filter(|it| it.0 == database.url).filter_map(|it| it.1.upgrade()).find(fits)
    };
    if let Some(pool) = find() {
        return Ok(pool);
    }
    let new = Arc::new(pool(database).await?);
    pools().retain(|(_, pool)| pool.strong_count() > 0);
    pools().push((database.url.clone(), Arc::downgrade(&new)));
    // Another log may have been opened meanwhile.
    Ok(find().unwrap_or(new))
}

pub(crate) async fn pool(Database { options, pool_size, .. }: &Database) -> Result<PgPool, Error> {
    // A pool would retry a refused connection for 30 s, and then hide the cause.
    let connect = async { PgConnection::connect_with(options).await?.close().await };
    let result = tokio::time::timeout(Duration::from_secs(30), connect).await;
    let result = result.map_err(|_| Error::new(ErrorKind::Timeout, OPERATION))?;
    result.map_err(|error| {
        let hint = error.to_string();
        failed(OPERATION.to_owned(), error).with_hint(hint)
    })?;
    let pool = PgPoolOptions::new()
        .max_connections(pool_size.unwrap_or(CONNECTIONS - DEDICATED))
        .test_before_acquire(false)
        .before_acquire(|connection, metadata| {
            Box::pin(async move {
                if metadata.idle_for >= PING_AFTER {
                    connection.ping().await?;
                }
                Ok(true)
            })
        });
    Ok(pool.connect_lazy_with(options.clone()))
}

/// Runs a task on one thread, which all logs that were opened by URL share until the process ends.
pub(crate) async fn in_background<T: Send + 'static>(
    task: impl Future<Output = Result<T, Error>> + Send + 'static,
) -> Result<T, Error> {
    static RUNTIME: OnceLock<Result<Handle, Error>> = OnceLock::new();
    let start = || {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        let thread = std::thread::Builder::new().name("procession-postgres".to_owned());
        thread.spawn(move || runtime.block_on(std::future::pending::<()>()))?;
        Ok(handle)
    };
    let failed =
        |error: std::io::Error| Error::new(ErrorKind::Unavailable, OPERATION).caused_by(error);
    let runtime = RUNTIME.get_or_init(|| start().map_err(failed)).clone()?;
    runtime.spawn(task).await.map_err(|_| runtime_gone())?
}

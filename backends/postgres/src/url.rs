//! Connects by URL, on a runtime of this crate's own.

use std::collections::BTreeSet;
use std::sync::{Mutex, OnceLock, PoisonError};

use procession_core::{Error, ErrorKind};
use sqlx::postgres::PgConnectOptions;
use sqlx::{Connection, PgConnection, PgPool};
use tokio::runtime::{Builder, Handle};

use crate::db::{failed, runtime_gone};

const OPERATION: &str = "connect to PostgreSQL";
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

/// Splits a URL into the connection and the log's name. No error repeats any of it, because it may have a password.
pub(crate) fn parse(text: &str) -> Result<(PgConnectOptions, String), Error> {
    let (options, name) = parse_database(text)?;
    Ok((options, name.ok_or_else(malformed)?))
}

/// Like [`parse`], for a URL that need not name a log.
pub(crate) fn parse_database(text: &str) -> Result<(PgConnectOptions, Option<String>), Error> {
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
    let mut follows_password = false;
    for (name, value) in &others {
        if PARAMETERS.contains(&&**name)
            || TLS_PARAMETERS.contains(&&**name)
            || name.starts_with("options[")
        {
            url.query_pairs_mut().append_pair(name, value);
        } else if follows_password {
            // It may be the rest of a password that was not encoded.
            warn_of_parameter("after `password`".to_owned());
        } else {
            warn_of_parameter(format!("{name:?}"));
        }
        follows_password |= name == "password";
    }
    Ok((url.as_str().parse().map_err(|_| malformed())?, names.pop().map(|(_, name)| name)))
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

pub(crate) async fn pool(options: &PgConnectOptions) -> Result<PgPool, Error> {
    // A pool would retry a refused connection for 30 s, and then hide the cause.
    let connect = async { PgConnection::connect_with(options).await?.close().await };
    let result = tokio::time::timeout(std::time::Duration::from_secs(30), connect).await;
    let result = result.map_err(|_| Error::new(ErrorKind::Timeout, OPERATION))?;
    result.map_err(|error| {
        let hint = error.to_string();
        failed(OPERATION.to_owned(), error).with_hint(hint)
    })?;
    Ok(PgPool::connect_lazy_with(options.clone()))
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

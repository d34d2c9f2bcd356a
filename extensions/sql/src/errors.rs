//! Classifies database errors.

use std::borrow::Cow;
use std::error::Error as StdError;
use std::io;

use procession_core::{BoxError, Error, ErrorKind, Failure};
use sqlx::error::DatabaseError;

/// Converts a handler's error into a [`Failure`], by the first `sqlx::Error` among its sources.
///
/// | Error | Failure |
/// |---|---|
/// | A lost or refused connection or login; a pool that is exhausted or closed; a database that is restarting, read-only, corrupt or out of space; a prepared statement that is lost or outdated | [`Failure::unavailable`] |
/// | Any other, including a deadlock, a serialization failure, a statement timeout, `SQLITE_BUSY`, a unique violation and a statement that is too large to send | Transient, unless the consumer's `classify` decides otherwise |
/// | A permanent or corrupt `Failure` | Unchanged |
pub fn classify(error: impl Into<BoxError>) -> Failure {
    Failure::unavailable_if(error, |error| among_sources(error).is_some_and(is_outage))
}

/// Whether the same work may succeed unchanged: after an outage, a deadlock or a wait for a lock.
pub(crate) fn is_temporary(failure: &Failure) -> bool {
    failure.is_unavailable() || among_sources(failure).map(kind_of) == Some(ErrorKind::Timeout)
}

/// The first `sqlx::Error` in the chain of `error`.
pub(crate) fn among_sources<'a>(error: &'a (dyn StdError + 'static)) -> Option<&'a sqlx::Error> {
    std::iter::successors(Some(error), |error| (*error).source())
        .find_map(|error| error.downcast_ref())
}

/// Wraps an error of one of this crate's own statements.
pub(crate) fn failed(operation: impl Into<Cow<'static, str>>, error: sqlx::Error) -> Error {
    let kind = kind_of(&error);
    // scripts/check-dependencies fails if sqlx changes a wording that this file matches.
    let lacks_tls =
        matches!(&error, sqlx::Error::Tls(cause) if cause.to_string().contains("without TLS"));
    let wrapped = Error::new(kind, operation).caused_by(error);
    match kind {
        _ if lacks_tls => wrapped.with_hint("TLS needs the cargo feature `postgres-tls`"),
        ErrorKind::NotFound => wrapped.with_hint(MIGRATE_HINT),
        ErrorKind::Config => wrapped.with_hint("the database refused the request"),
        _ => wrapped,
    }
}

pub(crate) const MIGRATE_HINT: &str = "procession's tables are missing or out of date; call `procession::sql::migrate`, or apply its SQL files";

/// What must be closed after an error, so that a retry can succeed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Damage {
    None,
    Connection,
    /// The connection and the pool's idle ones, because the cause usually affects all that are open.
    Pool,
}

pub(crate) fn damage(error: &sqlx::Error) -> Damage {
    match error {
        _ if is_timeout(error) => Damage::Pool,
        sqlx::Error::Database(error) => match Code::of(&**error) {
            // A file that could not be opened for writing stays read-only for that connection. No other error closes
            // one, because a database in memory would be lost with it.
            Code::Sqlite(8) => Damage::Pool,
            Code::Sqlite(_) => Damage::None,
            Code::Postgres(code) if is_stale_session(&code, &**error) => Damage::Pool,
            Code::Postgres(code) if code.starts_with("08") || ends_session(&**error) => {
                Damage::Connection
            }
            Code::Postgres(_) => Damage::None,
        },
        // It was returned to the pool with an open transaction.
        sqlx::Error::InvalidSavePointStatement => Damage::Connection,
        _ if kind_of(error) == ErrorKind::Unavailable => Damage::Connection,
        _ => Damage::None,
    }
}

/// Whether the database did not answer in time.
pub(crate) fn is_timeout(error: &sqlx::Error) -> bool {
    matches!(error, sqlx::Error::Io(error) if error.kind() == io::ErrorKind::TimedOut)
}

/// Whether the error does not depend on the record that was being handled.
pub(crate) fn is_outage(error: &sqlx::Error) -> bool {
    use ErrorKind as K;
    match (kind_of(error), error) {
        (K::Unavailable | K::Full | K::Corrupt | K::Closed, _)
        | (_, sqlx::Error::Configuration(_)) => true,
        (K::Timeout, _) => false,
        (kind, sqlx::Error::Database(error)) => match Code::of(&**error) {
            Code::Sqlite(_) => kind == K::Denied,
            // A refused login, or an unknown database. 42501 can come from the row security of one record.
            Code::Postgres(code) => {
                code.starts_with("28") || code == "3D000" || ends_session(&**error)
            }
        },
        _ => false,
    }
}

/// `Timeout` stands for a failure of one transaction, such as a conflict, after which a retry may succeed at once.
fn kind_of(error: &sqlx::Error) -> ErrorKind {
    use sqlx::Error as E;
    // How sqlx refuses a statement with more parameters or bytes than the protocol allows.
    const UNSENDABLE: [&str; 3] = ["too many ", "too large for", "out of range for protocol"];
    match error {
        E::Protocol(text) if UNSENDABLE.iter().any(|it| text.contains(it)) => ErrorKind::TooLarge,
        E::Io(_)
        | E::Tls(_)
        | E::Protocol(_)
        | E::PoolTimedOut
        | E::WorkerCrashed
        | E::BeginFailed => ErrorKind::Unavailable,
        E::PoolClosed => ErrorKind::Closed,
        E::Database(error) => match Code::of(&**error) {
            Code::Sqlite(code) => of_sqlite(code, error.message()),
            Code::Postgres(code) => of_sqlstate(&code, &**error),
        },
        _ => ErrorKind::Config,
    }
}

enum Code<'a> {
    /// The primary result code.
    Sqlite(u16),
    Postgres(Cow<'a, str>),
}

impl<'a> Code<'a> {
    fn of(error: &'a dyn DatabaseError) -> Self {
        let code = error.code().unwrap_or_default();
        // A SQLSTATE has five characters, and SQLite's extended result codes have at most four digits.
        match code.parse::<u16>() {
            Ok(number) if code.len() < 5 => Self::Sqlite(number & 0xff),
            _ => Self::Postgres(code),
        }
    }
}

fn of_sqlstate(code: &str, error: &dyn DatabaseError) -> ErrorKind {
    match (code.get(..2).unwrap_or_default(), code) {
        // 40003: the outcome of a commit is unknown.
        _ if code == "40003" || is_stale_session(code, error) => ErrorKind::Unavailable,
        ("40" | "72", _) | (_, "55006" | "55P03" | "57014") => ErrorKind::Timeout,
        // One record can exceed the limits on memory, temporary files or time, so these are no outage.
        (_, "53200" | "53400" | "25P03" | "25P04") => ErrorKind::Timeout,
        (_, "53100") => ErrorKind::Full,
        // The server's answer to a malformed statement. PgBouncer uses this code for its outages, and names no routine.
        (_, "08P01") if routine(error).is_some() && !ends_session(error) => ErrorKind::Config,
        // A file that the statement names.
        (_, "58P01" | "58P02" | "58P03") => ErrorKind::Config,
        ("08" | "53" | "57" | "58" | "F0", _) => ErrorKind::Unavailable,
        ("28", _) | (_, "42501") => ErrorKind::Denied,
        (_, "3F000" | "42P01" | "42703" | "42883") => ErrorKind::NotFound,
        ("54", _) => ErrorKind::TooLarge,
        (_, "XX001" | "XX002") => ErrorKind::Corrupt,
        // A server that accepts no connections to the database for now, or a proxy that has lost its server.
        ("55" | "XX", _) if ends_session(error) => ErrorKind::Unavailable,
        _ => ErrorKind::Config,
    }
}

/// Whether a new session may succeed where this one keeps failing: it is read-only, as after a failover, or its prepared
/// statements were lost by a pooler or outdated by a migration.
fn is_stale_session(code: &str, error: &dyn DatabaseError) -> bool {
    matches!(code, "25006" | "26000" | "42P05")
        || (code == "0A000" && routine(error) == Some("RevalidateCachedQuery"))
}

fn ends_session(error: &dyn DatabaseError) -> bool {
    details(error).0
}

fn routine(error: &dyn DatabaseError) -> Option<&str> {
    details(error).1
}

/// Whether the error is fatal, and the server's function that raised it.
#[cfg(feature = "postgres")]
fn details(error: &dyn DatabaseError) -> (bool, Option<&str>) {
    use sqlx::postgres::{PgDatabaseError, PgSeverity};
    error.as_error().downcast_ref::<PgDatabaseError>().map_or((false, None), |error| {
        (matches!(error.severity(), PgSeverity::Fatal | PgSeverity::Panic), error.routine())
    })
}

#[cfg(not(feature = "postgres"))]
fn details(_: &dyn DatabaseError) -> (bool, Option<&str>) {
    (false, None)
}

fn of_sqlite(primary_code: u16, message: &str) -> ErrorKind {
    match primary_code {
        1 if message.starts_with("no such ") => ErrorKind::NotFound,
        // Busy, locked, out of memory, interrupted, and a schema that changed.
        5 | 6 | 7 | 9 | 17 => ErrorKind::Timeout,
        3 | 8 => ErrorKind::Denied,
        10 | 14 | 15 => ErrorKind::Unavailable,
        11 | 26 => ErrorKind::Corrupt,
        13 => ErrorKind::Full,
        18 => ErrorKind::TooLarge,
        _ => ErrorKind::Config,
    }
}

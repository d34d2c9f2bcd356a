//! Classifies database errors.

use std::borrow::Cow;

use procession_core::{BoxError, Error, ErrorKind, Failure};

/// Converts a handler's error into a [`Failure`], by the first `sqlx::Error` among its sources.
///
/// | Error | Failure |
/// |---|---|
/// | A lost or refused connection, a pool timeout, a server that is restarting, read-only or out of space | [`Failure::unavailable`] |
/// | Any other, including a deadlock, a serialization failure, `SQLITE_BUSY` and a unique violation | Transient, unless the consumer's `classify` decides otherwise |
/// | A permanent or corrupt `Failure` | Unchanged |
pub fn classify(error: impl Into<BoxError>) -> Failure {
    Failure::unavailable_if(error, |error| {
        matches!(kind_among_sources(error), Some(ErrorKind::Unavailable | ErrorKind::Full))
    })
}

/// Whether the same work may succeed unchanged: after an outage, a deadlock or a wait for a lock.
pub(crate) fn is_temporary(failure: &Failure) -> bool {
    failure.is_unavailable() || kind_among_sources(failure) == Some(ErrorKind::Timeout)
}

fn kind_among_sources(error: &(dyn std::error::Error + 'static)) -> Option<ErrorKind> {
    let sources = std::iter::successors(Some(error), |error| (*error).source());
    sources.filter_map(|error| error.downcast_ref()).map(kind_of).next()
}

/// Wraps an error of one of this crate's own statements.
pub(crate) fn failed(operation: impl Into<Cow<'static, str>>, error: sqlx::Error) -> Error {
    let kind = kind_of(&error);
    let wrapped = Error::new(kind, operation).caused_by(error);
    match kind {
        ErrorKind::NotFound => wrapped.with_hint(MIGRATE_HINT),
        ErrorKind::Config => wrapped.with_hint("the database refused the request"),
        _ => wrapped,
    }
}

pub(crate) const MIGRATE_HINT: &str = "procession's tables are missing or out of date; call `procession::sql::migrate`, or apply its SQL files";

/// `Timeout` stands for a failure of one transaction, such as a conflict, after which a retry may succeed at once.
fn kind_of(error: &sqlx::Error) -> ErrorKind {
    use sqlx::Error as E;
    match error {
        E::Io(_) | E::Tls(_) | E::Protocol(_) | E::PoolTimedOut | E::WorkerCrashed => {
            ErrorKind::Unavailable
        }
        E::PoolClosed => ErrorKind::Closed,
        E::Configuration(_) => ErrorKind::Config,
        E::Database(error) => {
            let code = error.code().unwrap_or_default();
            // A SQLSTATE has five characters, and SQLite's extended result codes have at most four digits.
            match code.parse::<u16>() {
                Ok(number) if code.len() < 5 => of_sqlite(number & 0xff, error.message()),
                _ => of_sqlstate(&code),
            }
        }
        _ => ErrorKind::Config,
    }
}

fn of_sqlstate(code: &str) -> ErrorKind {
    match (code.get(..2).unwrap_or_default(), code) {
        ("40", _) | (_, "55P03" | "57014") => ErrorKind::Timeout,
        // One record can exceed the limits on memory, temporary files or idle time, so these are no outage.
        (_, "53200" | "53400" | "25P03") => ErrorKind::Timeout,
        (_, "53100") => ErrorKind::Full,
        // 25006: a write on a standby, as after a failover.
        ("08" | "53" | "57" | "58", _) | (_, "25006") => ErrorKind::Unavailable,
        ("28", _) | (_, "42501") => ErrorKind::Denied,
        (_, "42P01" | "42703") => ErrorKind::NotFound,
        _ => ErrorKind::Config,
    }
}

fn of_sqlite(primary_code: u16, message: &str) -> ErrorKind {
    match primary_code {
        1 if message.starts_with("no such ") => ErrorKind::NotFound,
        5 | 6 => ErrorKind::Timeout,
        8 => ErrorKind::Denied,
        10 | 14 => ErrorKind::Unavailable,
        11 | 26 => ErrorKind::Corrupt,
        13 => ErrorKind::Full,
        18 => ErrorKind::TooLarge,
        _ => ErrorKind::Config,
    }
}

//! Finds the letters that no consumer will redrive, because their source log was replaced.

use std::collections::HashMap;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use procession::location::{Location, PostgresUrl};
use procession::{GroupLetters, Log};

use super::args::LetterLog;
use crate::error::CliError;
use crate::location::Readable;
use crate::output::phrases::records;

/// Leaves out the groups of replaced logs, and returns a phrase about them. Fails if there are no others.
pub(super) async fn redrivable(
    at: &LetterLog,
    list: Vec<GroupLetters>,
) -> Result<(Vec<GroupLetters>, String), CliError> {
    let sources: HashMap<_, _> = list.iter().map(|entry| (entry.origin.log, entry)).collect();
    let mut recreated = Vec::new();
    for (log, entry) in sources {
        if is_recreated(at, entry).await {
            recreated.push(log);
        }
    }
    let (replaced, list): (Vec<_>, Vec<_>) = list
        .into_iter()
        .partition(|it| it.is_source_replaced() || recreated.contains(&it.origin.log));
    if replaced.is_empty() {
        return Ok((list, String::new()));
    }
    let left = format!("{} of a source log that was replaced", records(&replaced));
    if list.is_empty() {
        return Err(format!(
            "cannot redrive {left} by a mirror or by a new log of the same name; seek back to them in the new log or \
             send them again, and then discard them; if a consumer still reads the old log, restart it and use \
             `procession admin redrive`"
        )
        .into());
    }
    Ok((list, format!("; left out {left}")))
}

/// Whether another log has the source's name now. The dead-letter log shows that only once a consumer has run.
async fn is_recreated(at: &LetterLog, entry: &GroupLetters) -> bool {
    let Some(name) = &entry.source_name else { return false };
    // The source may be elsewhere, or closed to this user.
    let Ok(found) = Readable::open(&beside(&at.location, name), &at.client).await else {
        return false;
    };
    let (found, source) = (found.log(), entry.origin.log);
    found.info().uuid != source && found.former_uuid() != Some(source)
}

/// The log of this name in the same file system, cluster or database as `log`.
fn beside(log: &Location, name: &str) -> Location {
    match log {
        Location::File(_) => Location::File(name.into()),
        Location::Kafka { brokers, .. } => {
            Location::Kafka { brokers: brokers.clone(), topic: name.to_owned() }
        }
        Location::Postgres(PostgresUrl(url)) => {
            let (address, query) = url.split_once('?').unwrap_or((url, ""));
            let log = format!("log={}", utf8_percent_encode(name, NON_ALPHANUMERIC));
            let query: Vec<_> =
                query.split('&').map(|it| if it.starts_with("log=") { &log } else { it }).collect();
            Location::Postgres(PostgresUrl(format!("{address}?{}", query.join("&"))))
        }
    }
}

//! Finds the letters that no consumer will redrive, because their source log was replaced or restored.

use std::collections::HashMap;
use std::sync::Arc;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use procession::location::{Location, PostgresUrl};
use procession::{Budget, GroupLetters, Log, Position, Want};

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
        let Some(found) = open_source(at, entry).await else { continue };
        if found.info().uuid == log || found.former_uuid() == Some(log) {
            refuse_if_restored(&*found, list.iter().filter(|it| it.origin.log == log).collect())
                .await?;
        } else {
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

/// The log that has the source's name now. The dead-letter log shows a change only once a consumer has run.
async fn open_source(at: &LetterLog, entry: &GroupLetters) -> Option<Arc<dyn Log>> {
    // The source may be elsewhere, or closed to this user.
    Some(
        Readable::open(&beside(&at.location, entry.source_name.as_ref()?), &at.client)
            .await
            .ok()?
            .log(),
    )
}

/// Fails if the source has gone back to before a failed record, because the consumer then stops.
async fn refuse_if_restored(
    source: &dyn Log,
    mut groups: Vec<&GroupLetters>,
) -> Result<(), CliError> {
    let Ok(ends) = source.ends(Position::End).await else { return Ok(()) };
    groups.sort_by_key(|it| it.head.stored.offset);
    let newest: HashMap<_, _> =
        groups.iter().map(|it| (it.origin.partition, &it.head.stored)).collect();
    for (partition, letter) in newest {
        let (from, max) = (letter.offset, Budget::new(1, 1));
        let is_lost = ends.get(partition.get() as usize).is_some_and(|end| *end <= from) || {
            let chunks =
                source.read(&[Want { partition, from, max }], max).await.unwrap_or_default();
            let mut records = chunks.iter().flat_map(|chunk| &chunk.records);
            records.any(|it| {
                it.offset == from && it.log_time.as_millis() != letter.log_time.as_millis()
            })
        };
        if is_lost {
            return Err(format!(
                "cannot redrive: the source log was restored or truncated, and has lost the record at {partition}:{from}; \
                 save the letters with `show`, run the consumer once with --abandon-letters, and send them again"
            )
            .into());
        }
    }
    Ok(())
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

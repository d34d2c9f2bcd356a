//! Recognises the letters that no consumer will redrive, because their source log was replaced. No I/O.
//!
//! A letter names its source by identity, which a recreated or mirrored log does not keep. So a claim also stores the
//! name of its source, and the identity of the dead-letter log that it was written to.

use std::collections::HashMap;
use std::sync::Arc;

use super::letter::{log_of, text_of};
use crate::Durability;
use crate::log::Log;
use crate::store::Key;
use crate::types::{LogUuid, Record, Stored, Timestamp};

const SOURCE_HEADER: &str = "procession-source-name";
const WRITTEN_TO_HEADER: &str = "procession-written-to";

/// Logs in memory share a default name, and are never restored.
pub(crate) fn is_replaceable(source: &dyn Log) -> bool {
    source.info().delivers != Durability::Buffered
}

/// Adds the names of both logs to the control record of a claim.
pub(crate) fn with_logs(claimed: Record, source: &dyn Log, letters: &dyn Log) -> Record {
    if !is_replaceable(source) {
        return claimed;
    }
    as_claim_in(letters, claimed.with_header(SOURCE_HEADER, source.info().name.as_str()))
}

/// Marks a record that a consumer writes to one of its own logs, so that no pattern takes that log for a source.
pub(crate) fn as_claim_in(log: &dyn Log, record: Record) -> Record {
    record.with_header(WRITTEN_TO_HEADER, log.info().uuid.to_string())
}

/// Whether a consumer wrote this record to `log` as its dead-letter, park, controls or overflow log. A record that was
/// copied from another log names that one.
pub fn is_claim_in(log: &dyn Log, stored: &Stored) -> bool {
    let written_to = text_of(stored, WRITTEN_TO_HEADER).and_then(log_of);
    written_to.is_some_and(|uuid| uuid == log.info().uuid || Some(uuid) == log.former_uuid())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Replaced {
    /// The dead-letter log is a copy, in which no member has claimed the source.
    Copied,
    /// The subscription has moved to another log of the same name.
    Recreated,
}

/// The unfinished letters of one group of a replaced log.
pub(crate) struct ReplacedLetters {
    pub(crate) cause: Replaced,
    pub(crate) letters: u64,
    pub(crate) is_held: bool,
}

/// The source logs of the subscriptions that use one dead-letter log.
#[derive(Default)]
pub(super) struct Sources(HashMap<(Arc<str>, LogUuid), Source>);

struct Source {
    name: Option<Arc<str>>,
    first_claim: Timestamp,
    last_write: Timestamp,
    /// Whether a claim was written to this dead-letter log, and whether one was written to another.
    is_claimed_here: bool,
    is_claimed_elsewhere: bool,
}

impl Sources {
    /// Takes a claim that was read from `letters`.
    pub(super) fn note_claim(&mut self, letters: &dyn Log, origin: &Key, claimed: &Stored) {
        let source = self.0.entry(id_of(origin)).or_insert(Source {
            name: None,
            first_claim: claimed.log_time,
            last_write: claimed.log_time,
            is_claimed_here: false,
            is_claimed_elsewhere: false,
        });
        source.first_claim = source.first_claim.min(claimed.log_time);
        source.last_write = source.last_write.max(claimed.log_time);
        if let Some(name) = text_of(claimed, SOURCE_HEADER) {
            source.name = Some(name.into());
        }
        match text_of(claimed, WRITTEN_TO_HEADER).and_then(log_of) {
            Some(log) if log == letters.info().uuid || Some(log) == letters.former_uuid() => {
                source.is_claimed_here = true;
            }
            Some(_) => source.is_claimed_elsewhere = true,
            None => {}
        }
    }

    /// Takes the time at which a letter was written. Two logs that are in use together may have one name.
    pub(super) fn note_letter(&mut self, origin: &Key, at: Timestamp) {
        if let Some(source) = self.0.get_mut(&id_of(origin)) {
            source.last_write = source.last_write.max(at);
        }
    }

    pub(super) fn name(&self, origin: &Key) -> Option<Arc<str>> {
        self.0.get(&id_of(origin))?.name.clone()
    }

    pub(super) fn replaced(&self) -> ReplacedSources {
        let mut newest = HashMap::new();
        for ((subscription, _), source) in &self.0 {
            let claimed = newest.entry((subscription, &source.name)).or_insert(source.first_claim);
            *claimed = source.first_claim.max(*claimed);
        }
        let replaced = self.0.iter().filter_map(|(id, source)| {
            if source.is_claimed_elsewhere && !source.is_claimed_here {
                return Some((id.clone(), Replaced::Copied));
            }
            let has_successor =
                source.name.is_some() && source.last_write < newest[&(&id.0, &source.name)];
            has_successor.then(|| (id.clone(), Replaced::Recreated))
        });
        ReplacedSources(replaced.collect())
    }
}

pub(super) struct ReplacedSources(HashMap<(Arc<str>, LogUuid), Replaced>);

impl ReplacedSources {
    pub(super) fn get(&self, origin: &Key) -> Option<Replaced> {
        self.0.get(&id_of(origin)).copied()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

fn id_of(origin: &Key) -> (Arc<str>, LogUuid) {
    (Arc::clone(&origin.subscription), origin.log)
}

//! Remembers which event had each outbox number, to tell a repeat from a new event that uses the number again.
//!
//! The entries are stored, so their form must not change.

use procession_core::{EVENT_ID_HEADER, Record};
use sha2::{Digest, Sha256};

use crate::outbox;

/// The versions that share a row.
const CHUNK: u64 = 64;

/// A version, and a hash of the id of the event that has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Event {
    pub(super) version: u64,
    hash: u32,
}

/// Why an event whose version has passed is not a repeat.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Conflict {
    OtherEvent,
    /// The key went from a lower version straight to this one.
    OvertakenBy(u64),
}

/// Stored events, each with the key's previous version if that was not its predecessor.
#[derive(Default)]
pub(super) struct History(Vec<(Event, Option<u64>)>);

impl Event {
    /// `None` unless `version` is the record's outbox number. An application that numbers its events itself may send
    /// one twice, with two ids.
    pub(super) fn of(record: &Record, version: u64) -> Option<Self> {
        outbox::number(record).filter(|number| *number == version)?;
        let digest = Sha256::digest(record.headers().get(EVENT_ID_HEADER)?);
        Some(Self { version, hash: u32::from_be_bytes(*digest.first_chunk()?) })
    }

    pub(super) const fn chunk(self) -> u64 {
        self.version / CHUNK
    }

    /// The text to append to the row of its chunk.
    pub(super) fn entry(self, after: Option<u64>) -> String {
        let after = after.map(|version| format!(":{version}")).unwrap_or_default();
        format!(" {}:{:08x}{after}", self.version % CHUNK, self.hash)
    }
}

impl History {
    pub(super) fn add(&mut self, chunk: u64, entries: &str) {
        self.0.extend(entries.split(' ').filter_map(|entry| {
            let mut fields = entry.split(':');
            let version = chunk * CHUNK + fields.next()?.parse::<u64>().ok()?;
            let hash = u32::from_str_radix(fields.next()?, 16).ok()?;
            Some((Event { version, hash }, fields.next().and_then(|after| after.parse().ok())))
        }));
    }

    /// `None` also if the version is not known: it was skipped on purpose, or applied without its event.
    pub(super) fn conflict(&self, event: Event) -> Option<Conflict> {
        if self.0.iter().any(|(known, _)| *known == event) {
            return None;
        }
        let above = self.0.iter().filter(|(known, _)| known.version >= event.version);
        let (next, after) = above.min_by_key(|(known, _)| known.version)?;
        if next.version == event.version {
            return Some(Conflict::OtherEvent);
        }
        after.filter(|after| *after < event.version).map(|_| Conflict::OvertakenBy(next.version))
    }
}

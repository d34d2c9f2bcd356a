//! Carries the wait for an entry that is not renewed from one owner to the next.
//!
//! A member counts a lease from the load that showed it, so each new process would start again. The owner therefore
//! stores how long it has waited. That is a duration, so the hosts' clocks need not agree.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::controls::handover::{Name, Note};
use crate::runtime::later;

/// Longer than the time between two renewals, so that the entry of a living member gets no note.
const FIRST_AFTER: Duration = Duration::from_secs(6);
/// Each change of the owner loses at most this much of the wait.
const EVERY: Duration = Duration::from_secs(3);

/// The note of one renewal of an entry.
pub(super) struct Noted {
    entry_hash: u64,
    /// The longest wait that was loaded or sent.
    waited: Duration,
}

impl Noted {
    pub(super) fn new(entry: &str) -> Self {
        Self { entry_hash: Note::hash(entry), waited: Duration::ZERO }
    }

    /// Returns a time at which the renewal was stored already, if the note that a load has shown is about it.
    pub(super) fn load(&mut self, note: Note, now: Instant) -> Option<Instant> {
        if note.entry_hash != self.entry_hash {
            return None;
        }
        self.waited = self.waited.max(note.waited);
        now.checked_sub(note.waited)
    }

    /// When to store the next note, for a renewal that was stored by `since`.
    pub(super) fn due_at(&self, since: Instant) -> Instant {
        later(since, self.waited.saturating_add(EVERY).max(FIRST_AFTER))
    }

    /// The note to store now, if one is due.
    pub(super) fn take(&mut self, since: Instant, now: Instant) -> Option<Note> {
        (self.due_at(since) <= now).then(|| {
            self.waited = now.duration_since(since);
            Note { entry_hash: self.entry_hash, waited: self.waited }
        })
    }
}

/// The notes among the stored controls, by the names of their entries.
pub(super) fn notes_in(stored: &BTreeMap<String, String>) -> BTreeMap<Name, Note> {
    let decode =
        |(name, value): (&String, &String)| Some((Name::parse_note(name)?, Note::parse(value)?));
    stored.iter().filter_map(decode).collect()
}

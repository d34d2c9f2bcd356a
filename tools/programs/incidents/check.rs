//! Checks that the records of each key are handled in the order in which they were sent.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Mutex, MutexGuard, PoisonError};

use procession::{Epoch, Headers, Turn};

/// The header `RUN:NUMBER`: the start time of the sending process, and the record's number in its key.
pub(crate) const SEQUENCE_HEADER: &str = "sequence";

#[derive(Debug, Default)]
pub(crate) struct OrderCheck(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    last: HashMap<String, ((u64, u64), Epoch)>,
    totals: Totals,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Totals {
    handled: u64,
    /// Records that were passed over, for example by a discard.
    skipped: u64,
    duplicated: u64,
    pub(crate) reordered: u64,
}

impl OrderCheck {
    /// Records from other producers have no sequence, and are only counted.
    pub(crate) fn observe(&self, key: &str, turn: &Turn) {
        let State { last, totals } = &mut *self.state();
        totals.handled += 1;
        let Some(this) = sequence(turn.headers()) else { return };
        match last.insert(key.to_owned(), (this, turn.epoch())) {
            // After a seek, the partition has a new epoch, and its keys may start again at an earlier record.
            Some((last, epoch)) if this < last && epoch == turn.epoch() => totals.reordered += 1,
            Some((last, _)) if this <= last => totals.duplicated += 1,
            Some(((run, number), _)) if run == this.0 => totals.skipped += this.1 - number - 1,
            _ => {}
        }
    }

    pub(crate) fn totals(&self) -> Totals {
        self.state().totals
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn sequence(headers: &Headers) -> Option<(u64, u64)> {
    let (run, number) = str::from_utf8(headers.get(SEQUENCE_HEADER)?).ok()?.split_once(':')?;
    Some((run.parse().ok()?, number.parse().ok()?))
}

impl fmt::Display for Totals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { handled, skipped, duplicated, reordered } = self;
        write!(
            f,
            "handled={handled} skipped={skipped} duplicated={duplicated} reordered={reordered}"
        )
    }
}

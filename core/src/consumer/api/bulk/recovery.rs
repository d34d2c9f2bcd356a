//! Decides what follows a call that has failed as a whole. The first row that fits applies.
//!
//! | The failure | What follows |
//! |---|---|
//! | Is a timeout, or the second without an answer | The turns go back to the consumer, and return in ten parts |
//! | Is a wait for a newer reader of one record | They are halved |
//! | Is the first with a delay | They go back for that time, and their tenant's other calls wait too |
//! | Is of turns from several logs | They are split by log |
//! | Is permanent | They are halved |
//! | Any other | One turn goes alone, as a *probe*. If the sink takes it, or two probes fail, the rest is halved |
//!
//! Probes are ordinary turns for the consumer, so its circuit breaker detects an outage from them, and then holds back
//! the rest. The rest goes back whole if the last probe's failure is more than a plain error.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use crate::{Class, Failure, Offset, Turn};

/// How many single turns test the sink after a failed call. One is too few, because it may be the bad record.
pub(super) const PROBES: u8 = 2;
/// How long a bulk waits after its probes have failed.
const BACK_OFF: Duration = Duration::from_millis(500);
/// The wait after a wrong number of results. It is long, because each call has probably written the records.
const BUG_BACK_OFF: Duration = Duration::from_secs(30);
/// Into how many parts a bulk is split after a timeout or a crash. Halving would take more of those costly steps.
const SLOW_SEARCH_PARTS: usize = 10;
/// The most keys with a history. A forgotten key joins a full bulk again.
const KEYS_MAX: usize = 200_000;

#[derive(Clone, Copy)]
pub(super) enum Recovery {
    Halve,
    /// The bulk may have many bad records. It may also be an outage, so the turns return in full bulks if they go back.
    HalveForNow,
    SplitByLog,
    Probe,
    /// The turns go back to the consumer, without spending an attempt.
    Wait {
        delay: Duration,
        holds_tenant: bool,
    },
}

/// What has happened in the earlier calls of a key's unfinished records.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct History {
    /// The most turns in the key's next call, if its bulk was split.
    pub(super) turns_max: Option<usize>,
    /// The key has failed by itself, so it shares calls only with other retries.
    pub(super) has_failed: bool,
    pub(super) was_delayed: bool,
    pub(super) was_unanswered: bool,
}

/// By key and not by record, because `keep_newest` and `batch` change the records of a repeated turn.
#[derive(Default)]
pub(super) struct Histories(HashMap<u64, Remembered>);

struct Remembered {
    history: History,
    /// The last record of the turn that has failed.
    last: Offset,
}

impl Recovery {
    pub(super) fn after_probe(failure: &Failure, probes_left: u8) -> Self {
        if failure.class() != Class::Transient || failure.is_of_record() {
            // The sink works, and has refused that record.
            return Self::Halve;
        }
        if !failure.is_unavailable() && !failure.postpones_tenant() {
            if probes_left > 0 {
                return Self::Probe;
            }
            if is_plain(failure) {
                return Self::HalveForNow;
            }
        }
        let back_off = if failure.is_bug() { BUG_BACK_OFF } else { BACK_OFF };
        Self::Wait {
            delay: failure.delay().unwrap_or(back_off),
            holds_tenant: failure.delay().is_some(),
        }
    }
}

impl History {
    /// Merges the history of another turn that joins the call.
    pub(super) const fn add(&mut self, other: Self) {
        self.was_delayed |= other.was_delayed;
        self.was_unanswered |= other.was_unanswered;
    }

    pub(super) fn bulk_failed(
        &mut self,
        failure: &Failure,
        turns: usize,
        has_several_logs: bool,
    ) -> Recovery {
        let is_transient = failure.class() == Class::Transient && !failure.is_of_record();
        // No probe succeeds right after a record has crashed the sink.
        let may_crash =
            failure.is_unanswered() && std::mem::replace(&mut self.was_unanswered, true);
        if is_transient && (failure.is_timeout() || may_crash) {
            self.turns_max = Some(turns.div_ceil(SLOW_SEARCH_PARTS));
            return Recovery::Wait {
                delay: failure.delay().unwrap_or_default(),
                holds_tenant: false,
            };
        }
        if let Some(delay) = failure.delay().filter(|_| is_transient && !self.was_delayed) {
            self.was_delayed = true;
            return Recovery::Wait { delay, holds_tenant: true };
        }
        match (has_several_logs, is_transient) {
            (true, _) => Recovery::SplitByLog,
            (false, true) => Recovery::Probe,
            (false, false) => Recovery::Halve,
        }
    }

    /// The history of a turn after a call with only that turn has failed.
    pub(super) const fn failed_alone(mut self, failure: &Failure) -> Self {
        // After a wait it joins a bulk again, because calls of single turns would use up a quota.
        self.was_delayed |= failure.delay().is_some() && !failure.postpones_tenant();
        self.has_failed |=
            failure.delay().is_none() && !failure.is_unavailable() || failure.is_of_record();
        self
    }
}

impl Histories {
    pub(super) fn of(&self, turn: &Turn) -> History {
        if self.0.is_empty() {
            return History::default();
        }
        self.0.get(&key_of(turn)).map(|it| it.history).unwrap_or_default()
    }

    pub(super) fn set(&mut self, turn: &Turn, history: History) {
        if self.0.len() >= KEYS_MAX {
            self.0.clear();
        }
        if history != History::default() {
            self.0.insert(key_of(turn), Remembered { history, last: last_of(turn) });
        }
    }

    /// The turn's records will not run again.
    pub(super) fn finished(&mut self, turn: &Turn) {
        if !self.0.is_empty()
            && self.0.get(&key_of(turn)).is_some_and(|it| it.last <= last_of(turn))
        {
            self.0.remove(&key_of(turn));
        }
    }
}

/// Whether the failure could be a bad record's as well as the sink's, and a repeat costs only a call.
const fn is_plain(failure: &Failure) -> bool {
    matches!(failure.class(), Class::Transient)
        && failure.delay().is_none()
        && !(failure.shows_outage() || failure.is_of_record() || failure.is_bug())
}

fn key_of(turn: &Turn) -> u64 {
    let mut hasher = DefaultHasher::new();
    (turn.partition(), turn.group().ok_or_else(|| turn.offset())).hash(&mut hasher);
    hasher.finish()
}

fn last_of(turn: &Turn) -> Offset {
    turn.records().last().map_or_else(|| turn.offset(), |it| it.offset)
}

//! Finds the records that may crash the service. They are sent one at a time, so that only the cause fails again.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use procession::{Offset, PartitionId};

/// Any kill of the service breaks the requests that are running, so one crash means nothing.
const CRASHES_MIN: u32 = 2;
/// A broken connection was a crash if a new one is refused within this time.
const REFUSED_WITHIN: Duration = Duration::from_secs(5);
/// How long a suspect that hangs keeps the next one waiting.
const ALONE_MAX: Duration = Duration::from_secs(64);
/// Twice the longest time that Kubernetes waits before it restarts a container.
const FORGET_AFTER: Duration = Duration::from_secs(600);

pub(super) type Place = (PartitionId, Offset);

#[derive(Default)]
pub(super) struct Crashes {
    /// The requests that broke in the last seconds, with the names of their keys.
    broken: BTreeMap<Place, (Instant, String)>,
    /// For each record, the crashes during its requests and the time of the last.
    counts: BTreeMap<Place, (u32, Instant)>,
    running: Option<(Place, Instant)>,
}

impl Crashes {
    pub(super) fn broke(&mut self, record: Place, key: String, now: Instant) {
        self.broken.retain(|_, (at, _)| now < *at + REFUSED_WITHIN);
        self.broken.insert(record, (now, key));
    }

    /// The service accepts no connection. Returns the suspects that it was handling, with their keys and crashes.
    pub(super) fn refused(&mut self, now: Instant) -> Vec<(Place, String, u32)> {
        self.counts.retain(|_, (_, at)| now < *at + FORGET_AFTER);
        let mut suspects = Vec::new();
        for (record, (at, key)) in std::mem::take(&mut self.broken) {
            if now < at + REFUSED_WITHIN {
                let crashes = self.counts.get(&record).map_or(1, |(before, _)| before + 1);
                self.counts.insert(record, (crashes, now));
                suspects.extend((crashes >= CRASHES_MIN).then_some((record, key, crashes)));
            }
        }
        suspects
    }

    pub(super) fn has_suspect(&self) -> bool {
        self.counts.values().any(|(crashes, _)| *crashes >= CRASHES_MIN)
    }

    /// Returns false if the record must wait for another suspect.
    pub(super) fn start(&mut self, record: Place, now: Instant) -> bool {
        if self.counts.get(&record).is_none_or(|(crashes, _)| *crashes < CRASHES_MIN) {
            return true;
        }
        let is_free =
            self.running.is_none_or(|(other, since)| other == record || since + ALONE_MAX <= now);
        if is_free {
            self.running = Some((record, now));
        }
        is_free
    }

    pub(super) fn ended(&mut self, record: Place, is_answered: bool) {
        self.running.take_if(|(running, _)| *running == record);
        if is_answered {
            self.counts.remove(&record);
            self.broken.remove(&record);
        }
    }
}

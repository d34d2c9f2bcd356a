//! Finds the records that may crash the service. They are sent one at a time, so that only the cause fails again.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use procession::{Offset, PartitionId};

/// Any kill of the service breaks the requests that are running, so one crash means nothing.
const CRASHES_MIN: u32 = 2;
/// A broken connection was a crash if a new one is refused within this time.
const REFUSED_WITHIN: Duration = Duration::from_secs(5);
/// A gateway that has answered only 502 for this long has lost its service.
const GATEWAY_DOWN_AFTER: Duration = Duration::from_millis(500);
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
    /// The first 502 since the service has last answered.
    bad_gateway_since: Option<Instant>,
}

impl Crashes {
    pub(super) fn broke(&mut self, record: Place, key: String, now: Instant) {
        self.broken.retain(|_, (at, _)| now < *at + REFUSED_WITHIN);
        self.broken.insert(record, (now, key));
    }

    /// A gateway answers 502 both for a broken connection and for a refused one. Returns true for the latter.
    pub(super) fn bad_gateway(
        &mut self,
        record: Place,
        key: String,
        started: Instant,
        now: Instant,
    ) -> bool {
        let since = *self.bad_gateway_since.get_or_insert(now);
        if started <= since {
            self.broke(record, key, now);
        }
        since + GATEWAY_DOWN_AFTER <= started
            && (self.broken.len() > 1 || !self.broken.contains_key(&record))
    }

    /// The service accepts no connection. Returns the records that it was handling and that were suspects already, with
    /// their keys and crashes.
    pub(super) fn refused(&mut self, now: Instant) -> Vec<(Place, String, u32)> {
        self.counts.retain(|_, (_, at)| now < *at + FORGET_AFTER);
        let mut suspects = Vec::new();
        for (record, (at, key)) in std::mem::take(&mut self.broken) {
            if now < at + REFUSED_WITHIN {
                let crashes = self.counts.get(&record).map_or(1, |(before, _)| before + 1);
                self.counts.insert(record, (crashes, now));
                suspects.extend((crashes > CRASHES_MIN).then_some((record, key, crashes)));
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
            if self.bad_gateway_since.take().is_some() {
                self.broken.clear();
            }
        }
    }
}

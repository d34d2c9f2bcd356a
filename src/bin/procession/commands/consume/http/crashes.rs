//! Finds the records that may crash the service. They are sent one at a time, so that only the cause fails again.
//! A record fails permanently after [`CRASHES_MAX`] crashes, unless the service seems to crash on any record.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use procession::{Offset, PartitionId};

/// Any kill of the service breaks the requests that are running, so one crash means nothing.
const CRASHES_MIN: u32 = 2;
pub(super) const CRASHES_MAX: u32 = 8;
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
    counts: BTreeMap<Place, Count>,
    running: Option<(Place, Instant)>,
    /// The first 502 since the service has last answered.
    bad_gateway_since: Option<Instant>,
}

/// The crashes during the requests of one record.
struct Count {
    crashes: u32,
    last_at: Instant,
    /// The service has answered another record since this record's last crash.
    is_passed: bool,
    /// The last crash was inferred from a gateway's 502, which may also mean that an upstream service is down.
    is_indirect: bool,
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
        self.counts.retain(|_, it| now < it.last_at + FORGET_AFTER);
        let mut suspects = Vec::new();
        for (record, (at, key)) in std::mem::take(&mut self.broken) {
            if now < at + REFUSED_WITHIN {
                let crashes = self.counts.get(&record).map_or(1, |it| it.crashes + 1);
                let is_indirect = self.bad_gateway_since.is_some();
                self.counts
                    .insert(record, Count { crashes, last_at: now, is_passed: false, is_indirect });
                suspects.extend((crashes > CRASHES_MIN).then_some((record, key, crashes)));
            }
        }
        suspects
    }

    pub(super) fn has_suspect(&self) -> bool {
        self.counts.values().any(|it| it.crashes >= CRASHES_MIN)
    }

    /// Returns true if the record must fail instead of being sent. It is forgotten, so that a redrive sends it again.
    pub(super) fn take_cause(&mut self, record: Place) -> bool {
        let Some(count) = self.counts.get(&record).filter(|it| it.crashes >= CRASHES_MAX) else {
            return false;
        };
        let suspects = self.counts.values().filter(|it| it.crashes >= CRASHES_MIN).count();
        let is_cause = suspects == 1 || count.is_passed && (suspects == 2 || !count.is_indirect);
        is_cause && self.counts.remove(&record).is_some()
    }

    /// Returns false if the record must wait for another suspect.
    pub(super) fn start(&mut self, record: Place, now: Instant) -> bool {
        if self.counts.get(&record).is_none_or(|it| it.crashes < CRASHES_MIN) {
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
            self.counts.values_mut().for_each(|it| it.is_passed = true);
            self.broken.remove(&record);
            if self.bad_gateway_since.take().is_some() {
                self.broken.clear();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use procession::{LogId, Partition};

    use super::*;

    fn record(offset: u64) -> Place {
        (PartitionId::new(LogId::new(0), Partition::new(0)), Offset::new(offset))
    }

    fn crash(crashes: &mut Crashes, records: u64, times: u32, now: Instant) {
        for _ in 0..times {
            (0..records).for_each(|it| crashes.broke(record(it), String::new(), now));
            crashes.refused(now);
        }
    }

    #[test]
    fn the_only_suspect_fails_after_eight_crashes_and_can_be_redriven() {
        let (mut crashes, now) = (Crashes::default(), Instant::now());
        crash(&mut crashes, 1, 7, now);
        assert!(!crashes.take_cause(record(0)));
        crash(&mut crashes, 1, 1, now);
        assert_eq!([0, 0].map(|it| crashes.take_cause(record(it))), [true, false]);
    }

    #[test]
    fn several_suspects_fail_only_if_the_service_answers_others_without_a_gateway() {
        for has_gateway in [false, true] {
            let (mut crashes, now) = (Crashes::default(), Instant::now());
            if has_gateway {
                crashes.bad_gateway(record(0), String::new(), now, now);
            }
            crash(&mut crashes, 3, 8, now);
            assert!(!crashes.take_cause(record(0)));
            crashes.ended(record(9), true);
            assert_eq!(crashes.take_cause(record(0)), !has_gateway);
        }
    }

    #[test]
    fn suspects_run_one_at_a_time_until_they_get_an_answer() {
        let (mut crashes, now) = (Crashes::default(), Instant::now());
        crash(&mut crashes, 2, 2, now);
        assert_eq!([0, 1, 9].map(|it| crashes.start(record(it), now)), [true, false, true]);
        crashes.ended(record(0), true);
        assert_eq!([1, 0].map(|it| crashes.start(record(it), now)), [true, true]);
    }
}

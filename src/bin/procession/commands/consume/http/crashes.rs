//! Finds the records that may crash the service.
//!
//! 1. A record that was running at two crashes is a *suspect*. Suspects are sent one at a time, so that only the cause
//!    fails again.
//! 2. From its third crash, a suspect waits [`WAIT_FACTOR`] times as long as the restart took, while other keys run.
//! 3. After [`CRASHES_MAX`] crashes it fails permanently, unless the service seems to crash on any record. A crash that is
//!    only inferred from a gateway's 502 does not count for that, because an upstream service may be down. Such a record
//!    uses up its retries like any other.
//!
//! A service with several workers keeps its port open when one of them crashes. So a broken connection is also a crash if
//! the service was working before it. An outage behind a TCP proxy, or a bad network, breaks connections all the time.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use procession::{Failure, Offset, PartitionId};

/// Any kill of the service breaks the requests that are running, so one crash means nothing.
const CRASHES_MIN: u32 = 2;
const CRASHES_MAX: u32 = 8;
/// The service is then down for a twentieth of the time for each record that crashes it.
const WAIT_FACTOR: u32 = 20;
/// Kubernetes resets its backoff when a container has run for this long.
const WAIT_MAX: Duration = Duration::from_secs(600);
/// A suspect waits at least this long after the service was last seen down, so that other records find out when it is up.
const WAIT_MIN: Duration = Duration::from_secs(1);
/// How often a suspect checks whether the request of another one has ended.
const CHECK_EVERY: Duration = Duration::from_millis(200);
/// A broken connection was a crash if a new one is refused within this time.
const REFUSED_WITHIN: Duration = Duration::from_secs(5);
/// A service that has broken the connection of another record within this time is not working.
const QUIET_MIN: Duration = Duration::from_secs(1);
/// If the whole service has gone down, a connection has been refused after this time.
const CHECKED_AFTER: Duration = Duration::from_millis(500);
/// The first wait of a suspect if the port has stayed open, so that no restart was timed. It doubles with each crash.
const WORKER_WAIT: Duration = Duration::from_secs(20);
/// A gateway that has answered only 502 for this long has lost its service.
const GATEWAY_DOWN_AFTER: Duration = Duration::from_millis(500);
/// How long a suspect that hangs keeps the next one waiting.
const ALONE_MAX: Duration = Duration::from_secs(64);
/// Twice the longest time that Kubernetes waits before it restarts a container.
const RESTART_WITHIN: Duration = Duration::from_secs(600);
/// Longer than a restart and the wait after it.
const FORGET_AFTER: Duration = Duration::from_secs(1_800);

pub(super) type Place = (PartitionId, Offset);

#[derive(Default)]
pub(super) struct Crashes {
    /// The requests that broke in the last seconds.
    broken: BTreeMap<Place, Broken>,
    breaks: Breaks,
    counts: BTreeMap<Place, Count>,
    running: Option<(Place, Instant)>,
    /// The first 502 since the service has last answered.
    bad_gateway_since: Option<Instant>,
    /// When the service last refused a connection.
    refused_at: Option<Instant>,
}

struct Broken {
    at: Instant,
    /// The name of its key.
    key: String,
    /// It already counts as a crash of a worker.
    is_counted: bool,
    /// How many requests the service had answered by then.
    answers: u64,
}

/// Tells the crash of a worker from other reasons for broken connections.
#[derive(Default)]
struct Breaks {
    /// The record whose connection broke last, and when.
    last: Option<(Place, Instant)>,
    /// How many requests the service has answered, and had answered at the last break.
    answers: u64,
    answers_before: u64,
    /// The last time that a connection broke while the service was working.
    crashed_at: Option<Instant>,
}

/// The crashes during the requests of one record.
struct Count {
    crashes: u32,
    /// Those of the crashes that were not inferred from a gateway's 502.
    direct: u32,
    last_at: Instant,
    /// When the service was last seen down after that crash.
    down_until: Instant,
    /// It was not seen down, so at most a worker has crashed.
    is_port_open: bool,
    /// Nothing has shown yet that the service is up again.
    is_restarting: bool,
    /// The service has answered another record since.
    is_passed: bool,
    /// The record fails permanently instead of being sent again.
    is_cause: bool,
    wait: Wait,
}

#[derive(Clone, Copy)]
enum Wait {
    NotBegun,
    Until(Instant),
    /// The consumer has run the record before its time, which means that an operator has ended the wait.
    Ended,
}

impl Crashes {
    /// The connection of a request that `started` then has broken. If that is the crash of a worker, and the record was a
    /// suspect already, returns its crashes.
    pub(super) fn broke(
        &mut self,
        record: Place,
        key: String,
        started: Instant,
        now: Instant,
    ) -> Option<u32> {
        // A record that ends every worker at once lets no other be answered, until the suspects are sent one at a time.
        let is_loop =
            self.broken.get(&record).is_some_and(|it| {
                now < it.at + REFUSED_WITHIN && it.answers == self.breaks.answers
            }) && self.counts.get(&record).is_none_or(|it| it.crashes < CRASHES_MIN);
        let is_counted = self.breaks.is_crash(record, started, now) || is_loop;
        self.add_broken(record, key, is_counted, now);
        if !is_counted {
            return None;
        }
        self.counts.retain(|_, it| now < it.last_at + FORGET_AFTER);
        let count = self.count_crash(record, now);
        (count.crashes > CRASHES_MIN).then_some(count.crashes)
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
            self.add_broken(record, key, false, now);
        }
        since + GATEWAY_DOWN_AFTER <= started
            && (self.broken.len() > 1 || !self.broken.contains_key(&record))
    }

    /// The service accepts no connection. Returns the records that it was handling and that were suspects already, with
    /// their keys and crashes.
    pub(super) fn refused(&mut self, now: Instant) -> Vec<(Place, String, u32)> {
        self.refused_at = Some(now);
        self.counts.retain(|_, it| now < it.last_at + FORGET_AFTER);
        self.broken.retain(|_, it| now < it.at + REFUSED_WITHIN);
        for count in self.counts.values_mut().filter(|it| it.is_restarting) {
            // A request that broke after a refusal shows that the service was up in between.
            count.is_restarting = self.broken.values().all(|it| it.at <= count.down_until);
            if count.is_restarting {
                count.down_until = now;
            }
        }
        let mut suspects = Vec::new();
        for (record, Broken { at, key, is_counted, .. }) in std::mem::take(&mut self.broken) {
            let count = match self.counts.get_mut(&record) {
                Some(count) if is_counted => count,
                _ => self.count_crash(record, at),
            };
            count.down_until = now;
            count.is_port_open = false;
            count.is_restarting = true;
            if count.crashes > CRASHES_MIN {
                suspects.push((record, key, count.crashes));
            }
        }
        suspects
    }

    /// The service accepts connections again.
    pub(super) fn restarted(&mut self) {
        self.counts.values_mut().for_each(|it| it.is_restarting = false);
    }

    /// Whether the service may still be restarting after a suspect's crash.
    pub(super) fn has_suspect(&self, now: Instant) -> bool {
        self.counts
            .values()
            .any(|it| it.crashes >= CRASHES_MIN && now < it.last_at + RESTART_WITHIN)
    }

    /// Postpones the record if it has crashed the service too recently. Call it before a record joins a request.
    pub(super) fn check_wait(&mut self, record: Place, now: Instant) -> Result<(), Failure> {
        let count =
            self.counts.get_mut(&record).filter(|it| it.crashes > CRASHES_MIN && !it.is_cause);
        let Some(count) = count else { return Ok(()) };
        if matches!(count.wait, Wait::Until(until) if now + CHECK_EVERY < until) {
            count.wait = Wait::Ended;
        }
        if count.is_port_open && now < count.last_at + CHECKED_AFTER {
            return Err(Failure::postpone_suspect("the connection has broken again", CHECK_EVERY));
        }
        let own = count.down_until + count.wait_time().min(WAIT_MAX);
        let until = self.refused_at.map_or(own, |at| own.max(at + WAIT_MIN));
        if until <= now || matches!(count.wait, Wait::Ended) {
            return Ok(());
        }
        count.wait = Wait::Until(until);
        let reason = format!(
            "{}, so the record waits while other keys run; `procession admin retry KEY` sends it now",
            count.describe()
        );
        Err(Failure::postpone_suspect(&reason, until - now))
    }

    /// Call it before a request with this first record. Fails if the record has crashed the service too often, or must wait
    /// for another suspect.
    pub(super) fn start(
        &mut self,
        record: Place,
        is_alone: bool,
        now: Instant,
    ) -> Result<(), Failure> {
        if let Some(count) = self.counts.get(&record).filter(|it| is_alone && it.is_cause) {
            let failure = Failure::permanent(count.describe());
            // A redrive must send it again.
            self.counts.remove(&record);
            return Err(failure);
        }
        if self.counts.get(&record).is_none_or(|it| it.crashes < CRASHES_MIN) {
            return Ok(());
        }
        if self.running.is_some_and(|(other, since)| other != record && now < since + ALONE_MAX) {
            let reason = "this record may crash the service, and waits for the request of another such record";
            return Err(Failure::postpone_suspect(reason, CHECK_EVERY));
        }
        self.running = Some((record, now));
        Ok(())
    }

    pub(super) fn ended(&mut self, record: Place, is_answered: bool) {
        self.running.take_if(|(running, _)| *running == record);
        if is_answered {
            self.breaks.answers += 1;
            self.counts.remove(&record);
            self.counts.values_mut().for_each(|it| it.is_passed = true);
            self.restarted();
            self.broken.remove(&record);
            if self.bad_gateway_since.take().is_some() {
                self.broken.clear();
            }
        }
    }

    fn add_broken(&mut self, record: Place, key: String, is_counted: bool, now: Instant) {
        self.broken.retain(|_, it| now < it.at + REFUSED_WITHIN);
        let answers = self.breaks.answers;
        self.broken.insert(record, Broken { at: now, key, is_counted, answers });
    }

    /// Counts a crash that has broken the record's request `at` that time.
    fn count_crash(&mut self, record: Place, at: Instant) -> &mut Count {
        let before = self.counts.remove(&record);
        let before = before.as_ref();
        let direct = before.map_or(0, |it| it.direct) + u32::from(self.bad_gateway_since.is_none());
        // Decide now: after a crash loop has been repaired, the service answers others, and its suspects leave one by one.
        let is_singled_out = before.is_some_and(|it| it.is_passed)
            || self.counts.values().all(|it| it.crashes < CRASHES_MIN);
        self.counts.entry(record).or_insert_with(|| Count {
            crashes: before.map_or(0, |it| it.crashes) + 1,
            direct,
            is_cause: direct >= CRASHES_MAX && is_singled_out,
            last_at: at,
            down_until: at,
            is_port_open: true,
            is_restarting: false,
            is_passed: false,
            wait: Wait::NotBegun,
        })
    }
}

impl Breaks {
    /// Whether a request that has broken `now` was running when a working service broke its first connection.
    fn is_crash(&mut self, record: Place, started: Instant, now: Instant) -> bool {
        let last = self.last.replace((record, now));
        let was_quiet = last.is_none_or(|(other, at)| other == record || at + QUIET_MIN <= now);
        let has_answered = std::mem::replace(&mut self.answers_before, self.answers) < self.answers;
        if has_answered && was_quiet {
            self.crashed_at = Some(now);
        }
        self.crashed_at.is_some_and(|at| started <= at && now < at + QUIET_MIN)
    }
}

impl Count {
    fn wait_time(&self) -> Duration {
        if self.is_port_open {
            let doublings = self.crashes.saturating_sub(CRASHES_MIN + 1);
            return WORKER_WAIT * 2_u32.saturating_pow(doublings);
        }
        self.down_until.saturating_duration_since(self.last_at) * WAIT_FACTOR
    }

    fn describe(&self) -> String {
        let event = if self.is_port_open {
            "has dropped the connection, or lost a worker,"
        } else if self.direct == self.crashes {
            "has gone down"
        } else {
            "behind the gateway may have gone down"
        };
        format!("the service {event} {} times while it handled this record", self.crashes)
    }
}

#[cfg(test)]
mod tests {
    use procession::{Class, LogId, Partition};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn record(offset: u64) -> Place {
        (PartitionId::new(LogId::new(0), Partition::new(0)), Offset::new(offset))
    }

    fn crash(crashes: &mut Crashes, records: u64, times: u32, now: Instant) {
        for _ in 0..times {
            (0..records).for_each(|it| _ = crashes.broke(record(it), String::new(), now, now));
            crashes.refused(now);
        }
    }

    fn fails(crashes: &mut Crashes, offset: u64, now: Instant) -> bool {
        crashes.start(record(offset), true, now).is_err_and(|it| it.class() == Class::Permanent)
    }

    /// In seconds.
    fn wait(crashes: &mut Crashes, now: Instant) -> Option<u64> {
        Some(crashes.check_wait(record(0), now).err()?.delay()?.as_secs())
    }

    #[test]
    fn the_only_suspect_fails_after_eight_crashes_and_can_be_redriven() {
        let (mut crashes, now) = (Crashes::default(), Instant::now());
        crash(&mut crashes, 1, 7, now);
        assert!(!fails(&mut crashes, 0, now));
        crash(&mut crashes, 1, 1, now);
        assert_eq!(wait(&mut crashes, now), None);
        assert_eq!([0, 0].map(|it| fails(&mut crashes, it, now)), [true, false]);
    }

    #[test]
    fn several_suspects_fail_only_if_the_service_answers_others_between_their_crashes() {
        let (mut crashes, now) = (Crashes::default(), Instant::now());
        crash(&mut crashes, 3, 8, now);
        assert!(!fails(&mut crashes, 0, now));
        crashes.ended(record(1), true);
        crashes.ended(record(2), true);
        assert!(!fails(&mut crashes, 0, now));
        crash(&mut crashes, 1, 1, now);
        assert!(fails(&mut crashes, 0, now));
    }

    #[test]
    fn a_broken_connection_and_the_refusal_after_it_are_one_crash() {
        let (mut crashes, start) = (Crashes::default(), Instant::now());
        for now in [0, 10, 20].map(|it| start + it * SECOND) {
            crashes.ended(record(9), true);
            crash(&mut crashes, 1, 1, now);
            crashes.refused(now + 2 * SECOND);
        }
        assert_eq!(crashes.counts[&record(0)].crashes, 3);
        assert_eq!(wait(&mut crashes, start + 22 * SECOND), Some(40));
    }

    #[test]
    fn crashes_behind_a_gateway_cause_a_wait_but_no_permanent_failure() {
        let (mut crashes, now) = (Crashes::default(), Instant::now());
        crashes.bad_gateway(record(0), String::new(), now, now);
        crash(&mut crashes, 1, 20, now);
        crashes.ended(record(9), true);
        assert_eq!(wait(&mut crashes, now), Some(1));
        assert!(!fails(&mut crashes, 0, now));
    }

    #[test]
    fn suspects_run_one_at_a_time_until_they_get_an_answer() {
        let (mut crashes, now) = (Crashes::default(), Instant::now());
        crash(&mut crashes, 2, 2, now);
        assert_eq!(
            [0, 1, 9].map(|it| crashes.start(record(it), true, now).is_ok()),
            [true, false, true]
        );
        crashes.ended(record(0), true);
        assert_eq!([1, 0].map(|it| crashes.start(record(it), true, now).is_ok()), [true, true]);
    }

    #[test]
    fn from_the_third_crash_a_suspect_waits_20_times_the_restart_and_at_most_ten_minutes() {
        for (times, restart, expected) in [(2, 5, None), (3, 5, Some(100)), (3, 300, Some(600))] {
            let (mut crashes, start) = (Crashes::default(), Instant::now());
            crash(&mut crashes, 1, times, start);
            let up_at = start + restart * SECOND;
            crashes.refused(up_at);
            assert_eq!(wait(&mut crashes, up_at), expected);
            assert_eq!(wait(&mut crashes, up_at + expected.unwrap_or(0) as u32 * SECOND), None);
        }
    }

    #[test]
    fn the_crash_of_another_record_does_not_lengthen_the_wait() {
        let (mut crashes, start) = (Crashes::default(), Instant::now());
        crash(&mut crashes, 1, 3, start);
        crashes.refused(start + 5 * SECOND);
        crashes.broke(record(1), String::new(), start, start + 10 * SECOND);
        crashes.refused(start + 10 * SECOND);
        crashes.refused(start + 50 * SECOND);
        assert_eq!(wait(&mut crashes, start + 55 * SECOND), Some(50));
    }

    #[test]
    fn a_suspect_that_runs_before_its_time_is_sent_until_it_crashes_again() {
        let (mut crashes, start) = (Crashes::default(), Instant::now());
        crash(&mut crashes, 1, 3, start);
        let now = start + 5 * SECOND;
        crashes.refused(now);
        assert_eq!([(); 3].map(|()| wait(&mut crashes, now)), [Some(100), None, None]);
        crash(&mut crashes, 1, 1, now);
        assert_eq!(wait(&mut crashes, now), Some(1));
    }

    #[test]
    fn a_count_outlives_the_wait_but_keeps_the_partitions_for_only_ten_minutes() {
        let (mut crashes, start) = (Crashes::default(), Instant::now());
        crash(&mut crashes, 1, 7, start);
        assert_eq!([599, 600].map(|it| crashes.has_suspect(start + it * SECOND)), [true, false]);
        crash(&mut crashes, 1, 1, start + 900 * SECOND);
        assert!(fails(&mut crashes, 0, start + 900 * SECOND));
    }
}

//! Measures every turn and commit for the metrics. It never calls the recorder, so it may run under the engine lock.

use std::collections::BTreeMap;
use std::mem;
use std::time::{Duration, Instant, SystemTime};

use crate::ErrorKind;
use crate::consumer::attempt::Ended;
use crate::executor::{Turn, TurnId};
use crate::metrics::Distribution;
use crate::observe::TurnEnd;
use crate::types::Timestamp;

/// Turns with a lower index are found without a search. Redrives have higher ones.
const DENSE_MAX: u32 = 1 << 16;

/// Its times are seconds since `origin`.
pub(crate) struct Timings {
    origin: Instant,
    /// The last conversion. A worker starts and ends many turns at one instant.
    last: (Instant, f64),
    /// The Unix time of `origin`, so that a turn needs no reading of the wall clock.
    origin_unix: f64,
    dense: Vec<OpenTurn>,
    sparse: BTreeMap<u32, OpenTurn>,
    /// The hash of the group in which a first attempt failed last.
    last_failed: Option<u64>,
    measured: Measured,
}

#[derive(Default)]
struct OpenTurn {
    id: Option<TurnId>,
    started: f64,
    /// One for each record. The next turn with this index reuses the allocation.
    log_times: Vec<Timestamp>,
}

/// What was measured since the last [`Timings::take`].
#[derive(Debug, Default)]
pub(crate) struct Measured {
    pub(crate) queue: Distribution,
    pub(crate) end_to_end: Distribution,
    pub(crate) turns: Vec<(TurnEnd, Distribution)>,
    pub(crate) commits: Vec<(Option<ErrorKind>, Distribution)>,
    pub(crate) retries: u64,
    pub(crate) group_failures: u64,
}

impl Timings {
    pub(crate) fn new(now: Instant, wall: SystemTime) -> Self {
        Self {
            origin: now,
            last: (now, 0.0),
            origin_unix: unix_seconds(wall),
            dense: Vec::new(),
            sparse: BTreeMap::new(),
            last_failed: None,
            measured: Measured::default(),
        }
    }

    /// Also follows a step of the wall clock.
    pub(crate) fn take(&mut self, now: Instant, wall: SystemTime) -> Measured {
        self.origin_unix = unix_seconds(wall) - self.seconds(now);
        mem::take(&mut self.measured)
    }

    pub(super) fn turn_started(&mut self, turn: &Turn, now: Instant) {
        let (id, now) = (turn.id(), self.seconds(now));
        let open = if id.index < DENSE_MAX {
            let index = id.index as usize;
            if index >= self.dense.len() {
                self.dense.resize_with(index + 1, OpenTurn::default);
            }
            &mut self.dense[index]
        } else {
            self.sparse.entry(id.index).or_default()
        };
        (open.id, open.started) = (Some(id), now);
        open.log_times.clear();
        open.log_times.extend(turn.records().iter().map(|stored| stored.log_time));
        if turn.attempt() > 1 {
            self.measured.retries += 1;
        } else if !turn.is_redriven() {
            add_ages(&mut self.measured.queue, &open.log_times, self.origin_unix + now);
        }
    }

    /// Ignores a turn whose start was not measured.
    pub(super) fn turn_ended(&mut self, ended: &Ended, now: Instant) {
        let (index, now) = (ended.id.index, self.seconds(now));
        let mut removed;
        let open = if index < DENSE_MAX {
            self.dense.get_mut(index as usize)
        } else {
            removed = self.sparse.remove(&index);
            removed.as_mut()
        };
        let Some(open) = open.filter(|open| open.id == Some(ended.id)) else { return };
        open.id = None;
        entry(&mut self.measured.turns, ended.end).add(now - open.started);
        let done = open.log_times.len().min(ended.verdict.terminal as usize);
        add_ages(&mut self.measured.end_to_end, &open.log_times[..done], self.origin_unix + now);
    }

    /// Failures of one group in a row count once, so that an alert cannot take one hot key for many.
    pub(super) fn first_attempt_failed(&mut self, group: u64) {
        self.measured.group_failures += u64::from(self.last_failed.replace(group) != Some(group));
    }

    pub(crate) fn committed(&mut self, took: Duration, error: Option<ErrorKind>) {
        entry(&mut self.measured.commits, error).add(took.as_secs_f64());
    }

    fn seconds(&mut self, now: Instant) -> f64 {
        if now != self.last.0 {
            self.last = (now, now.saturating_duration_since(self.origin).as_secs_f64());
        }
        self.last.1
    }
}

fn unix_seconds(wall: SystemTime) -> f64 {
    wall.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs_f64()
}

fn add_ages(ages: &mut Distribution, log_times: &[Timestamp], unix_now: f64) {
    log_times.iter().for_each(|time| ages.add(unix_now - time.as_millis() as f64 / 1e3));
}

fn entry<K: PartialEq>(list: &mut Vec<(K, Distribution)>, key: K) -> &mut Distribution {
    let index = list.iter().position(|(it, _)| *it == key).unwrap_or_else(|| {
        list.push((key, Distribution::default()));
        list.len() - 1
    });
    &mut list[index].1
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use super::*;
    use crate::consumer::state::fixtures::{CLAIM, chunk};
    use crate::executor::Verdict;
    use crate::types::OneOrMany;

    /// A turn of records with these log times, in seconds.
    fn turn(index: u32, attempt: u32, log_times: &[i64]) -> Turn {
        let mut records = chunk(0, log_times.iter().map(|_| "a".to_owned())).records;
        for (stored, time) in records.iter_mut().zip(log_times) {
            stored.log_time = Timestamp::from_millis(time * 1_000);
        }
        let (id, attempt) = (TurnId { index, generation: attempt }, NonZeroU32::new(attempt));
        Turn::new(id, CLAIM, attempt.unwrap(), OneOrMany::Many(records))
    }

    fn ended(turn: &Turn, end: TurnEnd, done: u32) -> Ended {
        Ended { id: turn.id(), verdict: Verdict::done(done), end, exhausted: None }
    }

    fn values(distribution: &Distribution) -> Vec<(f64, usize)> {
        distribution.values(100).collect()
    }

    fn clock() -> (impl Fn(u64) -> Instant, impl Fn(u64) -> SystemTime) {
        let start = Instant::now();
        (
            move |seconds| start + Duration::from_secs(seconds),
            |seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds),
        )
    }

    #[test]
    fn each_record_of_a_retried_batch_is_queued_once_and_done_once() {
        let (at, wall) = clock();
        let mut timings = Timings::new(at(0), wall(100));
        let (first, second) = (turn(3, 1, &[90, 96]), turn(3, 2, &[96]));
        timings.turn_started(&first, at(0));
        timings.turn_ended(&ended(&first, TurnEnd::Transient, 1), at(2));
        timings.turn_started(&second, at(5));
        timings.turn_ended(&ended(&second, TurnEnd::Done, 1), at(6));
        let measured = timings.take(at(6), wall(106));
        assert_eq!(values(&measured.queue), [(10.0, 1), (4.0, 1)]);
        assert_eq!(values(&measured.end_to_end), [(12.0, 1), (10.0, 1)]);
        let turns: Vec<_> = measured.turns.iter().map(|(end, it)| (*end, values(it))).collect();
        assert_eq!(turns, [(TurnEnd::Transient, vec![(2.0, 1)]), (TurnEnd::Done, vec![(1.0, 1)])]);
        assert_eq!(measured.retries, 1);
    }

    #[test]
    fn a_step_of_the_wall_clock_changes_ages_but_not_durations() {
        let (at, wall) = clock();
        let mut timings = Timings::new(at(0), wall(100));
        let (redrive, unseen) = (turn(Turn::REDRIVEN, 1, &[100]), turn(0, 1, &[100]));
        timings.turn_started(&redrive, at(0));
        assert_eq!(values(&timings.take(at(1), wall(501)).queue), []);
        timings.turn_ended(&ended(&redrive, TurnEnd::Done, 1), at(2));
        timings.turn_ended(&ended(&unseen, TurnEnd::Done, 1), at(2));
        let measured = timings.take(at(2), wall(502));
        assert_eq!(values(&measured.turns[0].1), [(2.0, 1)]);
        assert_eq!(values(&measured.end_to_end), [(402.0, 1)]);
        assert!(timings.sparse.is_empty());
    }
}

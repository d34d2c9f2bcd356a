//! Turns out to workers and deliveries, verdicts back in.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::book::is_back;
use super::{After, Engine, State, Stop};
use crate::consumer::careful::Step;
use crate::consumer::config::Action;
use crate::consumer::judge::{Failed, Running};
use crate::consumer::retry_clock::{Attempt, NextRetry, RetryClock};
use crate::executor::{Completed, Next, Turn, TurnId, Verdict};
use crate::observe::TurnEnd;
use crate::runtime::later;
use crate::types::{Claim, Offset, PartitionId};
use crate::{Error, ErrorKind};

/// A turn that ended, judged.
#[derive(Debug)]
pub(crate) struct Ended {
    pub(crate) id: TurnId,
    pub(crate) verdict: Verdict,
    /// The run ends.
    pub(crate) failure: Option<Error>,
    /// A record failed for good: the first that is not terminal.
    pub(crate) failed: Option<Box<Failed>>,
    pub(crate) end: TurnEnd,
}

/// How often one record may be delivered and dropped without a verdict, in a row. At the bound the
/// run ends with an error: a loop that drops what it is given would otherwise go round for ever.
const ABANDONED_MAX: u32 = 16;
/// The wait after the first dropped delivery of a record; doubles with each.
const ABANDONED_AGAIN_AFTER: Duration = Duration::from_millis(100);

impl Engine {
    /// A worker hands over ended turns and takes up to `room` new ones.
    pub(crate) fn exchange(
        &self,
        worker: usize,
        ended: &mut Vec<Ended>,
        started: &mut Vec<Turn>,
        room: usize,
    ) {
        let now = self.runtime.now();
        let bell = &self.bells()[worker];
        let others = self.bells().len() > 1;
        self.with(|state, after| {
            for end in ended.drain(..) {
                state.end_turn(self, end, now, after);
            }
            let idle = state.take(self, room, now, started, after);
            after.control |= state.take_awaited();
            bell.idle.store(idle, Ordering::SeqCst);
            // Full, and perhaps more to run: somebody else may have a place.
            after.ring |= !idle && others && room > 0;
        });
    }

    /// The next turn for a stream, if one can start; it counts as held from here on. If none can,
    /// the stream is woken when that changes.
    pub(crate) fn deliver(&self, next: &mut Vec<Turn>) -> Option<Turn> {
        let now = self.runtime.now();
        self.with(|state, after| {
            // At the bound nothing is taken: the verdict that makes room rings.
            if state.holders < self.options.concurrency {
                state.take(self, 1, now, next, after);
                after.control |= state.take_awaited();
            }
            let turn = next.pop();
            state.holders += usize::from(turn.is_some());
            self.bells()[0].idle.store(turn.is_none(), Ordering::SeqCst);
            turn
        })
    }

    /// A delivery was judged. Says so if its partition was lost meanwhile: it will run elsewhere.
    pub(crate) fn complete(&self, running: &Running, mut ended: Ended) -> Result<(), Error> {
        let now = self.runtime.now();
        let claim = running.claim;
        let state = self.with(|state, after| {
            let owned = state.claims.get(&claim.partition).is_some_and(|o| o.claim == claim);
            // Behind the drain, what is finished is being committed already. Whoever is told that it
            // runs again may undo the effect, so it must run again.
            let late = state.drained || state.outcome.is_some();
            if late {
                (ended.verdict, ended.end) = (Verdict::again(now, false), TurnEnd::Cancelled);
            }
            self.tell_ended(running, &ended);
            state.end_turn(self, ended, now, after);
            after.ring = true;
            (owned, late)
        });
        let kind = match state {
            (true, false) => return Ok(()),
            (_, true) => ErrorKind::Closed,
            (false, false) => ErrorKind::Fenced,
        };
        let error = self.error(kind).in_partition(claim.partition);
        Err(error.with_hint("the verdict came too late: the record runs again, here or elsewhere"))
    }

    /// A delivery was dropped without a verdict.
    pub(crate) fn abandon(&self, running: &Running) {
        let Running { id, claim, offset, .. } = *running;
        let now = self.runtime.now();
        let times = {
            let mut state = self.lock();
            if state.claims.get(&claim.partition).is_none_or(|owned| owned.claim != claim) {
                // What an old claim held is nobody's to count.
                1
            } else {
                let times = state.abandoned.entry((claim.partition, offset)).or_default();
                *times += 1;
                *times
            }
        };
        let failure = (times >= ABANDONED_MAX).then(|| {
            self.error(ErrorKind::Abandoned)
                .in_partition(claim.partition)
                .at_offset(offset)
                .with_hint(format!("{times} deliveries in a row were dropped; end each with `ack`, `retry` or `reject`"))
        });
        let back_off = ABANDONED_AGAIN_AFTER.saturating_mul(1 << (times - 1).min(8));
        let verdict = Verdict::again(later(now, back_off), false);
        self.with(|state, after| {
            state.summary.deliveries_abandoned += 1;
            let ended = Ended { id, verdict, failure, failed: None, end: TurnEnd::Released };
            self.tell_ended(running, &ended);
            state.end_turn(self, ended, now, after);
            after.ring = true;
        });
    }

    /// A delivery of this record got a verdict.
    pub(crate) fn not_abandoned(&self, partition: PartitionId, offset: Offset) {
        let mut state = self.lock();
        if !state.abandoned.is_empty() {
            state.abandoned.remove(&(partition, offset));
        }
    }

    /// Schedules a retry under a time limit; `None` if the limit is reached.
    pub(crate) fn timed_retry(&self, attempt: Attempt, limit: Duration) -> Option<NextRetry> {
        let now = self.runtime.now();
        let (claim, _) = attempt.record;
        let mut state = self.lock();
        if state.claims.get(&claim.partition).is_none_or(|owned| owned.claim != claim) {
            // An entry for a released claim would never be removed.
            return RetryClock::default().failed(attempt, limit, now);
        }
        state.retry_clock.failed(attempt, limit, now)
    }

    /// A record that was to be read again is not in the log any more.
    pub(crate) fn gone(&self, claim: Claim, offset: Offset) {
        let now = self.runtime.now();
        self.with(|state, after| {
            self.tell_gone(claim, offset);
            state.retry_clock.forget((claim, offset));
            let completed = state.executor.gone(claim, offset, now);
            state.follow(completed, after);
            after.ring = true;
        });
    }
}

impl State {
    /// Takes up to `room` turns; says whether there are no more to be had for now.
    fn take(
        &mut self,
        engine: &Engine,
        room: usize,
        now: Instant,
        started: &mut Vec<Turn>,
        after: &mut After,
    ) -> bool {
        let live = self.stop.is_none()
            && self.outcome.is_none()
            && self.seat.as_ref().is_some_and(|seat| seat.live());
        if !live {
            // Not yet, or no longer: whoever changes that rings.
            return room > 0;
        }
        let idle = self.take_live(engine, room, now, started, after);
        for turn in started {
            turn.set_log(engine.uuid(turn.partition()));
        }
        // Who has no room in the progress is known once its turn would have come.
        self.look_again(engine, now, after);
        idle
    }

    fn take_live(
        &mut self,
        engine: &Engine,
        room: usize,
        now: Instant,
        started: &mut Vec<Turn>,
        after: &mut After,
    ) -> bool {
        while started.len() < room {
            match self.careful_step(now, after) {
                Step::Take => {}
                Step::Start(turn) => {
                    started.push(turn);
                    continue;
                }
                Step::Commit | Step::Wait(_) => return true,
            }
            let paced = self.pace.as_ref().and_then(|pace| pace.not_before(now));
            if let Some(at) = paced.or_else(|| self.congested_until(now)) {
                self.arm(at, after);
                return true;
            }
            match self.next(now) {
                Next::Run(turn) => {
                    if turn.attempt() > 1 {
                        self.retry_clock.started(turn.id(), (turn.claim(), turn.offset()));
                    }
                    self.touch_waiting(&turn);
                    if !self.blocked_alone.is_empty() {
                        self.blocked_alone.remove(&(turn.partition(), turn.offset()));
                    }
                    if let Some(pace) = &mut self.pace {
                        pace.begin(now);
                    }
                    // What comes back was known to end well or badly before.
                    match is_back(turn.id()) {
                        true => started.push(turn),
                        false => started.extend(self.guarded(engine, turn, now, after)),
                    }
                }
                Next::Load { claim, offset } => {
                    self.loads.entry(claim).or_default().insert(offset);
                    after.control = true;
                }
                Next::Commit(_) => {
                    self.commit_now = true;
                    after.control = true;
                }
                Next::Divert(turn) => {
                    self.retry_clock.forget((turn.claim(), turn.offset()));
                    self.touch_waiting(&turn);
                    self.divert(engine, turn, now, after);
                }
                Next::Idle { until } => {
                    if let Some(at) = until {
                        self.arm(at, after);
                    }
                    return true;
                }
            }
        }
        false
    }

    pub(super) fn arm(&mut self, at: Instant, after: &mut After) {
        if self.retry_at.is_none_or(|armed| at < armed) {
            self.retry_at = Some(at);
            after.control = true;
        }
    }

    pub(super) fn end_turn(
        &mut self,
        engine: &Engine,
        mut end: Ended,
        now: Instant,
        after: &mut After,
    ) {
        self.retry_clock.ended(end.id, end.verdict.terminal > 0 || end.failed.is_some());
        let counts = &mut self.summary;
        match end.end {
            TurnEnd::Done => counts.turns_done += 1,
            TurnEnd::Transient | TurnEnd::Permanent => counts.turns_failed += 1,
            TurnEnd::Panicked => {
                counts.turns_failed += 1;
                counts.turns_panicked += 1;
            }
            TurnEnd::TimedOut => {
                counts.turns_failed += 1;
                counts.turns_timed_out += 1;
            }
            TurnEnd::Cancelled | TurnEnd::Released => counts.turns_cancelled += 1,
        }
        counts.records_done += u64::from(end.verdict.terminal);
        if let Some(error) = end.failure.take() {
            self.failure.get_or_insert(error);
            self.stop = Some(Stop::Failed);
            after.control = true;
        }
        if is_back(end.id) {
            return self.end_return(engine, end, now, after);
        }
        self.survived(end.id, end.verdict.terminal > 0, after);
        if let Some(failed) = end.failed.take() {
            if failed.act == Action::Block {
                self.stays(&failed);
                self.add_waiting(failed.claim.partition, failed.group.clone(), failed.offset);
            }
            end.verdict = self.fail(engine, *failed, end.verdict, now, after);
        }
        let completed = self.executor.complete(end.id, end.verdict, now);
        self.follow(completed, after);
    }

    pub(super) fn follow(&mut self, completed: Completed, after: &mut After) {
        let Completed { runnable: _, progressed, drained } = completed;
        after.control |= self.take_awaited();
        self.look_at_held();
        if progressed {
            after.control |= !std::mem::replace(&mut self.dirty, true);
        }
        if let Some(claim) = drained {
            self.report_if_drained(claim, after);
        }
    }
}

//! Decides which turns share a call, when it starts, and what its failure means. It has no clock and no futures.
//!
//! ```text
//!  Lingering ─ full or due ─> Ready ─ a free place ─> Granted ─ start ─> Running ─> a result for each turn
//!                               ^                                           │
//!                               └── its halves, or the turns that are left ─┘
//! ```

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use procession_core::{Class, Failure, GroupKey, RecordId, Turn};
use slab::Slab;

use super::outcome::{Results, failure_of};

/// After this many failed calls in a row, a lane sends single turns until one succeeds. Their failures reach the
/// circuit breaker and the overload limit, which those of bulks do not.
const PROBE_AFTER: u32 = 3;
/// After this many of those, the waiting turns go back to the consumer. It is more than opens a default breaker.
const PROBES_MAX: u32 = 16;
const RETURNED_FOR: Duration = Duration::from_secs(1);
/// The calls that busy lanes may have together. As many again are reserved for lanes without a call.
const SHARED_CALLS_MIN: usize = 32;
/// The most records that are remembered as failed. A forgotten one joins a bulk again.
const FAILED_MAX: usize = 100_000;

#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    pub(super) turns_max: usize,
    pub(super) bytes_max: usize,
    pub(super) linger: Duration,
}

/// A turn, from [`Queue::join`] until its result or [`Queue::leave`]. It is a small number, which is then reused.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Ticket(pub(super) usize);

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct PartId(usize);

/// What a turn does next.
pub(super) enum Step {
    /// Nothing, until it is woken.
    Wait,
    Linger {
        until: Instant,
    },
    Start(PartId),
    /// It polls the call that it has started.
    Poll(PartId),
    Done(Result<(), Failure>),
}

pub(super) struct Queue {
    limits: Limits,
    concurrency: usize,
    entries: Slab<Entry>,
    parts: Slab<Part>,
    lanes: HashMap<LaneKey, Lane>,
    /// The lanes that have a ready part, in the order in which they get a place.
    rotation: VecDeque<LaneKey>,
    /// The parts that are granted or running.
    calls: usize,
    /// A record's attempt does not show a failure that was not counted.
    failed: HashMap<RecordId, Resend>,
    woken: Vec<Ticket>,
}

/// How a record is sent after a failure.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Resend {
    /// It may have made its whole call fail.
    Alone,
    /// It had its own result, so it does not harm other turns.
    WithRetries,
}

enum Entry {
    In(PartId, Turn),
    Ended(Result<(), Failure>),
}

/// The turns for one call. The first of them leads it.
struct Part {
    lane: LaneKey,
    tickets: Vec<Ticket>,
    stage: Stage,
    /// The end of the linger.
    due: Instant,
    bytes: usize,
    /// Its turns were in a call that failed.
    has_failed: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Lingering,
    Ready,
    Granted,
    Running,
}

/// Lanes have their own places, so that neither a hanging tenant nor hanging retries stop the other calls.
#[derive(Clone, PartialEq, Eq, Hash)]
struct LaneKey {
    tenant: Option<GroupKey>,
    is_retry: bool,
}

#[derive(Default)]
struct Lane {
    /// The part that new turns join. It may be ready already.
    open: Option<PartId>,
    ready: VecDeque<PartId>,
    calls: usize,
    failures_in_a_row: u32,
}

impl Queue {
    pub(super) fn new(limits: Limits, concurrency: usize) -> Self {
        let (entries, parts, lanes, rotation, failed, woken) = Default::default();
        Self {
            limits,
            concurrency: concurrency.max(1),
            entries,
            parts,
            lanes,
            rotation,
            calls: 0,
            failed,
            woken,
        }
    }

    pub(super) fn set_concurrency(&mut self, turns: usize) {
        if turns > 0 && turns != self.concurrency {
            self.concurrency = turns;
            self.grant_places();
        }
    }

    pub(super) fn join(
        &mut self,
        turn: Turn,
        tenant: Option<GroupKey>,
        bytes: usize,
        now: impl Fn() -> Instant,
    ) -> Ticket {
        let Limits { turns_max, bytes_max, linger } = self.limits;
        let resend =
            if self.failed.is_empty() { None } else { self.failed.remove(&turn.record_id()) };
        let (has_failed, is_retry) =
            (resend == Some(Resend::Alone), resend.is_some() || turn.attempt() > 1);
        let goes_alone = is_retry && resend != Some(Resend::WithRetries);
        let key = LaneKey { tenant, is_retry };
        let mut open = self.lanes.get(&key).and_then(|lane| lane.open);
        if let Some(full) =
            open.take_if(|id| goes_alone || bytes > bytes_max - self.parts[id.0].bytes)
        {
            self.close(full);
        }
        let id = open.unwrap_or_else(|| {
            let (lane, tickets, due) = (key.clone(), Vec::new(), now() + linger);
            let id = self.add_part(Part {
                lane,
                tickets,
                stage: Stage::Lingering,
                due,
                bytes: 0,
                has_failed,
            });
            self.lanes.entry(key).or_default().open = Some(id);
            id
        });
        let ticket = Ticket(self.entries.insert(Entry::In(id, turn)));
        let part = &mut self.parts[id.0];
        part.tickets.push(ticket);
        part.bytes += bytes;
        if goes_alone
            || part.tickets.len() >= turns_max.min(self.concurrency)
            || part.bytes >= bytes_max
        {
            self.close(id);
        }
        ticket
    }

    /// The ticket is invalid after [`Step::Done`]. Only the leader of a part calls `now`.
    pub(super) fn step(&mut self, ticket: Ticket, now: impl Fn() -> Instant) -> Step {
        let Some(id) = self.part_of(ticket) else {
            let Entry::Ended(result) = self.entries.remove(ticket.0) else {
                unreachable!("it has no part")
            };
            return Step::Done(result);
        };
        let part = &self.parts[id.0];
        match part.stage {
            _ if part.tickets[0] != ticket => Step::Wait,
            Stage::Lingering if now() < part.due => Step::Linger { until: part.due },
            Stage::Lingering => {
                self.make_ready(id, VecDeque::push_back);
                self.grant_places();
                self.step(ticket, now)
            }
            Stage::Ready => Step::Wait,
            Stage::Granted => Step::Start(id),
            Stage::Running => Step::Poll(id),
        }
    }

    /// Returns the turns for the call. `may_begin` gets them and the end of their linger. If it refuses any, those go
    /// back to the consumer, and the others start with a later step.
    pub(super) fn start(
        &mut self,
        id: PartId,
        may_begin: impl FnOnce(&[Turn], Instant) -> Vec<bool>,
    ) -> Option<Vec<Turn>> {
        let part = &self.parts[id.0];
        let turns = Vec::from_iter(part.tickets.iter().map(|it| self.turn(*it).clone()));
        let allowed = may_begin(&turns, part.due);
        let refused =
            Vec::from_iter(part.tickets.iter().zip(allowed).filter(|it| !it.1).map(|it| *it.0));
        if refused.is_empty() {
            self.parts[id.0].stage = Stage::Running;
            return Some(turns);
        }
        for ticket in refused {
            self.end(
                ticket,
                Err(Failure::postpone(Duration::ZERO)),
                self.parts[id.0].lane.is_retry && self.parts[id.0].has_failed,
            );
        }
        self.parts[id.0].tickets.retain(|it| matches!(self.entries[it.0], Entry::In(..)));
        self.regroup(id);
        None
    }

    /// The call has ended. Returns its failure if it is halved, because then no turn reports that.
    pub(super) fn finish(&mut self, id: PartId, results: Results) -> Option<Failure> {
        let part = self.remove_part(id);
        let key = part.lane.clone();
        let has_call_succeeded = results.is_ok();
        let results = match results {
            Err(failure) if part.tickets.len() == 1 => Ok(vec![Err(failure)]),
            other => other,
        };
        let has_succeeded = results.as_ref().is_ok_and(|each| each.iter().any(Result::is_ok));
        let (is_transient, unreported) = match results {
            Ok(each) => {
                let is_transient = each.iter().all(|it| it.as_ref().is_err_and(may_be_outage));
                for (ticket, result) in part.tickets.iter().zip(each) {
                    self.end_with_own(*ticket, result, &part, has_call_succeeded);
                }
                (is_transient, None)
            }
            Err(failure) => (may_be_outage(&failure), self.fail_bulk(part, failure)),
        };
        if has_succeeded {
            self.lane(&key).failures_in_a_row = 0;
        } else {
            self.count_failure(&key, is_transient);
        }
        self.settle(&key);
        unreported
    }

    /// The consumer has dropped the turn. Its call must have been dropped, and is repeated with the other turns.
    pub(super) fn leave(&mut self, ticket: Ticket) {
        if let Some(id) = self.part_of(ticket) {
            let part = &mut self.parts[id.0];
            if part.stage == Stage::Running && part.tickets.len() == 1 {
                // This is also how the consumer ends a single turn at its timeout or after a panic.
                self.finish(id, Err(Failure::transient("dropped")));
            } else {
                part.tickets.retain(|it| *it != ticket);
                self.regroup(id);
            }
        }
        self.entries.remove(ticket.0);
    }

    /// `None` if the turn has its result.
    pub(super) fn part_of(&self, ticket: Ticket) -> Option<PartId> {
        match self.entries[ticket.0] {
            Entry::In(id, _) => Some(id),
            Entry::Ended(_) => None,
        }
    }

    /// The turns whose step has changed.
    pub(super) fn take_woken(&mut self) -> impl Iterator<Item = Ticket> {
        self.woken.drain(..)
    }

    fn turn(&self, ticket: Ticket) -> &Turn {
        let Entry::In(_, turn) = &self.entries[ticket.0] else {
            unreachable!("a part has no ended turns")
        };
        turn
    }

    fn lane(&mut self, key: &LaneKey) -> &mut Lane {
        self.lanes.get_mut(key).expect("a lane outlives its parts")
    }

    /// Returns the failure, unless the turns have got it.
    fn fail_bulk(&mut self, mut part: Part, failure: Failure) -> Option<Failure> {
        if is_wait(&failure) {
            // The same bulk would form again around a record that postpones it.
            let go_alone = part.has_failed || failure.is_postponed() && !failure.postpones_tenant();
            let failure = Arc::new(failure.after_first(0));
            for ticket in part.tickets {
                self.end(ticket, Err(failure_of(Arc::clone(&failure))), go_alone);
            }
            return None;
        }
        if let Some(delay) = failure.delay().filter(|_| failure.class() == Class::Transient) {
            // One record may be the cause, so they go alone after the delay.
            for ticket in part.tickets {
                self.end(ticket, Err(Failure::postpone(delay)), true);
            }
        } else {
            part.has_failed = true;
            for half in [part.split_off(part.tickets.len() / 2), part] {
                let id = self.add_part(half);
                self.make_ready(id, VecDeque::push_front);
            }
        }
        Some(failure)
    }

    fn end_with_own(
        &mut self,
        ticket: Ticket,
        result: Result<(), Failure>,
        part: &Part,
        has_call_succeeded: bool,
    ) {
        if let Err(failure) = &result
            && failure.class() == Class::Transient
        {
            if has_call_succeeded {
                self.remember(ticket, Resend::WithRetries);
            } else if part.has_failed || !is_wait(failure) {
                self.remember(ticket, Resend::Alone);
            }
        }
        self.end(ticket, result, false);
    }

    fn remember(&mut self, ticket: Ticket, resend: Resend) {
        if self.failed.len() >= FAILED_MAX {
            self.failed.clear();
        }
        self.failed.insert(self.turn(ticket).record_id(), resend);
    }

    fn end(&mut self, ticket: Ticket, result: Result<(), Failure>, goes_alone: bool) {
        if goes_alone {
            self.remember(ticket, Resend::Alone);
        }
        self.entries[ticket.0] = Entry::Ended(result);
        self.woken.push(ticket);
    }

    /// A permanent failure or a wait shows that the sink answers, so it returns no turns to the consumer.
    fn count_failure(&mut self, key: &LaneKey, is_transient: bool) {
        let lane = self.lane(key);
        lane.failures_in_a_row += u32::from(is_transient || lane.failures_in_a_row < PROBE_AFTER);
        if lane.failures_in_a_row < PROBE_AFTER + PROBES_MAX {
            return;
        }
        lane.failures_in_a_row = PROBE_AFTER;
        for id in lane.ready.clone() {
            // A postponement would restart the time limit of a retry.
            if self.parts[id.0].tickets.iter().all(|it| self.turn(*it).attempt() == 1) {
                let part = self.remove_part(id);
                for ticket in part.tickets {
                    self.end(
                        ticket,
                        Err(Failure::postpone(RETURNED_FOR)),
                        key.is_retry && part.has_failed,
                    );
                }
            }
        }
    }

    /// No more turns join the part.
    fn close(&mut self, id: PartId) {
        self.lane(&self.parts[id.0].lane.clone()).open = None;
        if self.parts[id.0].stage == Stage::Lingering {
            self.make_ready(id, VecDeque::push_back);
            self.grant_places();
        }
    }

    fn make_ready(&mut self, id: PartId, push: fn(&mut VecDeque<PartId>, PartId)) {
        let key = self.parts[id.0].lane.clone();
        self.parts[id.0].stage = Stage::Ready;
        let ready = &mut self.lane(&key).ready;
        push(ready, id);
        if ready.len() == 1 {
            self.rotation.push_back(key);
        }
    }

    /// Turns have left the part, perhaps its leader.
    fn regroup(&mut self, id: PartId) {
        let part = &mut self.parts[id.0];
        if part.stage == Stage::Running {
            part.stage = Stage::Granted;
        }
        if let Some(leader) = part.tickets.first() {
            self.woken.push(*leader);
        } else {
            let key = self.remove_part(id).lane;
            self.settle(&key);
        }
    }

    fn add_part(&mut self, part: Part) -> PartId {
        let id = PartId(self.parts.vacant_key());
        for ticket in &part.tickets {
            if let Entry::In(part, _) = &mut self.entries[ticket.0] {
                *part = id;
            }
        }
        PartId(self.parts.insert(part))
    }

    /// Call [`settle`](Self::settle) afterwards.
    fn remove_part(&mut self, id: PartId) -> Part {
        let part = self.parts.remove(id.0);
        let lane = self.lane(&part.lane);
        lane.open.take_if(|it| *it == id);
        match part.stage {
            Stage::Lingering => {}
            Stage::Ready => {
                lane.ready.remove(
                    lane.ready.iter().position(|it| *it == id).expect("a ready part is listed"),
                );
                if lane.ready.is_empty() {
                    self.rotation.retain(|it| *it != part.lane);
                }
            }
            Stage::Granted | Stage::Running => {
                lane.calls -= 1;
                self.calls -= 1;
            }
        }
        part
    }

    /// Forgets the lane if it is empty, and passes on its places.
    fn settle(&mut self, key: &LaneKey) {
        let lane = self.lane(key);
        if lane.open.is_none() && lane.ready.is_empty() && lane.calls == 0 {
            self.lanes.remove(key);
        }
        self.grant_places();
    }

    fn grant_places(&mut self) {
        let per_lane = self.concurrency.div_ceil(self.limits.turns_max);
        let shared = per_lane.saturating_mul(2).max(SHARED_CALLS_MIN);
        let mut passed = 0;
        while passed < self.rotation.len()
            && self.calls / 2 < shared
            && let Some(key) = self.rotation.pop_front()
        {
            let calls = self.lane(&key).calls;
            if calls == 0 || calls < per_lane && self.calls < shared {
                self.grant_next(&key);
                passed = 0;
            } else {
                passed += 1;
            }
            if !self.lane(&key).ready.is_empty() {
                self.rotation.push_back(key);
            }
        }
    }

    fn grant_next(&mut self, key: &LaneKey) {
        let lane = self.lanes.get_mut(key).expect("a lane outlives its parts");
        let mut id = lane.ready.pop_front().expect("the lane was in the rotation");
        lane.calls += 1;
        self.calls += 1;
        let part = &mut self.parts[id.0];
        if lane.failures_in_a_row >= PROBE_AFTER && part.tickets.len() > 1 {
            // The next probe is from another part, because bad records are often neighbours.
            lane.ready.push_back(id);
            let probe = part.split_off(part.tickets.len() - 1);
            id = self.add_part(probe);
        } else {
            lane.open.take_if(|it| *it == id);
        }
        self.parts[id.0].stage = Stage::Granted;
        self.woken.push(self.parts[id.0].tickets[0]);
    }
}

impl Part {
    fn split_off(&mut self, at: usize) -> Self {
        Self { lane: self.lane.clone(), tickets: self.tickets.split_off(at), ..*self }
    }
}

/// Whether the failure says nothing about any record.
const fn is_wait(failure: &Failure) -> bool {
    failure.is_unavailable() || failure.is_postponed()
}

fn may_be_outage(failure: &Failure) -> bool {
    failure.class() == Class::Transient && !failure.is_postponed()
}

//! Decides which turns share a call and when it starts, and applies the rules of [`recovery`](super::recovery). It has no
//! clock and no futures.
//!
//! ```text
//!  Lingering ─ full or due ─> Ready ─ a free place ─> Granted ─ start ─> Running ─> a result for each turn
//!                               ^                                           │
//!                               └── its halves, or the turns that are left ─┘
//! ```

mod overdue;
#[cfg(test)]
mod tests;

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::{Class, Failure, GroupKey, Turn};
use slab::Slab;

use self::overdue::Overdue;
use super::limits::{LINGER, Limits};
use super::outcome::{Results, describe, failure_of};
use super::ramp::{Call, Ramp};
use super::recovery::{Histories, History, PROBES, Recovery};

/// The calls that busy lanes may have together. As many again are reserved for lanes without a call.
const SHARED_CALLS_MIN: usize = 32;
const SMALL_BULKS_MAX: usize = 8;
/// A window's call waits no longer for turns that keep joining it.
const GATHER_MAX: Duration = Duration::from_secs(1);
/// A turn that had started before a drain may join this much later.
const DRAIN_LAG: Duration = Duration::from_secs(1);
/// Every turn of a failed call keeps a copy of this much of its error.
const REASON_CHARS_MAX: usize = 200;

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
    /// The entries that have no result yet.
    unfinished: usize,
    parts: Slab<Part>,
    lanes: HashMap<LaneKey, Lane>,
    /// The lanes that have a ready part, in the order in which they get a place.
    rotation: VecDeque<LaneKey>,
    /// The parts that are granted or running.
    calls: usize,
    /// The overdue parts whose call is still open, oldest first.
    overdue: VecDeque<PartId>,
    histories: Histories,
    /// Counts the probes that follow a delay.
    delays: usize,
    ramp: Ramp,
    small_bulks: SmallBulks,
    drained_at: Option<Instant>,
    woken: Vec<Ticket>,
}

/// The bulks that the limit in bytes has cut to less than half.
#[derive(Default)]
struct SmallBulks {
    count: usize,
    /// The sum of their turns, or for a window of their records.
    size: usize,
    is_reported: bool,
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
    /// The end of its first linger, and of the present one.
    due: Instant,
    lingers_until: Instant,
    /// Only a window counts them.
    records: usize,
    bytes: usize,
    /// What applies to any of its turns.
    history: History,
    /// While this is above 0, its next call has only its first turn.
    probes: u8,
    /// When its last call started, or else when it was created.
    called_at: Instant,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Lingering,
    Ready,
    Granted,
    Running,
    /// It is still running, but takes no place.
    Overdue,
}

/// Lanes have their own places, so that neither a hanging tenant nor hanging retries stop the other calls.
#[derive(Clone, PartialEq, Eq, Hash)]
struct LaneKey {
    tenant: Option<GroupKey>,
    kind: LaneKind,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum LaneKind {
    New,
    /// The parts of failed bulks. They have twice the places, because one part of each bulk may hang.
    Split,
    /// Turns that have failed by themselves once. They do not wait behind the later retries of a flood.
    FirstRetry,
    /// The other turns that have failed by themselves.
    Retry,
}

#[derive(Default)]
struct Lane {
    /// The part that new turns join. It may be ready already.
    open: Option<PartId>,
    ready: VecDeque<PartId>,
    calls: usize,
    overdue: Overdue,
}

impl Queue {
    pub(super) fn new(limits: Limits, concurrency: usize) -> Self {
        let (entries, parts, lanes, rotation, histories, small_bulks, woken) = Default::default();
        Self {
            limits,
            concurrency: concurrency.max(1),
            entries,
            unfinished: 0,
            parts,
            lanes,
            rotation,
            calls: 0,
            overdue: VecDeque::new(),
            histories,
            delays: 0,
            ramp: Ramp::new(limits),
            small_bulks,
            drained_at: None,
            woken,
        }
    }

    pub(super) fn set_concurrency(&mut self, turns: usize) {
        if turns > 0 && turns != self.concurrency {
            self.concurrency = turns;
            self.grant_places();
        }
    }

    /// For a window, the most records that a turn of this tenant may bring.
    pub(super) fn records_max(&self, tenant: Option<&GroupKey>) -> usize {
        self.ramp.turns_max(tenant)
    }

    /// A drain has begun, and waits for the turns.
    pub(super) fn end_lingers(&mut self, now: Instant) {
        self.drained_at = Some(now);
        self.end_present_lingers(now);
    }

    pub(super) fn end_present_lingers(&mut self, now: Instant) {
        for (_, part) in self.parts.iter_mut().filter(|(_, it)| it.stage == Stage::Lingering) {
            (part.due, part.lingers_until) = (part.due.min(now), now);
            self.woken.push(part.tickets[0]);
        }
    }

    pub(super) fn join(
        &mut self,
        turn: Turn,
        tenant: Option<GroupKey>,
        bytes: usize,
        now: impl Fn() -> Instant,
    ) -> Ticket {
        let (Limits { turns_max, counts_records, bytes_max, .. }, history) =
            (self.limits, self.histories.of(&turn));
        let records = if counts_records { turn.record_count() } else { 0 };
        let kind = match history {
            History { has_failed: true, .. } if turn.attempt() == 2 => LaneKind::FirstRetry,
            History { has_failed: true, .. } => LaneKind::Retry,
            History { turns_max: Some(_), .. } => LaneKind::Split,
            History { .. } => LaneKind::New,
        };
        let key = LaneKey { tenant, kind };
        let mut open = self.lanes.get(&key).and_then(|lane| lane.open);
        let fits = |it: &Part| {
            it.history.turns_max == history.turns_max && it.records + records <= turns_max
        };
        if let Some(other) = open.take_if(|id| !fits(&self.parts[id.0])) {
            self.close(other);
        }
        if let Some(full) = open.take_if(|id| bytes > bytes_max - self.parts[id.0].bytes) {
            self.close_for_bytes(full);
        }
        let id = open.unwrap_or_else(|| {
            let (lane, tickets, now) = (key.clone(), Vec::new(), now());
            let (stage, due) = (Stage::Lingering, now + self.linger(now));
            let id = self.add_part(Part {
                lane,
                tickets,
                stage,
                due,
                lingers_until: due,
                records: 0,
                bytes: 0,
                history,
                probes: 0,
                called_at: now,
            });
            self.lanes.entry(key).or_default().open = Some(id);
            id
        });
        let ticket = Ticket(self.entries.insert(Entry::In(id, turn)));
        self.unfinished += 1;
        let renewed = counts_records.then(now).map(|now| now + self.linger(now));
        let part = &mut self.parts[id.0];
        part.tickets.push(ticket);
        part.records += records;
        part.bytes += bytes;
        part.history.add(history);
        if let Some(until) = renewed {
            part.lingers_until = until.min(part.called_at + GATHER_MAX);
        }
        if part.tickets.len() >= history.turns_max.unwrap_or(turns_max).min(self.concurrency)
            || part.records >= turns_max
        {
            self.close(id);
        } else if part.bytes >= bytes_max {
            self.close_for_bytes(id);
        }
        ticket
    }

    /// The ticket is invalid after [`Step::Done`]. Only the leader of a part calls `now`.
    pub(super) fn step(&mut self, ticket: Ticket, now: impl Fn() -> Instant) -> Step {
        let Some(id) = self.part_of(ticket) else {
            let Entry::Ended(result) = self.entries.remove(ticket.0) else {
                unreachable!("it has no part")
            };
            if self.entries.len() == self.unfinished {
                // They may have lingered for the successor of this turn.
                let lingering = self.parts.iter().filter(|(_, it)| it.stage == Stage::Lingering);
                self.woken.extend(lingering.map(|(_, it)| it.tickets[0]));
            }
            return Step::Done(result);
        };
        let part = &self.parts[id.0];
        match part.stage {
            _ if part.tickets[0] != ticket => Step::Wait,
            Stage::Lingering if now() < part.lingers_until => {
                Step::Linger { until: part.lingers_until }
            }
            Stage::Lingering => {
                self.make_ready(id, VecDeque::push_back);
                self.grant_places();
                self.step(ticket, now)
            }
            Stage::Ready => Step::Wait,
            Stage::Granted => Step::Start(id),
            Stage::Running | Stage::Overdue => Step::Poll(id),
        }
    }

    /// Returns the turns for the call. `may_begin` gets them and the end of their linger. If it refuses any, those go
    /// back to the consumer, and the others start with a later step. So does a window's turn that the ramp no longer
    /// allows, which is cut when it joins again.
    pub(super) fn start(
        &mut self,
        id: PartId,
        now: Instant,
        may_begin: impl FnOnce(&[Turn], Instant) -> Vec<bool>,
    ) -> Option<Vec<Turn>> {
        let part = &self.parts[id.0];
        let turns = self.sent_turns(id);
        // `grant_next` has left such a turn alone in its part.
        let is_too_large = turns.len() == 1
            && self.size(part.sent()) > self.records_max(part.lane.tenant.as_ref());
        let allowed = if is_too_large { vec![false] } else { may_begin(&turns, part.due) };
        let refused =
            Vec::from_iter(part.tickets.iter().zip(allowed).filter(|it| !it.1).map(|it| *it.0));
        if refused.is_empty() {
            (self.parts[id.0].stage, self.parts[id.0].called_at) = (Stage::Running, now);
            return Some(turns);
        }
        self.fail_all(&refused, part.history, || Failure::with_bulk("", Duration::ZERO, false));
        self.parts[id.0].tickets.retain(|it| matches!(self.entries[it.0], Entry::In(..)));
        self.regroup(id);
        None
    }

    /// The call has ended. Returns its error if it has failed as a whole, and no turn reports that.
    pub(super) fn finish(&mut self, id: PartId, results: Results, now: Instant) -> Option<String> {
        let mut part = self.remove_part(id);
        let (key, sent) = (part.lane.clone(), part.sent().len());
        let call = Call {
            tenant: key.tenant.as_ref(),
            turns: self.size(part.sent()),
            since: part.called_at,
        };
        match &results {
            Ok(each) if each.iter().any(Result::is_ok) => self.ramp.succeeded(call, now),
            Err(failure) if failure.postpones_tenant() => self.ramp.refused(call, now),
            Err(failure) if failure.is_timeout() => self.ramp.timed_out(),
            _ => {}
        }
        if part.stage == Stage::Overdue {
            self.lane(&key).overdue.ended(results.as_ref().is_err_and(Failure::is_timeout));
        }
        let mut unreported = None;
        match results {
            Ok(each) => {
                self.lane(&key).overdue.succeeded(sent);
                for (ticket, result) in part.tickets.drain(..sent).zip(each) {
                    // A turn with a result of its own does not harm the others in its call.
                    self.end(ticket, result, History { has_failed: true, ..History::default() });
                }
                self.halve(part);
                self.await_successors(&key, now);
            }
            Err(failure) if sent == 1 => {
                unreported = failure.is_bug().then(|| describe(&failure));
                self.fail_single(part, failure);
            }
            Err(failure) => unreported = self.fail_bulk(part, failure),
        }
        self.settle(&key);
        unreported
    }

    /// The consumer has dropped the turn. Its call must have been dropped. That is repeated with the other turns,
    /// unless they must wait for the work that it has started.
    pub(super) fn leave(&mut self, ticket: Ticket, now: impl Fn() -> Instant) {
        if let Some(id) = self.part_of(ticket) {
            let part = &mut self.parts[id.0];
            if part.is_running() && part.sent() == [ticket] {
                // This is also how the consumer ends a single turn at its timeout or after a panic.
                let at = part.called_at;
                self.ramp.dropped(now().saturating_duration_since(at));
                self.finish(id, Err(Failure::transient("dropped")), at);
            } else {
                part.tickets.retain(|it| *it != ticket);
                if part.stage == Stage::Running && part.probes == 0 && !self.limits.keeps_overdue {
                    part.stage = Stage::Granted;
                }
                self.regroup(id);
            }
        }
        self.unfinished -= usize::from(matches!(self.entries.remove(ticket.0), Entry::In(..)));
    }

    /// If a first attempt lingers while its lane has no call, the number of turns without a result. A linger that the user has
    /// lengthened is meant to limit the calls, and so does not count.
    pub(super) fn lingers_idly(&self, ticket: Ticket) -> Option<usize> {
        let part = &self.parts[self.part_of(ticket)?.0];
        let is_default = self.limits.linger <= LINGER && !self.limits.counts_records;
        let lingers = part.stage == Stage::Lingering && part.lane.kind == LaneKind::New;
        (is_default && lingers && self.lanes[&part.lane].calls == 0).then_some(self.unfinished)
    }

    /// The part whose running call has the turn.
    pub(super) fn call_of(&self, ticket: Ticket) -> Option<PartId> {
        let id = self.part_of(ticket)?;
        let part = &self.parts[id.0];
        (part.is_running() && (part.probes == 0 || part.tickets[0] == ticket)).then_some(id)
    }

    pub(super) fn is_running(&self, id: PartId) -> bool {
        self.parts.get(id.0).is_some_and(Part::is_running)
    }

    /// The turns of the part's next or running call.
    pub(super) fn sent_turns(&self, id: PartId) -> Vec<Turn> {
        self.parts[id.0].sent().iter().map(|it| self.turn(*it).clone()).collect()
    }

    /// `None` if the turn has its result.
    fn part_of(&self, ticket: Ticket) -> Option<PartId> {
        match self.entries[ticket.0] {
            Entry::In(id, _) => Some(id),
            Entry::Ended(_) => None,
        }
    }

    /// Returns their mean size, once, after the limit in bytes has cut several bulks to less than half.
    pub(super) const fn take_small_bulks(&mut self) -> Option<usize> {
        let small = &mut self.small_bulks;
        if small.count < SMALL_BULKS_MAX || std::mem::replace(&mut small.is_reported, true) {
            return None;
        }
        Some(small.size / small.count)
    }

    /// The number of records in each turn that waits for a call or is in one.
    pub(super) fn turn_lengths(&self) -> impl Iterator<Item = usize> {
        self.entries.iter().filter_map(|(_, entry)| match entry {
            Entry::In(_, turn) => Some(turn.record_count()),
            Entry::Ended(_) => None,
        })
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

    /// What these turns count for the ramp and for `turns_max`.
    fn size(&self, tickets: &[Ticket]) -> usize {
        match self.limits.counts_records {
            true => tickets.iter().map(|it| self.turn(*it).record_count()).sum(),
            false => tickets.len(),
        }
    }

    fn linger(&self, now: Instant) -> Duration {
        let is_draining = self.drained_at.is_some_and(|at| now < at + DRAIN_LAG);
        if is_draining { self.limits.linger.min(LINGER) } else { self.limits.linger }
    }

    /// If the concurrency is used up, the next call waits a moment for the turns that replace those of a call that has
    /// ended. Otherwise two small parts would alternate for ever.
    fn await_successors(&mut self, key: &LaneKey, now: Instant) {
        let (is_saturated, linger) =
            (self.entries.len() >= self.concurrency, self.limits.linger.min(LINGER));
        let lane = self.lane(key);
        let Some(id) = lane.open.filter(|id| is_saturated && lane.ready == [*id]) else { return };
        lane.ready.clear();
        self.rotation.retain(|it| it != key);
        let part = &mut self.parts[id.0];
        (part.stage, part.lingers_until) = (Stage::Lingering, now + linger);
        self.woken.push(part.tickets[0]);
    }

    fn lane(&mut self, key: &LaneKey) -> &mut Lane {
        self.lanes.get_mut(key).expect("a lane outlives its parts")
    }

    /// Returns the error, unless the turns report it or it is a postponement.
    fn fail_bulk(&mut self, mut part: Part, failure: Failure) -> Option<String> {
        if failure.is_unavailable() || failure.postpones_tenant() {
            let failure = Arc::new(failure);
            self.fail_all(&part.tickets, part.history, || failure_of(Arc::clone(&failure)));
            return None;
        }
        let log_of = |ticket: &Ticket| self.turn(*ticket).partition().log;
        let has_several_logs = part.tickets.iter().any(|it| log_of(it) != log_of(&part.tickets[0]));
        let recovery = part.history.bulk_failed(&failure, part.tickets.len(), has_several_logs);
        part.probes = PROBES;
        self.recover(part, recovery, &failure);
        (!failure.is_postponed()).then(|| describe(&failure))
    }

    /// The call of the part's first turn has failed. If the part has more turns, that was a probe.
    fn fail_single(&mut self, mut part: Part, failure: Failure) {
        let ticket = part.tickets.remove(0);
        let history = part.history.failed_alone(&failure);
        if !part.tickets.is_empty() {
            part.probes -= 1;
            let recovery = Recovery::after_probe(&failure, part.probes);
            self.recover(part, recovery, &failure);
        }
        self.end(ticket, Err(failure), history);
    }

    fn recover(&mut self, mut part: Part, recovery: Recovery, failure: &Failure) {
        match recovery {
            Recovery::Halve => self.halve(part),
            Recovery::HalveForNow => self.run_halves(part),
            Recovery::SplitByLog => {
                let log_of = |ticket: &Ticket| self.turn(*ticket).partition().log;
                part.tickets.sort_by_key(log_of);
                let logs = part.tickets.chunk_by(|a, b| log_of(a) == log_of(b));
                for tickets in Vec::from_iter(logs.map(<[_]>::to_vec)) {
                    self.run_next(Part { lane: part.lane.clone(), tickets, probes: 0, ..part });
                }
            }
            Recovery::Probe => {
                // Delayed probes return to their bulk, so each record must get its chance and none spend all attempts.
                if failure.delay().is_some() {
                    self.delays += 1;
                    let first = self.delays % part.tickets.len();
                    part.tickets.rotate_left(first);
                }
                part.tickets.sort_by_key(|it| self.turn(*it).attempt());
                self.run_next(part);
            }
            Recovery::Wait { delay, holds_tenant } => {
                let error = String::from_iter(describe(failure).chars().take(REASON_CHARS_MAX));
                let reason = format!("a call for its bulk failed: {error}");
                self.fail_all(&part.tickets, part.history, || {
                    let waits = Failure::with_bulk(&reason, delay, holds_tenant);
                    if failure.is_timeout() { waits.timed_out() } else { waits }
                });
            }
        }
    }

    fn halve(&mut self, mut part: Part) {
        part.history.turns_max = Some(part.tickets.len().div_ceil(2));
        self.run_halves(part);
    }

    fn run_halves(&mut self, mut part: Part) {
        part.probes = 0;
        for half in [part.split_off(part.tickets.len().div_ceil(2)), part] {
            if !half.tickets.is_empty() {
                self.run_next(half);
            }
        }
    }

    fn run_next(&mut self, part: Part) {
        let id = self.add_part(part);
        self.make_ready(id, VecDeque::push_front);
    }

    fn fail_all(&mut self, tickets: &[Ticket], history: History, failure: impl Fn() -> Failure) {
        for ticket in tickets {
            self.end(*ticket, Err(failure()), history);
        }
    }

    /// The turn's key gets this `history`, if its records will run again.
    fn end(&mut self, ticket: Ticket, result: Result<(), Failure>, history: History) {
        let class = result.as_ref().err().map(Failure::class);
        let Entry::In(_, turn) =
            std::mem::replace(&mut self.entries[ticket.0], Entry::Ended(result))
        else {
            unreachable!("a part has no ended turns")
        };
        self.unfinished -= 1;
        // The consumer repeats a failed batch in shorter turns.
        if class.is_some_and(|it| it == Class::Transient || turn.record_count() > 1) {
            self.histories.set(&turn, history);
        } else {
            self.histories.finished(&turn);
        }
        self.woken.push(ticket);
    }

    fn close_for_bytes(&mut self, id: PartId) {
        let size = self.size(&self.parts[id.0].tickets);
        // With so many turns, the user means the bytes to be the only limit.
        if size < self.limits.turns_max / 2 && self.limits.turns_max < super::CONCURRENCY_MAX {
            self.small_bulks.count += 1;
            self.small_bulks.size += size;
        }
        self.close(id);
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
        if let Some(leader) = self.parts[id.0].tickets.first() {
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
            Stage::Overdue => {
                lane.overdue.remove();
                self.overdue.retain(|it| *it != id);
            }
        }
        part
    }

    /// Forgets the lane if it is empty, and passes on its places.
    fn settle(&mut self, key: &LaneKey) {
        let lane = self.lane(key);
        if lane.open.is_none()
            && lane.ready.is_empty()
            && lane.calls == 0
            && lane.overdue.is_empty()
        {
            self.lanes.remove(key);
        }
        self.grant_places();
    }

    /// How many calls a lane may have.
    fn places(&self, kind: LaneKind) -> usize {
        let per_lane = self.concurrency.div_ceil(self.limits.turns_max);
        if kind == LaneKind::Split { per_lane.saturating_mul(2) } else { per_lane }
    }

    /// How many calls the busy lanes may have together.
    fn shared_places(&self) -> usize {
        self.places(LaneKind::Split).max(SHARED_CALLS_MIN)
    }

    fn grant_places(&mut self) {
        let shared = self.shared_places();
        let mut passed = 0;
        while passed < self.rotation.len()
            && self.calls / 2 < shared
            && let Some(key) = self.rotation.pop_front()
        {
            let calls = self.lane(&key).calls;
            let places = self.places(key.kind);
            if calls == 0 || calls < places.min(self.ramp.calls_max()) && self.calls < shared {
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
        let id = lane.ready.pop_front().expect("the lane was in the rotation");
        lane.calls += 1;
        self.calls += 1;
        let was_open = lane.open.take_if(|it| *it == id).is_some();
        let turns_max = lane.overdue.turns_max();
        let (sent, size_max) = (self.parts[id.0].sent(), self.ramp.turns_max(key.tenant.as_ref()));
        let mut size = 0;
        let exceeds = |ticket: &Ticket| {
            size += self.size(&[*ticket]);
            size > size_max
        };
        let count = sent.iter().position(exceeds).unwrap_or(sent.len()).clamp(1, turns_max);
        if count < sent.len() {
            let mut rest = self.parts[id.0].split_off(count);
            rest.records = rest.records.saturating_sub(self.size(&self.parts[id.0].tickets));
            let rest = self.add_part(rest);
            self.lane(key).ready.push_front(rest);
            if was_open {
                self.lane(key).open = Some(rest);
            }
        }
        self.parts[id.0].stage = Stage::Granted;
        self.woken.push(self.parts[id.0].tickets[0]);
    }
}

impl Part {
    const fn is_running(&self) -> bool {
        matches!(self.stage, Stage::Running | Stage::Overdue)
    }

    /// The turns of its next or running call.
    fn sent(&self) -> &[Ticket] {
        if self.probes > 0 { &self.tickets[..1] } else { &self.tickets }
    }

    fn split_off(&mut self, at: usize) -> Self {
        Self { lane: self.lane.clone(), tickets: self.tickets.split_off(at), ..*self }
    }
}

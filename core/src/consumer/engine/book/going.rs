//! The way out: a record fails for good, is written into a log of letters, and is terminal.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::super::{After, Engine, State, Stop, may_pass};
use super::{Doubt, Given, hold_of, place};
use crate::consumer::Warning;
use crate::consumer::config::Action;
use crate::consumer::judge::Failed;
use crate::dead_letter::Cause;
use crate::executor::{GroupExecutor, Hold, Rest, Scope, Turn, Verdict};
use crate::runtime::later;
use crate::store::Key;
use crate::types::LetterKind;
use crate::types::{GroupKey, Offset, Partition, PartitionId};
use crate::{AbsentKey, Class};
use crate::{Error, ErrorKind};

/// Before a record is written again whose log did not take it.
const AGAIN_AFTER: Duration = Duration::from_secs(1);
/// While this many turns are being written to dead-letter logs, no turn starts. Each write holds a copy of its
/// records outside the budget.
const WRITES_MAX: usize = 2048;
/// After this long at that limit turns start anyway, so that an unresponsive log does not stop healthy groups.
const WRITES_WAIT_MAX: Duration = Duration::from_secs(1);

/// A turn whose records are to be written into a log of letters.
#[derive(Clone, Debug)]
pub(crate) struct Move {
    pub(crate) turn: Turn,
    pub(crate) log: usize,
    pub(crate) key: Arc<Key>,
    /// The partition of the log in which they are to lie.
    pub(crate) home: Partition,
    pub(crate) kind: LetterKind,
    /// Of the first record; the others follow it.
    pub(crate) cause: Option<Cause>,
    /// An earlier try may have written some of it, from this place on.
    pub(crate) doubt: Option<Offset>,
}

/// What became of a [`Move`].
#[derive(Debug, Default)]
pub(crate) struct Arrival {
    /// Where its leading records lie.
    pub(crate) places: Vec<Offset>,
    /// What stopped the next one.
    pub(crate) error: Option<Error>,
    /// It, or one behind it, may be there all the same, from this place on.
    pub(crate) doubt: Option<Offset>,
}

impl State {
    /// Until when new turns wait for dead-letter writes to complete.
    pub(in crate::consumer::engine) fn congested_until(&mut self, now: Instant) -> Option<Instant> {
        let book = self.book.as_mut()?;
        if book.carried.len() < WRITES_MAX {
            book.congested_since = None;
            return None;
        }
        Some(later(*book.congested_since.get_or_insert(now), WRITES_WAIT_MAX))
            .filter(|until| now < *until)
    }

    /// The group is held from now on, and its records are on their way to this log.
    pub(in crate::consumer::engine) fn park_later(&mut self, scope: Scope, log: usize) {
        if let Some(book) = &mut self.book {
            book.parking.insert(scope, log);
        }
    }

    /// A record has failed for good: what the policy makes of it, and of its turn.
    pub(in crate::consumer::engine) fn fail(
        &mut self,
        engine: &Engine,
        failed: Failed,
        verdict: Verdict,
        now: Instant,
        after: &mut After,
    ) -> Verdict {
        let Failed { claim, offset, group, act, cause, error } = failed;
        let scope = Scope { partition: claim.partition, key: group };
        if self.claims.get(&claim.partition).is_none_or(|owned| owned.claim != claim) {
            // It runs elsewhere, and fails there.
            return verdict;
        }
        if act == Action::Stop {
            self.failure.get_or_insert(error);
            self.stop = Some(Stop::Failed);
            after.control = true;
            return verdict;
        }
        after.warnings.push(Warning::Failed {
            partition: claim.partition,
            offset,
            group: scope.key.clone(),
            becomes: act.word(),
            error: cause.error.clone(),
        });
        match act {
            Action::Stop | Action::Block => {
                self.blocked.insert(scope);
                self.count_blocked();
                self.look_at_held();
                verdict
            }
            Action::Skip => {
                engine.tell_skipped(claim, offset, scope.key.as_ref(), "failed for good");
                self.summary.records_skipped += 1;
                let rest = Rest::Again { at: now, counted: false };
                Verdict { terminal: verdict.terminal + 1, rest }
            }
            Action::Divert(kind, log) => {
                // A record that is a group by itself has nobody behind it.
                let alone = scope.key.is_none() && engine.options.absent_key == AbsentKey::Spread;
                let kind = if alone { LetterKind::Dead } else { kind };
                let (group, doubt, mut shut) = (scope.key.clone(), None, false);
                if let Some(book) = &mut self.book {
                    shut = book.comes_back(engine.letters.len(), &scope);
                    book.causes.insert(
                        (claim.partition, offset),
                        Given { group, kind, log, cause, doubt },
                    );
                }
                if let Some(hold) = hold_of(kind) {
                    // Letters that come back are before it.
                    self.executor.hold(&scope, Some(if shut { Hold::Blocked } else { hold }));
                }
                Verdict { rest: Rest::Divert, ..verdict }
            }
        }
    }

    /// A turn whose records are to be written into a log of letters.
    pub(in crate::consumer::engine) fn divert(
        &mut self,
        engine: &Engine,
        turn: Turn,
        now: Instant,
        after: &mut After,
    ) {
        let scope = Scope { partition: turn.partition(), key: turn.group().cloned() };
        let key = self.claims.get(&turn.partition()).map(|owned| Arc::clone(&owned.key));
        let mut doubt = None;
        let found = self.book.as_mut().and_then(|book| {
            let given = book.causes.get(&(turn.partition(), turn.offset())).cloned();
            doubt = given.as_ref().and_then(|given| given.doubt);
            let (log, kind, cause) = match (given, book.doubts.get(&scope)) {
                (Some(Given { log, kind, cause, .. }), _) => (log, kind, Some(cause)),
                (None, Some(doubt)) => (doubt.log, doubt.kind, doubt.cause.clone()),
                (None, None) => match book.keeper(engine.letters.len(), &scope) {
                    Some((log, kind)) => (log, kind, None),
                    None => {
                        // The first one says why: by that it keeps its group.
                        let (class, attempts) = (Class::Transient, turn.attempt() - 1);
                        let error = "its partition was full, and its group waited".to_owned();
                        let cause = Cause { class, attempts, error };
                        (*book.parking.get(&scope)?, LetterKind::Parked, Some(cause))
                    }
                },
            };
            Some((book, log, kind, cause))
        });
        if let Some((book, log, ..)) = &found
            && let Some(owned) = book.lanes.get(&place(*log, turn.partition()))
            && let Some(below) = owned.lane.handled_below(&scope.key)
        {
            // Done before the group was held, or moved, and read again after a crash.
            let again = turn.records().iter().take_while(|stored| stored.offset < below).count();
            if again > 0 {
                let rest = Rest::Again { at: now, counted: false };
                let verdict = Verdict { terminal: again as u32, rest };
                let completed = self.executor.complete(turn.id(), verdict, now);
                return self.follow(completed, after);
            }
        }
        let found = found.and_then(|(book, log, kind, cause)| {
            let home = book.lanes.get(&place(log, turn.partition()))?.home;
            Some((book, log, home, kind, cause))
        });
        match (found, key) {
            (Some((book, log, home, kind, cause)), Some(key)) => {
                book.carried.insert(turn.id(), turn.partition());
                let doubt = doubt.or_else(|| Some(book.doubts.get(&scope)?.from));
                book.moves.push(Move { turn, log, key, home, kind, cause, doubt });
                after.control = true;
            }
            // Nobody knows where to: it stays, and its group waits.
            _ => {
                let verdict = Verdict { terminal: 0, rest: Rest::Hold };
                self.executor.complete(turn.id(), verdict, now);
            }
        }
    }

    /// Records that are still on their way into a log of letters stay: these partitions are cut off. If
    /// they arrive all the same, whoever has the partition next finds them there, or finds them void.
    pub(in crate::consumer::engine) fn drop_moves(
        &mut self,
        of: impl Fn(PartitionId) -> bool,
        now: Instant,
        after: &mut After,
    ) {
        let Some(book) = &mut self.book else { return };
        book.moves.retain(|moved| !of(moved.turn.partition()));
        let dropped: Vec<_> = book.carried.extract_if(|_, partition| of(*partition)).collect();
        for (id, _) in dropped {
            let completed = self.executor.complete(id, Verdict::again(now, false), now);
            self.follow(completed, after);
        }
    }
}

impl Engine {
    pub(crate) fn take_moves(&self) -> Vec<Move> {
        self.lock().book.as_mut().map_or_else(Vec::new, |book| std::mem::take(&mut book.moves))
    }

    /// Up to where the partition was read in which this turn is to lie: what is written from now on is
    /// behind it.
    pub(crate) fn read_up_to(&self, moved: &Move) -> Offset {
        let state = self.lock();
        let Some(book) = &state.book else { return Offset::ZERO };
        let lane = book.lanes.get(&place(moved.log, moved.turn.partition()));
        let listened = book.listened.get(&(moved.log, moved.home)).copied().unwrap_or_default();
        lane.map_or(Offset::ZERO, |owned| owned.heard).max(listened)
    }

    /// Whether somebody still waits for what becomes of this turn.
    pub(crate) fn is_carried(&self, moved: &Move) -> bool {
        let state = self.lock();
        state.book.as_ref().is_some_and(|book| book.carried.contains_key(&moved.turn.id()))
    }

    /// Records of a turn were written, or not.
    pub(crate) fn moved(&self, moved: &Move, arrival: Arrival) {
        let Arrival { places, error, mut doubt } = arrival;
        let now = self.runtime.now();
        let Move { turn, log, kind, cause, .. } = moved;
        let claim = turn.claim();
        self.with(|state, after| {
            let Some(book) = &mut state.book else { return };
            if book.carried.remove(&turn.id()).is_none() {
                // Given up meanwhile: it runs again, and finds its letter.
                return;
            }
            let owned = book.lanes.get_mut(&place(*log, claim.partition));
            let Some(owned) = owned.filter(|owned| owned.claim == claim) else {
                // The claim is gone: its turn runs on as a zombie, and this is its end.
                let completed = state.executor.complete(turn.id(), Verdict::again(now, false), now);
                return state.follow(completed, after);
            };
            let (mut void, mut terminal) = (false, 0);
            for (index, (stored, at)) in turn.records().iter().zip(places).enumerate() {
                if owned.superseded.is_some_and(|claimed| claimed < at) {
                    void = true;
                    break;
                }
                terminal += 1;
                // Those behind it count only behind it.
                doubt = doubt.map(|from| from.max(at));
                let group = stored.key().cloned();
                // Only the first has failed; the others follow it.
                let failed = cause.is_some() && index == 0;
                owned.lane.add(at, *kind, group.clone(), stored.offset, failed);
                book.causes.remove(&(claim.partition, stored.offset));
                book.parking.remove(&Scope { partition: claim.partition, key: group.clone() });
                let why = cause.as_ref().map_or("follows", |cause| &cause.error);
                self.tell_removed(claim, stored.offset, group.as_ref(), *kind, why);
                let counts = &mut state.summary;
                *match kind {
                    LetterKind::Parked => &mut counts.records_parked,
                    LetterKind::Dead | LetterKind::Cascaded => &mut counts.records_dead,
                } += 1;
            }
            // Somebody may have ordered them back already.
            let groups = owned.lane.settle();
            after.control |= owned.lane.is_busy();
            let again = Rest::Again { at: later(now, AGAIN_AFTER), counted: false };
            // The next owner has it, and runs it; or an earlier try had written only some of it.
            let rested = terminal == turn.records().len() as u32;
            let mut rest = if void || !rested { again } else { Rest::Nothing };
            if let Some(error) = error {
                rest = if error.kind() == ErrorKind::TooLarge { Rest::Hold } else { again };
                if !may_pass(&error) && rest == again {
                    // That log does nothing more, and nobody knows where else to put them.
                    state.failure.get_or_insert_with(|| error.clone());
                    state.stop = Some(Stop::Failed);
                    after.control = true;
                }
                if book.failing.insert(*log) || rest == Rest::Hold {
                    let mut error = self.in_partition(error, claim.partition);
                    if let Some(stored) = turn.records().get(terminal as usize) {
                        error = error.at_offset(stored.offset);
                    }
                    if let Some(group) = turn.group() {
                        error = error.in_group(group.clone());
                    }
                    let (log, error) = (self.letters[*log].info().name.clone(), error.to_string());
                    after.warnings.push(Warning::LettersRefused { log, error });
                }
            } else {
                book.failing.remove(log);
            }
            let scope = Scope { partition: claim.partition, key: turn.group().cloned() };
            let last = turn.records().last().map_or_else(|| turn.offset(), |stored| stored.offset);
            let before = book.doubts.remove(&scope);
            let upto = before.as_ref().map_or(last, |doubt| doubt.upto.max(last));
            let next = turn.records().get(terminal as usize).map(|stored| stored.offset);
            if let Some(next) = next
                && let Some(given) = book.causes.get_mut(&(claim.partition, next))
            {
                given.doubt = doubt;
            }
            // Nobody waits behind a dead letter. One that stays is not looked for again.
            let holds = kind.holds() && rest != Rest::Hold && !void;
            let open = holds && (!rested || upto > last);
            let doubt = doubt.filter(|_| open).map(|from| {
                // Only the first one had a cause.
                let cause = cause.clone().filter(|_| terminal == 0);
                Doubt { log: *log, kind: *kind, cause, from, upto }
            });
            let changed = before.is_some() || doubt.is_some();
            book.doubts.extend(doubt.map(|doubt| (scope.clone(), doubt)));
            // Before its turn ends: what comes next may have to wait for what comes back.
            let scopes = groups.into_iter().map(|key| Scope { partition: claim.partition, key });
            for scope in scopes.chain(changed.then_some(scope)) {
                state.settle_hold(self, &scope);
            }
            if rest == Rest::Hold {
                let scope = Scope { partition: claim.partition, key: turn.group().cloned() };
                let is_alone = state.executor.explain(&scope).is_none();
                if let (true, Some(next)) = (is_alone, next) {
                    state.blocked_alone.insert((claim.partition, next));
                }
                if let Some(book) = &mut state.book {
                    book.too_large.insert(scope);
                }
                state.count_blocked();
            }
            let verdict = Verdict { terminal, rest };
            let completed = state.executor.complete(turn.id(), verdict, now);
            state.follow(completed, after);
            after.ring = true;
        });
    }

    /// As [`State::drop_moves`], of all claims.
    pub(crate) fn drop_moves(&self) {
        let now = self.runtime.now();
        self.with(|state, after| state.drop_moves(|_| true, now, after));
    }

    /// Lets a group go that a failure has blocked, or a record that no log of letters took. Says whether there
    /// was one.
    pub(crate) fn release(&self, group: &GroupKey) -> bool {
        self.with(|state, after| {
            let is_meant = |scope: &Scope| scope.key.as_ref() == Some(group);
            let mut waiting: Vec<_> = state.blocked.extract_if(is_meant).collect();
            waiting.extend(state.too_large().filter(|scope| is_meant(scope)).cloned());
            for scope in &waiting {
                state.settle_hold(self, scope);
                if let Some(owned) = state.claims.get_mut(&scope.partition) {
                    // A run to the end has to do what has waited.
                    owned.end_reached = false;
                }
            }
            state.count_blocked();
            after.ring |= !waiting.is_empty();
            !waiting.is_empty()
        })
    }
}

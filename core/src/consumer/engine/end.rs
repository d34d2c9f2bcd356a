//! Why and how a run ends.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{After, Engine, State};
use crate::Error;
use crate::consumer::judge::Failed;
use crate::consumer::report::Summary;
use crate::executor::Scope;
use crate::membership::Seat;
use crate::signal::{Seen, Signal};
use crate::sync::{Mutex, MutexGuard, PoisonError};
use crate::types::{LogId, Offset, Partition, PartitionId};

/// Why a run ends by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stop {
    Shutdown,
    End,
    Failed,
}

/// What a run came to, for those who may outlive it.
#[derive(Debug, Default)]
pub(crate) struct Ending {
    told: Signal,
    summary: Mutex<Option<Summary>>,
}

impl Ending {
    fn tell(&self, summary: Summary) {
        *self.lock() = Some(summary);
        self.told.notify();
    }

    /// The counts at the end, once the run is over.
    pub(crate) fn summary(&self) -> Option<Summary> {
        self.lock().clone()
    }

    /// Resolves with them.
    pub(crate) async fn wait(&self) -> Summary {
        let mut seen = Seen::default();
        loop {
            if let Some(summary) = self.summary() {
                return summary;
            }
            self.told.changed(&mut seen).await;
        }
    }

    fn lock(&self) -> MutexGuard<'_, Option<Summary>> {
        self.summary.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Engine {
    /// Asks the run to end; the first reason stays.
    pub(crate) fn stop(&self, why: Stop) {
        self.with(|state, after| {
            state.stop.get_or_insert(why);
            after.control = true;
        });
    }

    /// Ends the run with an error; the first one stays.
    pub(crate) fn fail(&self, error: Error) {
        self.with(|state, after| {
            state.failure.get_or_insert(error);
            state.stop = Some(Stop::Failed);
            after.control = true;
        });
    }

    /// What others have to finish in a run to the end, once our part is finished.
    pub(crate) fn left_to_others(&self) -> Option<Vec<(PartitionId, Offset)>> {
        let state = self.lock();
        let ends = state.ends.as_ref().filter(|_| state.at_end)?;
        let all = ends.iter().enumerate().flat_map(|(log, ends)| {
            let log = LogId::new(log as u32);
            let place = move |(number, end): (usize, &Offset)| {
                (PartitionId::new(log, Partition::new(number as u32)), *end)
            };
            ends.iter().enumerate().map(place)
        });
        let others = |(partition, end): &(PartitionId, Offset)| {
            *end > Offset::ZERO && !state.claims.contains_key(partition)
        };
        Some(all.filter(others).collect())
    }

    /// Ends a run to the end, unless something has come to us meanwhile. Says whether it ends.
    pub(crate) fn stop_at_end(&self) -> bool {
        self.with(|state, after| {
            if state.at_end {
                state.stop.get_or_insert(Stop::End);
                after.control = true;
            }
            state.stop.is_some()
        })
    }

    pub(crate) fn stopping(&self) -> Option<Stop> {
        self.lock().stop
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::SeqCst)
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::SeqCst)
    }

    pub(crate) fn set_drained(&self) {
        self.with(|state, after| {
            state.drained = true;
            after.control = true;
        });
    }

    pub(crate) fn is_drained(&self) -> bool {
        self.lock().drained
    }

    /// The run is over, one way or the other: workers drop what they hold, nothing is taken in.
    /// What went wrong in the run itself counts more than what went wrong in leaving.
    pub(crate) fn close(&self, left: Result<(), Error>) -> Result<Summary, Error> {
        self.closed.store(true, Ordering::SeqCst);
        self.stopping.store(true, Ordering::SeqCst);
        let now = self.runtime.now();
        let first;
        let (outcome, summary, seat, flights, lonely) = {
            let mut state = self.lock();
            first = state.outcome.is_none();
            let lonely = state.unguard(now);
            state.summary.turns_open = state.open();
            let outcome = match state.failure.clone() {
                Some(error) => Err(error),
                None => left.map(|()| state.summary.clone()),
            };
            let outcome = state.outcome.get_or_insert(outcome).clone();
            // These know the engine, so they must not stay.
            let flights = (state.committing.take(), std::mem::take(&mut state.pending));
            (outcome, state.summary.clone(), state.free_seat(), flights, lonely)
        };
        if first {
            self.report_stop(&outcome);
        }
        drop((seat, flights));
        lonely.iter().for_each(|other| other.notify());
        self.ring_all();
        self.control.notify();
        self.ending.tell(summary);
        outcome
    }

    /// Resolves when the run is over.
    pub(crate) async fn until_closed(&self) {
        let mut seen = Seen::default();
        while !self.is_closed() {
            self.ending.told.changed(&mut seen).await;
        }
    }

    /// What the run came to, once it is over.
    pub(crate) fn outcome(&self) -> Option<Result<Summary, Error>> {
        self.lock().outcome.clone()
    }

    /// Somebody holds turns now that only they can end: a worker, a delivery.
    pub(crate) fn holder_begins(&self) {
        self.lock().holders += 1;
    }

    /// They hold nothing any more, which makes room for a delivery.
    pub(crate) fn holder_ends(&self) {
        let seat = self.with(|state, after| {
            state.holders -= 1;
            after.ring = true;
            state.free_seat()
        });
        drop(seat);
    }
}

impl State {
    pub(super) fn free_seat(&mut self) -> Option<Arc<dyn Seat>> {
        if self.outcome.is_some() && self.holders == 0 { self.seat.take() } else { None }
    }

    /// Nothing is here but what waits for a person.
    fn is_idle(&self) -> bool {
        let load = self.executor.load();
        if load.held.records == 0 || load.open > 0 {
            return load.held.records == 0;
        }
        // This runs after every change, so the common answer must not take a scan.
        if load.groups > self.blocked.len() + self.blocked_alone.len() + self.too_large().count() {
            return false;
        }
        let waiting = |scope| self.executor.explain(scope).map_or(0, |explain| explain.records);
        let others = self.too_large().filter(|scope| !self.blocked.contains(scope));
        let named: usize = self.blocked.iter().chain(others).map(waiting).sum();
        (named + self.blocked_alone.len()) as u64 == load.held.records
    }

    /// A record is about to be blocked. One that is a group by itself is known by its place: its turn is
    /// open, and yet no scope explains it.
    pub(super) fn stays(&mut self, failed: &Failed) {
        let Failed { claim, offset, group, .. } = failed;
        let scope = Scope { partition: claim.partition, key: group.clone() };
        let owned = self.claims.get(&claim.partition).is_some_and(|owned| owned.claim == *claim);
        if owned && self.executor.explain(&scope).is_none() {
            self.blocked_alone.insert((claim.partition, *offset));
        }
    }

    /// Looks whether a run that should end where the logs ended when it started is there.
    pub(super) fn check_end(&mut self, until_end: bool, after: &mut After) {
        if !until_end || self.stop.is_some() {
            return;
        }
        let at_end = self.is_at_end();
        if std::mem::replace(&mut self.at_end, at_end) != at_end {
            after.control = true;
        }
    }

    fn is_at_end(&mut self) -> bool {
        if self.claims.is_empty() || !self.pending.is_empty() {
            return false;
        }
        if self.is_idle() {
            // Said once and for all: what is written from now on is busy again in a moment, and not our matter.
            for owned in self.claims.values_mut() {
                owned.end_reached |= owned.end.is_some_and(|end| owned.admitted >= end);
            }
        }
        // What drains goes to somebody else, who ends it.
        let reached = |owned: &super::Owned| owned.end_reached && !owned.draining;
        // With few partitions a scan is cheaper than a lookup.
        let known =
            self.unfinished.filter(|_| self.claims.len() > 16).and_then(|it| self.claims.get(&it));
        let unfinished =
            known.into_iter().chain(self.claims.values()).find(|owned| !reached(owned));
        self.unfinished = unfinished.map(|owned| owned.claim.partition);
        self.unfinished.is_none() && self.letters_are_quiet()
    }
}

/// Ends the engine when its run is over or dropped: workers drop what they hold.
pub(crate) struct CloseOnDrop(pub(crate) Arc<Engine>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        if self.0.is_closed() {
            return;
        }
        let (subscription, started) = (&*self.0.subscription, !self.0.bells().is_empty());
        if started && std::thread::panicking() {
            tracing::error!(subscription, "consumer stopped by a panic in its task");
        } else if started {
            tracing::warn!(
                subscription,
                "consumer dropped without a shutdown; uncommitted records will be redelivered"
            );
        }
        // There is no caller to return the outcome to; `close` logs it.
        let _ = self.0.close(Ok(()));
    }
}

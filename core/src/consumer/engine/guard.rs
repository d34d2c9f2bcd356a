//! The engine's side of [`Careful`]: records that may have ended the process.

use std::sync::Arc;
use std::time::Instant;

use super::{After, Engine, State};
use crate::consumer::alone;
use crate::consumer::careful::{Careful, Offered, PATIENCE, Step};
use crate::consumer::config::Options;
use crate::consumer::judge::Running;
use crate::executor::{GroupExecutor, Revoke, Turn, TurnId, Verdict};
use crate::failure::Failure;
use crate::runtime::later;
use crate::signal::Signal;
use crate::types::{Checkpoint, Claim, LogName, Marks, Offset, PartitionId, Progress};
use crate::{Error, ErrorKind};

/// There is none under a policy that ends the run: what ends the process ends it, too.
pub(super) struct Guard {
    careful: Careful<Turn>,
    records: u64,
    limited: bool,
    /// Notified when a suspect of another consumer is alone no longer.
    others: Arc<Signal>,
    alone: bool,
    process: u64,
}

impl Guard {
    pub(super) fn new(
        options: &Options,
        letters: usize,
        others: &Arc<Signal>,
        process: u64,
    ) -> Option<Self> {
        let Options { retry, progress_bytes_max, budget, .. } = options;
        options.guards().then(|| Self {
            careful: Careful::new(retry.crashes_max(), *progress_bytes_max, letters),
            records: budget.records,
            limited: progress_bytes_max.is_some(),
            others: Arc::clone(others),
            alone: false,
            process,
        })
    }

    pub(super) fn set_checkpoints(&mut self, claim: Claim, checkpoints: Vec<Checkpoint>) {
        self.careful.set_checkpoints(claim, checkpoints);
    }

    /// Turns that waited for their marks may start without, and no commit will say so.
    pub(super) const fn has_let_go(&mut self) -> bool {
        self.careful.has_let_go()
    }
}

impl Engine {
    /// Whether the last owner never said that it ended, and somebody wants to know.
    pub(crate) fn ended_badly(&self, progress: &Progress) -> bool {
        self.options.guards() && Marks::from_bytes(&progress.marks).is_ok_and(|marks| marks.open)
    }

    /// An error if groups wait in a log of letters that this run does not have: it would let newer records
    /// of theirs pass.
    pub(crate) fn misses_letters(&self, progress: &Progress) -> Result<(), Error> {
        if self.options.abandons_letters {
            return Ok(());
        }
        let has = |name: &LogName| self.letters.iter().any(|log| *name == log.info().uuid.into());
        match Marks::from_bytes(&progress.marks)?.letters.into_iter().find(|name| !has(name)) {
            None => Ok(()),
            Some(name) => Err(self.error(ErrorKind::Config).with_hint(format!(
                "groups of it wait in the log of letters {name}, which no policy of this run has, and newer \
                 records of theirs would pass them; give it that log, or say `abandon_letters()` if it is gone"
            ))),
        }
    }
}

impl State {
    /// Answers from where the executor is to start.
    pub(super) fn guard_claim(
        &mut self,
        claim: Claim,
        progress: Progress,
        end: Option<Offset>,
        after: &mut After,
    ) -> Result<Progress, Error> {
        let Some(Guard { careful, records, limited, .. }) = &mut self.guard else {
            return Ok(progress);
        };
        let progress = careful.claimed(claim, &progress, end, *records, *limited)?;
        // That turns begin must be durable before the first does.
        self.commit_now = true;
        after.control = true;
        Ok(progress)
    }

    /// What may start before the executor is asked for more.
    #[inline]
    pub(super) fn careful_step(&mut self, now: Instant, after: &mut After) -> Step<Turn> {
        match &self.guard {
            Some(guard) if !guard.careful.is_at_ease() => self.step(now, after),
            _ => Step::Take,
        }
    }

    #[cold]
    fn step(&mut self, now: Instant, after: &mut After) -> Step<Turn> {
        let Some(Guard { careful, others, alone, process, .. }) = &mut self.guard else {
            return Step::Take;
        };
        let step = careful.step(now, self.executor.load().open, || {
            alone::enter(*process, others, now, later(now, 2 * PATIENCE))?;
            *alone = true;
            Ok(())
        });
        match step {
            Step::Wait(Some(at)) => self.arm(at, after),
            Step::Commit => {
                self.commit_now = true;
                after.control = true;
            }
            _ => {}
        }
        step
    }

    /// A turn that the executor gave out, if it may start now.
    #[inline]
    pub(super) fn guarded(
        &mut self,
        engine: &Engine,
        turn: Turn,
        now: Instant,
        after: &mut After,
    ) -> Option<Turn> {
        match &self.guard {
            Some(guard) if !guard.careful.is_at_ease() => self.offer(engine, turn, now, after),
            _ => Some(turn),
        }
    }

    #[cold]
    fn offer(
        &mut self,
        engine: &Engine,
        turn: Turn,
        now: Instant,
        after: &mut After,
    ) -> Option<Turn> {
        let Some(guard) = &mut self.guard else { return Some(turn) };
        // One record a turn, so that it is known which one it was. The others come next.
        let turn = turn.into_head();
        let of = (turn.id(), turn.claim(), turn.offset());
        match guard.careful.offer(of, turn, now) {
            Offered::Start(turn) => return Some(turn),
            Offered::Kept => {
                self.commit_now = true;
                after.control = true;
            }
            Offered::GivenUp(turn, deaths) => {
                let mut running = Running::of(&turn);
                running.attempt = deaths;
                engine.tell_began(&running);
                let why = format!("the process ended {deaths} times while this record ran");
                let random = &mut fastrand::Rng::new();
                let ended = running.failed(engine, Failure::permanent(why), false, random);
                engine.tell_ended(&running, &ended);
                self.end_turn(engine, ended, now, after);
            }
        }
        None
    }

    /// A turn has ended, and the process has not.
    pub(super) fn survived(&mut self, id: TurnId, done: bool, after: &mut After) {
        if let Some(guard) = &mut self.guard
            && guard.careful.ended(id, done)
        {
            self.commit_now = true;
            after.control = true;
        }
    }

    /// Marks that are durable let turns start. The executor knows nothing of marks.
    pub(super) fn acknowledge(&mut self, claim: Claim, progress: &Progress) {
        let guard = self.guard.as_mut();
        let bare = guard.and_then(|guard| guard.careful.committed(claim, progress));
        self.executor.committed(claim, bare.as_ref().unwrap_or(progress));
    }

    /// Turns of a partition that wait for their marks go back: they have not run.
    pub(super) fn hand_back(&mut self, partition: PartitionId, now: Instant) {
        let Some(guard) = &mut self.guard else { return };
        for id in guard.careful.hand_back(partition) {
            self.executor.complete(id, Verdict::again(now, false), now);
        }
    }

    /// The run is over. Answers who waited for a suspect of ours.
    pub(super) fn unguard(&mut self, now: Instant) -> Vec<Arc<Signal>> {
        // Turns that wait for their marks have no worker that would end them.
        for partition in self.claims.keys().copied().collect::<Vec<_>>() {
            self.hand_back(partition, now);
        }
        self.guard.take().map_or_else(Vec::new, |guard| alone::leave(guard.process, &guard.others))
    }

    pub(super) fn guard_dropped(&mut self, partition: PartitionId) {
        if let Some(guard) = &mut self.guard {
            guard.careful.dropped(partition);
        }
    }

    /// Lets others of this process be alone once nobody here is.
    pub(super) fn leave_alone(&mut self, after: &mut After) {
        if let Some(guard) = &mut self.guard
            && guard.alone
            && !guard.careful.is_alone()
        {
            guard.alone = false;
            after.lonely = alone::leave(guard.process, &guard.others);
        }
    }
}

/// What is to be committed of a claim, if anything is.
pub(super) fn snapshot(
    guard: &mut Option<Guard>,
    executor: &mut dyn GroupExecutor,
    (claim, draining): (Claim, bool),
    bytes_max: Option<usize>,
) -> Option<Progress> {
    let fits = |progress: &Progress| {
        bytes_max.is_none_or(|bytes_max| progress.to_bytes().len() <= bytes_max)
    };
    let new = executor.progress(claim);
    let Some(guard) = guard else { return new.filter(fits) };
    let drained = draining && executor.revoke(claim, Revoke::Drain) == 0;
    guard.careful.snapshot(claim, new, drained, fits)
}

//! Runs suspects one at a time, so that the next crash identifies its record.

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use super::kept::{Kept, SLOW_AFTER};
use crate::executor::TurnId;
use crate::runtime::later;
use crate::types::{Claim, PartitionId};

/// How long suspects keep all other turns from starting after a claim. Later ones run beside them.
pub(super) const EXCLUSION_MAX: Duration = Duration::from_secs(10);
/// The longest that a running suspect keeps the next one waiting.
pub(in crate::consumer::state) const ISOLATION_MAX: Duration = Duration::from_secs(64);
/// The time that all suspects with one crash share, and all with two. Many of them are healthy, and wait for those that
/// hang.
const SHARED_ROUNDS: [Duration; 2] = [Duration::from_secs(5), Duration::from_secs(10)];
/// A record shares its first crash and those of the shared rounds with others, so it is allowed one more.
pub(super) const CRASHES_MIN: u32 = SHARED_ROUNDS.len() as u32 + 2;

pub(super) struct Suspects<T> {
    /// Each with its crashes.
    queue: Vec<(Kept<T>, u32)>,
    phase: Phase<T>,
    exclusion: Exclusion,
    crashes_max: u32,
    /// How many suspects of each shared round were added since the queue was empty.
    added: [u32; SHARED_ROUNDS.len()],
    /// The last suspect has run for [`ISOLATION_MAX`] without a crash.
    outlasted: Option<TurnId>,
}

enum Phase<T> {
    Idle,
    /// Taking the ready turns from the executor, to choose among all suspects.
    Collecting {
        until: Instant,
    },
    /// Waiting for other turns to end, and for the process-wide lease.
    Draining {
        until: Instant,
    },
    /// Waiting for the suspect's mark to be committed.
    Marking {
        suspect: Kept<T>,
        crashes: u32,
    },
    Running {
        suspect: Kept<()>,
        since: Instant,
        until: Instant,
    },
    /// Waiting for the removal of its mark to be committed, so that the next crash is not counted against it.
    Unmarking {
        suspect: Kept<()>,
    },
}

/// Whether other turns wait for the suspects.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Exclusion {
    Unused,
    Until(Instant),
    Over,
}

/// What the other turns are doing.
#[derive(Clone, Copy)]
pub(super) struct Others {
    /// Some are running, or have their marks and are about to.
    pub(super) run: bool,
    /// The executor has another turn, and the guard has room for it.
    pub(super) are_ready: bool,
}

pub(super) enum Advance<T> {
    Start(Kept<T>),
    /// A suspect needs its mark. The next crash no longer counts against the `cleared` one, which still runs.
    Commit {
        cleared: Option<TurnId>,
    },
    /// Ask the executor, and keep its turn.
    Collect {
        until: Instant,
    },
    /// Nothing changes before a commit, the end of a turn, or this time.
    Wait(Option<Instant>),
}

impl<T> Suspects<T> {
    pub(super) const fn new(crashes_max: u32) -> Self {
        let (phase, exclusion) = (Phase::Idle, Exclusion::Unused);
        let added = [0; SHARED_ROUNDS.len()];
        Self { queue: Vec::new(), phase, exclusion, crashes_max, added, outlasted: None }
    }

    pub(super) const fn is_idle(&self) -> bool {
        self.queue.is_empty() && matches!(self.phase, Phase::Idle)
    }

    /// Whether one has been chosen, and needs the process-wide lease.
    pub(super) const fn is_isolating(&self) -> bool {
        matches!(
            self.phase,
            Phase::Marking { .. } | Phase::Running { .. } | Phase::Unmarking { .. }
        )
    }

    /// Whether one more crash would send the chosen one to the policy.
    pub(super) const fn is_at_last_attempt(&self) -> bool {
        matches!(self.phase, Phase::Marking { crashes, .. } if crashes == self.crashes_max - 1)
    }

    /// Whether no other turn may be marked or start.
    pub(super) const fn excludes(&self) -> bool {
        matches!(self.exclusion, Exclusion::Until(_)) && !self.is_idle()
    }

    /// A claim has brought new suspects.
    pub(super) fn renew_exclusion(&mut self) {
        if !self.excludes() {
            self.exclusion = Exclusion::Unused;
        }
    }

    pub(super) fn push(&mut self, suspect: Kept<T>, crashes: u32) {
        if self.queue.is_empty() {
            self.added.fill(0);
        }
        if let Some(round) = shared_round(crashes) {
            self.added[round] += 1;
        }
        self.queue.push((suspect, crashes));
    }

    /// The turns that have not started.
    pub(super) fn kept(&self) -> impl DoubleEndedIterator<Item = &Kept<T>> {
        let chosen = match &self.phase {
            Phase::Marking { suspect, .. } => Some(suspect),
            _ => None,
        };
        chosen.into_iter().chain(self.queue.iter().map(|(suspect, _)| suspect))
    }

    /// `enter` takes the process-wide lease, or returns when its holder times out.
    pub(super) fn advance(
        &mut self,
        now: Instant,
        others: Others,
        is_durable: impl Fn(Claim, Option<u64>) -> bool,
        enter: impl FnOnce() -> Result<(), Instant>,
    ) -> Advance<T> {
        self.update_exclusion(now);
        match std::mem::replace(&mut self.phase, Phase::Idle) {
            Phase::Marking { suspect, crashes } if is_durable(suspect.claim, suspect.ticket) => {
                let until = later(now, self.isolation(crashes));
                self.phase = Phase::Running { suspect: suspect.without_turn(), since: now, until };
                return Advance::Start(suspect);
            }
            Phase::Running { suspect, since, until } if until <= now => {
                self.outlasted = (until >= later(since, ISOLATION_MAX)).then_some(suspect.id);
            }
            Phase::Unmarking { suspect } if is_durable(suspect.claim, suspect.ticket) => {}
            Phase::Idle => self.phase = Phase::Collecting { until: later(now, SLOW_AFTER) },
            unchanged => self.phase = unchanged,
        }
        if self.is_isolating() {
            return Advance::Wait(self.next_deadline());
        }
        self.choose(now, others, enter)
    }

    /// A turn that hangs must not stop the consumer, so the first slow one ends the exclusion.
    fn update_exclusion(&mut self, now: Instant) {
        match self.exclusion {
            Exclusion::Unused if !self.queue.is_empty() => {
                self.exclusion = Exclusion::Until(later(now, EXCLUSION_MAX));
            }
            _ if self.exclusion_ends().is_some_and(|at| at <= now) => {
                self.exclusion = Exclusion::Over;
            }
            _ => {}
        }
    }

    fn exclusion_ends(&self) -> Option<Instant> {
        let Exclusion::Until(end) = self.exclusion else { return None };
        Some(match self.phase {
            Phase::Draining { until } => end.min(until),
            Phase::Running { since, .. } => end.min(later(since, SLOW_AFTER)),
            _ => end,
        })
    }

    fn next_deadline(&self) -> Option<Instant> {
        match self.phase {
            Phase::Running { until, .. } => self.exclusion_ends().or(Some(until)),
            _ => self.exclusion_ends(),
        }
    }

    /// Prepares the next suspect, while none is isolated.
    fn choose(
        &mut self,
        now: Instant,
        others: Others,
        enter: impl FnOnce() -> Result<(), Instant>,
    ) -> Advance<T> {
        let Some(first) = (0..self.queue.len()).max_by_key(|at| self.rank(*at)) else {
            self.phase = Phase::Idle;
            return Advance::Wait(None);
        };
        match self.phase {
            Phase::Collecting { until } if self.excludes() && others.are_ready && now < until => {
                return Advance::Collect { until };
            }
            Phase::Draining { .. } => {}
            _ => self.phase = Phase::Draining { until: later(now, SLOW_AFTER) },
        }
        if self.excludes() && others.run {
            return Advance::Wait(self.exclusion_ends());
        }
        if let Err(at) = enter() {
            return Advance::Wait(Some(self.exclusion_ends().map_or(at, |end| end.min(at))));
        }
        let (suspect, crashes) = self.queue.swap_remove(first);
        self.phase = Phase::Marking { suspect, crashes };
        Advance::Commit { cleared: self.outlasted.take() }
    }

    /// How long the next suspect waits for one with this many crashes: up to 1, 4, 16 and 64 seconds. The last attempt
    /// always gets the longest time, because a crash that it shared would give a healthy record to the policy.
    fn isolation(&self, crashes: u32) -> Duration {
        if crashes.saturating_add(1) >= self.crashes_max {
            return ISOLATION_MAX;
        }
        let factor = 4_u32.saturating_pow(crashes.saturating_sub(1));
        let longest = SLOW_AFTER.saturating_mul(factor).min(ISOLATION_MAX);
        match shared_round(crashes) {
            Some(round) => longest.min(SHARED_ROUNDS[round] / self.added[round].max(1)),
            None => longest,
        }
    }

    /// Suspects with one crash run first, because most of them are healthy, and then the one with the most crashes.
    /// Slow suspects share a crash with those that start after them, so the direction changes with each crash: the one
    /// that started last then starts first.
    fn rank(&self, at: usize) -> impl Ord + use<T> {
        let (Kept { claim, offset, .. }, crashes) = &self.queue[at];
        let place = (claim.partition, *offset);
        (*crashes == 1, *crashes, (crashes % 2 == 0).then_some(place), Reverse(place))
    }

    /// The chosen suspect, if it needs its mark in the next snapshot of this claim.
    pub(super) fn unmarked(&mut self, claim: Claim) -> Option<&mut Kept<T>> {
        match &mut self.phase {
            Phase::Marking { suspect, .. } if suspect.needs_ticket(claim) => Some(suspect),
            _ => None,
        }
    }

    /// The suspect that has ended, if the next snapshot of this claim must record that.
    pub(super) fn uncommitted(&mut self, claim: Claim) -> Option<&mut Kept<()>> {
        match &mut self.phase {
            Phase::Unmarking { suspect } if suspect.needs_ticket(claim) => Some(suspect),
            _ => None,
        }
    }

    /// Returns true if the turn was the isolated suspect, so that a commit is due now.
    pub(super) fn ended(&mut self, id: TurnId) -> bool {
        let Phase::Running { suspect, .. } = &self.phase else { return false };
        if suspect.id != id {
            return false;
        }
        self.phase = Phase::Unmarking { suspect: suspect.without_turn() };
        true
    }

    /// Removes the suspects of a partition that have not started.
    pub(super) fn cancel(&mut self, partition: PartitionId) -> Vec<Kept<T>> {
        let queued = self.queue.extract_if(.., |(it, _)| it.claim.partition == partition);
        let mut cancelled: Vec<_> = queued.map(|(suspect, _)| suspect).collect();
        match std::mem::replace(&mut self.phase, Phase::Idle) {
            Phase::Marking { suspect, .. } if suspect.claim.partition == partition => {
                cancelled.push(suspect);
            }
            unchanged => self.phase = unchanged,
        }
        cancelled
    }

    /// Stops waiting for a suspect of this partition that has started.
    pub(super) fn release(&mut self, partition: PartitionId) {
        if let Phase::Running { suspect, .. } | Phase::Unmarking { suspect } = &self.phase
            && suspect.claim.partition == partition
        {
            self.phase = Phase::Idle;
        }
    }
}

/// The index in [`SHARED_ROUNDS`] for a suspect with this many crashes.
fn shared_round(crashes: u32) -> Option<usize> {
    (crashes as usize).checked_sub(1).filter(|round| *round < SHARED_ROUNDS.len())
}

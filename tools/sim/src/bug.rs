//! Bugs injected into the library, to check that the simulation detects them.

use std::io;
use std::time::{Duration, Instant};

use procession_core::{
    Budget, Chains, ChainsOptions, Chunk, Claim, Completed, Explain, GroupExecutor, Hold, Load,
    Next, Offset, Progress, Rest, Revoke, Scope, TurnId, Verdict,
};
use procession_file::disk::{Fault, FaultOp, MemoryDisk};

use crate::plan::ConsumerPlan;

/// A bug that can be injected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Bug {
    /// A record that failed counts as done, as if it were completed in a `finally`.
    FinishesFailures,
    /// A record counts as done when its turn begins, so its successor overtakes it.
    Overtakes,
    /// Segment syncs succeed without making anything durable.
    LosesSyncs,
    /// A claim starts one record too late.
    StartsTooFar,
    /// A coordinator that cannot write renews leases from its memory, as Kafka's does for heartbeats.
    RenewsWithoutWrite,
}

impl Bug {
    /// Every bug, with its name.
    pub const ALL: [(&'static str, Self); 5] = [
        ("finishes-failures", Self::FinishesFailures),
        ("overtakes", Self::Overtakes),
        ("loses-syncs", Self::LosesSyncs),
        ("starts-too-far", Self::StartsTooFar),
        ("renews-without-write", Self::RenewsWithoutWrite),
    ];

    pub(crate) const fn is_in_the_executor(self) -> bool {
        matches!(self, Self::FinishesFailures | Self::Overtakes)
    }

    pub(crate) fn plant_in(self, disk: &MemoryDisk) {
        if self == Self::LosesSyncs {
            let (op, path) = (FaultOp::LostSync, ".seg".to_owned());
            disk.fail(Fault { op, path, after: 0, kind: io::ErrorKind::Other, stays: true });
        }
    }

    pub(crate) fn claimed(self, progress: Progress) -> Progress {
        if self == Self::StartsTooFar && progress.next > Offset::ZERO {
            return Progress::with_done(progress.next.after(), progress.done);
        }
        progress
    }
}

/// The product's executor with a fault.
pub(crate) struct Planted {
    inner: Chains,
    bug: Bug,
}

impl Planted {
    pub(crate) fn new(plan: &ConsumerPlan, bug: Bug) -> Self {
        let options = ChainsOptions::new()
            .budget(Budget::new(plan.budget_records, plan.budget_bytes))
            .batch(plan.batch, Duration::from_millis(plan.linger_ms))
            .seed((1, 2))
            .rereadable(true);
        Self { inner: Chains::new(options), bug }
    }
}

const DONE: Verdict = Verdict { terminal: u32::MAX, rest: Rest::Nothing };

impl GroupExecutor for Planted {
    fn assign(&mut self, claim: Claim, progress: &Progress, now: Instant) {
        self.inner.assign(claim, progress, now);
    }
    fn admit(&mut self, claim: Claim, chunk: Chunk, now: Instant) {
        self.inner.admit(claim, chunk, now);
    }
    fn next(&mut self, now: Instant) -> Next {
        let next = self.inner.next(now);
        if let (Next::Run(turn), Bug::Overtakes) = (&next, self.bug) {
            self.inner.complete(turn.id(), DONE, now);
        }
        next
    }
    fn complete(&mut self, id: TurnId, verdict: Verdict, now: Instant) -> Completed {
        let failed = matches!(verdict.rest, Rest::Again { counted: true, .. });
        let verdict = if failed && self.bug == Bug::FinishesFailures { DONE } else { verdict };
        let mut completed = self.inner.complete(id, verdict, now);
        // `next` has moved the progress without reporting it. Otherwise it would never be committed.
        completed.progressed |= self.bug == Bug::Overtakes;
        completed
    }
    fn gone(&mut self, claim: Claim, offset: Offset, now: Instant) -> Completed {
        self.inner.gone(claim, offset, now)
    }
    fn hold(&mut self, scope: &Scope, how: Option<Hold>) {
        // The failed record already counts as done, so it would never be moved and its hold never end.
        if self.bug != Bug::Overtakes {
            self.inner.hold(scope, how);
        }
    }
    fn revoke(&mut self, claim: Claim, how: Revoke) -> usize {
        self.inner.revoke(claim, how)
    }
    fn progress(&mut self, claim: Claim) -> Option<Progress> {
        self.inner.progress(claim)
    }
    fn committed(&mut self, claim: Claim, progress: &Progress) {
        self.inner.committed(claim, progress);
    }
    fn credit(&mut self) -> Option<(Claim, Budget)> {
        self.inner.credit()
    }
    fn is_full(&self, claim: Claim) -> bool {
        self.inner.is_full(claim)
    }
    fn explain(&self, scope: &Scope) -> Option<Explain> {
        self.inner.explain(scope)
    }
    fn load(&self) -> Load {
        self.inner.load()
    }
}

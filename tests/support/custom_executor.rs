//! A custom executor that forwards only the required methods.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use procession::executor::{Chains, Completed, Explain, Hold, Load, Next, Revoke, Scope, Verdict};
use procession::{Budget, Chunk, Claim, GroupExecutor, Offset, Progress, TurnId};

/// Counts the calls of `explain`.
pub(crate) struct CountsLookups(pub(crate) Chains, pub(crate) Arc<AtomicUsize>);

impl GroupExecutor for CountsLookups {
    fn explain(&self, scope: &Scope) -> Option<Explain> {
        self.1.fetch_add(1, Ordering::SeqCst);
        self.0.explain(scope)
    }
    fn assign(&mut self, claim: Claim, progress: &Progress, now: Instant) {
        self.0.assign(claim, progress, now);
    }
    fn admit(&mut self, claim: Claim, chunk: Chunk, now: Instant) {
        self.0.admit(claim, chunk, now);
    }
    fn next(&mut self, now: Instant) -> Next {
        self.0.next(now)
    }
    fn complete(&mut self, id: TurnId, verdict: Verdict, now: Instant) -> Completed {
        self.0.complete(id, verdict, now)
    }
    fn gone(&mut self, claim: Claim, offset: Offset, now: Instant) -> Completed {
        self.0.gone(claim, offset, now)
    }
    fn hold(&mut self, scope: &Scope, how: Option<Hold>) {
        self.0.hold(scope, how);
    }
    fn revoke(&mut self, claim: Claim, how: Revoke) -> usize {
        self.0.revoke(claim, how)
    }
    fn progress(&mut self, claim: Claim) -> Option<Progress> {
        self.0.progress(claim)
    }
    fn committed(&mut self, claim: Claim, progress: &Progress) {
        self.0.committed(claim, progress);
    }
    fn credit(&mut self) -> Option<(Claim, Budget)> {
        self.0.credit()
    }
    fn is_full(&self, claim: Claim) -> bool {
        self.0.is_full(claim)
    }
    fn load(&self) -> Load {
        self.0.load()
    }
}

//! Protects dead letters from members that discard the cursors of isolated groups.
//!
//! Such a member delivers the records of older dead letters again. An earlier version would still absorb the newest
//! ones, as after a crash, and so pass those records. It retires them all if the checkpoints have an epoch above that
//! of every letter. So beside cursors that it cannot use, their epochs have a high bit set.

use super::{Continuation, Progress};

/// An earlier version can use this many cursors with Kafka's default metadata, whatever its policy.
const CURSORS_MAX: usize = 48;

impl Progress {
    /// What to commit in its place, if that differs. With `always`, no earlier version can use its cursors.
    pub(crate) fn with_raised_epochs(&self, always: bool) -> Option<Self> {
        let changed = self.map_continuations(Continuation::raised)?;
        let isolated = self.isolated()?;
        (always || !isolated.tenants.is_empty() || isolated.cursors.len() > CURSORS_MAX)
            .then_some(changed)
    }

    /// Reverts [`with_raised_epochs`](Self::with_raised_epochs). If the cursors are gone, the claim continues as it does after a seek.
    pub(crate) fn with_real_epochs(&self) -> Option<Self> {
        let plain = self.map_continuations(Continuation::lowered)?;
        Some(if self.isolated().is_some() { plain } else { plain.for_repeat() })
    }

    /// Returns `None` if no checkpoint changes.
    fn map_continuations(&self, map: fn(Continuation) -> Option<Continuation>) -> Option<Self> {
        let (mut marks, mut changed) = (self.decode_marks(), false);
        for checkpoint in marks.checkpoints.iter_mut().flatten() {
            if let Some(continuation) = map(checkpoint.continuation) {
                (checkpoint.continuation, changed) = (continuation, true);
            }
        }
        changed.then(|| self.with_other_marks(&marks.to_bytes()))
    }
}

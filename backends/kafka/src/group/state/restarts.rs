//! Holds back the restart of a partition's fetcher until a handoff has ended.
//!
//! A restart unassigns the partition, which librdkafka would take as the answer to the revocation.

use procession_core::{Budget, Claim, Offset, PartitionId};

type Starts = Vec<(Claim, Offset)>;
type Windows = Vec<(Claim, Budget)>;

#[derive(Debug, Default)]
pub(crate) struct DeferredRestarts {
    starts: Starts,
    /// Those of the deferred claims, which have no buffer yet.
    windows: Windows,
}

impl DeferredRestarts {
    pub(crate) const fn is_empty(&self) -> bool {
        self.starts.is_empty()
    }

    /// Returns the earlier and the new commands, except those of the claims that `must_wait`.
    pub(crate) fn pass(
        &mut self,
        starts: Starts,
        windows: Windows,
        must_wait: impl Fn(PartitionId) -> bool,
    ) -> (Starts, Windows) {
        if self.is_empty() && starts.is_empty() {
            return (starts, windows);
        }
        let (held, starts): (Starts, Starts) =
            self.starts.drain(..).chain(starts).partition(|(claim, _)| must_wait(claim.partition));
        let is_held = |(claim, _): &(Claim, Budget)| held.iter().any(|(it, _)| it == claim);
        let (held_windows, windows) = self.windows.drain(..).chain(windows).partition(is_held);
        (self.starts, self.windows) = (held, held_windows);
        (starts, windows)
    }
}

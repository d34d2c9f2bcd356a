//! Tracks the claims that wait for `on_claim`.
//!
//! ```text
//!  requested ─> running ─> done ─> owned
//!      └───────────┴─────────┴───> abandoned
//! ```

use std::collections::BTreeMap;
use std::time::Instant;

use crate::types::{Claim, PartitionId};

#[derive(Default)]
pub(crate) struct Restores(BTreeMap<Claim, Restore>);

pub(super) struct Restore {
    pub(super) since: Instant,
    /// Why the last call of the hook has failed.
    pub(super) error: Option<String>,
    phase: Phase,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Requested,
    Running,
    Done,
    /// The hook was called, and its future may not have been dropped yet.
    Abandoned,
}

impl Restores {
    pub(crate) fn request(&mut self, claim: Claim, now: Instant) {
        self.0.insert(claim, Restore { since: now, error: None, phase: Phase::Requested });
    }

    /// The claims whose hook may be called now. One waits for the end of an earlier claim of its partition.
    pub(crate) fn start(&mut self) -> Vec<Claim> {
        let mut started = Vec::new();
        let mut previous = None;
        for (claim, restore) in &mut self.0 {
            let is_first = previous.replace(claim.partition) != Some(claim.partition);
            if is_first && restore.phase == Phase::Requested {
                restore.phase = Phase::Running;
                started.push(*claim);
            }
        }
        started
    }

    pub(crate) fn failed(&mut self, claim: Claim, error: String) {
        if let Some(restore) = self.0.get_mut(&claim) {
            restore.error = Some(error);
        }
    }

    pub(crate) fn succeeded(&mut self, claim: Claim) {
        if let Some(restore) = self.0.get_mut(&claim).filter(|it| it.phase == Phase::Running) {
            restore.phase = Phase::Done;
        }
    }

    pub(crate) fn is_done(&self, claim: Claim) -> bool {
        self.phase(claim) == Some(Phase::Done)
    }

    pub(crate) fn is_abandoned(&self, claim: Claim) -> bool {
        self.phase(claim) == Some(Phase::Abandoned)
    }

    /// Whether the claim is neither owned nor reported as ended.
    pub(crate) fn contains(&self, claim: Claim) -> bool {
        self.0.contains_key(&claim)
    }

    /// The member will not own the claim.
    pub(crate) fn abandon(&mut self, claim: Claim) {
        match self.0.get_mut(&claim) {
            Some(restore) if restore.phase != Phase::Requested => restore.phase = Phase::Abandoned,
            _ => _ = self.0.remove(&claim),
        }
    }

    /// The claim is owned, or its end is reported. Returns whether its hook was called.
    pub(super) fn remove(&mut self, claim: Claim) -> bool {
        self.0.remove(&claim).is_some_and(|restore| restore.phase != Phase::Requested)
    }

    pub(crate) fn claims(&self) -> Vec<Claim> {
        self.0.keys().copied().collect()
    }

    /// The partitions that wait for their hook.
    pub(super) fn waiting(&self) -> impl Iterator<Item = (PartitionId, &Restore)> {
        let waiting = self.0.iter().filter(|(_, restore)| restore.is_waiting());
        waiting.map(|(claim, restore)| (claim.partition, restore))
    }

    fn phase(&self, claim: Claim) -> Option<Phase> {
        self.0.get(&claim).map(|restore| restore.phase)
    }
}

impl Restore {
    const fn is_waiting(&self) -> bool {
        matches!(self.phase, Phase::Requested | Phase::Running)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consumer::state::fixtures::{CLAIM, next_claim};

    #[test]
    fn a_claim_starts_after_the_end_of_the_previous_one_is_reported() {
        let mut restores = Restores::default();
        restores.request(CLAIM, Instant::now());
        assert_eq!(restores.start(), [CLAIM]);
        restores.abandon(CLAIM);
        restores.succeeded(CLAIM);
        restores.request(next_claim(), Instant::now());
        assert!(restores.is_abandoned(CLAIM) && restores.start().is_empty());
        assert!(restores.remove(CLAIM));
        assert_eq!(restores.start(), [next_claim()]);
    }

    #[test]
    fn a_claim_whose_hook_was_not_called_has_no_end() {
        let mut restores = Restores::default();
        restores.request(CLAIM, Instant::now());
        restores.abandon(CLAIM);
        assert!(restores.start().is_empty() && !restores.remove(CLAIM));
    }
}

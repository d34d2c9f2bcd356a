//! Finds the record that has failed a batch, when the failure does not name one.
//!
//! Each such failure halves the group's turns, or after a timeout cuts them to a tenth. They stay that short until the
//! group has passed the records of the failed turn. So the bad record fails alone in the end.

use std::collections::HashMap;

use crate::executor::Scope;
use crate::types::{Claim, Offset};

#[derive(Default)]
pub(super) struct ShortTurns(HashMap<Scope, Short>);

struct Short {
    claim: Claim,
    /// The last record of the failed turn.
    last: Offset,
    records_max: usize,
}

/// A turn of several records that has failed as a whole.
#[derive(Clone, Copy)]
pub(super) struct FailedBatch {
    pub(super) claim: Claim,
    pub(super) last: Offset,
    pub(super) records: usize,
    pub(super) is_timeout: bool,
}

impl ShortTurns {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Limits the group's next turns after `batch` has failed. May forget groups for which `has_records` is false.
    pub(super) fn shorten(
        &mut self,
        scope: Scope,
        batch: FailedBatch,
        has_records: impl Fn(&Scope) -> bool,
    ) {
        if self.0.len() == self.0.capacity() {
            self.0.retain(|scope, _| has_records(scope));
            self.0.reserve(self.0.len());
        }
        let records_max = batch.records.div_ceil(if batch.is_timeout { 10 } else { 2 });
        self.0.insert(scope, Short { claim: batch.claim, last: batch.last, records_max });
    }

    /// The limit for the group's turn that starts at `head`.
    pub(super) fn records_max(
        &mut self,
        scope: &Scope,
        claim: Claim,
        head: Offset,
    ) -> Option<usize> {
        let short = self.0.get(scope)?;
        if short.claim == claim && head <= short.last {
            return Some(short.records_max);
        }
        self.0.remove(scope);
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consumer::state::fixtures::CLAIM;

    const BATCH: FailedBatch =
        FailedBatch { claim: CLAIM, last: Offset::new(98), records: 99, is_timeout: false };

    #[test]
    fn turns_are_short_until_the_failed_records_are_finished() {
        for (is_timeout, limit) in [(false, Some(50)), (true, Some(10))] {
            let (mut turns, scope) = (ShortTurns::default(), Scope::new(CLAIM.partition, "a"));
            turns.shorten(scope.clone(), FailedBatch { is_timeout, ..BATCH }, |_| true);
            let limits =
                [0, 98, 99].map(|head| turns.records_max(&scope, CLAIM, Offset::new(head)));
            assert_eq!((limits, turns.is_empty()), ([limit, limit, None], true));
        }
    }

    #[test]
    fn idle_groups_are_forgotten() {
        let mut turns = ShortTurns::default();
        for key in 0..1000 {
            turns.shorten(Scope::new(CLAIM.partition, key.to_string()), BATCH, |_| false);
        }
        assert!(turns.0.len() < 10);
    }
}

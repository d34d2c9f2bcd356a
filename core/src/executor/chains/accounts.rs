//! Checks in debug builds that the running totals match the records.

use super::Chains;
use crate::types::Budget;

/// Up to this size a claim is checked at each commit. A larger one is checked when it is revoked.
pub(super) const CHECKED_RECORDS_MAX: usize = 1024;
/// Each revocation checks the totals of all claims, so with more of them a shutdown would take too long.
const CHECKED_CLAIMS_MAX: u32 = 256;

impl Chains {
    pub(super) fn check_accounts(&self, slot: u32) {
        let Some(live) = self.claims.live(slot).filter(|_| cfg!(debug_assertions)) else { return };
        let (mut held, mut isolated, mut evicted) = (Budget::ZERO, Budget::ZERO, Budget::ZERO);
        for entry in live.entries.used() {
            let charged = Budget::new(1, live.entries.bytes(entry));
            held = held.plus(charged);
            if self.groups.get(live.entries.chain_of(entry)).is_isolated() {
                isolated = isolated.plus(charged);
            }
            if live.entries.get(entry).is_evicted() {
                evicted = evicted.plus(Budget::new(1, live.entries.body_bytes(entry)));
            }
        }
        assert_eq!(held, live.held, "the records of {}", live.claim.partition);
        assert_eq!(evicted, Budget::new(live.entries.evicted(), live.reloaded_bytes), "evicted");
        // A drain leaves the records that it drops in the cursors.
        assert!(live.draining || isolated == live.cursors.held(), "isolated: {isolated:?}");
    }

    pub(super) fn check_totals(&self) {
        if self.claims.len() > CHECKED_CLAIMS_MAX {
            return;
        }
        let all = || (0..self.claims.len()).filter_map(|slot| self.claims.live(slot));
        debug_assert_eq!(self.held, all().map(|it| it.held).fold(Budget::ZERO, Budget::plus));
        debug_assert_eq!(self.reloaded_bytes, all().map(|it| it.reloaded_bytes).sum::<u64>());
        debug_assert_eq!(
            self.claims.pool().isolated(),
            all().map(|it| it.cursors.group_count() as u64).sum::<u64>()
        );
        debug_assert_eq!(
            self.claims.pool().lent(),
            all()
                .flat_map(|it| it.cursors.indexes().map(|index| it.cursors.loan(index).granted))
                .fold(Budget::ZERO, Budget::plus)
        );
    }
}

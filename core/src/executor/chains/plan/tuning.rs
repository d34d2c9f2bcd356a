//! The numbers of the memory policy, each with its reason. None affects order or durability.

use crate::executor::timeline::Nanos;
use crate::types::Budget;

const MS: Nanos = 1_000_000;

/// A numerator and a denominator.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fraction(u64, u64);

impl Fraction {
    pub(crate) const fn of(self, amount: u64) -> u64 {
        (amount / self.1).saturating_mul(self.0)
    }
}

// Eviction and reloads.

/// A reader or the member is short of bytes from here on. Credit moves in steps, so none is ever exactly full.
pub(crate) const SHORT: Fraction = Fraction(3, 4);
/// A window waits this long for its first eviction. Short retries, isolation and parking cost less, and act sooner.
pub(crate) const EVICT_AFTER: Nanos = 500 * MS;
/// An eviction or an isolation must free this much of a window, or something else fills it.
pub(crate) const FREED_MIN: Fraction = Fraction(1, 8);
/// A cursor may always exceed its room by one record. Above this, its records are too large for that.
pub(crate) const OVERSIZED: Fraction = Fraction(5, 4);
/// With room for fewer payloads, cursors drift apart and stop sharing their reads.
pub(crate) const PAYLOADS_MIN: u64 = 16;
/// The most that one isolated group holds, without batches. It lasts for two reads.
pub(crate) const GROUP_MAX: Budget = Budget::new(8192, 4 << 20);
/// A turn or an interval of this length makes its group stuck.
pub(crate) const STUCK_AFTER: Nanos = 1_000 * MS;
/// Each eviction lets one more window be read, so the next check follows as soon as its cost allows.
pub(crate) const RECHECK_MIN: Nanos = 5 * MS;
pub(crate) const RECHECK_PER_RECORD: Nanos = 1_000;
/// How often a claim that evicts asks where retention is.
pub(crate) const HORIZON_EVERY: Nanos = 10_000 * MS;
/// Reloaded payloads may always take this much on top of the budget, so that they and new records never compete.
pub(crate) const RELOAD_SHARE: Fraction = Fraction(1, 4);
/// They may take more while the member holds less than this in all, as when it recovers from an outage.
pub(crate) const RELOAD_SHARE_MAX: Fraction = Fraction(1, 2);
/// A reload waits until this much of that share is free, so that small records are read in batches.
pub(crate) const RELOAD_MIN: Fraction = Fraction(1, 16);
/// The most that one reload reads.
pub(crate) const RELOAD_MAX: Budget = Budget::new(4096, 2 << 20);

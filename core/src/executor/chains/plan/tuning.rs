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

    pub(crate) const fn ceil_of(self, amount: u64) -> u64 {
        amount.div_ceil(self.1).saturating_mul(self.0)
    }

    pub(crate) const fn rest_of(self, amount: u64) -> u64 {
        amount - self.of(amount)
    }

    /// At least one record and one byte.
    pub(crate) fn part_of(self, whole: Budget) -> Budget {
        Budget::new(self.of(whole.records).max(1), self.of(whole.bytes).max(1))
    }
}

// Dividing the budget.

/// Every claim keeps this much of an equal share, so that an idle one can start at once.
pub(crate) const CLAIM_RESERVE: Fraction = Fraction(1, 4);
/// A claim above an equal share leaves this much of what is free, so that competing claims end up with equal parts.
pub(crate) const LEFT_FREE: Fraction = Fraction(1, 4);
/// Credit cannot be taken back. So a claim gets this many times what it holds, and at most this much of a share.
pub(crate) const CREDIT_GROWTH: u64 = 3;
pub(crate) const CREDIT_STEP_MAX: Fraction = Fraction(1, 2);
/// Isolated groups and tenants divide this much. The rest is for the windows, which find new groups.
pub(crate) const ISOLATED_SHARE: Fraction = Fraction(1, 2);
/// Loans leave this much to the windows, and to the cursors without a loan.
pub(crate) const WINDOW_FLOOR: Fraction = Fraction(3, 16);
pub(crate) const ISOLATED_FLOOR: Fraction = Fraction(1, 8);
/// Each cursor holds at least one record, and together they leave this part of the records.
pub(crate) const NEVER_ISOLATED: Fraction = Fraction(1, 4);
/// The fewest and the most cursors, whatever the budget. The most fit one request to a shared file log.
pub(crate) const CURSORS_MIN: u64 = 2;
pub(crate) const ISOLATED_MAX: u64 = 200_000;
/// The most that one isolated group holds, without batches. It lasts for two reads.
pub(crate) const GROUP_MAX: Budget = Budget::new(8192, 4 << 20);
/// An isolated group that runs may hold at least this many batches, so that they stay full between reads.
pub(crate) const GROUP_TURNS_MIN: u64 = 4;
/// With room for fewer batches, a quarter of that does not cover the running turn and the next.
pub(crate) const EARLY_REFILL_TURNS: u64 = 8;
/// An isolated tenant runs many turns at once, so it gets as much as this many groups.
pub(crate) const TENANT_GROUPS: u64 = 16;
/// Its part can shrink to one record, so in the limit on their number it counts as this many.
pub(crate) const TENANT_GROUPS_MIN: u64 = 2;

// Finding the groups that fill a window.

/// A reader or the member is short of room from here on. Credit moves in steps, so none is ever exactly full.
pub(crate) const SHORT: Fraction = Fraction(3, 4);
/// The same in quarters, and for tenants while workers are busy, because a claim then reads less far ahead.
pub(crate) const FULL_QUARTERS: u64 = 3;
pub(crate) const BUSY_FULL_QUARTERS: u64 = 2;
/// Below this, a later shortage is a new one, and is reported again.
pub(crate) const ROOMY_QUARTERS: u64 = 1;
/// An eviction or an isolation must free this much of a window, or something else fills it.
pub(crate) const FREED_MIN: Fraction = Fraction(1, 8);
/// What has this much of a whole decides how the whole is treated.
pub(crate) const MOSTLY: Fraction = Fraction(1, 2);
/// Groups and tenants below this part of the largest free too little for the cost of a cursor.
pub(crate) const SMALL: Fraction = Fraction(1, 16);
/// So do groups below one such part of the window, unless there is room for many cursors.
pub(crate) const SHORT_GROUP_PARTS: u64 = 256;
/// Isolating some of many equal ones would only let the rest fill the window. They must be this many times larger.
pub(crate) const OUTLIER: u64 = 4;
/// While workers are busy, groups are isolated only if they hold this many records on average. A backlog of more
/// groups delays none of them for another, and reading it twice would gain nothing.
pub(crate) const BUSY_RECORDS_MIN: u64 = 64;
/// How many groups of a claim that is not full are sampled, to find the hot ones.
pub(crate) const SAMPLES_MIN: usize = 128;
/// Fewer groups of one record fill no claim, unless the budget or the progress is small.
pub(crate) const SINGLES_MIN: u64 = 512;
/// The time between samples while a decision is pending.
pub(crate) const SAMPLE_SOON: Nanos = 50 * MS;
/// The time between samples of a full claim in which no group can be isolated.
pub(crate) const SAMPLE_FULL: Nanos = 200 * MS;
pub(crate) const SAMPLE_OTHERWISE: Nanos = 1_000 * MS;
/// A claim with `STILL_RECORDS_MIN` records, none of which has arrived or finished for `STILL_AFTER`, is sampled only
/// once per `SAMPLE_STILL`. A sample walks the whole window, which costs too much for each probe of an outage.
pub(crate) const STILL_RECORDS_MIN: u64 = 256;
pub(crate) const STILL_AFTER: Nanos = 10_000 * MS;
pub(crate) const SAMPLE_STILL: Nanos = 4_000 * MS;
/// A group that takes this long per record is slow.
pub(crate) const SLOW: Nanos = 5 * MS;
/// So is any group while the whole member finishes at most one record in this time. Above that rate, a second read
/// costs a noticeable part of the throughput.
pub(crate) const MEMBER_SLOW: Nanos = 20_000;
/// A group is hot if its backlog grows in two consecutive windows of this length.
pub(crate) const HOT_WINDOW: Nanos = 5_000 * MS;
/// The growth must be this many records, and this part of those finished.
pub(crate) const HOT_GROWTH: Fraction = Fraction(1, 10);
pub(crate) const HOT_GROWTH_MIN: u32 = 16;
/// How many consecutive intervals or windows must agree.
pub(crate) const STREAK: u8 = 2;

// Tenants.

/// A tenant with fewer groups in a claim is isolated group by group.
pub(crate) const WIDE_GROUPS: usize = 8;
/// While workers are idle, a tenant is worth a cursor with this many records, or this part of a small window.
pub(crate) const TENANT_RECORDS_MIN: u64 = 16;
pub(crate) const TENANT_PART_MIN: Fraction = Fraction(1, 32);
/// How many consecutive checks must find the claim full, so that a burst isolates nothing.
pub(crate) const CHECKS_MIN: u32 = 2;
/// Each choice walks the window, and a backlog of many small tenants keeps it full.
pub(crate) const BUSY_CHOICE_EVERY: u32 = 4;
/// If tenants that take little of the progress free this much, the others stay in the window.
pub(crate) const CHEAP_FREES: Fraction = Fraction(1, 4);
/// A tenant is read again once this much of its room is free, so a split must free it. The second is for a loan.
pub(crate) const SPLIT_FREES: Fraction = Fraction(1, 4);
pub(crate) const LAST_SPLIT_FREES: Fraction = Fraction(1, 16);
/// Splits leave room for this many more cursors, so that one tenant cannot take them all.
pub(crate) const SPLIT_RESERVE: Fraction = Fraction(1, 8);
/// A starved tenant asks for this many times what it holds, which passes any number of keys in a few checks.
pub(crate) const LOAN_GROWTH: u64 = 2;
/// It keeps up to this many times what it holds, so that one finished record does not shrink the loan.
pub(crate) const LOAN_KEPT: u64 = 4;
/// A tenant that waits for reads borrows up to this much. An equal part can be a few records.
pub(crate) const READ_LOAN: Fraction = Fraction(1, 256);
/// Smaller changes of the loans are ignored, because each one visits every isolated group.
pub(crate) const LOAN_TOLERANCE: Fraction = Fraction(1, 32);
/// A tenant is rewound only if it is this far above its room, which spares the work when that shrinks a little.
pub(crate) const REWIND_MARGIN: Fraction = Fraction(1, 4);

// Eviction and reloads.

/// A window waits this long for its first eviction. Short retries, isolation and parking cost less, and act sooner.
pub(crate) const EVICT_AFTER: Nanos = 500 * MS;
/// A cursor may always exceed its room by one record. Above this, its records are too large for that.
pub(crate) const OVERSIZED: Fraction = Fraction(5, 4);
/// With room for fewer payloads, cursors drift apart and stop sharing their reads.
pub(crate) const PAYLOADS_MIN: u64 = 16;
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

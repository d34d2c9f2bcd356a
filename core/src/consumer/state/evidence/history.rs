//! The recent results of a consumer's turns, or of a tenant's.

use std::time::Instant;

/// Failures are taken to be random if this many of the last 32 successes had failed before.
const RECOVERIES_MIN: u32 = 3;

#[derive(Default)]
pub(super) struct History {
    /// The number of the latest failure after which a turn has started and succeeded.
    passed: u64,
    streak: Option<Streak>,
    /// A bit for each of the latest successes, set if its record had failed right after another success.
    recoveries: u32,
    /// The streak in which the last of those had failed. The records of one outage count once.
    recovered_from: u64,
}

/// The failures since the last success.
pub(super) struct Streak {
    /// The number of the first.
    pub(super) first: u64,
    pub(super) since: Instant,
    pub(super) last_at: Instant,
    /// At most as many as open the breaker.
    pub(super) groups: Vec<u64>,
    pub(super) unanswered_groups: Distinct,
    pub(super) tenants: Distinct,
    /// Those that were not failing before.
    pub(super) new_tenants: Distinct,
    /// These failures would open a breaker.
    pub(super) is_outage: bool,
}

/// Counts hashes up to two.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Distinct {
    None,
    One(u64),
    Several,
}

impl Distinct {
    pub(super) fn add(&mut self, hash: u64) {
        let is_only = *self == Self::None || *self == Self::One(hash);
        *self = if is_only { Self::One(hash) } else { Self::Several };
    }
}

impl History {
    pub(super) const fn streak(&self) -> Option<&Streak> {
        self.streak.as_ref()
    }

    /// The groups that have failed since the last success.
    pub(super) fn failing_groups(&self) -> usize {
        self.streak().map_or(0, |streak| streak.groups.len())
    }

    /// Whether a turn has started after this failure, and succeeded.
    pub(super) const fn has_passed(&self, failure: u64) -> bool {
        self.passed >= failure
    }

    pub(super) const fn fails_at_random(&self) -> bool {
        self.recoveries.count_ones() >= RECOVERIES_MIN
    }

    /// Returns the streak to which the failure with this number belongs.
    pub(super) fn failed(&mut self, number: u64, now: Instant) -> &mut Streak {
        let streak = self.streak.get_or_insert_with(|| Streak {
            first: number,
            since: now,
            last_at: now,
            groups: Vec::new(),
            unanswered_groups: Distinct::None,
            tenants: Distinct::None,
            new_tenants: Distinct::None,
            is_outage: false,
        });
        streak.last_at = now;
        streak
    }

    /// A turn that started after this many `failures` has succeeded. Its record may have `failed_in` a streak.
    #[inline]
    pub(super) fn succeeded(&mut self, failures: u64, failed_in: Option<u64>) {
        self.passed = self.passed.max(failures);
        // A slow turn that began before an outage can succeed during it.
        self.streak.take_if(|streak| streak.first <= failures);
        let is_recovery =
            failed_in.is_some_and(|it| std::mem::replace(&mut self.recovered_from, it) != it);
        self.recoveries = self.recoveries << 1 | u32::from(is_recovery);
    }
}

//! Options for [`Chains`](super::Chains).

use std::time::Duration;

use crate::AbsentKey;
use crate::executor::Order;
use crate::types::Budget;

/// Options for [`Chains`](super::Chains), the default executor.
///
/// ```
/// use procession_core::{Budget, Chains, ChainsOptions};
/// let options = ChainsOptions::new().budget(Budget::new(10_000, 8 << 20)).rereadable(true);
/// let chains = Chains::new(options);
/// # let _ = chains;
/// ```
#[derive(Clone, Debug)]
pub struct ChainsOptions {
    pub(super) budget: Budget,
    pub(super) bodies_max: u32,
    /// Whether `bodies_max` also applies without memory pressure.
    pub(super) bodies_strict: bool,
    pub(super) rereadable: bool,
    pub(super) batch_credit: bool,
    pub(super) pauses_reading: bool,
    pub(super) lends: bool,
    pub(super) isolated_max: usize,
    pub(super) ordering_id: u32,
    pub(super) takes_all: bool,
    pub(super) ranges_max: usize,
    pub(super) progress_bytes_max: usize,
    pub(super) turn_records_max: u32,
    pub(super) linger: Duration,
    pub(super) group_interval: Duration,
    pub(super) order: Order,
    pub(super) absent_key: AbsentKey,
    pub(super) seed: Option<(u64, u64)>,
}

impl Default for ChainsOptions {
    fn default() -> Self {
        Self {
            budget: Budget::new(100_000, 64 << 20),
            bodies_max: 64,
            bodies_strict: false,
            rereadable: false,
            batch_credit: false,
            pauses_reading: false,
            lends: false,
            isolated_max: 0,
            ordering_id: 0,
            takes_all: false,
            ranges_max: 16_384,
            progress_bytes_max: usize::MAX,
            turn_records_max: 1,
            linger: Duration::ZERO,
            group_interval: Duration::ZERO,
            order: Order::PerGroup,
            absent_key: AbsentKey::Reject,
            seed: None,
        }
    }
}

impl ChainsOptions {
    /// Creates the default options.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Limits the unfinished records and their bytes, over all claims. The default is 100,000
    /// records and 64 MiB.
    ///
    /// Each claim gets an equal share of at least one record, so a stuck partition cannot starve
    /// another. Reading of a claim pauses at its share. Shares shrink when a claim is added, so the
    /// total may exceed the budget until the records already delivered are finished.
    #[must_use]
    pub const fn budget(mut self, budget: Budget) -> Self {
        self.budget = budget;
        self
    }

    /// Sets how many records of one group keep their bodies in memory, at least one. Further
    /// records keep only their offsets and are read again when needed. Applies only if the log is
    /// [`rereadable`](Self::rereadable).
    ///
    /// The default is 64, and applies only if the partition holds more than half of its byte share
    /// and the group either has over two fifths of the partition's records or is stalled (blocked,
    /// backing off for 10 s or more, or backing off after 8 attempts). Each such group reads that
    /// part of the log again, in batches that may exceed the share by a quarter. A limit set here
    /// always applies.
    #[must_use]
    pub const fn bodies_max(mut self, records: u32) -> Self {
        self.bodies_max = if records == 0 { 1 } else { records };
        self.bodies_strict = true;
        self
    }

    /// Sets whether records can be read again at any time
    /// ([`LogInfo::rereadable`](crate::LogInfo::rereadable)). The default is `false`.
    #[must_use]
    pub const fn rereadable(mut self, yes: bool) -> Self {
        self.rereadable = yes;
        self
    }

    /// Whether small amounts of credit are collected for a short time, because each one causes a read.
    pub(crate) const fn batch_credit(mut self, yes: bool) -> Self {
        self.batch_credit = yes;
        self
    }

    /// Whether reading pauses while quick turns have enough records.
    pub(crate) const fn pauses_reading(mut self, yes: bool) -> Self {
        self.pauses_reading = yes;
        self
    }

    /// Lets claims borrow the budget that others do not use, and isolates up to `groups_max` groups of each. The
    /// caller must check for lag and read their backlog. `ordering_id` is stored with their cursors.
    pub(crate) const fn isolating(mut self, groups_max: usize, ordering_id: u32) -> Self {
        (self.lends, self.isolated_max, self.ordering_id) = (true, groups_max, ordering_id);
        self
    }

    /// Whether a turn takes all waiting records of its group, of which the caller runs one.
    pub(crate) const fn takes_all(mut self, yes: bool) -> Self {
        self.takes_all = yes;
        self
    }

    /// Pauses reading of a claim while its progress has this many finished ranges (runs of finished
    /// records above an unfinished one). The default is 16,384.
    ///
    /// Delivered records still run, so the number of ranges is at most this limit plus the claim's
    /// share of records. This bounds memory; [`progress_bytes_max`](Self::progress_bytes_max)
    /// bounds the stored size.
    #[must_use]
    pub const fn ranges_max(mut self, ranges: usize) -> Self {
        self.ranges_max = ranges;
        self
    }

    /// Limits the encoded size of a partition's progress ([`Progress::to_bytes`]), for stores with
    /// a size limit. Unlimited by default.
    ///
    /// Before a turn starts, the executor assumes that every running record adds a range. A turn
    /// that might not fit is cut to its first record, or waits ([`GroupState::Aside`]), which also
    /// pauses reading of its partition. The first unfinished record, and a single record between
    /// two finished ranges, never wait. So every record eventually runs under any limit, provided
    /// that the first one finishes. While that record is blocked or backing off, most of its
    /// partition may wait.
    ///
    /// Reading far ahead creates more ranges. With a limit, a claim therefore holds 512 times the
    /// [batch size](Self::batch) in records, and uses more of its share of the
    /// [`budget`](Self::budget) only while nothing is ready to run, or the records wait in a few slow groups.
    ///
    /// Progress that already exceeds the limit when it is claimed only shrinks. Without ranges, it
    /// takes up to 12 bytes plus its marks, whatever the limit.
    ///
    /// [`Progress::to_bytes`]: crate::Progress::to_bytes
    /// [`GroupState::Aside`]: crate::GroupState::Aside
    #[must_use]
    pub const fn progress_bytes_max(mut self, bytes: usize) -> Self {
        self.progress_bytes_max = bytes;
        self
    }

    /// Sets the maximum number of records in a turn, at least one, and how long a group waits to
    /// fill a turn. The default is one record and no wait.
    ///
    /// A turn takes the first records of a scope whose bodies are in memory, so
    /// [`bodies_max`](Self::bodies_max) can shorten it. Records that its verdict leaves unfinished
    /// stay at the head, and their retry includes records that have arrived since.
    ///
    /// A scope with fewer than `records_max` records waits for at most `linger`, counted from when
    /// its head could first have run. This delays only that scope. The wait does not end early when
    /// the claim has used up its share of the [`budget`](Self::budget) and no more records can
    /// arrive. Retries, records that are scopes of their own, and parked or cascading groups never
    /// wait. Those groups are diverted up to 4,096 records at a time, regardless of `records_max`.
    ///
    /// ```
    /// use std::time::Duration;
    /// use procession_core::{Chains, ChainsOptions};
    /// // Up to sixteen records of one group per turn, without waiting.
    /// let greedy = Chains::new(ChainsOptions::new().batch(16, Duration::ZERO));
    /// // Fewer and fuller turns, up to five milliseconds later.
    /// let patient = Chains::new(ChainsOptions::new().batch(16, Duration::from_millis(5)));
    /// # let _ = (greedy, patient);
    /// ```
    #[must_use]
    pub const fn batch(mut self, records_max: u32, linger: Duration) -> Self {
        self.turn_records_max = if records_max == 0 { 1 } else { records_max };
        self.linger = linger;
        self
    }

    /// Sets the minimum time between the starts of two turns of one group. The default is zero.
    ///
    /// It also applies to retries, to parked and cascading groups, and when a partition is revoked
    /// and assigned to this member again. A single diverted record
    /// ([`Rest::Divert`](crate::Rest::Divert)) does not wait, but the next turn does. Other groups
    /// are not delayed.
    ///
    /// An empty group stays in memory until its interval ends, so there are at most as many as
    /// there are turns in one interval. If a partition is revoked during a group's back-off, the
    /// start of its last turn is not known, and the interval may be counted from as late as the
    /// revocation. Under [`Order::Unordered`], the interval only separates the retries of each
    /// record.
    ///
    /// ```
    /// use std::time::Duration;
    /// use procession_core::{Chains, ChainsOptions};
    /// // No account is called more than ten times a second.
    /// let options = ChainsOptions::new().group_interval(Duration::from_millis(100));
    /// # let _ = Chains::new(options);
    /// ```
    #[must_use]
    pub const fn group_interval(mut self, interval: Duration) -> Self {
        self.group_interval = interval;
        self
    }

    /// Sets the ordering mode. The default is [`Order::PerGroup`]. Keep it the same for the
    /// lifetime of a subscription.
    ///
    /// ```
    /// use procession_core::{Chains, ChainsOptions, Order};
    /// // One record of a partition at a time, regardless of keys.
    /// let chains = Chains::new(ChainsOptions::new().order(Order::PerPartition));
    /// # let _ = chains;
    /// ```
    #[must_use]
    pub const fn order(mut self, order: Order) -> Self {
        self.order = order;
        self
    }

    /// Sets how records without a key are ordered under [`Order::PerGroup`].
    ///
    /// With [`AbsentKey::Spread`], each is its own scope. With [`AbsentKey::Serial`], those of a
    /// partition share one scope. The default, [`AbsentKey::Reject`], is enforced by the consumer;
    /// the executor treats it as `Serial`.
    #[must_use]
    pub const fn absent_key(mut self, policy: AbsentKey) -> Self {
        self.absent_key = policy;
        self
    }

    /// Seeds the key hash, for reproducible runs. The default is a random seed, which prevents
    /// producers from choosing keys that all collide.
    #[must_use]
    pub const fn seed(mut self, seed: (u64, u64)) -> Self {
        self.seed = Some(seed);
        self
    }
}

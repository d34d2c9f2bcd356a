//! Settings of [`Slots`](crate::Slots).

use std::time::Duration;

use procession_core::{AbsentKey, Budget};

/// The default budget holds hardly more records, so more slots would be idle.
const SLOTS_MAX: u32 = 1 << 16;

/// Settings of [`Slots`](crate::Slots).
///
/// ```
/// use procession_slots::{Slots, SlotsOptions};
/// let options = SlotsOptions::new().slots(16).batch(16, 500);
/// let slots = Slots::new(options);
/// # let _ = slots;
/// ```
#[derive(Clone, Debug)]
pub struct SlotsOptions {
    pub(crate) slots: u32,
    pub(crate) shared: bool,
    pub(crate) budget: Budget,
    pub(crate) batch_min: Option<u64>,
    pub(crate) batch_max: u64,
    pub(crate) batch_within: Option<Duration>,
    pub(crate) absent_key: AbsentKey,
    pub(crate) seed: Option<(u64, u64)>,
}

impl Default for SlotsOptions {
    fn default() -> Self {
        Self {
            slots: 64,
            shared: false,
            budget: Budget::new(100_000, 64 << 20),
            batch_min: None,
            batch_max: 3_000,
            batch_within: None,
            absent_key: AbsentKey::Reject,
            seed: None,
        }
    }
}

impl SlotsOptions {
    /// The default settings.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// The number of slots per partition; 64 by default. Clamped to `1..=65_536`. Each slot takes
    /// about 50 bytes, even when idle. The number is fixed, so a group always uses the same slot.
    #[must_use]
    pub const fn slots(mut self, slots: u32) -> Self {
        self.slots = match slots {
            0 => 1,
            SLOTS_MAX.. => SLOTS_MAX,
            _ => slots,
        };
        self
    }

    /// Whether all partitions share one set of slots; false by default.
    ///
    /// Sharing bounds the concurrent turns of the whole executor. It costs
    /// [throughput](crate#performance), because groups of different partitions then wait for each
    /// other.
    #[must_use]
    pub const fn shared(mut self, yes: bool) -> Self {
        self.shared = yes;
        self
    }

    /// The limit on unfinished records and their bytes, across all partitions; 100,000 records and
    /// 64 MiB by default.
    ///
    /// A batch is limited to its partition's equal share, but may always have one record. Claiming
    /// another partition shrinks the shares. Batches admitted before that are kept, so the total
    /// can exceed the budget until they finish.
    #[must_use]
    pub const fn budget(mut self, budget: Budget) -> Self {
        self.budget = budget;
        self
    }

    /// The minimum and maximum batch size, in records; one per slot and 3,000 by default. The progress of
    /// 3,000 records [fits in Kafka's commit metadata](crate#bounds).
    ///
    /// Equal bounds fix the size. `min` is raised to at least 1, and `max` to at least `min`.
    #[must_use]
    pub const fn batch(mut self, min: u32, max: u32) -> Self {
        let min = if min == 0 { 1 } else { min as u64 };
        self.batch_min = Some(min);
        self.batch_max = if max as u64 <= min { min } else { max as u64 };
        self
    }

    /// The target for a batch's total handler time in its busiest slot. The default is 16 times the
    /// batch's slowest turn, and at least 50 ms, which keeps the slots in use at any handler time. After a
    /// slower batch the size shrinks, to no less than half. After a full and faster one it grows,
    /// to no more than double. Without this setting, it also grows while less than half of the slots are in use.
    ///
    /// Only running turns count. Backoff and waiting for the concurrency limit do not.
    #[must_use]
    pub const fn batch_within(mut self, time: Duration) -> Self {
        self.batch_within = Some(time);
        self
    }

    /// How to order records without a key; `Reject` by default.
    ///
    /// `Spread` runs them independently. `Serial` runs those of a partition in order. `Reject` is
    /// enforced by the consumer; the executor treats it as `Serial`.
    #[must_use]
    pub const fn absent_key(mut self, policy: AbsentKey) -> Self {
        self.absent_key = policy;
        self
    }

    /// Seeds the hash that maps groups to slots, for reproducible runs. The default is random per
    /// executor, so that the hash is independent of the router's and an attacker cannot choose keys
    /// that collide.
    #[must_use]
    pub const fn seed(mut self, seed: (u64, u64)) -> Self {
        self.seed = Some(seed);
        self
    }
}

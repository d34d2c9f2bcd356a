//! The size and the timing of calls.

use std::time::Duration;

/// The default concurrency is this many full bulks.
pub(super) const CALLS: usize = 8;
pub(super) const LINGER: Duration = Duration::from_millis(5);

#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    pub(super) turns_max: usize,
    /// For a window: `turns_max` and the ramp count records, and each turn that joins renews the linger.
    pub(super) counts_records: bool,
    pub(super) bytes_max: usize,
    pub(super) linger: Duration,
    pub(super) timeout: Option<Duration>,
    /// A call that exceeds the timeout runs on, and the turns of a dropped call wait for the end of its time.
    pub(super) keeps_overdue: bool,
}

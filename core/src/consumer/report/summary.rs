//! What a run came to.

/// Counts of one run of a consumer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Summary {
    /// Turns that ended well.
    pub turns_done: u64,
    /// Records that became terminal.
    pub records_done: u64,
    /// Turns that ended with an error, a panic or a timeout.
    pub turns_failed: u64,
    /// Of these, the ones that panicked.
    pub turns_panicked: u64,
    /// Of these, the ones that ran for too long and were dropped; see
    /// [`turn_timeout`](crate::ConsumerBuilder::turn_timeout).
    pub turns_timed_out: u64,
    /// Turns that were dropped before their end and count as no attempt: the time to drain was over,
    /// the partition was lost, or a delivery was dropped without a verdict.
    pub turns_cancelled: u64,
    /// Of these, the deliveries that were dropped without a verdict.
    pub deliveries_abandoned: u64,
    /// Commits that the store acknowledged, one per partition and interval.
    pub commits: u64,
    /// Commits that failed and were tried again: the disk was full, the outcome unknown.
    pub commits_failed: u64,
    /// Records that failed for good and were passed over.
    pub records_skipped: u64,
    /// Records that moved to a dead-letter log, those that followed one included.
    pub records_dead: u64,
    /// Records that moved to a park log.
    pub records_parked: u64,
    /// Records that came back from such a log, and are done.
    pub records_redriven: u64,
    /// Groups that wait for a person, blocked by a record that failed for good.
    pub groups_blocked: usize,
    /// Turns still open when the run ended: blocked inside a poll, or held by the user as a
    /// [`Delivery`](crate::Delivery), they could not be dropped.
    pub turns_open: usize,
}

//! The counters of a consumer.

/// The counters of one run of a consumer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct Summary {
    /// Turns that succeeded.
    pub turns_done: u64,
    /// Records that became terminal.
    pub records_done: u64,
    /// Turns that ended with an error, a panic or a timeout.
    pub turns_failed: u64,
    /// Failed turns that panicked.
    pub turns_panicked: u64,
    /// Failed turns that exceeded the [`turn_timeout`](crate::ConsumerBuilder::turn_timeout), or by default five minutes.
    pub turns_timed_out: u64,
    /// Turns that were cancelled without counting as an attempt: the drain timed out, the partition
    /// was lost, or the delivery was dropped unacknowledged.
    pub turns_cancelled: u64,
    /// Cancelled turns whose delivery was dropped unacknowledged.
    pub deliveries_abandoned: u64,
    /// Turns that the handler [postponed](crate::Failure::postpone), or that waited again because their bulk had failed.
    pub turns_postponed: u64,
    /// Commits that the store acknowledged, one per partition and interval.
    pub commits: u64,
    /// Commits that failed and were retried, for example because the disk was full or the outcome
    /// unknown.
    pub commits_failed: u64,
    /// Records that [`Policy::Skip`](crate::Policy::Skip) dropped.
    pub records_skipped: u64,
    /// Records that the [`filter`](crate::ConsumerBuilder::filter) rejected.
    pub records_filtered: u64,
    /// Records that [`keep_newest`](crate::ConsumerBuilder::keep_newest) finished with a newer one.
    pub records_outdated: u64,
    /// Records that moved to a dead-letter log, including cascaded successors.
    pub records_dead: u64,
    /// Records that moved to a park log.
    pub records_parked: u64,
    /// Records that were redriven successfully from a dead-letter or park log.
    pub records_redriven: u64,
    /// Redriven records that failed again, and stay in their log.
    pub redrives_failed: u64,
    /// [Outputs](crate::Turn::emit) that were stored.
    pub outputs_sent: u64,
    /// Transactions that several turns shared under `Inbox::group_commit`, and that were committed.
    pub group_commits: u64,
    /// Shared transactions that failed. Their turns were repeated with one transaction each.
    pub group_commits_failed: u64,
    /// The calls of a `Bulk` handler, or the requests of `--http-batch`, including repeats.
    pub bulk_calls: u64,
    /// The turns in those calls. Divide it by `bulk_calls` for the size that bulks reach.
    pub bulk_turns: u64,
    /// Groups that a failed record has [blocked](crate::Policy::Block). It includes those that
    /// [`until_end`](crate::ConsumerBuilder::until_end) left waiting at a barrier, once for each partition in which
    /// they wait.
    pub groups_blocked: usize,
    /// How many times a lagging group or tenant was [isolated](crate::ConsumerBuilder::isolated_groups_max).
    pub isolations: u64,
    /// How many times an isolated group or tenant caught up and rejoined the others.
    pub rejoins: u64,
    /// Turns that could not be cancelled when the consumer stopped: handlers blocked inside a poll,
    /// and each [`Delivery`](crate::Delivery) that the application still held.
    pub turns_open: usize,
}

//! What the protocol rests on. Each can be taken away, and `tests/guards.rs` shows what breaks then.

/// Switches, all on in the protocol as it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Guards {
    /// A claim raises the epoch.
    pub claim_raises: bool,
    /// A claim reads the progress when it raises the epoch, not before.
    pub claim_reads_last: bool,
    /// The store refuses a commit of an older epoch.
    pub store_fences: bool,
    /// The sink refuses an effect of an older epoch.
    pub sink_fences: bool,
    /// A partition is let go only when no turn of it runs.
    pub drain_waits: bool,
    /// A partition is let go only when what is finished is durable.
    pub drain_commits: bool,
    /// A partition is let go only when no claim of it is under way.
    pub drain_waits_for_claims: bool,
    /// A claim that was taken away while it was under way is dropped when it arrives.
    pub unwanted_is_dropped: bool,
    /// A turn starts only when no older turn of its group runs here, of whatever epoch.
    pub chains_wait: bool,
    /// A failed record stays first in its group.
    pub failed_stays_first: bool,
    /// One commit of a member is under way at a time.
    pub one_commit: bool,
    /// Progress says what has ended, not what has begun.
    pub only_ended_counts: bool,
    /// A member is asked only for what it was told of.
    pub asked_once_told: bool,
}

impl Guards {
    /// The protocol as it is.
    pub const ALL: Self = Self {
        claim_raises: true,
        claim_reads_last: true,
        store_fences: true,
        sink_fences: true,
        drain_waits: true,
        drain_commits: true,
        drain_waits_for_claims: true,
        unwanted_is_dropped: true,
        chains_wait: true,
        failed_stays_first: true,
        one_commit: true,
        only_ended_counts: true,
        asked_once_told: true,
    };
}

//! Decides which records may run: the executor contract and its default implementation.

mod chains;
mod circuit;
mod explain;
mod extended;
mod hold;
mod lag;
mod order;
mod overview;
mod rate;
mod tenant;
mod timeline;
mod turn;
mod window;

pub(crate) use chains::Evictable;
pub use chains::{Chains, ChainsOptions};
pub(crate) use circuit::{
    Circuit, CircuitFailure, CircuitRules, ERROR_BYTES_MAX, Fate, sample_below, stagger,
};
pub use explain::{BarrierWait, Explain, GroupState, PartitionExplain, Stall};
pub(crate) use extended::ExtendedExecutor;
pub use hold::Hold;
pub(crate) use lag::LagEvent;
pub use order::Order;
pub(crate) use overview::{ClaimOverview, Overview};
#[cfg(feature = "serde")]
pub(crate) use rate::Rate;
pub(crate) use rate::{Portion, RateLimiter, Spacing};
pub use tenant::{TenantCounts, TenantLimits, TenantState, TenantStatus};
pub(crate) use tenant::{TenantFailure, TenantOptions, tenant_reserve};
pub(crate) use timeline::Timeline;
pub(crate) use turn::{Reads, Singly};
pub use turn::{Scope, Turn, TurnId};
pub use window::OffsetWindow;

use std::time::Instant;

use crate::log::Chunk;
use crate::types::{AbsentKey, Budget, Claim, Offset, Progress};

/// Decides which records may run, and tracks which are finished.
///
/// An executor is a state machine, not an async runtime: records and verdicts go in, turns and
/// progress come out. It has no I/O, futures, clock or lock of its own. The consumer calls it under
/// a lock, so no method may block, and runs the turns itself. [`Chains`] is the default
/// implementation.
///
/// ```text
///  assign ─> admit ─> next ──> Run(turn) ──> complete(id, verdict) ──> progress ─> committed
///              ^        └────> Load ─┬─ (or gone) ──────┤
///              ├─────────────────────┘                  │
///              └──────────── credit <───────────────────┘
/// ```
///
/// # Contract
/// A record is *terminal* once a [`Verdict`] or [`gone`](Self::gone) says so. Every implementation
/// guarantees the following.
///
/// - **Order.** A turn starts only when every earlier record of its [`Scope`] is terminal, and
///   never while another turn of that scope is open. This holds across retries, revocations and
///   reassignments. A turn of several records has consecutive records of one scope.
/// - **Independence.** A scope that is running, backing off or held delays no other scope, except
///   through the bounds below.
/// - **No loss.** [Progress](Self::progress) never covers a record that is not terminal. Records
///   that a verdict leaves unfinished stay at the head of their scope.
/// - **Turns.** A turn has at least one record, as it was admitted, and no more than the batch size. It names the
///   current claim, and a [`TurnId`] that was never used before.
/// - **Attempts.** [`Turn::attempt`] is one more than the counted attempts of the turn's first record under this
///   claim; [`Rest`] says which count. Diverts follow the same rule: the divert after a failed first attempt has
///   attempt 2, and its own verdict counts like any other. A record that was behind the first of a turn may count that
///   turn or not, but must if it is the one to divert.
/// - **Draining.** A [draining](Revoke::Drain) claim starts no turn, not even a retry or a divert. Chunks that arrive
///   for it are dropped and do not advance its progress, and [`gone`](Self::gone) is ignored. Its waiting records may
///   be dropped, but stay unfinished.
/// - **No repeats.** Records covered by the progress given to [`assign`](Self::assign) never run.
/// - **Fencing.** A claim is *stale* once it is fenced or replaced, or if it was never assigned. Calls with a stale
///   claim or an ended [`TurnId`] change nothing, and return `None`, 0 or [`Completed::default`]. A turn that outlives
///   its claim (a zombie) blocks its scope until it completes. Its verdict changes no progress and ends no drain. A new
///   claim inherits no attempts, back-offs, pending loads or pending diverts.
/// - **Bounds.** [`credit`](Self::credit) limits the records and bytes in memory to the budget, plus one record
///   per partition. While credit from before an assignment is outstanding, twice the budget is allowed. If progress has
///   a size limit, it never exceeds it.
/// - **Liveness.** A live claim gets credit when nothing is held. Its lowest unfinished record can run however small
///   the limit on progress is.
/// - **Time.** The current time comes only from the `now` arguments.
///
/// # What a custom executor lacks
/// These features need more than this trait offers, so only the default executor has them. A [`Chains`] that is passed
/// to [`executor`](crate::ConsumerBuilder::executor) counts as a custom one.
///
/// | Feature | With a custom executor |
/// |---|---|
/// | [Isolation](crate::ConsumerBuilder::isolated_groups_max) of lagging groups | A group that fills its partition's budget stops that partition from being read |
/// | [`tenant`](crate::ConsumerBuilder::tenant), [`keep_newest`](crate::ConsumerBuilder::keep_newest), [`exactly_once`](crate::ConsumerBuilder::exactly_once) | `build` refuses them |
/// | The builder's `order`, `batch` and `group_interval` | `build` refuses them; set them on the executor |
/// | [`Status`](crate::Status) | It lists only the hottest groups, and does not count ready, waiting or isolated ones |
/// | [`Health`](crate::Health) | It names the key that [keeps a partition from being read](crate::Warning::PartitionWaits), but does not report ready records that do not start |
///
/// # Conformance
/// Test an implementation with `executor_suite!` from `procession-conformance`, which runs these
/// checks:
/// - `runs_one_group_in_order_and_never_two_turns_at_once`
/// - `runs_groups_side_by_side`
/// - `equal_keys_in_two_partitions_are_two_scopes`
/// - `a_retry_waits_its_time_and_nothing_overtakes_it`
/// - `a_back_off_delays_only_its_group`
/// - `an_uncounted_retry_is_not_an_attempt`
/// - `a_held_group_starts_no_turn_until_it_is_let_go`
/// - `progress_never_passes_an_unfinished_record`, gaps included
/// - `progress_is_none_until_something_new_is_finished`
/// - `finished_records_are_not_run_again`
/// - `stale_claims_are_ignored`: in `admit`, `committed`, `progress`, `revoke`
/// - `a_drain_starts_nothing_and_reports_when_it_is_done`
/// - `a_fence_forgets_the_claim_and_its_late_verdicts_change_nothing`
/// - `a_returning_partition_waits_for_the_old_turn_of_each_group`
/// - `a_stale_turn_id_is_ignored`
/// - `the_window_bounds_what_is_held`: records and bytes
/// - `a_group_over_its_share_is_loaded_again_in_order`, if bodies can be dropped
/// - `a_record_that_is_gone_is_passed_over`
/// - `a_turn_of_several_records_is_consecutive_and_of_one_scope`, if turns are batched
/// - `a_partial_verdict_keeps_the_rest_in_order`
/// - `progress_never_outgrows_its_limit`, if it has one
/// - `a_claim_says_that_its_progress_is_full`, likewise
/// - `a_record_that_is_to_be_moved_comes_once_as_a_divert_and_its_group_goes_on`
/// - `a_record_that_is_to_be_moved_runs_again_only_under_another_claim`
/// - `explain_names_the_head_and_its_state`, its attempts and the number of records
/// - `agrees_with_the_model`: compares random steps with a naive model, and prints the seed
pub trait GroupExecutor: Send {
    /// Starts a claim on a partition, resuming from `progress`. An older claim of the partition is
    /// fenced, as by [`revoke`](Self::revoke) with [`Revoke::Fence`].
    fn assign(&mut self, claim: Claim, progress: &Progress, now: Instant);

    /// Adds records: either new ones, ascending from the claim's fetch position, or the answer to a
    /// [`Next::Load`], which is never treated as new. Finished records and records of a stale or draining
    /// claim are dropped.
    ///
    /// Every offset below the chunk's `next` has been delivered or does not exist. An empty chunk
    /// that advances `next` therefore advances [`progress`](Self::progress) too, once everything
    /// below it is finished.
    fn admit(&mut self, claim: Claim, chunk: Chunk, now: Instant);

    /// Returns the next action. Call it until it returns [`Next::Idle`] or the concurrency limit is
    /// reached.
    ///
    /// It is idle only if no turn can start. It asks for a [`Next::Load`] only of a waiting record, and not again while
    /// that load is pending.
    fn next(&mut self, now: Instant) -> Next;

    /// Ends an open turn. Unknown ids are ignored.
    ///
    /// Records beyond `verdict.terminal` stay at the head of their group, whatever `verdict.rest`
    /// says. With [`Rest::Nothing`], they run again immediately and no attempt is counted.
    fn complete(&mut self, id: TurnId, verdict: Verdict, now: Instant) -> Completed;

    /// Reports that the record requested by a [`Next::Load`] has been deleted from the log. It
    /// becomes terminal without a turn, and its group continues. Stale claims and offsets that are
    /// not being loaded are ignored. If the record arrives later, it is dropped.
    ///
    /// The handler never saw the record, so the caller must count and report it.
    fn gone(&mut self, claim: Claim, offset: Offset, now: Instant) -> Completed;

    /// Holds a group, or releases it with `None`. An open turn is not affected.
    ///
    /// A hold belongs to the group and lasts until it is released: while the group has no records,
    /// and across fences and new claims. A [`Blocked`](Hold::Blocked) group starts no turn. The
    /// records of a [`Parked`](Hold::Parked) or [`Cascading`](Hold::Cascading) group are returned
    /// in order as [`Next::Divert`], possibly several at a time regardless of the batch size. A
    /// released group continues at its head.
    ///
    /// The call may end the group's back-off, unless its head has had a [`Rest::Divert`].
    fn hold(&mut self, scope: &Scope, how: Option<Hold>);

    /// Gives up a claim. Returns the number of its turns that are still open.
    ///
    /// For a stale claim it returns 0, even while its zombies are open, and leaves a newer claim of the partition alone.
    /// A drain without open turns is complete at once, so no [`Completed::drained`] follows.
    fn revoke(&mut self, claim: Claim, how: Revoke) -> usize;

    /// Returns what is finished, or `None` if nothing has changed since the last
    /// [`committed`](Self::committed) snapshot. A drained claim reports progress until it is
    /// fenced.
    ///
    /// The first snapshot is the one given to [`assign`](Self::assign). The result covers that, every terminal record,
    /// and nothing else beyond the admitted chunks. Its `next` is above all leading terminal records, and is the last
    /// chunk's `next` once all are terminal. The call changes nothing.
    fn progress(&mut self, claim: Claim) -> Option<Progress>;

    /// Reports that a snapshot from [`progress`](Self::progress) is durable. Records that became terminal after it was
    /// taken are still new.
    fn committed(&mut self, claim: Claim, progress: &Progress);

    /// Returns a live claim whose read window has grown since it was last returned, or `None` if there is none.
    ///
    /// The budget is the *total* that may be delivered since the claim was assigned, including
    /// records that were dropped as already finished. Totals only grow, so applying an old one late
    /// is harmless.
    fn credit(&mut self) -> Option<(Claim, Budget)>;

    /// Whether turns or reads of the claim are waiting because its progress is near the size limit.
    /// This lasts until some of the oldest unfinished records are terminal. It is `false` for a
    /// stale claim, and if progress has no limit.
    fn is_full(&self, claim: Claim) -> bool;

    /// Whether reading must wait in all partitions, even those whose windows are open.
    ///
    /// An open window admits one record of any size, so large records in many partitions can add up
    /// to a multiple of the budget. The answer must not stay `true` because of blocked records.
    /// An executor may also answer `true` while it has enough records that are ready to run.
    /// By default it is always `false`.
    fn is_over_budget(&mut self) -> bool {
        false
    }

    /// Describes the group's current state; `None` if it has no records and no open turn.
    ///
    /// The head is its first unfinished record. The counts include that record and a running attempt, and `since` is not
    /// in the future. A group that waits for a zombie is [`Shut`](GroupState::Shut).
    fn explain(&self, scope: &Scope) -> Option<Explain>;

    /// Returns the current counts. Must be cheap: it feeds gauges.
    fn load(&self) -> Load;

    /// The claim's part of [`Load::held`]. With `None`, the default, the consumer assumes that records
    /// have the same size in all partitions.
    fn held(&self, claim: Claim) -> Option<Budget> {
        let _ = claim;
        None
    }

    /// How much to read for a [`Next::Load`] of this claim; one record by default.
    ///
    /// With more, [`admit`](Self::admit) gets the requested record and those that follow it in the log,
    /// whatever their groups, but none that was not delivered before. That chunk answers every pending
    /// `Load` of a record in it.
    fn reload_max(&self, claim: Claim) -> Budget {
        let _ = claim;
        Budget::new(1, u64::MAX)
    }

    /// Ends the group's back-off now, if it is in one. The consumer calls this when it parks a group to
    /// free its partition. The default does nothing, so the group is parked when its back-off ends.
    fn cancel_back_off(&mut self, scope: &Scope) {
        let _ = scope;
    }

    /// The order that this executor keeps; [`Order::PerGroup`] by default. Parking and cascading rely on
    /// a group's records failing in offset order, so a consumer refuses them under [`Order::Unordered`].
    fn ordering(&self) -> Order {
        Order::PerGroup
    }

    /// How it orders records without a key, so that the consumer can warn if its own setting differs. The default,
    /// `None`, skips that check.
    fn absent_key(&self) -> Option<AbsentKey> {
        None
    }

    /// The turn that [`next`](Self::next) has just returned waits for a pause or the circuit breaker. It stays open, and
    /// is later completed without having run. Free what it shares with other scopes. The default does nothing.
    fn defer(&mut self, id: TurnId) {
        let _ = id;
    }

    /// Records keep failing, and the circuit breaker needs others to tell bad records from an outage. Give the claim more
    /// [`credit`](Self::credit) if your bounds allow it. Called at each failed retry and probe. The default does nothing,
    /// which suits an executor that always reads up to its budget.
    fn read_past_failures(&mut self, claim: Claim) {
        let _ = claim;
    }
}

#[deny(clippy::missing_trait_methods)]
impl<E: GroupExecutor + ?Sized> GroupExecutor for Box<E> {
    fn assign(&mut self, claim: Claim, progress: &Progress, now: Instant) {
        (**self).assign(claim, progress, now);
    }
    fn admit(&mut self, claim: Claim, chunk: Chunk, now: Instant) {
        (**self).admit(claim, chunk, now);
    }
    fn next(&mut self, now: Instant) -> Next {
        (**self).next(now)
    }
    fn complete(&mut self, id: TurnId, verdict: Verdict, now: Instant) -> Completed {
        (**self).complete(id, verdict, now)
    }
    fn gone(&mut self, claim: Claim, offset: Offset, now: Instant) -> Completed {
        (**self).gone(claim, offset, now)
    }
    fn hold(&mut self, scope: &Scope, how: Option<Hold>) {
        (**self).hold(scope, how);
    }
    fn revoke(&mut self, claim: Claim, how: Revoke) -> usize {
        (**self).revoke(claim, how)
    }
    fn progress(&mut self, claim: Claim) -> Option<Progress> {
        (**self).progress(claim)
    }
    fn committed(&mut self, claim: Claim, progress: &Progress) {
        (**self).committed(claim, progress);
    }
    fn credit(&mut self) -> Option<(Claim, Budget)> {
        (**self).credit()
    }
    fn is_full(&self, claim: Claim) -> bool {
        (**self).is_full(claim)
    }
    fn is_over_budget(&mut self) -> bool {
        (**self).is_over_budget()
    }
    fn explain(&self, scope: &Scope) -> Option<Explain> {
        (**self).explain(scope)
    }
    fn load(&self) -> Load {
        (**self).load()
    }
    fn reload_max(&self, claim: Claim) -> Budget {
        (**self).reload_max(claim)
    }
    fn held(&self, claim: Claim) -> Option<Budget> {
        (**self).held(claim)
    }
    fn cancel_back_off(&mut self, scope: &Scope) {
        (**self).cancel_back_off(scope);
    }
    fn ordering(&self) -> Order {
        (**self).ordering()
    }
    fn absent_key(&self) -> Option<AbsentKey> {
        (**self).absent_key()
    }
    fn defer(&mut self, id: TurnId) {
        (**self).defer(id);
    }
    fn read_past_failures(&mut self, claim: Claim) {
        (**self).read_past_failures(claim);
    }
}

/// An action that [`GroupExecutor::next`] asks the caller to perform.
#[derive(Debug)]
#[non_exhaustive]
pub enum Next {
    /// Run the handler for this turn, then call [`complete`](GroupExecutor::complete).
    Run(Turn),
    /// Write the turn's records to a dead-letter or park log instead of running them, then report
    /// how many were written to [`complete`](GroupExecutor::complete). They are the first records
    /// of a parked or cascading group, or the single record of a [`Rest::Divert`].
    Divert(Turn),
    /// Read this record again and [`admit`](GroupExecutor::admit) it: its body was dropped to save
    /// memory. If the log no longer has it, call [`gone`](GroupExecutor::gone).
    Load {
        /// The claim that needs the record.
        claim: Claim,
        /// The record's offset.
        offset: Offset,
    },
    /// Commit this claim's progress now, then call [`committed`](GroupExecutor::committed). The
    /// executor is waiting for it.
    Commit(Claim),
    /// Nothing can run until `until`, or until another call changes the state.
    Idle {
        /// The earliest deadline, such as the end of a back-off, linger or group interval. It is after `now`.
        until: Option<Instant>,
    },
}

/// How a turn ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// How many leading records of the turn became terminal.
    pub terminal: u32,
    /// What happens to the remaining records.
    pub rest: Rest,
}

impl Verdict {
    /// All `records` records of the turn are terminal.
    #[must_use]
    pub const fn done(records: u32) -> Self {
        Self { terminal: records, rest: Rest::Nothing }
    }

    /// No record is terminal; retry at `at`. `counted` is `false` if the turn does not count as an
    /// attempt, because it was cancelled or released.
    #[must_use]
    pub const fn again(at: Instant, counted: bool) -> Self {
        Self { terminal: 0, rest: Rest::Again { at, counted } }
    }
}

/// What happens to the records of a turn that are not terminal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Rest {
    /// No records remain. If some do, they run again immediately and no attempt is counted.
    Nothing,
    /// They run again, in order, not before `at`.
    Again {
        /// The earliest time of the retry.
        at: Instant,
        /// Whether the turn counts as an attempt.
        counted: bool,
    },
    /// They stay at the head of their group, which is [blocked](Hold::Blocked) until it is
    /// released. The turn counts as an attempt.
    Hold,
    /// The first of them is returned alone as a [`Next::Divert`], with the next attempt number, before
    /// anything else of its group. The others then run in order. The turn counts as an attempt.
    ///
    /// The divert starts immediately, unless the group is [blocked](Hold::Blocked). The record
    /// never runs again under this claim: if the divert leaves it unfinished, it is diverted again
    /// (after [`Again`](Self::Again), at the given time). A later claim runs it normally.
    Divert,
}

/// How a partition is given up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Revoke {
    /// Start no new turns. Open turns finish, and their verdicts count.
    Drain,
    /// Drop the claim immediately. An open turn blocks its group until it ends, but its verdict
    /// changes no progress.
    Fence,
}

/// The effects of [`GroupExecutor::complete`] or [`GroupExecutor::gone`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Completed {
    /// Whether a turn can start now. It must be `true` if the call made a turn available while
    /// [`next`](GroupExecutor::next) was idle, and may be `true` whenever one is available, but not
    /// otherwise. A group whose next record must be loaded first counts as available. A
    /// [`Next::Commit`] is not a turn, and may follow any call that `progressed`.
    pub runnable: bool,
    /// Whether the progress changed: a record became terminal, even if an earlier one is unfinished.
    pub progressed: bool,
    /// The draining claim whose last open turn this was, if any.
    pub drained: Option<Claim>,
}

/// Counts of what an executor holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Load {
    /// Scopes with a waiting or running record.
    pub groups: usize,
    /// Open turns, zombies included.
    pub open: usize,
    /// Records admitted and not terminal, and the bytes of the bodies among them held in memory.
    /// [`Handle::load`](crate::Handle::load) adds the bookkeeping of records and groups to the bytes.
    pub held: Budget,
}

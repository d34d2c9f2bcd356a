//! The reasons for which a group waits, and how each interacts with the other features.

use std::time::Instant;

use crate::executor::{BarrierWait, GroupState, Hold};

/// Why the consumer does not start a group's next record. Of several holds, the first in this order is reported.
///
/// Retry backoffs, lingers and intervals are the executor's own. A parked or cascading group does not wait: its records
/// move on, to a dead-letter log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::consumer::state) enum Wait {
    /// It has earlier records in another partition.
    Barrier,
    /// Its head has failed under `Policy::Block`.
    Failed,
    /// Its head is too large for its dead-letter log.
    Oversized,
    /// Its dead letters are being redriven, or a redriven record has reserved it.
    Redrive,
    /// An earlier owner of its partition still runs its turn.
    HandedOver,
    /// The consumer or its partition is paused.
    Paused,
    GroupPaused,
    /// The circuit breaker is open.
    Circuit,
    /// Its redriven record waits for its tenant. The executor holds back the tenant's other records itself.
    Tenant,
    /// The crash guard needs a commit before its head runs.
    CrashMark,
    /// Its head was running during a crash, and waits to run alone.
    Suspect,
    /// A handler has postponed its head, or the whole consumer.
    Postponed {
        until: Instant,
    },
    /// Its head is not due under `delay_by`.
    Delayed {
        until: Instant,
    },
    /// Unsent outputs fill their part of the budget.
    OutputsFull,
    /// Crash-loop detection holds back turns, or marks records before they run.
    CrashGuard,
}

#[derive(Clone, Copy)]
pub(in crate::consumer::state) struct Rules {
    /// The group may be isolated when its records fill the partition.
    pub(in crate::consumer::state) may_isolate: bool,
    /// `park_when_full` may park the group, if its head has failed.
    pub(in crate::consumer::state) may_park: bool,
    pub(super) means: Means,
}

/// How the group is made to wait, with the rules that depend on that.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Means {
    /// The executor holds the group, so it yields no turn. A retry time limit keeps running.
    Hold {
        /// `until_end` keeps running for the group's records.
        delays_end: bool,
    },
    /// A component keeps the group's turn, which is open in the executor. `until_end` keeps running.
    KeptTurn {
        /// The retry time limit of the record starts again when the wait ends.
        stops_retry_clock: bool,
    },
    /// The group backs off, or the consumer takes no turns. Nothing is stored for the group, so the reason is derived
    /// when it is reported, and cannot forbid isolating or parking. `until_end` keeps running.
    NoTurn,
}

impl Wait {
    #[inline]
    pub(in crate::consumer::state) const fn rules(self) -> Rules {
        use Means::{Hold, KeptTurn, NoTurn};
        match self {
            // Parking it would let it overtake its earlier records. `State::awaits_barriers` delays the end for as
            // long as the other partition can make progress.
            Self::Barrier => {
                Rules { may_isolate: true, may_park: false, means: Hold { delays_end: false } }
            }
            Self::Failed => {
                Rules { may_isolate: true, may_park: true, means: Hold { delays_end: false } }
            }
            // A log has refused its head already.
            Self::Oversized => {
                Rules { may_isolate: true, may_park: false, means: Hold { delays_end: false } }
            }
            Self::Redrive => {
                Rules { may_isolate: true, may_park: true, means: Hold { delays_end: true } }
            }
            // Every group of the partition lags, so isolating or parking some would free nothing.
            Self::Paused => Rules {
                may_isolate: false,
                may_park: false,
                means: KeptTurn { stops_retry_clock: true },
            },
            // Its records are expected to run when the wait ends. A probe can reach only the records that are read.
            Self::HandedOver | Self::GroupPaused | Self::Circuit | Self::Tenant => Rules {
                may_isolate: true,
                may_park: false,
                // `Dependency::standstill` already takes outages out of the retry time.
                means: KeptTurn { stops_retry_clock: matches!(self, Self::GroupPaused) },
            },
            Self::CrashMark | Self::Suspect => Rules {
                may_isolate: true,
                may_park: true,
                means: KeptTurn { stops_retry_clock: false },
            },
            Self::Postponed { .. }
            | Self::Delayed { .. }
            | Self::OutputsFull
            | Self::CrashGuard => Rules { may_isolate: true, may_park: true, means: NoTurn },
        }
    }

    pub(in crate::consumer::state) const fn stops_retry_clock(self) -> bool {
        matches!(self.rules().means, Means::KeptTurn { stops_retry_clock: true })
    }

    pub(super) const fn delays_end(self) -> bool {
        !matches!(self.rules().means, Means::Hold { delays_end: false })
    }

    /// What `explain` and the status report.
    pub(super) fn state(self, barrier: impl FnOnce() -> Option<BarrierWait>) -> GroupState {
        let blocked = GroupState::Held(Hold::Blocked);
        match self {
            Self::Barrier => barrier().map_or(blocked, GroupState::AtBarrier),
            Self::Failed | Self::Oversized => blocked,
            Self::Redrive => GroupState::Redriving,
            Self::Paused | Self::GroupPaused => GroupState::Paused,
            Self::HandedOver => GroupState::HandedOver,
            Self::Circuit => GroupState::CircuitOpen,
            Self::Tenant => GroupState::TenantLimit,
            Self::CrashMark => GroupState::Committing,
            Self::Suspect => GroupState::Suspect,
            Self::Postponed { until } => GroupState::Postponed { until },
            Self::Delayed { until } => GroupState::Delayed { until },
            Self::OutputsFull => GroupState::OutputsFull,
            Self::CrashGuard => GroupState::CrashGuard,
        }
    }
}

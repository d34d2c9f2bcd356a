//! Liveness and readiness.

use std::fmt;

use crate::consumer::report::warning::ISOLATION_REMEDIES;

/// Whether a consumer works; see [`Handle::health`](crate::Handle::health).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct Health {
    /// False if only a restart helps. An outage of a log, a store or a dependency does not change it.
    pub live: bool,
    /// Whether it processes records, or is on standby. A stuck group does not change it.
    pub ready: bool,
    /// The reasons why it is not ready, and [`PartitionsBlocked`](HealthProblem::PartitionsBlocked).
    pub problems: Vec<HealthProblem>,
}

/// A reason why a consumer does not process records. It serializes as `{"kind": "…"}`, with the variant's fields.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(
    feature = "serde",
    derive(serde::Serialize),
    serde(tag = "kind", rename_all = "snake_case")
)]
#[non_exhaustive]
pub enum HealthProblem {
    /// It has stopped, or is stopping after an error. It is not live.
    #[non_exhaustive]
    Stopped {
        /// The error with its sources, if it failed.
        error: Option<String>,
    },
    /// Its future has not been polled for 30 s, or its thread is blocked. It is not live.
    NotPolled,
    /// It has not been started, or has not received its first assignment.
    Joining,
    /// It has partitions, and none of them has been claimed yet.
    Claiming,
    /// It has lost contact with the coordinator.
    SessionLost,
    /// Commits have been failing or pending for ten seconds.
    CommitsFailing,
    /// The [circuit breaker](crate::CircuitBreaker) is open.
    CircuitOpen,
    /// It is [paused](crate::Handle::pause).
    Paused,
    /// It is draining for a shutdown.
    ShuttingDown,
    /// It leases its turns to worker processes, and none is connected.
    NoWorkers,
    /// Some partitions of the subscription are not being read; see
    /// [`Warning::PartitionsUnread`](crate::Warning::PartitionsUnread).
    PartitionsUnread,
    /// More groups lag than can be [isolated](crate::ConsumerBuilder::isolated_groups_max), so newer records wait for
    /// them. The consumer stays ready, because another member would have the same problem.
    #[non_exhaustive]
    PartitionsBlocked {
        /// How many partitions of this member are affected.
        partitions: usize,
        /// What helps.
        remedy: &'static str,
    },
}

impl Health {
    pub(crate) fn of(problems: Vec<HealthProblem>) -> Self {
        let is_fatal =
            |it| matches!(it, &HealthProblem::Stopped { .. } | &HealthProblem::NotPolled);
        let ready = problems.iter().all(|it| matches!(it, HealthProblem::PartitionsBlocked { .. }));
        Self { live: !problems.iter().any(is_fatal), ready, problems }
    }
}

impl HealthProblem {
    pub(crate) const fn blocked(partitions: usize) -> Self {
        Self::PartitionsBlocked { partitions, remedy: ISOLATION_REMEDIES }
    }
}

/// The wording is not stable.
impl fmt::Display for HealthProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Stopped { error: Some(error) } => return write!(f, "stopped: {error}"),
            Self::PartitionsBlocked { partitions, remedy } => {
                return write!(f, "lagging keys block {partitions} of its partitions; {remedy}");
            }
            Self::Stopped { error: None } => "stopped",
            Self::NotPolled => "the consumer's future is not polled, or its thread is blocked",
            Self::Joining => "waiting for the first assignment",
            Self::Claiming => "waiting to claim its partitions",
            Self::SessionLost => "no contact with the coordinator",
            Self::CommitsFailing => "progress cannot be committed",
            Self::CircuitOpen => "the circuit breaker is open",
            Self::NoWorkers => "no worker is connected",
            Self::PartitionsUnread => "some partitions are not being read",
            Self::Paused => "paused",
            Self::ShuttingDown => "shutting down",
        })
    }
}

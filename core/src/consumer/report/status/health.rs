//! Liveness and readiness.

use std::fmt;

/// What helps if more groups lag than can be isolated.
pub(crate) const ISOLATION_REMEDIES: &str = "fix the lagging keys, raise the memory budget, or add what is not set yet: tenants, `park_when_full` or, on Kafka, `progress_overflow`";

/// Whether a consumer works; see [`Handle::health`](crate::Handle::health).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct Health {
    /// False if only a restart helps. An outage of a log, a store or a dependency does not change it.
    pub live: bool,
    /// Whether it processes records, or is on standby. A stuck group does not change it.
    pub ready: bool,
    /// The reasons why it is not ready, and the problems that leave it ready.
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
    ///
    /// Remedy: Fix the cause in the error, if there is one, and restart it.
    #[non_exhaustive]
    Stopped {
        /// The error with its sources, if it failed.
        error: Option<String>,
    },
    /// Its future has not been polled for 30 s, or its thread is blocked. It is not live. A stream
    /// without a runtime stays live while it has unfinished deliveries.
    ///
    /// Remedy: Move blocking code out of async handlers, or use `run_blocking`.
    NotPolled,
    /// It has not been started, or has no assignment yet. With HTTP push, it may be waiting for its endpoint.
    ///
    /// Remedy: If it lasts, look for the warnings `MemberWaits` and `StartWaits`.
    Joining,
    /// It has partitions, and none of them has been claimed yet.
    ///
    /// Remedy: If it lasts, and they are not restoring, look for the warning `ClaimWaits`.
    Claiming,
    /// Some of its partitions wait for [`on_claim`](crate::ConsumerBuilder::on_claim). The consumer stays ready if it
    /// has others.
    ///
    /// Remedy: None, unless there is an `error`. A hook that reads a Kafka topic also waits for open transactions.
    #[non_exhaustive]
    Restoring {
        /// How many partitions of this member wait.
        partitions: usize,
        /// Why a call of the hook has failed, if one is being retried.
        error: Option<String>,
    },
    /// It has lost contact with the coordinator. On Kafka, a rebalance that waits for another member's slow turn looks
    /// the same.
    ///
    /// Remedy: Look for the warning `DrainSlow` on the other members, or restore the connection. The member joins again
    /// by itself.
    SessionLost,
    /// Commits have been failing or pending for ten seconds.
    ///
    /// Remedy: Restore the progress store. The warning `CommitFailed` has the error.
    CommitsFailing,
    /// The [circuit breaker](crate::CircuitBreaker) is open, several tenants are down and none succeeds, or the endpoint of
    /// HTTP push accepts no connection.
    ///
    /// Remedy: Fix the dependency that is down.
    CircuitOpen,
    /// It is [paused](crate::Handle::pause).
    ///
    /// Remedy: Resume it.
    Paused,
    /// It is draining for a shutdown.
    ///
    /// Remedy: None.
    ShuttingDown,
    /// It leases its turns to worker processes, and none is connected.
    ///
    /// Remedy: Start a worker.
    NoWorkers,
    /// Some partitions of the subscription are not being read; see
    /// [`Warning::PartitionsUnread`](crate::Warning::PartitionsUnread).
    ///
    /// Remedy: Follow the advice in that warning.
    PartitionsUnread,
    /// More groups lag than can be [isolated](crate::ConsumerBuilder::isolated_groups_max), so newer records wait for
    /// them, or so many are stuck in a redrive that no other can be redriven. The consumer stays ready, because another
    /// member would have the same problem.
    ///
    /// Remedy: Fix the stuck keys, or follow the advice in `remedy`.
    #[non_exhaustive]
    PartitionsBlocked {
        /// How many partitions of this member are affected.
        partitions: usize,
        /// What helps.
        remedy: &'static str,
    },
    /// It looks for a record that [crashes the process](crate::Warning::CrashLoop), so some records run more slowly.
    /// The consumer stays ready.
    ///
    /// Remedy: Find out why the process was killed. The search ends by itself.
    #[non_exhaustive]
    CrashGuard {
        /// How many partitions of this member are affected.
        partitions: usize,
    },
    /// For a minute, no turn has started or a full partition has not been read, although a worker is free and records
    /// wait that no pause, limit, delay or failure of their own explains. It also applies while the cause of the warning
    /// `PartitionWaits` or `StreamNotPolled` lasts, while turns that have run for 90 s use up the concurrency, and while
    /// fewer turns run because more have kept the member from renewing its lease. The consumer stays ready.
    ///
    /// Remedy: Follow `cause`, and explain the oldest keys in the status.
    #[non_exhaustive]
    Stalled {
        /// What holds them, which may include a key. The wording is not stable.
        cause: String,
    },
    /// Every new record has failed for 30 s: at least ten, or three if more have failed or been parked since. A success ends it. The consumer
    /// stays ready.
    ///
    /// Remedy: Read the errors in the log. If a deploy rejects every record, pause the consumer, fix it, and redrive.
    #[non_exhaustive]
    TurnsFailing {
        /// How many records in a row have failed.
        records: u64,
    },
    /// Another client [commits in the consumer group](crate::Warning::ForeignCommits), and runs the newer records of
    /// parked keys. The consumer stays ready. The problem ends when members of procession have claimed those partitions
    /// again, or with your own store five minutes after that client's last commit.
    ///
    /// Remedy: Stop that client, or give it another `group.id`.
    ForeignMember,
}

impl Health {
    pub(crate) fn of(problems: Vec<HealthProblem>) -> Self {
        let is_fatal =
            |it| matches!(it, &HealthProblem::Stopped { .. } | &HealthProblem::NotPolled);
        let ready = problems.iter().all(HealthProblem::leaves_ready);
        Self { live: !problems.iter().any(is_fatal), ready, problems }
    }
}

impl HealthProblem {
    const fn leaves_ready(&self) -> bool {
        matches!(
            self,
            Self::PartitionsBlocked { .. }
                | Self::CrashGuard { .. }
                | Self::Restoring { .. }
                | Self::Stalled { .. }
                | Self::TurnsFailing { .. }
                | Self::ForeignMember
        )
    }

    pub(crate) const fn blocked(partitions: usize) -> Self {
        Self::PartitionsBlocked { partitions, remedy: ISOLATION_REMEDIES }
    }

    pub(crate) const fn redrives_blocked(partitions: usize) -> Self {
        let remedy = "their redrives wait for keys that are stuck in theirs; fix those";
        Self::PartitionsBlocked { partitions, remedy }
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
            Self::CrashGuard { partitions } => {
                return write!(f, "crash-loop detection slows {partitions} of its partitions");
            }
            Self::Restoring { partitions, error } => {
                write!(f, "restoring the state of {partitions} of its partitions")?;
                return error.as_ref().map_or(Ok(()), |error| write!(f, ", retrying: {error}"));
            }
            Self::TurnsFailing { records } => {
                return write!(f, "every turn fails: the last {records} records have failed");
            }
            Self::Stalled { cause } => {
                return write!(f, "stalled: {cause}");
            }
            Self::Stopped { error: None } => "stopped",
            Self::NotPolled => "the consumer's future is not polled, or its thread is blocked",
            Self::Joining => {
"waiting for the first assignment; on Kafka, a rebalance may be waiting for another member's turns"
}
            Self::Claiming => "waiting to claim its partitions",
            Self::SessionLost => {
                "no contact with the coordinator; on Kafka, the cause may be a rebalance that waits for another \
                 member's slow turn"
            }
            Self::CommitsFailing => "progress cannot be committed",
            Self::CircuitOpen => "the circuit breaker is open",
            Self::NoWorkers => "no worker is connected",
            Self::PartitionsUnread => "some partitions are not being read",
            Self::ForeignMember => {
                "another client commits in the consumer group, and runs the newer records of parked keys"
            }
            Self::Paused => "paused",
            Self::ShuttingDown => "shutting down",
        })
    }
}

//! Descriptions of groups and partitions, for diagnostics.

use std::fmt;
use std::time::Instant;

use super::hold::Hold;
use super::turn::Scope;
use crate::types::{Budget, Claim, Offset, Partition};

/// The current state of a group, for diagnostics.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Explain {
    /// The claim under which its head was read.
    pub claim: Claim,
    /// The offset of its first unfinished record, which all its other records wait for.
    pub head: Offset,
    /// What the head is doing.
    pub state: GroupState,
    /// When it entered that state.
    pub since: Instant,
    /// The head's attempts so far, including a running one.
    pub attempts: u32,
    /// The number of its admitted, unfinished records, including the head.
    pub records: usize,
    /// Set if the group is [isolated](crate::ConsumerBuilder::isolated_groups_max). Its records from this offset
    /// on are only in the log, and [`records`](Self::records) does not count them. While none is in memory,
    /// [`head`](Self::head) is this offset.
    pub cursor: Option<Offset>,
}

impl Explain {
    /// Creates an explanation, for implementations of [`GroupExecutor`](crate::GroupExecutor).
    #[must_use]
    pub const fn new(
        claim: Claim,
        head: Offset,
        state: GroupState,
        since: Instant,
        attempts: u32,
        records: usize,
    ) -> Self {
        Self { claim, head, state, since, attempts, records, cursor: None }
    }
}

/// Formats one line, such as "backing off for another 63 ms, 1200 ms in this state, attempt 2, at
/// offset 14 of partition 0 (epoch 3), 5 unfinished records". The wording is not stable.
impl fmt::Display for Explain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let now = Instant::now();
        match self.state {
            GroupState::Ready => f.write_str("waiting for a concurrency slot")?,
            GroupState::Aside => {
                f.write_str("waiting because the partition's progress is at its size limit")?;
            }
            GroupState::Running => f.write_str("running")?,
            GroupState::Shut => f.write_str("waiting for a turn from an earlier claim to end")?,
            GroupState::BackingOff { until } => {
                let left = until.saturating_duration_since(now).as_millis();
                write!(f, "backing off for another {left} ms")?;
            }
            GroupState::Postponed { until } => {
                let left = until.saturating_duration_since(now).as_millis();
                write!(f, "postponed for another {left} ms")?;
            }
            GroupState::Delayed { until } => {
                let left = until.saturating_duration_since(now).as_millis();
                write!(f, "delayed for another {left} ms")?;
            }
            GroupState::TenantLimit => f.write_str("waiting for the limits of its tenant")?,
            GroupState::OutputsFull => f.write_str("waiting until outputs are sent")?,
            GroupState::Lingering { until } => {
                let left = until.saturating_duration_since(now).as_millis();
                write!(f, "waiting up to {left} ms to fill a batch")?;
            }
            GroupState::Paced { until } => {
                let left = until.saturating_duration_since(now).as_millis();
                write!(f, "waiting {left} ms for the group interval")?;
            }
            GroupState::AtBarrier(barrier) => write!(f, "waiting for {barrier}")?,
            GroupState::Paused => f.write_str("paused")?,
            GroupState::CircuitOpen => f.write_str("waiting for the circuit breaker to close")?,
            GroupState::Redriving => f.write_str("waiting for a redrive")?,
            GroupState::Suspect => f.write_str("waiting to run alone after a crash")?,
            GroupState::CrashGuard => f.write_str("waiting for crash-loop detection")?,
            GroupState::HandedOver => f.write_str("running on an earlier owner")?,
            GroupState::Loading => f.write_str("waiting for the record to be read again")?,
            GroupState::Committing => f.write_str("waiting for a commit")?,
            GroupState::Held(Hold::Blocked) => f.write_str("blocked")?,
            GroupState::Held(Hold::Parked) => f.write_str("parked")?,
            GroupState::Held(Hold::Cascading) => f.write_str("cascading")?,
        }
        let since = now.saturating_duration_since(self.since).as_millis();
        let s = if self.records == 1 { "" } else { "s" };
        write!(
            f,
            ", {since} ms in this state, attempt {}, at offset {} of {}, {} unfinished record{s}",
            self.attempts, self.head, self.claim, self.records
        )?;
        match self.cursor {
            Some(cursor) => {
                write!(f, "; isolated, with its records from offset {cursor} in the log")
            }
            None => Ok(()),
        }
    }
}

/// What the head of a group is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum GroupState {
    /// Ready to run, and waiting for a concurrency slot.
    Ready,
    /// Waiting because its partition's progress is at the store's size limit.
    Aside,
    /// Its turn is open.
    Running,
    /// Waiting for a turn from an earlier claim (a zombie) to end.
    Shut,
    /// Waiting for its back-off to end.
    BackingOff {
        /// When it ends.
        until: Instant,
    },
    /// Waiting for more records to fill a batch.
    Lingering {
        /// When the turn starts even if the batch is not full.
        until: Instant,
    },
    /// Waiting for the minimum interval between two turns of the group.
    Paced {
        /// When the interval ends.
        until: Instant,
    },
    /// Waiting for the record to be read from the log again.
    Loading,
    /// Waiting for a [commit](crate::Next::Commit) of the records that ran before it in its partition, or for one
    /// that lets the next owner detect a crash.
    Committing,
    /// Blocked, parked or cascading.
    Held(Hold),
    /// Waiting because the consumer, its partition, its tenant or the group is [paused](crate::Handle::pause).
    Paused,
    /// Waiting because the [circuit breaker](crate::CircuitBreaker) is open.
    CircuitOpen,
    /// Waiting for earlier records in another partition, after a [resize](crate::Log::resize).
    AtBarrier(BarrierWait),
    /// Waiting for a [redrive](crate::Letters::redrive) of its key to end.
    Redriving,
    /// It was running when a process crashed, and waits to run alone.
    Suspect,
    /// Its handler has [postponed](crate::Failure::postpone) it or [its tenant](crate::Failure::postpone_tenant).
    Postponed {
        /// When it runs again.
        until: Instant,
    },
    /// Waiting for the [limits](crate::TenantLimits) of its tenant.
    TenantLimit,
    /// It is not due yet; see [`delay_by`](crate::ConsumerBuilder::delay_by).
    Delayed {
        /// When it is due.
        until: Instant,
    },
    /// Waiting because unsent [outputs](crate::ConsumerBuilder::output) fill their part of the budget.
    OutputsFull,
    /// Waiting while the consumer looks for a record that [crashes the process](crate::Warning::CrashLoop).
    CrashGuard,
    /// Its turn still runs on an earlier owner; see [`hand_over_after`](crate::ConsumerBuilder::hand_over_after).
    HandedOver,
}

/// What a group waits for in another partition, after a [resize](crate::Log::resize).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct BarrierWait {
    /// That partition, in the same log.
    pub partition: Partition,
    /// The offset of the group's previous record, or the one below which all records must be finished.
    pub offset: Offset,
    /// Whether it waits for all records below `offset`, instead of the one at it.
    pub all_below: bool,
    /// Whether the group is parked or cascading there. It then waits until those records are redriven or discarded.
    pub parked: bool,
}

/// Formats as "offset 18 of partition 2". The wording is not stable.
impl fmt::Display for BarrierWait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = if self.all_below { "the records below offset" } else { "offset" };
        write!(f, "{what} {} of partition {}", self.offset, self.partition)?;
        if self.parked { f.write_str(" (the group is parked there)") } else { Ok(()) }
    }
}

/// The current state of an owned partition. Applications use [`Handle::status`](crate::Handle::status) instead.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PartitionExplain {
    /// The claim under which it is read.
    pub claim: Claim,
    /// The next offset to read.
    pub position: Offset,
    /// Its unfinished records in memory.
    pub held: Budget,
    /// Why it is not read further; `None` if it is.
    pub stall: Option<Stall>,
    /// The group that the stall is most due to: the longest for [`Stall::Budget`], and the oldest for
    /// [`Stall::Progress`].
    pub cause: Option<(Scope, Explain)>,
    /// Its isolated groups that have a backlog, furthest behind first. After a claim, a group is listed once one
    /// of its records has been read.
    pub isolated: Vec<(Scope, Explain)>,
}

/// Why a partition is not read further.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize), serde(rename_all = "snake_case"))]
#[non_exhaustive]
pub enum Stall {
    /// Its unfinished records take all of the [budget](crate::ConsumerBuilder::budget) that it can get.
    Budget,
    /// Its progress is at the [size limit](crate::ConsumerBuilder::progress_bytes_max).
    Progress,
}

/// Formats one line. The wording is not stable.
impl fmt::Display for PartitionExplain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { claim, position, held, .. } = self;
        write!(f, "{claim} is read up to offset {position} and holds {} records", held.records)?;
        match self.stall {
            Some(Stall::Budget) => f.write_str("; reading waits, because they fill its budget")?,
            Some(Stall::Progress) => {
                f.write_str("; reading waits, because its progress is full")?;
            }
            None => {}
        }
        if let Some((scope, explain)) = &self.cause {
            write!(f, "; group {scope} is {explain}")?;
        }
        match self.isolated.len() {
            0 => Ok(()),
            groups => write!(f, "; isolated groups: {groups}"),
        }
    }
}

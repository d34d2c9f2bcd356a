//! A member's decisions. These components take the time as an argument and do no I/O.

mod assignment;
mod commits;
mod fetch_buffers;
mod idle;
mod lease;
mod missing;
mod unanswered;

pub(super) use assignment::{Action, AssignmentState};
pub(super) use commits::{CommitEntry, CommitTracker, PendingClaim};
pub(super) use fetch_buffers::{FetchBuffers, FlowControl};
pub(super) use idle::Idle;
pub(super) use lease::SessionLease;
pub(super) use missing::MissingTopics;
pub(super) use unanswered::UnansweredCommits;

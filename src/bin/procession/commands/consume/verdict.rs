//! The result of handling one record.

use procession::Failure;

#[derive(Debug)]
pub(super) enum Verdict {
    Done,
    /// The record failed, so it is retried or the policy applies.
    Failed(Failure),
    /// No record can be handled. The consumer stops, and this record runs again in the next run.
    Halt(Halt),
}

#[derive(Debug)]
pub(super) enum Halt {
    PipeClosed,
    Error(String),
}

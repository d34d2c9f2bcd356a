//! The result of handling one record.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use procession::{Failure, Handle};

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

/// Turns verdicts into the results of a handler.
#[derive(Clone)]
pub(super) struct Judge {
    pub(super) consumer: Handle,
    /// The first reason to stop.
    pub(super) halt: Arc<OnceLock<Halt>>,
}

impl Judge {
    pub(super) fn result(&self, verdict: Verdict) -> Result<(), Failure> {
        match verdict {
            Verdict::Done => Ok(()),
            Verdict::Failed(failure) => Err(failure),
            Verdict::Halt(reason) => {
                self.halt.get_or_init(|| reason);
                self.consumer.request_shutdown();
                // Unlike a failure, this leaves the record unfinished under every policy.
                Err(Failure::postpone(Duration::ZERO))
            }
        }
    }
}

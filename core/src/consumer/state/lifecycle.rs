//! Tracks why and how a consumer stops.
//!
//! ```text
//!  running ─stop─> stopping ─set_drained─> drained ─close─> closed
//! ```

use crate::Error;
use crate::consumer::report::Summary;

#[derive(Default)]
pub(crate) struct Lifecycle {
    stop: Option<StopReason>,
    failure: Option<Error>,
    /// Under `until_end`, this member has finished its partitions.
    at_end: bool,
    /// Every turn has ended or was cancelled, so progress is final.
    drained: bool,
    outcome: Option<Result<Summary, Error>>,
    /// Workers and deliveries that exist. Only they can end the turns that they hold.
    holders: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StopReason {
    Shutdown,
    End,
    Failed,
}

impl Lifecycle {
    /// Requests a stop. The first reason is kept.
    pub(super) fn stop(&mut self, reason: StopReason) {
        self.stop.get_or_insert(reason);
    }

    /// Stops with an error. The first error is kept.
    pub(super) fn fail(&mut self, error: Error) {
        self.failure.get_or_insert(error);
        self.stop = Some(StopReason::Failed);
    }

    pub(crate) const fn stop_reason(&self) -> Option<StopReason> {
        self.stop
    }

    /// Whether turns may start.
    pub(super) const fn is_running(&self) -> bool {
        self.stop.is_none() && self.outcome.is_none()
    }

    pub(super) const fn is_at_end(&self) -> bool {
        self.at_end
    }

    /// Returns true if the value changed.
    pub(super) const fn set_at_end(&mut self, at_end: bool) -> bool {
        std::mem::replace(&mut self.at_end, at_end) != at_end
    }

    pub(super) const fn set_drained(&mut self) {
        self.drained = true;
    }

    pub(crate) const fn is_drained(&self) -> bool {
        self.drained
    }

    /// Sets the outcome, unless there is one. A failure while running takes precedence over `result`.
    pub(super) fn close(&mut self, result: Result<Summary, Error>) -> Result<Summary, Error> {
        let outcome = self.failure.clone().map_or(result, Err);
        self.outcome.get_or_insert(outcome).clone()
    }

    pub(crate) const fn outcome(&self) -> Option<&Result<Summary, Error>> {
        self.outcome.as_ref()
    }

    /// The error with which it stops or has stopped.
    pub(super) fn error(&self) -> Option<&Error> {
        self.failure.as_ref().or_else(|| self.outcome.as_ref()?.as_ref().err())
    }

    pub(super) const fn is_closed(&self) -> bool {
        self.outcome.is_some()
    }

    pub(crate) const fn holders(&self) -> usize {
        self.holders
    }

    pub(crate) const fn add_holder(&mut self) {
        self.holders += 1;
    }

    pub(super) const fn remove_holder(&mut self) {
        self.holders -= 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ErrorKind;

    #[test]
    fn the_first_failure_overrides_a_shutdown_and_later_errors() {
        let mut lifecycle = Lifecycle::default();
        lifecycle.stop(StopReason::Shutdown);
        lifecycle.stop(StopReason::End);
        assert_eq!(lifecycle.stop_reason(), Some(StopReason::Shutdown));
        lifecycle.fail(Error::new(ErrorKind::Fenced, "commit"));
        lifecycle.fail(Error::new(ErrorKind::Closed, "read"));
        assert_eq!(lifecycle.stop_reason(), Some(StopReason::Failed));
        let outcome = lifecycle.close(Err(Error::new(ErrorKind::Timeout, "leave")));
        assert_eq!(outcome.unwrap_err().kind(), ErrorKind::Fenced);
    }

    #[test]
    fn the_outcome_does_not_change_after_the_first_close() {
        let mut lifecycle = Lifecycle::default();
        assert!(lifecycle.close(Ok(Summary::default())).is_ok() && !lifecycle.is_running());
        assert!(lifecycle.close(Err(Error::new(ErrorKind::Unavailable, "spawn"))).is_ok());
    }
}

//! Finds the dead letters of one subscription.

use axum::http::StatusCode;
use procession_core::{GroupLetters, Handle, HealthProblem, Letters};

use crate::refusal::Refusal;

/// The groups with unfinished dead letters, each with its log. Subscriptions can share a log, and an action
/// must not touch the entries of another.
pub(super) async fn list(handle: &Handle) -> Result<Vec<(Letters, GroupLetters)>, Refusal> {
    let logs = handle.letters();
    require_running(handle)?;
    let mut groups = Vec::new();
    for log in logs {
        let entries = log.list().await?.into_iter();
        let own = entries.filter(|it| *it.origin.subscription == *handle.subscription());
        groups.extend(own.map(|entry| (log.clone(), entry)));
    }
    Ok(groups)
}

/// The handle of a stopped consumer ignores actions and has no logs, which must not look like success.
pub(super) fn require_running(handle: &Handle) -> Result<(), Refusal> {
    if handle.health().problems.iter().any(|it| matches!(it, HealthProblem::Stopped { .. })) {
        let message = "the consumer has stopped; restart it, or use the CLI";
        return Err(Refusal::new(StatusCode::SERVICE_UNAVAILABLE, message));
    }
    Ok(())
}

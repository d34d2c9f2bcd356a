//! The warnings and metrics of half messages.

use super::message::{HalfId, HalfMessage};

/// Numbers of messages. Those that are unresolved are not counted as undecided.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Counts {
    pub(super) undecided: usize,
    pub(super) unresolved: usize,
    pub(super) committed: usize,
}

/// Logs a message that has used up its check-backs. The token is omitted, because it may be personal data.
pub(super) fn unresolved(spool: &str, message: &HalfMessage) {
    tracing::warn!(
        spool,
        id = %message.id,
        checks = message.checks,
        "a half message is still undecided after its last check-back and is kept; commit it or roll it back"
    );
}

/// Logs a message in doubt whose key gets a new one, as `allow_overtaking` permits.
pub(super) fn overtaken(spool: &str, id: HalfId) {
    tracing::warn!(
        spool,
        %id,
        "the outcome of a half message is unknown; if it is committed later, it follows newer records of its key"
    );
}

#[cfg(feature = "metrics")]
pub(super) fn counts(spool: &str, counts: Counts) {
    const NAME: &str = "procession.spool.half_messages";
    let Counts { undecided, unresolved, committed } = counts;
    metrics::describe_gauge!(
        NAME,
        "Half messages that are not rolled back or in the spool, by state."
    );
    for (state, count) in
        [("undecided", undecided), ("unresolved", unresolved), ("committed", committed)]
    {
        metrics::gauge!(NAME, "spool" => spool.to_owned(), "state" => state).set(count as f64);
    }
}

#[cfg(not(feature = "metrics"))]
pub(super) const fn counts(_: &str, _: Counts) {}

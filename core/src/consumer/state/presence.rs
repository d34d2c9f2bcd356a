//! What HTTP push knows about its service without running a turn.

#[derive(Default)]
pub(crate) struct Presence {
    /// Why the service is down. Health reports it as an open circuit breaker.
    pub(crate) outage: Option<String>,
    /// The member should not be in its subscription, so that others get its partitions.
    pub(crate) stays_out: bool,
}

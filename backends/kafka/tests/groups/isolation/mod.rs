//! Isolation of lagging groups on a real broker, with the default settings of the consumer and the client.

mod backlog;
mod deletion;
mod failing;
mod handoff;
mod topic;

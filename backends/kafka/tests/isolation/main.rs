//! Isolation of lagging groups on a real broker, with the default settings of the consumer and the client.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on should panic")]

mod backlog;
mod deletion;
mod handoff;
#[path = "../support/mod.rs"]
mod support;
mod topic;

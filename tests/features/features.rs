//! Metrics, and handlers as users test them.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should panic")]

#[path = "../support/mod.rs"]
mod support;

mod alerts;
mod handlers;
mod metrics;

//! What a consumer promises, over the memory backend and under a virtual clock.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should panic")]

#[path = "../support/mod.rs"]
mod support;

mod common;
mod logs;

mod cost;
mod endings;
mod failures;
mod handling;
mod large_records;
mod progress;
mod record_ids;
mod reporting;

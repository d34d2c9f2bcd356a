//! Records that fail for good: each policy, what becomes of the group, and the way back.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should panic")]

#[path = "../support/mod.rs"]
mod support;

mod shop;
mod troubled;

mod claim_cost;
mod coming_back;
mod crashes;
mod file_replays;
mod orders;
mod policies;
mod resets;
mod retention;
mod trouble;

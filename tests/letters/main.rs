//! Failure policies, dead-letter logs and redrive.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should panic")]

#[path = "../support/custom_executor.rs"]
mod custom_executor;
#[path = "../support/mod.rs"]
mod support;

mod faulty_logs;
mod shop;

mod backends;
mod claim_cost;
mod coming_back;
mod crashes;
mod errors;
mod expiry;
mod expiry_races;
mod file_replays;
mod independence;
mod log_faults;
mod newest;
mod orders;
#[cfg(unix)]
mod permissions;
mod policies;
mod races;
mod replaced;
mod resets;
mod resized_replays;
mod retention;
mod seeks;
mod sources;
mod summaries;
mod tenants;
mod truncation;
mod upgrades;

//! Programs and data from each release keep working. See `README.md`.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on should panic")]

#[path = "../support/mod.rs"]
mod support;

mod file_log;
#[allow(deprecated, reason = "released programs use the earlier names")]
mod frozen;

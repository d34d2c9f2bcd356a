//! Programs and data from version 0.1.0 keep working. See `README.md`.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on should panic")]

mod file_log;
mod frozen;

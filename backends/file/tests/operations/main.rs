//! The file log in operation: memory, I/O cost, lost files and small volumes.
//!
//! Unlike the unit tests, these run with the block sizes of a normal build.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should panic")]

mod cost;
mod custom_store;
mod dead_letters;
mod lost_files;
mod memory;
#[cfg(unix)]
mod sharing;
mod support;
mod volumes;
mod warnings;

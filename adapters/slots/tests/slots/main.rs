//! The slot executor.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should panic")]

mod batches;
mod conformance;

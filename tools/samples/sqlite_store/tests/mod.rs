//! The store's contract and its additional guarantees.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should panic")]

mod conformance;
mod faults;
mod kill;
mod marks;
mod runs;
mod support;

//! The spool and half messages, on a simulated disk and against a target that fails on demand.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should panic")]

mod batches;
mod check_back;
mod compat;
mod crashes;
mod forwarding;
mod half;
mod resizing;
mod space;
mod support;

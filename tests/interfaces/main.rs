//! The stream, `Slots`, and the same incidents through every interface, under a virtual clock.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should panic")]

#[path = "../support/common.rs"]
mod common;
#[path = "../support/logs.rs"]
mod logs;
#[path = "../support/mod.rs"]
mod support;

mod incidents;
mod records;
mod slots;
mod stream;

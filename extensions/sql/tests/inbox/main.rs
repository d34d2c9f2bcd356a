//! The inbox and reconciliation, on real databases.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should panic")]

mod applying;
mod classes;
mod connections;
mod faults;
mod fencing;
mod fixtures;
mod leases;
mod maintenance;
#[path = "../support/proxy.rs"]
mod proxy;
mod replays;
mod resizing;
#[path = "../support/mod.rs"]
mod support;
mod traces;

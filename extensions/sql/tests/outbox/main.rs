//! The outbox and its relay, on both databases.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should panic")]

#[path = "../support/proxy.rs"]
mod proxy;
#[path = "../support/mod.rs"]
mod support;

mod connections;
mod enqueue;
mod event_table;
mod failures;
mod holds;
mod hot_keys;
mod logs;
mod numbers;
mod relays;
mod schemas;
mod snapshots;

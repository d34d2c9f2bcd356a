//! The outbox and its relay, on both databases.

mod connections;
mod enqueue;
mod event_table;
mod failures;
mod holds;
mod hot_keys;
pub(crate) mod logs;
mod numbers;
mod pages;
mod relays;
mod schemas;
mod several;
mod snapshots;

//! Consumer behaviour, mostly on the memory backend under a virtual clock.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should panic")]

#[path = "../support/mod.rs"]
mod support;

mod common;
mod logs;

mod codec;
mod control;
mod cost;
mod edges;
mod endings;
mod failures;
mod fairness;
mod handling;
mod hangs;
mod isolation;
mod large_records;
mod observed;
mod ordering_keys;
mod outages;
mod progress;
mod queues;
mod record_ids;
mod reporting;
mod resize;
mod room;
mod seek;
mod settings;
mod slots;
mod status;
mod stream;
mod timeouts;
mod turns;

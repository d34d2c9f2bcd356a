//! Order per key when a simulated Kafka topic gains partitions, under a virtual clock.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should panic")]

#[path = "../support/mod.rs"]
mod support;

mod cases;
mod interfaces;
mod operators;
mod random;
mod site;
mod topic;

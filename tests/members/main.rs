//! Handoffs between the members of a subscription, mostly under a virtual clock.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should panic")]

#[path = "../support/mod.rs"]
mod support;

mod site;

mod added;
mod backends;
mod churn;
mod claims;
mod cut_off;
mod edge_cases;
mod ends;
mod first_reads;
mod following;
mod gates;
mod handoffs;
mod handovers;
mod names;
mod pooler;
mod real_threads;
mod sessions;
mod several_logs;
mod state;

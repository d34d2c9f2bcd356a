//! The checker, its recorder and its program.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should panic")]

mod cases;
mod cli;
mod handovers;
mod histories;
mod malformed;
#[cfg(feature = "observer")]
mod observed;
mod plot;
mod recorder;
mod stories;
mod strict;
#[path = "../support/mod.rs"]
mod support;

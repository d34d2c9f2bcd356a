//! Workers that lease turns from a consumer of a file log.

#![cfg(unix)]
#![allow(clippy::unwrap_used, reason = "a test that cannot go on should panic")]

mod children;
mod clients;
mod fixtures;
mod handlers;
mod processes;

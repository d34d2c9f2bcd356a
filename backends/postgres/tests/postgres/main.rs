//! The PostgreSQL backend on a real server; see scripts/postgres.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should panic")]

mod chaos;
mod conformance;
mod consuming;
mod faults;
mod members;
mod retention;
mod schema;
mod sending;
mod support;

//! The PostgreSQL backend on a real server; see scripts/postgres.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should panic")]

mod chaos;
mod compat;
mod conformance;
mod consuming;
mod faults;
mod features;
mod histories;
mod holds;
mod idle;
mod interruptions;
mod members;
mod migrating;
mod outputs;
mod restores;
mod retention;
mod schema;
mod sending;
mod staging;
mod support;

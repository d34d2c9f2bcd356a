//! The PostgreSQL backend on a real server; see scripts/postgres.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should panic")]

mod chaos;
mod compat;
mod conformance;
mod consuming;
mod costs;
mod faults;
mod features;
mod histories;
mod holds;
mod idle;
mod interruptions;
mod locks;
mod members;
mod migrating;
mod outputs;
mod production;
mod restores;
mod retention;
mod schema;
mod sending;
mod setup;
mod sql_sends;
mod staging;
mod support;
mod traffic;

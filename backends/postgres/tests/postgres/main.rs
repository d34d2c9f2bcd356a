//! The PostgreSQL backend on a real server; see scripts/postgres.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should panic")]

mod schema;
mod support;

//! The inbox, the outbox, version checks and migrations, on SQLite and PostgreSQL.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should panic")]

mod compat;
mod conformance;
mod inbox;
mod outbox;
mod proxy;
mod schema;
mod sequences;
mod support;
mod timers;
mod versions;

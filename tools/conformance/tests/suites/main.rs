//! The suites pass on correct implementations, and each check fails on a faulty one.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should panic")]

mod backends;
mod chains;
mod executors;
mod memberships;
mod routers;

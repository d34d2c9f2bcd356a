//! The simulator, on the product and on the handlers of users.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should panic")]

mod seeds;
mod users;

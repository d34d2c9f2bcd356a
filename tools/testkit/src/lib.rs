//! Test doubles, waits and child processes for the tests of this workspace.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should panic")]
#![allow(
    missing_docs,
    missing_debug_implementations,
    clippy::missing_panics_doc,
    reason = "only this workspace's tests use it"
)]

mod attempts;
pub mod hooked;
mod membership;
mod process;
mod wait;

pub use attempts::CountAttempts;
pub use membership::{InletSpy, ManualMembership};
pub use process::Process;
pub use wait::{eventually, sleep, wait_until};

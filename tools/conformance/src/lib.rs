//! Conformance tests for procession logs, offset stores, routers, memberships and executors.
//!
//! Each macro generates one `#[test]` per check. The trait pages of `procession-core` list the
//! checks by name.
//!
//! - [`log_suite!`] for a [`Log`](procession_core::Log), from a [`LogFactory`]
//! - [`store_suite!`] for an [`OffsetStore`](procession_core::OffsetStore), from a [`StoreFactory`]
//! - [`router_suite!`] for a [`Router`](procession_core::Router)
//! - [`membership_suite!`] for a [`Membership`](procession_core::Membership) or a
//!   [`Coordinator`](procession_core::Coordinator), from a [`MembershipFactory`]
//! - [`executor_suite!`] for a [`GroupExecutor`](procession_core::GroupExecutor), from a closure
//!
//! Each check is also a public function in [`log`], [`store`], [`router`], [`membership`] or [`executor`]. On failure it
//! panics with what it observed and the rule that was broken.
//!
//! A backend declares the capabilities it lacks: in its `LogInfo`, by returning `None` from its
//! factory, or on its [`Subject`]. A check that needs one prints a line with "declared: …".
//!
//! The checks need no runtime, fixed ports or sleeps. They run on `futures::executor::block_on`,
//! or [on your runtime](log_suite#on-a-runtime), and each wait times out after [`patience`].

mod patience;
mod random;
mod suite;
mod threads;

pub mod executor;
pub mod log;
pub mod membership;
pub mod router;
pub mod store;

pub use executor::{ExecutorSetup, Knob, Subject};
pub use log::{LogFactory, LogSetup};
pub use membership::MembershipFactory;
pub use patience::{patience, set_patience};
pub use store::StoreFactory;

/// For the macros only.
#[doc(hidden)]
pub mod __private {
    pub use futures::executor::block_on;

    pub use crate::threads::run_on;
}

/// Prints that a capability is missing, so that a skipped check is visible.
pub(crate) fn declared(check: &str, what: &str) {
    eprintln!("\n    *** {check}: declared: {what}; this capability is not checked ***\n");
}

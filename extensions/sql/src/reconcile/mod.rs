//! Compares a log with the inbox.

mod api;
mod keys;
mod layout;

pub use api::{Reconcile, ReconcileSummary};
pub use keys::{Difference, DifferenceKind};

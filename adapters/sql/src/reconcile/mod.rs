//! Compares a log with the inbox.

mod api;
mod keys;

pub use api::{Reconcile, ReconcileSummary};
pub use keys::{Difference, DifferenceKind};

//! Lets a partition move while its slow turns keep running, for `hand_over_after`.
//!
//! ```text
//!  old owner   drain ─> store the entry ─> commit the mark ─> release ─> renew … ─> store the results
//!                       (keys that run)    (its epoch)           │                        │
//!                                                                v                        v
//!  new owner                              claim, load the entry, hold its keys ─> finish those records
//!                                                                                 ─> commit without the mark
//!                                                                                 ─> remove the entry
//! ```
//!
//! The entry is in the stored controls, and the mark in the progress. An entry holds its running keys with or without
//! the mark. Its results count only with the mark, so whatever moves the progress back voids them.
//! `docs/design/handoffs.md` has the reason for each rule.

mod incoming;
mod notes;
mod outgoing;
#[cfg(test)]
mod tests;

pub(super) use incoming::{Changes, Elsewhere, Incoming, Passage};
pub(super) use outgoing::{Outgoing, RunningTurn};

use std::time::Duration;

/// The wait before a failed write or load is repeated.
const RETRY_AFTER: Duration = Duration::from_secs(1);

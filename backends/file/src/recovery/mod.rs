//! Recovers a log from its files at open.
//!
//! Sealed segments are not scanned: each was synced before the next began, and the next stores its
//! end. In the last segment, data that a mark or later header *proves* synced must be intact;
//! otherwise it is corruption. The unproven tail is truncated at the first invalid frame, and the
//! rest is rewritten to a new segment and synced, because after a failed sync a readable page may
//! not be on disk. Without space for a new segment, the tail is rewritten in place.
//!
//! After a clean close, the last segment is not scanned either if the saved state still describes it.

pub(crate) mod check;
mod in_place;
pub(crate) mod inspect;
mod inventory;
mod reindex;
pub(crate) mod repair;
pub(crate) mod report;
mod saved;
mod scan;

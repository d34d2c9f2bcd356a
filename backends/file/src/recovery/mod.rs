//! From the files of a log to a log that goes on.
//!
//! Sealed segments were synced before the next one began, and the next one says where they end:
//! they are not scanned. The last one is. What a mark or a later header proves durable must read
//! back, else it is corruption; what nothing proves is cut where it stops making sense, and what is
//! left of it is rewritten into a fresh segment and synced, because after a failed sync a page
//! that reads well need not be on the disk. Without room for a fresh segment it is rewritten where
//! it is.

pub(crate) mod check;
mod in_place;
pub(crate) mod inspect;
mod inventory;
mod reindex;
pub(crate) mod repair;
pub(crate) mod report;
mod scan;

//! Records that failed for good: how they lie in a dead-letter or park log, and how they come back.
//!
//! ```text
//!  letter.rs   what is written: a record with where it came from and why
//!  note.rs     what is written about letters: claims, what came back, what a person has ordered
//!  lane.rs     what all that comes to for one partition of one subscription: a pure state machine
//!  scan.rs     reads ranges of a log
//!  load.rs     loads lanes for their claims, in batches (batcher.rs)
//!  reconcile.rs  detects resets and deleted dead letters
//!  desk.rs     for people: list, show, supersede, redrive, discard
//!  whose.rs    whom they mean by that
//! ```
//!
//! A dead-letter or park log is an ordinary [`Log`](crate::Log), and the whole truth about its letters
//! lies in it. Everything about one partition of one subscription, its *lane*, is in one partition of
//! it, in one order: so a letter that an owner wrote after the next one had claimed is known for what it
//! is, and a crash between any two steps leaves a state that the next owner can read.

mod admin;
mod batcher;
mod control;
mod index;
mod letter;
mod load;
mod reconcile;
mod scan;
mod selector;

pub use admin::{GroupLetters, Letters, Placed};
pub use letter::{LETTER_HEADER, Letter};
pub use selector::Whose;

pub(crate) use control::ControlRecord;
pub(crate) use index::{Group, Offer, PartitionIndex, RedriveScan, finished_records};
pub(crate) use letter::Cause;
pub(crate) use load::{LoadRequest, LoadedIndex, Loader, resolve};
pub(crate) use reconcile::{Loss, Reconciler, Resolution, Uncovered};
pub(crate) use scan::{Spans, append_one, end_of, for_each, read_next};

//! The progress store: the epoch and committed progress of each subscription and partition.
//!
//! It uses two preallocated files, `progress.a` and `progress.b`. Frames are appended to the active
//! one, with one sync per batch of requests. When it is full, the live entries are written to the
//! other file, whose header is written last: that one sector switches files atomically. Commits and
//! compactions therefore need no free space until the live entries outgrow half a file.
//!
//! The same files list the segments that retention removed. The list is synced before any is
//! deleted.

mod context;
mod file;
mod format;
#[cfg(test)]
mod fuzz;
mod snapshot;
mod staged;
#[cfg(test)]
mod tests;
mod writer;

pub(crate) use context::RetentionContext;
pub(crate) use file::{
    FILE_BYTES, IMAGE_GENERATION, NAMES, exists, generation, removed_segments, was_closed,
};
pub(crate) use snapshot::Snapshot;
pub(crate) use writer::ProgressWriter;

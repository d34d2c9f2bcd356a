//! The progress store: who owns a partition, and how far its subscription got.
//!
//! Two preallocated files, `progress.a` and `progress.b`. One is in use: frames are appended to it,
//! one sync for everything that came in meanwhile. When it is full, what counts is written into
//! the other one, whose header is written last: that single sector is the switch. So neither a
//! commit nor a compaction needs free space, until the live entries outgrow half a file.
//!
//! The same files keep what retention removed: it is durable before the first segment goes.

mod context;
mod file;
mod format;
mod staged;
#[cfg(test)]
mod tests;
mod writer;

pub(crate) use context::RetentionContext;
pub(crate) use file::{FILE_BYTES, IMAGE_GENERATION, NAMES, exists, removed_segments, was_closed};

pub(crate) use writer::ProgressWriter;

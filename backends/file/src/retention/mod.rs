//! Decides which segments to delete, and reports what pins the others. Nothing here uses the disk.

mod line;
pub(crate) mod monitor;
pub(crate) mod policy;
pub(crate) mod report;

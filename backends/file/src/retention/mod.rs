//! Decides which segments to delete, and reports what pins the others. Only `letters` uses the disk.

pub(crate) mod letters;
#[cfg(unix)]
mod line;
pub(crate) mod monitor;
pub(crate) mod policy;
pub(crate) mod report;

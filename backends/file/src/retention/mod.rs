//! Decides which segments to delete. Nothing here does I/O.

pub(crate) mod policy;
pub(crate) mod report;

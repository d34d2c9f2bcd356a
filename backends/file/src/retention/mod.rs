//! Decides which segments to delete. Nothing here does I/O.

#[cfg(unix)]
mod line;
pub(crate) mod policy;
pub(crate) mod report;

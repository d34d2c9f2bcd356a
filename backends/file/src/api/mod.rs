//! The public handles, and the code that opens a log and wires its components together.

pub(crate) mod backup;
#[cfg(unix)]
pub(crate) mod client;
pub(crate) mod file_reader;
pub(crate) mod handles;
pub(crate) mod history;
pub(crate) mod log;
pub(crate) mod options;
pub(crate) mod parts;
pub(crate) mod steps;
pub(crate) mod store;
pub(crate) mod store_snapshot;
mod subscribe;

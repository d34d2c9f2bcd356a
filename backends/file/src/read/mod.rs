//! The read path: fetches records and follows a log that another process writes. It uses no append
//! state.

mod blocks;
mod copier;
mod cursors;
pub(crate) mod follow;
pub(crate) mod history;
mod pass;
pub(crate) mod reader;
mod scan;
mod source;

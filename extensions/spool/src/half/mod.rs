//! Half messages: records that are stored at once, and sent only if they are committed.
//!
//! ```text
//!  api ──requests──> worker ──entries──> journal (half/)
//!   ^                  │ └──committed records──> spool
//!   └────── table <────┘
//! ```

mod api;
mod check_back;
mod doubts;
mod entry;
mod journal;
mod message;
mod options;
mod report;
mod table;
mod worker;

pub use api::HalfMessages;
pub use check_back::CheckBack;
pub use message::{HalfId, HalfMessage};
pub use options::HalfOptions;
pub(crate) use options::finish_commits;

//! The spool: a file log, and a consumer whose handler sends to the target.

mod api;
mod intake;
mod options;
mod quota;
mod storage;
mod target;

pub use api::Spool;
pub use options::SpoolOptions;
pub(crate) use storage::claim_from_start;

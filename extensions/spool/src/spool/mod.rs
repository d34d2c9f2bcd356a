//! The spool: a file log, and a consumer whose handler sends to the target.

mod api;
mod gate;
mod intake;
mod quota;
mod storage;
mod target;

pub use api::Spool;
pub(crate) use intake::Holds;
pub(crate) use quota::QuotaDisk;
pub(crate) use storage::{Storage, claim_from_start};

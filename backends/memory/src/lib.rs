//! An in-memory log and offset store for procession.
//!
//! Use it to test handlers, or read `log.rs` and `store.rs` as a reference when writing a backend.
//! It passes the whole `procession-conformance` suite.
//!
//! ```
//! use procession_core::{Batch, Log, Outcome, Partition, Record};
//! use procession_memory::MemoryLog;
//!
//! # futures::executor::block_on(async {
//! let log = MemoryLog::new(1);
//! let outcomes = log.append(Batch::one(Partition::new(0), Record::new("case-7", "opened"))).await;
//! assert!(matches!(outcomes.as_slice(), [Outcome::Stored(_)]));
//! # })
//! ```
//!
//! # Limits
//! Nothing survives the process: receipts and
//! [`LogInfo::delivers`](procession_core::LogInfo::delivers) report *buffered*. Clones share their
//! state, so keep a clone to simulate a restart.

mod builder;
mod log;
mod store;
mod waiters;

pub use builder::MemoryLogBuilder;
pub use log::MemoryLog;
pub use store::MemoryStore;

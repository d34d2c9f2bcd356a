//! A durable local spool and half messages, for producers without a SQL outbox.
//!
//! | Type | Use it when |
//! |---|---|
//! | [`Spool`] | `send` must succeed while the target log, typically Kafka, is down |
//! | [`HalfMessages`] | A record must be sent only if a local transaction commits |
//!
//! Both deliver **at least once** and in order per key. Each record carries an
//! [event id](procession_core::EVENT_ID_HEADER), by which its consumer must deduplicate. Neither needs an async
//! runtime.
//!
//! ```text
//!  prepare ──> half/ ──commit──┐
//!                              v
//!  send ─────────────────> records/ ──forward──> target
//!                              └──refused by the target──> parked/
//! ```
//!
//! Each of the three folders is a file log inside the spool's folder.

#![cfg_attr(docsrs, feature(doc_cfg))]

mod event_id;
mod half;
mod options;
mod spool;
mod sync;

pub use half::{CheckBack, HalfId, HalfMessage, HalfMessages, HalfOptions};
pub use options::SpoolOptions;
pub use spool::Spool;

//! Generates event ids.

use std::sync::atomic::{AtomicU64, Ordering};

use procession_core::Record;
use uuid::Uuid;

/// Counts up from a random UUID. Nothing is stored, so a restored or copied folder repeats no id.
#[derive(Debug)]
pub(crate) struct EventIds {
    base: u128,
    count: AtomicU64,
}

impl EventIds {
    pub(crate) fn new() -> Self {
        Self { base: Uuid::new_v4().as_u128(), count: AtomicU64::new(0) }
    }

    pub(crate) fn next(&self) -> u128 {
        self.base.wrapping_add(self.count.fetch_add(1, Ordering::Relaxed).into())
    }
}

/// Adds `id` as 32 hexadecimal digits, unless the record has an event id. One that was generated for another record is
/// derived again.
pub(crate) fn with_event_id(record: Record, id: u128) -> Record {
    // Not the spool's path: a handler that runs again on another host must derive the same ids.
    record.with_own_event_id("", || format!("{id:032x}"))
}

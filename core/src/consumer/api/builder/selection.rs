//! The settings that finish records without running them.

use std::sync::Arc;

use super::ConsumerBuilder;
use crate::types::{Filter, Record};

/// # Skipping records
impl ConsumerBuilder {
    /// Handles only the records for which `keep` returns true. The others finish without a turn, and count in
    /// [`Summary::records_filtered`](crate::Summary::records_filtered). They need no key.
    ///
    /// ```
    /// # use procession_core::*;
    /// # fn f(builder: ConsumerBuilder) -> ConsumerBuilder {
    /// builder.filter(|record| record.headers().get("type") == Some(b"order-paid"))
    /// # }
    /// ```
    ///
    /// `keep` gets the record as its producer wrote it, on the reading thread, so it must be fast. If it panics, the
    /// handler gets the record.
    ///
    /// A rejected record keeps its place among the records of its key, and counts towards the size of a
    /// [`batch`](Self::batch). So the filter may change between runs without reordering anything. Finished records
    /// stay finished; seek to apply a new filter to them.
    pub fn filter(mut self, keep: impl Fn(&Record) -> bool + Send + Sync + 'static) -> Self {
        self.options.filter = Some(Filter(Arc::new(keep)));
        self
    }

    /// Runs only the newest of the records that a key has waiting in memory, for handlers that overwrite a state, such
    /// as a cache or an index. The older ones finish when it does, and count in
    /// [`Summary::records_outdated`](crate::Summary::records_outdated).
    ///
    /// A retry takes a record that has arrived since, and continues with the same count of attempts. If the newest
    /// record is skipped or moves to a dead-letter log, the older ones finish too. Redrives and records without a key
    /// run one by one.
    ///
    /// [`build`](Self::build) refuses it with the SQL inbox, a [`batch`](Self::batch), a custom
    /// [`executor`](Self::executor) or another [`order`](Self::order).
    pub const fn keep_newest(mut self) -> Self {
        self.options.keeps_newest = true;
        self
    }
}

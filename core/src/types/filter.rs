//! Marks the records that a consumer's filter rejects.
//!
//! A marked record keeps its place in its group, so progress and barriers treat it like any other. That keeps the
//! order if the filter changes.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use super::{Record, Stored};
use crate::failure::panic_message;

const FILTERED_HEADER: &str = "procession-filtered";

/// The user's test for the records to handle. It must not be called under the engine lock.
#[derive(Clone)]
pub(crate) struct Filter(pub(crate) Arc<dyn Fn(&Record) -> bool + Send + Sync>);

impl Filter {
    /// Marks the record if it is rejected. The handler gets one for which the filter panics.
    pub(crate) fn apply(&self, record: &mut Record) {
        let is_kept = self.keeps(record);
        // A producer may have set the header too.
        if !is_kept || record.headers().get(FILTERED_HEADER).is_some() {
            *record = record.clone().with_header(FILTERED_HEADER, if is_kept { "0" } else { "1" });
        }
    }

    #[inline]
    pub(crate) fn keeps(&self, record: &Record) -> bool {
        catch_unwind(AssertUnwindSafe(|| (self.0)(record))).unwrap_or_else(|panic| {
            let panic = panic_message(&*panic);
            tracing::error!("the filter panicked, so the handler gets the record: {panic}");
            true
        })
    }

    pub(crate) fn has_rejected(stored: &Stored) -> bool {
        stored.headers().get(FILTERED_HEADER) == Some(b"1")
    }
}

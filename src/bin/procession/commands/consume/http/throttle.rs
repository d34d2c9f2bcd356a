//! Limits how often a message is printed.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use crate::output::note;

const REPORT_EVERY: Duration = Duration::from_secs(30);

/// Prints at most one message per [`REPORT_EVERY`].
#[derive(Default)]
pub(super) struct Throttle(Mutex<Option<Instant>>);

impl Throttle {
    pub(super) fn note(&self, message: impl FnOnce() -> String) {
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if last.is_none_or(|at| at.elapsed() >= REPORT_EVERY) {
            *last = Some(Instant::now());
            note(&message());
        }
    }
}

//! Captures the `tracing` events of the current thread.

#![allow(dead_code, reason = "each test binary uses a part")]

use std::cell::RefCell;
use std::fmt::Debug;
use std::sync::Once;

use tracing::field::Field;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

thread_local! {
    static LINES: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

/// Starts capturing, and forgets earlier events.
pub(crate) fn capture() {
    static INSTALL: Once = Once::new();
    // Global, because `tracing` caches for all threads whether a call site is enabled.
    INSTALL.call_once(|| tracing::subscriber::set_global_default(Capture).unwrap());
    LINES.take();
}

/// Asserts how many events contain all of `parts`.
#[track_caller]
pub(crate) fn assert_logged(times: usize, parts: &[&str]) {
    assert_eq!(count_logged(parts), times, "{parts:?} in {:?}", LINES.take());
}

/// The number of events that contain all of `parts`.
pub(crate) fn count_logged(parts: &[&str]) -> usize {
    let has_parts = |line: &&String| parts.iter().all(|part| line.contains(part));
    LINES.with_borrow(|lines| lines.iter().filter(has_parts).count())
}

struct Capture;

impl Subscriber for Capture {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() <= Level::INFO
    }
    fn event(&self, event: &Event<'_>) {
        let mut line = event.metadata().level().to_string();
        event
            .record(&mut |field: &Field, value: &dyn Debug| line += &format!(" {field}={value:?}"));
        LINES.with_borrow_mut(|lines| lines.push(line));
    }
    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }
    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

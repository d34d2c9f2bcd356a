//! Collects what the process logs.

use std::fmt::{Debug, Write};
use std::sync::Mutex;

use tracing::field::Field;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

static LINES: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Starts to collect, unless another test has.
pub(crate) fn collect_logs() {
    let _ = tracing::subscriber::set_global_default(Logger);
}

/// Removes and returns the lines that contain `name`. Each begins with its level.
pub(crate) fn take_logs(name: &str) -> Vec<String> {
    LINES.lock().unwrap().extract_if(.., |line| line.contains(name)).collect()
}

struct Logger;

impl Subscriber for Logger {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        // Debug lines show that a check of the group's commits, has ended.
        *metadata.level() <= Level::INFO
            || metadata.module_path().is_some_and(|it| it.ends_with("::foreign"))
    }

    fn event(&self, event: &Event<'_>) {
        let mut line = format!("{} ", event.metadata().level());
        event.record(&mut |field: &Field, value: &dyn Debug| {
            write!(line, "{field}={value:?} ").unwrap();
        });
        LINES.lock().unwrap().push(line);
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

//! Prints the warnings that a log reports through `tracing`, such as a full volume or a suspended primary.

use std::fmt::{Debug, Write};

use tracing::field::Field;
use tracing::level_filters::LevelFilter;
use tracing::{Event, Level, Metadata, Subscriber, span};

/// A consumer's warnings reach `on_warning`, so their events are left out.
const TARGETS: [&str; 2] = ["procession_file", "procession::postgres"];

/// Passes each warning to `print`.
pub(crate) fn install(print: fn(&str)) {
    // It fails only if there is a subscriber already.
    let _ = tracing::subscriber::set_global_default(Warnings(print));
}

struct Warnings(fn(&str));

impl Subscriber for Warnings {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() <= Level::WARN
            && TARGETS.iter().any(|it| metadata.target().starts_with(it))
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::WARN)
    }

    fn event(&self, event: &Event<'_>) {
        let (mut context, mut message) = (String::new(), String::new());
        event.record(&mut |field: &Field, value: &dyn Debug| {
            // Writing to a string cannot fail.
            let _ = match field.name() {
                "message" => write!(message, "{value:?}"),
                name => write!(context, "{name} {value:?}: "),
            };
        });
        (self.0)(&format!("{context}{message}"));
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}

//! Prints the warnings that the library reports through `tracing`, such as a full volume or a peer with another token.

use std::fmt::{Debug, Write};

use tracing::field::Field;
use tracing::level_filters::LevelFilter;
use tracing::{Event, Level, Metadata, Subscriber, span};

/// Starts the targets of all the library's crates.
const LIBRARY: &str = "procession";
/// Has the warnings of a PostgreSQL server, such as those of a migration.
const SERVER_TARGET: &str = "sqlx::postgres::notice";
/// Logs how a consumer has ended, which the command reports from its result.
const OUTCOME_TARGET: &str = "procession_core::consumer::engine::shutdown";
/// Marks the events of the warnings that a command prints through `on_warning`.
const HOOK_FIELD: &str = "warning";

/// Passes each warning to `print`.
pub(crate) fn install(print: fn(&str)) {
    // It fails only if there is a subscriber already.
    let _ = tracing::subscriber::set_global_default(Warnings(print));
}

struct Warnings(fn(&str));

impl Subscriber for Warnings {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() <= Level::WARN
            && (metadata.target().starts_with(LIBRARY) || metadata.target() == SERVER_TARGET)
            && metadata.target() != OUTCOME_TARGET
            && metadata.fields().field(HOOK_FIELD).is_none()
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

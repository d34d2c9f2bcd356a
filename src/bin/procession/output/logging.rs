//! Prints the warnings that the library reports through `tracing`, such as a full volume or a peer with another token.

use std::fmt::{Debug, Write};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::{Map, Value};
use tracing::field::{Field, Visit};
use tracing::level_filters::LevelFilter;
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt as _};

use super::messages;

/// Starts the targets of all the library's crates.
const LIBRARY: &str = "procession";
const KAFKA_TARGET: &str = "procession::kafka";
/// Has the warnings of a PostgreSQL server, such as those of a migration.
const SERVER_TARGET: &str = "sqlx::postgres::notice";
/// Logs how a consumer has ended, which the command reports from its result.
const OUTCOME_TARGET: &str = "procession_core::consumer::engine::shutdown";
/// Marks the events of the warnings that a command prints through `on_warning`.
const HOOK_FIELD: &str = "warning";

/// Only JSON shows the information of these: a line for each partition at every start and handoff, and two for each
/// admin action, which `on_action` also reports.
const DETAIL_TARGETS: [&str; 3] = [
    "procession_core::consumer::driver::claim",
    "procession_core::consumer::engine::hooks",
    "procession_admin::routes",
];

static IS_SERVICE: AtomicBool = AtomicBool::new(false);
static DEBUGS_KAFKA: AtomicBool = AtomicBool::new(false);
/// Set by [`log_warnings`].
static IF_STUCK: OnceLock<&str> = OnceLock::new();

/// Prints the library's warnings, after passing their text through `hide_secrets`.
pub(crate) fn install(hide_secrets: fn(String) -> String) {
    let subscriber = tracing_subscriber::registry().with(Events { hide_secrets });
    // It fails only if there is a subscriber already.
    let _ = tracing::subscriber::set_global_default(subscriber);
}

/// Also prints retries and recoveries, and the consumer's warnings at a limited rate, so that the command needs no
/// `on_warning`.
pub(crate) fn log_as_service() {
    IS_SERVICE.store(true, Ordering::Relaxed);
    tracing::callsite::rebuild_interest_cache();
}

/// Like [`log_as_service`], for the consumer's warnings only. `if_stuck` ends the one about a slow turn.
pub(crate) fn log_warnings(if_stuck: &'static str) {
    IF_STUCK.get_or_init(|| if_stuck);
    tracing::callsite::rebuild_interest_cache();
}

/// Also prints the lines that librdkafka's property `debug` selects.
#[cfg(feature = "kafka")]
pub(crate) fn debug_kafka() {
    DEBUGS_KAFKA.store(true, Ordering::Relaxed);
    tracing::callsite::rebuild_interest_cache();
}

pub(crate) fn is_service() -> bool {
    IS_SERVICE.load(Ordering::Relaxed)
}

fn level_max() -> LevelFilter {
    if is_service() { LevelFilter::INFO } else { LevelFilter::WARN }
}

struct Events {
    hide_secrets: fn(String) -> String,
}

impl<S: Subscriber> Layer<S> for Events {
    fn enabled(&self, metadata: &Metadata<'_>, _: Context<'_, S>) -> bool {
        let (level, target) = (*metadata.level(), metadata.target());
        if target == KAFKA_TARGET && DEBUGS_KAFKA.load(Ordering::Relaxed) {
            return !metadata.is_span();
        }
        metadata.is_event()
            && level <= level_max()
            && (target.starts_with(LIBRARY) || (target == SERVER_TARGET && level <= Level::WARN))
            && target != OUTCOME_TARGET
            && (level <= Level::WARN || messages::is_json() || !DETAIL_TARGETS.contains(&target))
            && (is_service()
                || IF_STUCK.get().is_some()
                || metadata.fields().field(HOOK_FIELD).is_none())
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(if DEBUGS_KAFKA.load(Ordering::Relaxed) { LevelFilter::DEBUG } else { level_max() })
    }

    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut fields = Fields::default();
        event.record(&mut fields);
        match fields.values.get(HOOK_FIELD).and_then(Value::as_str) {
            // The handler is the CLI's own, so its user has no remedy.
            Some("handler_blocks") => return,
            Some("turn_slow") => fields.message.extend(IF_STUCK.get().copied()),
            _ => {}
        }
        // The message of a consumer's warning has its context already.
        let is_complete = messages::is_json() || fields.values.contains_key(HOOK_FIELD);
        let message = if is_complete { fields.message } else { fields.context + &fields.message };
        for value in fields.values.values_mut() {
            if let Value::String(text) = value {
                *text = (self.hide_secrets)(std::mem::take(text));
            }
        }
        messages::print(*event.metadata().level(), &(self.hide_secrets)(message), fields.values);
    }
}

#[derive(Default)]
struct Fields {
    message: String,
    /// The other fields, as text and for JSON.
    context: String,
    values: Map<String, Value>,
}

impl Fields {
    fn add(&mut self, field: &Field, text: &dyn Debug, value: Value) {
        // Writing to a string cannot fail.
        let _ = write!(self.context, "{} {text:?}: ", field.name());
        self.values.insert(field.name().to_owned(), value);
    }
}

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        match field.name() {
            "message" => self.message = format!("{value:?}"),
            _ => self.add(field, value, format!("{value:?}").into()),
        }
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        match field.name() {
            "message" => value.clone_into(&mut self.message),
            _ => self.add(field, &value, value.into()),
        }
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.add(field, &value, value.into());
    }
}

//! The `tracing` span of a turn.

use tracing::Span;
use tracing::field::Empty;
use tracing::level_filters::LevelFilter;

use super::config::Config;
use crate::executor::Turn;
use crate::observe::TurnEnd;
#[cfg(feature = "opentelemetry")]
use crate::trace_context;

/// Creates the span of a turn, as a child of the current span. `None` if no subscriber wants it.
#[inline]
pub(crate) fn of_turn(config: &Config, turn: &Turn, worker: Option<usize>) -> Option<Box<Span>> {
    // Without this check and without a subscriber, the `log` feature of `tracing` would log every turn.
    if LevelFilter::current() < LevelFilter::INFO {
        return None;
    }
    create(config, turn, worker)
}

#[inline(never)]
fn create(config: &Config, turn: &Turn, worker: Option<usize>) -> Option<Box<Span>> {
    let (subscription, log) = (&*config.subscription, &*config.borrow_name(turn.partition()));
    let span = tracing::info_span!(
        target: "procession::span",
        "process",
        subscription,
        log,
        partition = turn.partition().number(),
        offset = turn.offset().get(),
        group = turn.group().filter(|_| config.options.traces_keys).map(tracing::field::display),
        sequence = turn.sequence().map(tracing::field::display),
        attempt = turn.attempt(),
        records = Some(turn.records().len()).filter(|&count| count > 1),
        redriven = turn.is_redriven().then_some(true),
        worker,
        failure = Empty,
        otel.name = Empty,
        otel.kind = Empty,
    );
    if span.is_disabled() {
        return None;
    }
    #[cfg(feature = "opentelemetry")]
    trace_context::start_turn(&span, subscription, log, turn.partition(), turn.records());
    Some(Box::new(span))
}

/// Records why a turn did not succeed.
pub(crate) fn record_failure(span: &Span, end: TurnEnd, error: &str) {
    let Some(kind) = failure_name(end) else { return };
    span.record("failure", kind);
    #[cfg(feature = "opentelemetry")]
    trace_context::set_error(span, kind, error);
    #[cfg(not(feature = "opentelemetry"))]
    let _ = error;
}

/// The `error.type` of a turn in spans and metrics. `None` if it has not failed.
pub(crate) const fn failure_name(end: TurnEnd) -> Option<&'static str> {
    Some(match end {
        TurnEnd::Done | TurnEnd::Postponed => return None,
        TurnEnd::Transient => "transient",
        TurnEnd::Permanent => "permanent",
        TurnEnd::Panicked => "panic",
        TurnEnd::TimedOut => "timeout",
        TurnEnd::Cancelled => "cancelled",
        TurnEnd::Released => "abandoned",
    })
}

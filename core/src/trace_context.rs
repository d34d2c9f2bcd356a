//! W3C trace context in record headers, and OpenTelemetry's attributes for `tracing` spans.

use opentelemetry::Context;
use opentelemetry::propagation::{Extractor, Injector, TextMapPropagator};
use opentelemetry::trace::TraceContextExt;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use tracing::Span;
use tracing::level_filters::LevelFilter;
use tracing_opentelemetry::OpenTelemetrySpanExt;

use crate::types::{Headers, PartitionId, Record, Stored};

const TRACE_PARENT: &str = "traceparent";

impl Record {
    /// Adds the W3C trace context of the current `tracing` span, unless the record has one or there is none.
    ///
    /// [`Producer::send`](crate::Producer::send) does this by itself. Call it for a record that is stored before it
    /// is sent, or that an [idempotent producer](crate::ProducerBuilder::id) sends: that producer adds no header,
    /// because a record that is sent again must have the same bytes.
    ///
    /// # Traces
    /// The `traceparent` header adds 72 bytes, which count towards the record's size limit.
    /// `tracestate` is added if there is one. A forwarded record keeps its header, and so stays in
    /// its trace. The propagator is always W3C trace context, whatever the global one is, and
    /// baggage is not sent.
    ///
    /// - A send has the producer span `send LOG`, which lasts until the receipt.
    /// - A turn of one record has the consumer span `process LOG`, the child of that record's send.
    ///   So has each retry and redrive.
    /// - A batch starts a new trace, with a link to each record's send.
    /// - A record with no header, or a malformed one, starts a new trace.
    /// - A failed send or turn has the error status, with the message and `error.type`.
    ///
    /// Spans have OpenTelemetry's `messaging.*` attributes; `messaging.system` is `procession`.
    #[must_use]
    pub fn with_trace_context(self) -> Self {
        match self.headers().get(TRACE_PARENT) {
            Some(_) => self,
            None => inject(&Span::current(), self),
        }
    }
}

/// Starts the span of a send, and adds its context to the record if `may_change` it. A record that has a context
/// keeps it, because it is being forwarded or sent again.
pub(crate) fn start_send(
    log: impl FnOnce() -> String,
    record: Record,
    may_change: bool,
) -> (Span, Record) {
    if LevelFilter::current() < LevelFilter::INFO {
        return (Span::none(), record);
    }
    let injects = may_change && record.headers().get(TRACE_PARENT).is_none();
    let span = tracing::info_span!(
        target: "procession::span",
        "send",
        otel.name = tracing::field::Empty,
        otel.kind = if injects { "producer" } else { "client" },
    );
    if span.is_disabled() {
        return (span, record);
    }
    describe(&span, "send", log());
    span.add_link(extract(record.headers()).span().span_context().clone());
    let record = if injects { inject(&span, record) } else { record };
    (span, record)
}

/// Connects the span of a turn to the sends of its records. Call this before the span is entered.
pub(crate) fn start_turn(
    span: &Span,
    subscription: &str,
    log: &str,
    partition: PartitionId,
    records: &[Stored],
) {
    // A turn is never a child of the consumer's own span, which would make one endless trace.
    let parent = match records {
        [only] => extract(only.headers()),
        _ => Context::new(),
    };
    if span.set_parent(parent).is_err() {
        return; // The subscriber has no OpenTelemetry layer.
    }
    for stored in records {
        span.add_link(extract(stored.headers()).span().span_context().clone());
    }
    span.record("otel.kind", "consumer");
    describe(span, "process", log.to_owned());
    span.set_attribute("messaging.consumer.group.name", subscription.to_owned());
    span.set_attribute("messaging.destination.partition.id", partition.number().to_string());
    if records.len() > 1 {
        span.set_attribute("messaging.batch.message_count", records.len() as i64);
    }
}

/// Marks the span as failed. `kind` must have few distinct values.
pub(crate) fn set_error(span: &Span, kind: &str, description: &str) {
    span.set_attribute("error.type", kind.to_owned());
    span.set_status(opentelemetry::trace::Status::error(description.to_owned()));
}

fn describe(span: &Span, operation: &'static str, log: String) {
    span.record("otel.name", format!("{operation} {log}"));
    span.set_attribute("messaging.system", "procession");
    span.set_attribute("messaging.operation.name", operation);
    span.set_attribute("messaging.operation.type", operation);
    span.set_attribute("messaging.destination.name", log);
}

fn inject(span: &Span, record: Record) -> Record {
    let mut headers = NewHeaders(Vec::new());
    TraceContextPropagator::new().inject_context(&span.context(), &mut headers);
    headers.0.into_iter().fold(record, |record, (name, value)| record.with_header(&name, value))
}

/// An absent or malformed header gives an empty context.
fn extract(headers: &Headers) -> Context {
    TraceContextPropagator::new().extract_with_context(&Context::new(), &StoredHeaders(headers))
}

struct NewHeaders(Vec<(String, String)>);

impl Injector for NewHeaders {
    fn set(&mut self, key: &str, value: String) {
        if !value.is_empty() {
            self.0.push((key.to_owned(), value));
        }
    }
}

struct StoredHeaders<'a>(&'a Headers);

impl Extractor for StoredHeaders<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        std::str::from_utf8(self.0.get(key)?).ok()
    }

    fn keys(&self) -> Vec<&str> {
        self.0.iter().map(|(name, _)| name).collect()
    }
}

//! Spans of turns, fields of warnings, and trace context from a send to its turn.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should panic")]

use std::io;
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;

use futures::StreamExt;
use opentelemetry::trace::{SpanId, SpanKind, Status, TracerProvider};
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{SdkTracerProvider, SpanData, SpanExporter};
use procession::{
    ConsumerBuilder, Error, Failure, FileLog, Log, Policy, Producer, Record, Retry, Turn,
};
use procession_memory::MemoryLog;
use procession_testkit::CountAttempts;
use procession_tokio::Tokio;
use tracing::{Instrument, info, info_span};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

const FOREIGN: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

/// The output of the global subscriber. Each test finds its own by the name of its log.
#[derive(Clone, Debug, Default)]
struct Captured {
    text: Arc<Mutex<Vec<u8>>>,
    spans: Arc<Mutex<Vec<SpanData>>>,
}

static CAPTURED: LazyLock<Captured> = LazyLock::new(|| {
    let captured = Captured::default();
    let provider = SdkTracerProvider::builder().with_simple_exporter(captured.clone()).build();
    tracing_subscriber::registry()
        .with(tracing_subscriber::fmt::layer().with_ansi(false).with_writer(|| CAPTURED.clone()))
        .with(tracing_opentelemetry::layer().with_tracer(provider.tracer("test")))
        .init();
    captured
});

impl io::Write for Captured {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.text.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl SpanExporter for Captured {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        self.spans.lock().unwrap().extend(batch);
        Ok(())
    }
}

fn lines(with: &str) -> Vec<String> {
    let text = String::from_utf8(CAPTURED.text.lock().unwrap().clone()).unwrap();
    text.lines().filter(|line| line.contains(with)).map(str::to_owned).collect()
}

fn spans(name: &str) -> Vec<SpanData> {
    CAPTURED.spans.lock().unwrap().iter().filter(|span| span.name == name).cloned().collect()
}

fn attribute(span: &SpanData, key: &str) -> Option<String> {
    span.attributes.iter().find(|it| it.key.as_str() == key).map(|it| it.value.to_string())
}

#[track_caller]
fn assert_contains(line: &str, parts: &[&str]) {
    for part in parts {
        assert!(line.contains(part), "{part:?} is not in {line:?}");
    }
}

/// A log of one partition, and a consumer that stops at its end.
async fn log_with(name: &str, records: impl IntoIterator<Item = Record>) -> ConsumerBuilder {
    LazyLock::force(&CAPTURED);
    let log = MemoryLog::builder().name(name).partitions(1).build().unwrap();
    for record in records {
        log.producer().send(record).await.unwrap();
    }
    log.subscribe("billing").count_attempts().until_end()
}

fn two_keys() -> [Record; 2] {
    [Record::new("a", "1"), Record::new("b", "2")]
}

async fn succeed(_: Turn) -> Result<(), Error> {
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_turn_on_a_spawned_worker_runs_in_its_span_below_the_callers() {
    let consumer = log_with("spawned", two_keys()).await.runtime(Tokio::current()).trace_keys();
    let run = consumer.run(|turn| async move {
        tokio::time::sleep(Duration::from_millis(1)).await;
        info!("spawned-{}", turn.offset());
        Ok::<_, Error>(())
    });
    run.instrument(info_span!("service")).await.unwrap();
    for (offset, key) in ["a", "b"].into_iter().enumerate() {
        let line = &lines(&format!("spawned-{offset}"))[0];
        let place = format!("partition=0 offset={offset} group={key} sequence=");
        assert_contains(line, &["service:process{subscription=\"billing\"", &place, "worker="]);
        assert_eq!(line.matches("process{").count(), 1, "{line}");
    }
}

#[tokio::test]
async fn a_blocking_turn_has_a_span_without_its_key_by_default() {
    let consumer = log_with("blocking", [Record::new("secret", "1")]).await;
    let handler = |_| {
        info!("on a thread");
        Ok::<_, Error>(())
    };
    consumer.run_blocking(2, handler).await.unwrap();
    let line = &lines("on a thread")[0];
    assert_contains(line, &["log=\"blocking\" partition=0 offset=0", "attempt=1"]);
    assert!(!line.contains("secret"), "{line}");
}

#[tokio::test]
async fn a_delivery_has_a_span_that_records_a_drop() {
    let mut stream = log_with("stream", [Record::new("a", "1")]).await.build().unwrap().stream();
    drop(stream.next().await);
    let delivery = stream.next().await.unwrap().unwrap();
    delivery.span().in_scope(|| info!("in the span of a delivery"));
    delivery.ack().unwrap();
    assert_contains(
        &lines("in the span of a delivery")[0],
        &["log=\"stream\" partition=0 offset=0"],
    );
    let errors: Vec<_> =
        spans("process stream").iter().map(|it| attribute(it, "error.type")).collect();
    assert_eq!(errors, [Some("abandoned".into()), None]);
}

#[tokio::test]
async fn a_warning_has_structured_fields() {
    let consumer = log_with("warned", two_keys()).await.on_exhausted(Policy::Skip);
    let handler = |turn: Turn| async move {
        if turn.payload() == b"2" { Err(Failure::permanent("no such order")) } else { Ok(()) }
    };
    consumer.run(handler).await.unwrap();
    let fields = "subscription=\"billing\" warning=\"failed\" partition=0 offset=1 group=b";
    assert_contains(&lines("no such order")[0], &["WARN", fields]);
}

#[tokio::test]
async fn every_attempt_continues_the_trace_of_its_send() {
    LazyLock::force(&CAPTURED);
    let consumer =
        log_with("orders", [Record::new("a", "1")]).instrument(info_span!("checkout")).await;
    let handler = |turn: Turn| async move {
        assert_eq!(turn.headers().iter().map(|it| it.0).collect::<Vec<_>>(), ["traceparent"]);
        if turn.attempt() == 1 { Err(Failure::transient("busy")) } else { Ok(()) }
    };
    consumer.retry(Retry::default()).run(handler).instrument(info_span!("main")).await.unwrap();

    let (request, send) = (&spans("checkout")[0], &spans("send orders")[0]);
    assert_eq!(send.parent_span_id, request.span_context.span_id());
    assert_eq!(send.span_kind, SpanKind::Producer);
    let turns = spans("process orders");
    let statuses: Vec<_> = turns.iter().map(|turn| turn.status.clone()).collect();
    assert_eq!(statuses, [Status::error("transient failure: busy"), Status::Unset]);
    for turn in turns {
        assert_eq!(turn.span_context.trace_id(), request.span_context.trace_id());
        assert_eq!(turn.parent_span_id, send.span_context.span_id());
        assert_eq!(turn.span_kind, SpanKind::Consumer);
        assert_eq!(attribute(&turn, "messaging.consumer.group.name").unwrap(), "billing");
        assert_eq!(attribute(&turn, "messaging.destination.partition.id").unwrap(), "0");
    }
}

#[tokio::test]
async fn a_record_keeps_its_context_and_a_malformed_one_starts_a_new_trace() {
    let with = |key, value: &[u8]| Record::new(key, "1").with_header("traceparent", value);
    let records = [with("a", FOREIGN.as_bytes()), with("a", b"\xff"), with("a", b"00-zz")];
    let run = log_with("forwarded", records).await.run(succeed);
    run.instrument(info_span!("main")).await.unwrap();
    let turns = spans("process forwarded");
    assert_eq!(turns[0].span_context.trace_id().to_string(), FOREIGN[3..35]);
    let parents: Vec<_> = turns.iter().map(|turn| turn.parent_span_id).collect();
    assert_eq!(
        parents,
        [SpanId::from_hex(&FOREIGN[36..52]).unwrap(), SpanId::INVALID, SpanId::INVALID]
    );
}

#[tokio::test]
async fn an_idempotent_producer_resends_the_same_bytes_with_the_context_of_their_creation() {
    LazyLock::force(&CAPTURED);
    let dir = tempfile::tempdir().unwrap();
    let log = FileLog::open(dir.path().join("resent")).partitions(1).await.unwrap();
    let producer = Producer::builder(log.clone()).id("outbox").build().await.unwrap();
    let traced = info_span!("creation").in_scope(|| Record::new("a", "1").with_trace_context());
    for (number, record) in (0..).zip([traced, Record::new("a", "2")]) {
        let first = producer.send_as(number, record.clone()).await.unwrap();
        assert_eq!(producer.send_as(number, record).await.unwrap().offset, first.offset);
    }
    log.subscribe("billing").until_end().run(succeed).await.unwrap();
    let turns = spans(&format!("process {}", log.info().name));
    let parents: Vec<_> = turns.iter().map(|turn| turn.parent_span_id).collect();
    assert_eq!(parents, [spans("creation")[0].span_context.span_id(), SpanId::INVALID]);
}

#[tokio::test]
async fn a_batch_links_to_the_send_of_each_record() {
    let consumer = log_with("batched", [Record::new("a", "1"), Record::new("a", "2")]).await;
    consumer.batch(2, Duration::from_secs(60)).run(succeed).await.unwrap();
    let turn = &spans("process batched")[0];
    let links: Vec<_> = turn.links.iter().map(|link| link.span_context.span_id()).collect();
    let sends: Vec<_> = spans("send batched").iter().map(|it| it.span_context.span_id()).collect();
    assert_eq!((links.len(), &links, turn.parent_span_id), (2, &sends, SpanId::INVALID));
    assert_eq!(attribute(turn, "messaging.batch.message_count").unwrap(), "2");
}

#[tokio::test]
async fn send_many_has_a_span_and_a_trace_context_for_each_record() {
    LazyLock::force(&CAPTURED);
    let log = MemoryLog::builder().name("many").record_bytes_max(200).build().unwrap();
    let records = [Record::new("a", "1"), Record::new("a", vec![0; 300])];
    let error = log.producer().send_many(records).await.remove(1).unwrap_err();
    let statuses: Vec<_> = spans("send many").into_iter().map(|span| span.status).collect();
    assert_eq!(statuses, [Status::Unset, Status::error(error.to_string())]);
    assert!(error.record().unwrap().headers().get("traceparent").is_some());
}

#[tokio::test]
async fn a_refused_send_has_an_error_status() {
    LazyLock::force(&CAPTURED);
    let log = MemoryLog::builder().name("refusing").build().unwrap();
    let keyless = Record::from_parts(None, None, Default::default(), None);
    let error = log.producer().send(keyless).await.unwrap_err();
    assert_eq!(spans("send refusing")[0].status, Status::error(error.to_string()));
}

//! Trace context passes through the outbox, and has no part in deduplication.

use opentelemetry::trace::{TraceContextExt, TracerProvider};
use opentelemetry_sdk::trace::SdkTracerProvider;
use procession_core::{Budget, Log, Offset, Partition, Record, Want};
use procession_memory::MemoryLog;
use procession_sql::Outbox;
use tracing::instrument::WithSubscriber;
use tracing::{Dispatch, Instrument, info_span};
use tracing_opentelemetry::OpenTelemetrySpanExt;
use tracing_subscriber::layer::SubscriberExt;

use super::fixtures::*;

const FOREIGN: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

fn opentelemetry() -> Dispatch {
    let tracer = SdkTracerProvider::builder().build().tracer("test");
    tracing_subscriber::registry().with(tracing_opentelemetry::layer().with_tracer(tracer)).into()
}

crate::on_each_database! {
    tests {
        async fn an_outbox_record_carries_the_trace_context_of_its_enqueue() {
            let (db, log, outbox) = (test_db().await, MemoryLog::new(1), Outbox::new("orders"));
            setup(&db.pool).await;
            let mut tx = db.pool.begin().await.unwrap();
            let request = async {
                let span = info_span!("request");
                outbox.enqueue(&mut tx, plain("a")).instrument(span.clone()).await.unwrap();
                let records = [plain("b"), plain("c").with_header("traceparent", FOREIGN)];
                outbox.enqueue_all(&mut tx, records).instrument(span.clone()).await.unwrap();
                span.context().span().span_context().clone()
            };
            let request = request.with_subscriber(opentelemetry()).await;
            outbox.enqueue(&mut tx, plain("d")).await.unwrap();
            tx.commit().await.unwrap();
            let relay = async { outbox.relay(db.pool.clone(), log.clone()).drain().instrument(info_span!("relay")).await };
            relay.with_subscriber(opentelemetry()).await.unwrap();

            let max = Budget::new(10, 1 << 20);
            let chunks = log.read(&[Want { partition: Partition::new(0), from: Offset::ZERO, max }], max).await.unwrap();
            let parents: Vec<_> = chunks[0].records.iter().map(|it| it.headers().get("traceparent")).collect();
            let own = format!("00-{}-{}-01", request.trace_id(), request.span_id());
            assert!(request.is_valid());
            assert_eq!(parents, [Some(own.as_bytes()), Some(own.as_bytes()), Some(FOREIGN.as_bytes()), None]);
        }

        async fn tracing_changes_no_effect() {
            for dispatch in [Dispatch::none(), opentelemetry()] {
                let db = test_db().await;
                let inbox = setup(&db.pool).await;
                let traced = |record: Record| record.with_header("traceparent", FOREIGN);
                // Three events in one trace, and a duplicate outside it.
                let records = [traced(event("1", "a")), traced(event("2", "b")), event("1", "x"), traced(plain("c"))];
                let run = async { drain(&inbox, once(&log_of(records).await)).await };
                run.with_subscriber(dispatch).await;
                assert_eq!(effects(&db.pool).await, ["a", "b", "c"]);
                assert_eq!(inbox.duplicates(), 1);
            }
        }
    }
}

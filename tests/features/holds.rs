//! The warning and the gauge for an abandoned subscription. Background threads report them, so the subscriber and the
//! recorder are global.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should panic")]

use std::sync::LazyLock;

use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use procession::{FileLog, PostgresLog, Producer, Record, SeekTo};
use procession_testkit::eventually;
use tempfile::NamedTempFile;

static OBSERVED: LazyLock<(PrometheusHandle, NamedTempFile)> = LazyLock::new(|| {
    let events = NamedTempFile::new().unwrap();
    let subscriber = tracing_subscriber::fmt().with_max_level(tracing::Level::WARN);
    subscriber.with_ansi(false).with_writer(events.reopen().unwrap()).init();
    (PrometheusBuilder::new().install_recorder().unwrap(), events)
});

/// The value of the gauge for the subscription `look`.
fn held_bytes(log: &str) -> Option<f64> {
    let parts = ["procession_retention_held_bytes{", log, "\"look\"", "\"stopped\""];
    let text = OBSERVED.0.render();
    let line = text.lines().find(|line| parts.iter().all(|part| line.contains(part)))?;
    line.rsplit_once(' ')?.1.parse().ok()
}

fn warnings(log: &str) -> usize {
    let parts = [log, "subscription=\"look\"", "procession remove-subscription"];
    let text = std::fs::read_to_string(OBSERVED.1.path()).unwrap();
    text.lines().filter(|line| parts.iter().all(|part| line.contains(part))).count()
}

async fn fill_until_reported(log: &str, producer: Producer) {
    for _ in 0..50 {
        producer.send(Record::new("a", vec![0; 40_000])).await.unwrap();
    }
    eventually("the warning", async || warnings(log) > 0 && held_bytes(log) > Some(1e6)).await;
}

#[tokio::test]
async fn a_file_log_reports_an_abandoned_subscription() {
    LazyLock::force(&OBSERVED);
    let folder = tempfile::tempdir().unwrap();
    let options = FileLog::open(folder.path().join("on-disk")).record_bytes_max(50_000);
    let log = options.segment_bytes(256 << 10).retain_bytes(256 << 10).await.unwrap();
    log.offsets("look").seek(SeekTo::Earliest).execute().await.unwrap();
    fill_until_reported("on-disk", log.producer()).await;
    log.trim().await.unwrap();
    assert_eq!(warnings("on-disk"), 1);
    log.remove_subscription("look").await.unwrap();
    eventually("the gauge", async || held_bytes("on-disk") == Some(0.0)).await;
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn a_postgres_log_reports_an_abandoned_subscription() {
    LazyLock::force(&OBSERVED);
    let name = format!("held-{}", std::time::UNIX_EPOCH.elapsed().unwrap().as_nanos());
    let url = format!("{}?log={name}", std::env::var("PROCESSION_POSTGRES").unwrap());
    let log = PostgresLog::connect(&url).segment_bytes(64 << 10).retain_bytes(1).await.unwrap();
    log.offsets("look").seek(SeekTo::Earliest).execute().await.unwrap();
    fill_until_reported(&name, log.producer()).await;
    assert!(OBSERVED.0.render().contains("procession_postgres_vacuum_held_transactions{"));
    drop(log);
    eventually("the gauge", async || held_bytes(&name) == Some(0.0)).await;
}

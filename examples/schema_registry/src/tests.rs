//! Runs `decode` in a consumer, against a registry on loopback that knows schema 1.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use procession::{MemoryLog, Record, Retry, Summary, Warning};

use super::*;

const SCHEMA: &str = r#"{"schemaType": "PROTOBUF",
    "schema": "syntax = \"proto3\"; message Payment { int64 cents = 1; } message Refund { int64 cents = 1; }"}"#;
/// The magic byte, schema id 1, its first message, and 21 cents.
const PAYMENT: &[u8] = &[0, 0, 0, 0, 1, 0, 8, 21];

/// Returns the decoded amounts. The registry answers with `outage` until the breaker opens.
async fn consume(payloads: &[&'static [u8]], outage: Option<&'static str>) -> (Vec<i64>, Summary) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let has_opened = Arc::new(AtomicBool::new(false));
    let is_over = Arc::clone(&has_opened);
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head: String = lines.take_while(|line| !line.is_empty()).collect();
            let (status, body) = match head.contains("/schemas/ids/1") {
                true => (200, SCHEMA),
                false => (404, r#"{"error_code": 40403, "message": "Schema not found"}"#),
            };
            let answer = format!("HTTP/1.1 {status} X\r\nConnection: close\r\n\r\n{body}");
            _ = stream
                .write_all(outage.filter(|_| !is_over.load(SeqCst)).unwrap_or(&answer).as_bytes());
        }
    });

    let log = MemoryLog::new(1);
    for (key, payload) in payloads.iter().enumerate() {
        log.producer().send(Record::new(key.to_string(), *payload)).await.unwrap();
    }
    let decoder = ProtoRawDecoder::new(SrSettings::new_builder(url).no_proxy().build().unwrap());
    let shared = Arc::new((decoder, Mutex::new(Vec::new())));
    let (in_handler, opened) = (Arc::clone(&shared), Arc::clone(&has_opened));
    let running = log
        .subscribe("billing")
        .until_end()
        // Any failure that spends an attempt parks its record.
        .retry(Retry::never())
        .on_exhausted(Policy::park(MemoryLog::new(1)))
        .on_warning(move |it| {
            _ = opened.fetch_or(matches!(it, Warning::CircuitOpened { .. }), SeqCst)
        })
        .run(move |turn| {
            let shared = Arc::clone(&in_handler);
            async move {
                decode(&shared.0, &turn).await.map(|it| shared.1.lock().unwrap().push(it.cents))
            }
        });
    let summary = tokio::time::timeout(Duration::from_secs(60), running).await.unwrap().unwrap();
    assert_eq!(has_opened.load(SeqCst), outage.is_some(), "{outage:?}");
    (shared.1.lock().unwrap().clone(), summary)
}

#[tokio::test]
async fn a_bad_payload_or_an_unknown_schema_parks_only_its_record() {
    let unknown_schema = &[0, 0, 0, 0, 9, 0, 8, 21][..];
    let (refund, unknown_message) = (&[0, 0, 0, 0, 1, 2, 2, 8, 21], &[0, 0, 0, 0, 1, 2, 8, 8, 21]);
    let (no_message, cut_off) = (&PAYMENT[..5], &PAYMENT[..7]);
    let payloads =
        [b"text", unknown_schema, refund, unknown_message, no_message, cut_off, b"", PAYMENT];
    let (amounts, summary) = consume(&payloads, None).await;
    assert_eq!((amounts, summary.records_parked), (vec![21], 7));
}

#[tokio::test]
async fn an_outage_opens_the_breaker_and_parks_nothing() {
    let outages = [
        "",
        "HTTP/1.1 503 X\r\n\r\n",
        "HTTP/1.1 500 X\r\n\r\n{\"error_code\": 50001, \"message\": \"Store error\"}",
        "HTTP/1.1 401 X\r\n\r\n",
        "HTTP/1.1 404 X\r\n\r\n<h1>No such route</h1>",
        "HTTP/1.1 200 X\r\nContent-Length: 99\r\n\r\n{",
    ];
    for run in outages.map(|outage| tokio::spawn(consume(&[PAYMENT; 3], Some(outage)))) {
        let (amounts, summary) = run.await.unwrap();
        assert_eq!((amounts, summary.records_parked), (vec![21; 3], 0));
    }
}

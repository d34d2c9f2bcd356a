//! The requests for four fixed records, against the files in `snapshots/`. Users' services parse them.

use std::collections::BTreeSet;
use std::{env, fs};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures::executor::block_on;
use hmac::{Hmac, KeyInit, Mac};
use procession::{Log, Record, Timestamp};
use serde_json::{Map, Value, json};
use sha2::Sha256;

use super::server::{Request, Server, reply, status};
use super::to_end;
use crate::support::Folder;

const KEY: [u8; 32] = [7; 32];
const CASES: [&str; 4] = ["json", "event", "tombstone", "redriven"];

#[test]
fn released_request_headers_are_unchanged() {
    let server = Server::start(|it| match (it.get("ce-tombstone"), it.get("ce-redriven")) {
        (Some(_), None) => status(400),
        _ => status(200),
    });
    assert_snapshot("headers", &describe(&server, "", |_| Vec::new()));
}

/// The last record is redriven only if the response's format is still understood.
#[test]
fn the_released_batch_format_is_unchanged() {
    let event = |request: &Request| {
        let [event]: [Map<String, Value>; 1] = serde_json::from_slice(&request.body).unwrap();
        event
    };
    let server = Server::start(move |request| {
        let event = event(request);
        let fails = event.contains_key("tombstone") && !event.contains_key("redriven");
        let code = if fails { 400 } else { 200 };
        let entry = json!({ "recordid": event["recordid"], "status": code, "error": "text" });
        reply(200, "", &json!({ "statuses": [entry] }).to_string())
    });
    let mut facts = describe(&server, "--http-batch 10", |request| {
        event(request).iter().map(|(name, value)| (format!(".{name}"), value.to_string())).collect()
    });
    // An event may gain attributes, and each batch has a new id.
    facts.retain(|it| !it.contains(": content-length: ") && !it.contains(": webhook-id: "));
    assert_snapshot("batch", &facts);
}

fn assert_snapshot(name: &str, facts: &BTreeSet<String>) {
    let path = format!("{}/tests/cli/http/snapshots/{name}.txt", env!("CARGO_MANIFEST_DIR"));
    if env::var_os("UPDATE_SNAPSHOTS").is_some() {
        fs::write(&path, facts.iter().map(|fact| format!("{fact}\n")).collect::<String>()).unwrap();
    }
    let expected: BTreeSet<_> =
        fs::read_to_string(&path).unwrap().lines().map(str::to_owned).collect();
    let removed: Vec<_> = expected.difference(facts).collect();
    let added: Vec<_> = facts.difference(&expected).collect();
    assert!(
        *facts == expected,
        "removed: {removed:#?}\nadded: {added:#?}\nif this is intended, run the test with UPDATE_SNAPSHOTS=1"
    );
}

/// Posts a record for each of the [`CASES`]. Returns the headers of the requests, and the `fields` of their bodies.
fn describe(
    server: &Server,
    options: &str,
    fields: impl Fn(&Request) -> Vec<(String, String)>,
) -> BTreeSet<String> {
    let folder = Folder::new();
    let record = |payload: &'static str| {
        Record::new("acme/ü 7", payload).with_timestamp(Timestamp::from_millis(1_800_000_000_123))
    };
    let event = record("a,b")
        .with_header("ce_id", "event 1")
        .with_header("ce_type", "order.paid")
        .with_header("content-type", "text/csv")
        .with_header("traceparent", "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01")
        .with_header("tracestate", "a=1")
        .with_header("Own Name", "100% \"ü\"");
    folder.append("log", [record(r#"{"n":1}"#), event, record("").with_payload(None)]);
    folder.write("token", "t0ken");
    folder.write("secret", format!("whsec_{}", STANDARD.encode(KEY)));
    folder.write("c.toml", "turn_timeout = \"1m\"");
    let options = format!(
        "--park parked --config c.toml --http-token-file token --http-secret-file secret {options}"
    );
    to_end(&folder, server, &options).set_aside();
    let mut redrive = folder.command("parked redrive --log parked");
    assert!(redrive.arg("acme/ü 7").output().unwrap().status.success());
    to_end(&folder, server, &options).ok();

    let log = folder.open("log");
    let (uuid, mut facts) = (log.info().uuid.to_string(), BTreeSet::new());
    block_on(log.close()).unwrap();
    for (case, request) in CASES.iter().zip(server.requests()) {
        facts.insert(format!("{case}: {}", request.line));
        let headers = request.headers.iter().filter(|(name, _)| name != "host");
        for (name, value) in headers.chain(&fields(&request)) {
            let value = stable(&request, name, value).replace(&uuid, "{log}");
            facts.insert(format!("{case}: {name}: {value}"));
        }
    }
    facts
}

/// Replaces what differs between runs, and keeps its format.
fn stable(request: &Request, name: &str, value: &str) -> String {
    match name {
        "ce-deadline" | "ce-fencingtoken" | ".deadline" | ".fencingtoken" | "webhook-timestamp" => {
            value.replace(|it: char| it.is_ascii_digit(), "N")
        }
        // Its digest covers the log time.
        "ce-recorduid" | ".recorduid" => {
            let (id, digest) = value.rsplit_once('-').unwrap();
            format!("{id}-{}", digest.replace(|it: char| it.is_ascii_hexdigit(), "N"))
        }
        "user-agent" => value.replace(env!("CARGO_PKG_VERSION"), "{version}"),
        "webhook-signature" => {
            let [id, time] = ["webhook-id", "webhook-timestamp"].map(|it| request.header(it));
            let mac = Hmac::<Sha256>::new_from_slice(&KEY).unwrap();
            let mac = mac.chain_update(format!("{id}.{time}.{}", request.text())).finalize();
            value.replace(&STANDARD.encode(mac.into_bytes()), "{HMAC-SHA256 of id.timestamp.body}")
        }
        _ => value.to_owned(),
    }
}

//! What a request contains.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hmac::{Hmac, KeyInit, Mac};
use procession::{Headers, Record, Timestamp};
use sha2::Sha256;

use super::server::{Server, reply, status};
use super::{consume, parked_keys, to_end};
use crate::support::{Folder, wait_until};

#[test]
fn a_record_is_posted_unchanged_as_a_cloud_event() {
    let (folder, server) = (Folder::new(), Server::start(|_| status(200)));
    let at = Timestamp::from_millis(1_800_000_000_123);
    folder.append(
        "log",
        [
            Record::new("a", r#"{"n": 1}"#).with_timestamp(at),
            Record::new("a", b"{\xff\r\n".to_vec()).with_timestamp(Timestamp::from_millis(-1)),
            Record::new("a", "")
                .with_payload(None)
                .with_timestamp(Timestamp::from_millis(i64::MAX)),
            Record::from_parts(None, Some("".into()), Headers::default(), None),
        ],
    );
    to_end(&folder, &server, "--concurrency 1").ok();
    let mut requests = server.requests();
    requests.sort_by_key(|it| it.header("ce-offset").to_owned());
    let [json, binary, tombstone, keyless] = &requests[..] else { panic!("{requests:?}") };
    assert_eq!((&*json.line, json.text()), ("POST /orders HTTP/1.1", r#"{"n": 1}"#));
    let log = json.header("ce-source").strip_prefix("urn:procession:").unwrap();
    let id = format!("{log}-0-0");
    for (name, value) in [
        ("ce-specversion", "1.0"),
        ("ce-id", &id),
        ("ce-recordid", &id),
        ("ce-type", "procession.record"),
        ("ce-time", "2027-01-15T08:00:00.123Z"),
        ("ce-partitionkey", "a"),
        ("ce-partition", "0"),
        ("ce-attempt", "1"),
        ("ce-subscription", "s"),
        ("ce-fencingscope", &format!("{log}-0-s")),
        ("content-type", "application/json"),
    ] {
        assert_eq!(json.header(name), value, "{name}");
    }
    // There is no timeout by default.
    assert_eq!(json.get("ce-deadline"), None);
    assert_eq!(binary.body, b"{\xff\r\n");
    assert_eq!(binary.header("content-type"), "application/octet-stream");
    assert_eq!((binary.get("ce-time"), tombstone.get("ce-time")), (None, None));
    assert_eq!((tombstone.get("ce-tombstone"), keyless.get("ce-tombstone")), (Some("true"), None));
    assert_eq!(keyless.get("ce-partitionkey"), None);
    // SDKs refuse other attribute names.
    for name in requests.iter().flat_map(|it| &it.headers).filter_map(|it| it.0.strip_prefix("ce-"))
    {
        assert!(name.bytes().all(|it| it.is_ascii_lowercase()) && name.len() <= 20, "{name}");
    }
}

#[test]
fn a_record_keeps_its_attributes_and_trace_but_cannot_direct_the_request() {
    let (folder, server) = (Folder::new(), Server::start(|_| status(200)));
    let trace = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    let headers = [
        ("ce_id", "own id"),
        ("ce_type", "order.paid"),
        ("Content-Type", "text/csv; charset=utf-8"),
        ("traceparent", trace),
        ("tracestate", "a=1\r\nhost: forged"),
        ("ce_fencingtoken", "forged"),
        ("ce_with-hyphen", "1"),
        ("Host", "forged.invalid"),
        ("authorization", "Bearer forged"),
        ("content-length", "0"),
        ("webhook-id", "forged"),
    ];
    let record = Record::new("a", "1");
    folder.append(
        "log",
        [headers.iter().fold(record, |it, (name, value)| it.with_header(name, value))],
    );
    to_end(&folder, &server, "").ok();
    let request = &server.requests()[0];
    for (name, value) in [
        ("ce-id", "own%20id"),
        ("ce-type", "order.paid"),
        ("content-type", "text/csv; charset=utf-8"),
        ("traceparent", trace),
        ("record-ce_with-hyphen", "1"),
        ("record-content-length", "0"),
    ] {
        assert_eq!(request.header(name), value, "{name}");
    }
    assert!(request.header("ce-recordid").ends_with("-0-0") && request.text() == "1");
    assert!(server.url().contains(request.header("host")));
    let forged = request.headers.iter().filter(|it| it.1.contains("forged")).map(|it| &it.0);
    assert_eq!(
        Vec::from_iter(forged),
        ["record-tracestate", "record-ce_fencingtoken", "record-webhook-id"]
    );
}

#[test]
fn awkward_keys_and_headers_are_encoded_or_refused_for_their_record_alone() {
    let (folder, server) = (Folder::new(), Server::start(|_| status(200)));
    let keys: [&[u8]; 4] = [b"\xff\x00", b"a\r\nb: c", "ä \"%".as_bytes(), b""];
    let many = (0..65).fold(Record::new("many", ""), |it, n| it.with_header(&format!("h{n}"), ""));
    let others = [
        Record::new("binary", "").with_header("a b:\nä", b"\xff\r\n").with_header("", "1"),
        Record::new("k".repeat(8001), ""),
        Record::new("large", "").with_header("stack", "x".repeat(100_000)).with_header("id", "7"),
        many,
    ];
    folder.append("log", keys.map(|key| Record::new(key.to_vec(), "")).into_iter().chain(others));
    to_end(&folder, &server, "--park parked").set_aside();
    let mut requests = server.requests();
    requests.sort_by_key(|it| it.header("ce-offset").to_owned());
    let sent: Vec<_> = requests.iter().map(|it| it.key()).collect();
    assert_eq!(sent, ["hex:ff00", "hex:610d0a623a2063", "%C3%A4%20%22%25", "hex:", "binary"]);
    assert_eq!(requests[4].header("record-a%20b%3a%0a%c3%a4"), "%FF%0D%0A");
    assert_eq!(parked_keys(&folder), ["k".repeat(8001), "large".into(), "many".into()]);
    assert!(folder.ok("parked show --log parked large").contains("`record_headers`"));

    folder.write("c.toml", "record_headers = [\"id\"]");
    folder.ok("parked redrive --log parked large");
    to_end(&folder, &server, "--park parked --config c.toml").ok();
    let large = &server.requests()[5];
    assert_eq!((large.get("record-id"), large.get("record-stack")), (Some("7"), None));
}

#[test]
fn every_repeat_has_the_same_id_and_a_greater_token() {
    let server = Server::start(|it| status([500, 400, 400, 200, 200][it.number]));
    let folder = Folder::new();
    folder.send("log", &[("a", "1")]);
    folder.write("stop.toml", "on_exhausted = 'stop'");
    to_end(&folder, &server, "--config stop.toml").fails(&["400"]);
    to_end(&folder, &server, "--park parked").set_aside();
    folder.ok("parked redrive --log parked a");
    to_end(&folder, &server, "--park parked").ok();
    folder.ok("seek log --subscription s --to earliest --execute");
    to_end(&folder, &server, "--park parked").ok();
    let requests = server.requests();
    let column = |name| Vec::from_iter(requests.iter().map(|it| it.get(name)));
    assert_eq!(column("ce-id"), [requests[0].get("ce-id"); 5]);
    assert_eq!(column("ce-recorduid"), [Some(requests[0].header("ce-recorduid")); 5]);
    assert_eq!(column("ce-attempt")[..2], [Some("1"), Some("2")]);
    assert_eq!(column("ce-redriven"), [None, None, None, Some("true"), None]);
    assert!(column("ce-fencingtoken").is_sorted_by(|a, b| a < b), "{requests:?}");
}

#[test]
fn requests_are_authorized_and_signed_and_no_output_shows_a_secret() {
    let server = Server::start(|it| match it.number {
        0 => reply(429, "retry-after: 1\r\n", it.header("authorization")),
        _ => reply(
            400,
            "",
            &format!("{} {}", it.line.replace("/orders", ""), it.header("authorization")),
        ),
    });
    let folder = Folder::new();
    folder.send("log", &[("a", "1")]);
    let keys = [[1; 32], [2; 32]];
    let secrets = keys.map(|key| format!("whsec_{}\n", STANDARD.encode(key))).concat();
    folder.write("token", "hunter2\n");
    let words = consume(&server, "--until-end --park parked --http-token-file token");
    let mut command = folder.command(&words.replace("/orders", "/orders?code=hunter3"));
    command.env("PROCESSION_HTTP_TOKEN", "overridden").env("PROCESSION_HTTP_SECRET", secrets);
    let output = command.output().unwrap();
    let shown =
        String::from_utf8(output.stderr).unwrap() + &folder.ok("parked show --log parked a");
    assert!(output.status.code() == Some(3) && shown.contains("Bearer (hidden)"), "{shown}");
    assert!(!shown.contains("hunter") && !shown.contains("/orders"), "{shown}");

    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    let mut times = Vec::new();
    for request in server.requests() {
        assert_eq!(request.header("authorization"), "Bearer hunter2");
        let (id, time) = (request.header("webhook-id"), request.header("webhook-timestamp"));
        let signatures = keys.map(|key| {
            let mac = Hmac::<Sha256>::new_from_slice(&key)
                .unwrap()
                .chain_update(format!("{id}.{time}.1"));
            format!("v1,{}", STANDARD.encode(mac.finalize().into_bytes()))
        });
        assert_eq!(request.header("webhook-signature"), signatures.join(" "));
        assert_eq!(id, request.header("ce-id"));
        times.push(time.parse::<u64>().unwrap());
    }
    assert!(now - 120 < times[0] && times[0] < times[1] && times[1] <= now, "{times:?}");
}

#[test]
fn bad_urls_and_secrets_are_refused_without_being_shown() {
    let (folder, server) = (Folder::new(), Server::start(|_| status(200)));
    folder.send("log", &[("a", "1")]);
    folder.write("words", "hunter2 hunter3");
    folder.write("empty", "\n");
    let other = |url: &str| format!("consume log --subscription s --http {url}");
    for (words, code, message) in [
        (other("127.0.0.1:8080"), 2, "expected a URL"),
        (other("ftp://127.0.0.1/"), 2, "expected a URL"),
        (other("http://127.0.0.1:99999/?hunter2"), 2, "expected a URL"),
        (other("htp://127.0.0.1/hunter2"), 2, "expected a URL"),
        (consume(&server, "--http-secret-file whsec_hunter2"), 1, "name a file"),
        (other("http://me:hunter2@127.0.0.1/"), 2, "no user or password"),
        (consume(&server, "--exec true"), 2, "cannot be used with"),
        (consume(&server, "--http-token-file words"), 1, "one word"),
        (consume(&server, "--http-token-file empty"), 1, "one word"),
        (consume(&server, "--http-secret-file words"), 1, "Base64"),
        (consume(&server, "--http-secret-file empty"), 1, "Base64"),
        (consume(&server, "--http-secret-file missing"), 1, "cannot read the signing secret"),
        #[cfg(not(feature = "http-tls"))]
        (consume(&server, "").replace("http:", "https:"), 1, "--features http-tls"),
    ] {
        let ended = folder.run(&words);
        let is_refused = ended.code == Some(code) && ended.err.contains(message);
        assert!(is_refused && !ended.err.contains("hunter"), "{words}: {ended:?}");
    }
    assert!(server.requests().is_empty());
}

#[test]
fn a_request_has_the_host_and_the_target_of_its_url() {
    for (end, target) in [("/orders?a=1", "/orders?a=1"), ("?a=1", "/?a=1"), ("", "/")] {
        let (folder, server) = (Folder::new(), Server::start(|_| status(200)));
        folder.send("log", &[("a", "1")]);
        let origin = server.url().replace("/orders", "");
        folder.ok(&format!("consume log --subscription s --until-end --http {origin}{end}"));
        let request = &server.requests()[0];
        assert_eq!(request.line, format!("POST {target} HTTP/1.1"));
        assert_eq!(format!("http://{}", request.header("host")), origin);
    }
}

#[test]
fn connections_are_reused_and_closed_before_a_server_would_close_them() {
    let (folder, server) = (Folder::new(), Server::start(|_| reply(200, "", "thanks")));
    folder.send("log", &[("a", "1"); 50]);
    let _running = folder.start(&consume(&server, ""));
    server.wait_for(50);
    let connections = server.requests().iter().map(|it| it.connection).max().unwrap();
    assert!(connections < 25, "{connections}");
    wait_until(|| server.open_connections() == 0);
    // Node.js closes them after 5 s.
    assert!(server.requests()[49].at.elapsed() < Duration::from_secs(5));
}

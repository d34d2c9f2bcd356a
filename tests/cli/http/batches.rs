//! `--http-batch`.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use procession::{Headers, Record};
use serde_json::{Value, json};

use super::server::{Reply, Request, Server, reply, status};
use super::{Sidecar, consume, parked_keys, to_end};
use crate::support::{Folder, wait_until};

const BATCH: &str = "--http-batch 20 --park parked";

/// A log with the keys `k0`, `k1` and so on, whose payloads are `[0]`, `[1]` and so on.
fn filled(keys: usize, each: usize) -> Folder {
    let folder = Folder::new();
    folder.append(
        "log",
        (0..keys * each).map(|n| Record::new(format!("k{}", n % keys), format!("[{}]", n / keys))),
    );
    folder
}

fn events(request: &Request) -> Vec<Value> {
    serde_json::from_slice(&request.body).unwrap()
}

fn key(event: &Value) -> &str {
    event["partitionkey"].as_str().unwrap()
}

fn has(request: &Request, wanted: &str) -> bool {
    events(request).iter().any(|it| key(it) == wanted)
}

/// Lists each record once for each of its codes.
fn statuses(request: &Request, codes: impl Fn(&str) -> Vec<u16>) -> String {
    let entries = events(request).into_iter().flat_map(|event| {
        codes(key(&event)).into_iter().map(move |code| json!({ "recordid": event["recordid"], "status": code, "error": "no such account" }))
    });
    json!({ "statuses": Vec::from_iter(entries) }).to_string()
}

fn done(request: &Request) -> Reply {
    reply(200, "", &statuses(request, |_| vec![200]))
}

fn times_sent(server: &Server, key: &str) -> usize {
    server.requests().iter().filter(|it| has(it, key)).count()
}

#[test]
fn a_batch_has_one_record_per_key_and_the_rest_follows_a_full_one() {
    let (folder, server) = (filled(47, 3), Server::start(done));
    to_end(&folder, &server, BATCH).ok();
    let mut next = HashMap::new();
    for request in server.requests() {
        assert_eq!(request.header("content-type"), "application/cloudevents-batch+json");
        let events = events(&request);
        assert!(
            events.len() <= 20
                && events.iter().map(key).collect::<HashSet<_>>().len() == events.len()
        );
        for event in &events {
            let number = next.entry(key(event).to_owned()).or_insert(0);
            assert_eq!(event["data"], json!([*number]));
            *number += 1;
        }
    }
    assert_eq!(next.values().sum::<usize>(), 141);
    assert!(server.requests().len() < 70);
}

#[test]
fn an_event_has_the_attributes_of_a_single_request_and_any_payload() {
    let (folder, server) = (Folder::new(), Server::start(done));
    let exact = r#"{ "n": 12345678901234567890123, "x": 1.50 }"#;
    folder.append(
        "log",
        [
            Record::new("bü \"%41", exact)
                .with_header("event_type", "a&b=c+ü")
                .with_header("ce_type", "paid"),
            Record::new("binary", vec![0xff, 0]).with_header("ce_recordheaders", "forged"),
            Record::new("false", r#"1,"id":"2""#).with_header("content-type", "application/json"),
            Record::from_parts(Some("gone".into()), None, Headers::default(), None),
            Record::new("long", "").with_header("big", "x".repeat(9000)),
        ],
    );
    to_end(&folder, &server, BATCH).set_aside();
    assert_eq!(parked_keys(&folder), ["long"]);
    assert!(server.bodies().concat().contains(exact));
    let all = Vec::from_iter(server.requests().iter().flat_map(events));
    let of = |wanted| all.iter().find(|it| key(it) == wanted).unwrap();
    assert_eq!(of("bü \"%41")["recordheaders"], "event_type=a%26b=c%2B%C3%BC");
    assert_eq!(of("bü \"%41")["type"], "paid");
    assert_eq!(
        (&of("binary")["data_base64"], of("binary").get("recordheaders")),
        (&json!("/wA="), None)
    );
    assert_eq!(of("false")["data_base64"], "MSwiaWQiOiIyIg==");
    assert_eq!((of("gone").get("data"), of("gone").get("data_base64")), (None, None));

    let single = Server::start(|_| status(204));
    let words = "consume log --subscription t --until-end --park other --http";
    folder.run(&format!("{words} {}", single.url())).set_aside();
    for (name, value) in &single.requests().iter().find(|it| it.key() == "gone").unwrap().headers {
        if let Some(name) = name.strip_prefix("ce-") {
            let batched = of("gone")[name].as_str().unwrap();
            assert!(
                batched == value || name.starts_with("fencing") || name == "subscription",
                "{name}"
            );
        }
    }
}

#[test]
fn statuses_apply_to_each_record_and_an_omitted_one_is_retried_alone() {
    let codes = |key: &str| match key {
        "k1" => vec![422],
        "k2" => vec![],
        "k3" => vec![200, 422, 200],
        _ => vec![200],
    };
    let (folder, server) =
        (filled(10, 1), Server::start(move |it| reply(207, "", &statuses(it, codes))));
    to_end(&folder, &server, &format!("{BATCH} --attempts 2")).set_aside();
    assert_eq!(parked_keys(&folder), ["k1", "k2", "k3"]);
    assert_eq!(["k0", "k1", "k2"].map(|key| times_sent(&server, key)), [1, 1, 2]);
    assert_eq!(events(server.requests().last().unwrap()).len(), 1);
    assert!(folder.ok("parked show --log parked k1").contains("no such account"));
    assert!(folder.ok("explain log k2 --park parked").contains("list every `recordid`"));
}

#[test]
fn a_reply_that_is_malformed_or_cut_off_finishes_nothing() {
    let replies: [fn(String) -> Reply; 8] = [
        |_| status(204),
        |_| status(200),
        |_| reply(200, "", r#"{"batchItemFailures": []}"#),
        |valid| reply(200, "", &valid.replace("recordid", "recordId")),
        |valid| reply(200, "", &valid.replace("\"status\"", "\"code\"")),
        |valid| reply(200, "", &valid[..valid.len() - 2]),
        |valid| reply(200, "", &(valid + &" ".repeat(1 << 20))),
        |valid| {
            Reply::Raw(format!(
                "HTTP/1.1 200 X\r\ntransfer-encoding: chunked\r\n\r\n{:x}\r\n{valid}\r\nbroken\r\n",
                valid.len()
            ))
        },
    ];
    for (case, bad) in replies.into_iter().enumerate() {
        let server =
            Server::start(
                move |it| {
                    if it.number == 1 { bad(statuses(it, |_| vec![200])) } else { done(it) }
                },
            );
        to_end(&filled(4, 2), &server, "--http-batch 4").ok();
        let accepted = server.requests().into_iter().filter(|it| it.number != 1);
        assert_eq!(accepted.map(|it| events(&it).len()).sum::<usize>(), 8, "case {case}");
    }
}

#[test]
fn an_endpoint_that_does_not_know_batches_is_an_outage() {
    for (code, body, remedy) in [
        (200, "OK", "read the array of events"),
        (204, "", "read the array of events"),
        (415, "OK", "remove --http-batch"),
    ] {
        let (folder, server) = (filled(5, 1), Server::start(move |_| reply(code, "", body)));
        let sidecar = Sidecar::start(&folder, &consume(&server, &format!("{BATCH} --attempts 1")));
        sidecar.wait_for(remedy);
        sidecar.stop();
        let repaired = Server::start(done);
        to_end(&folder, &repaired, BATCH).ok();
        assert_eq!(repaired.requests().iter().flat_map(events).count(), 5);
    }
}

#[test]
fn a_refusal_that_may_come_from_a_receiver_of_single_events_is_reported() {
    let ended = to_end(&filled(2, 1), &Server::start(|_| status(400)), BATCH);
    assert!(ended.err.contains("remove --http-batch"), "{ended:?}");
}

#[test]
fn a_failed_batch_is_halved_with_new_tokens_and_ids_and_is_no_outage() {
    // 0 is a broken connection.
    for code in [0, 400, 500, 502] {
        let failure = move || if code == 0 { Reply::Close } else { status(code) };
        let (folder, server) = (
            filled(40, 1),
            Server::start(move |it| if has(it, "k7") { failure() } else { done(it) }),
        );
        folder.write("secret", format!("whsec_{}", "A".repeat(44)));
        let ended =
            to_end(&folder, &server, &format!("{BATCH} --attempts 1 --http-secret-file secret"));
        assert!(!ended.err.contains("circuit breaker"), "{ended:?}");
        ended.set_aside();
        assert_eq!(parked_keys(&folder), ["k7"]);
        let (mut tokens, mut ids) = (HashMap::new(), HashSet::new());
        for request in server.requests() {
            assert!(ids.insert(request.header("webhook-id").to_owned()));
            for event in events(&request) {
                let token = event["fencingtoken"].to_string();
                assert!(tokens.insert(event["recordid"].to_string(), token.clone()) < Some(token));
                assert_eq!(event["attempt"], "1");
            }
        }
        assert_eq!(tokens.len(), 40);
    }
}

#[test]
fn a_body_stays_within_its_limit_and_one_that_is_too_large_is_halved() {
    let server = Server::start(|it| if it.body.len() > 10_000 { status(413) } else { done(it) });
    to_end(&filled(250, 1), &server, "--http-batch 250 --timeout 1m --attempts 1").ok();
    let largest = |server: &Server| server.requests().iter().map(|it| it.body.len()).max().unwrap();
    assert!((10_001..=65_536).contains(&largest(&server)));
    let server = Server::start(done);
    to_end(&filled(50, 1), &server, "--http-batch 250 --http-batch-bytes 5000").ok();
    assert!(largest(&server) <= 5000);
}

#[test]
fn a_batch_has_one_tenant_which_waits_as_a_whole() {
    let (folder, has_waited) = (Folder::new(), AtomicBool::new(false));
    folder.append("log", (0..20).map(|n| Record::new(format!("{}/{n}", n % 2), "")));
    folder.write("tenants.toml", r#"tenant_separator = "/""#);
    let server = Server::start(move |it| match has(it, "0/0") && !has_waited.swap(true, SeqCst) {
        true => reply(429, "retry-after: 0.3\r\n", ""),
        false => done(it),
    });
    to_end(&folder, &server, "--http-batch 20 --attempts 1 --config tenants.toml").ok();
    for events in server.requests().iter().map(events) {
        assert!(events.iter().all(|it| key(it)[..1] == key(&events[0])[..1]));
    }
    let sent = Vec::from_iter(server.requests().into_iter().filter(|it| has(it, "0/0")));
    assert!(sent.len() == 2 && sent[1].at - sent[0].at >= Duration::from_millis(300));
}

#[test]
fn cancelled_records_are_not_sent_again() {
    let (folder, server) = (filled(20, 1), Server::start(|_| Reply::Raw(String::new())));
    let sidecar =
        Sidecar::start(&folder, &consume(&server, "--http-batch 20 --drain-within 100ms"));
    let sent = || server.requests().iter().flat_map(events).count();
    wait_until(|| sent() == 20);
    sidecar.terminate();
    sidecar.wait().fails(&["abandoned the request", "will run again: 20"]);
    assert_eq!(sent(), 20);
}

#[test]
fn the_options_need_an_endpoint_and_a_size() {
    let folder = filled(1, 1);
    for options in
        ["--http-batch 5", "--http-batch 5 --exec true", "--http-batch 0", "--http-batch-bytes 5"]
    {
        folder.refuses(&format!("consume log --subscription s --until-end {options}"), 2, "--http");
    }
}

#[test]
fn an_endpoint_for_single_events_has_ten_keys_parked_and_not_all() {
    let (folder, server) = (filled(100, 1), Server::start(|_| status(422)));
    let sidecar =
        Sidecar::start(&folder, &consume(&server, &format!("{BATCH} --admin 127.0.0.1:0")));
    assert!(sidecar.wait_for("circuit breaker").contains("remove --http-batch"));
    assert!(!sidecar.is("ready"));
    sidecar.stop();
    assert!(parked_keys(&folder).len() <= 10);
    to_end(&folder, &server, BATCH).set_aside();
    assert_eq!(parked_keys(&folder).len(), 100);
}

#[test]
fn keep_newest_sends_only_the_last_waiting_record_of_a_key() {
    let (folder, server) = (filled(1, 50), Server::start(done));
    folder.write("newest.toml", "keep_newest = true");
    to_end(&folder, &server, &format!("{BATCH} --config newest.toml")).ok();
    let sent = Vec::from_iter(server.requests().iter().flat_map(events));
    assert!(sent.len() < 10 && sent[sent.len() - 1]["data"] == json!([49]), "{sent:?}");
}

#[test]
fn the_settings_that_keep_batches_small_are_named() {
    let options = "--http-batch 100 --http-batch-bytes 2000 --concurrency 64";
    let ended = to_end(&filled(100, 1), &Server::start(done), options);
    for cause in ["--http-batch-bytes limits calls", "64 keys instead of 100"] {
        assert_eq!(ended.err.matches(cause).count(), 1, "{ended:?}");
    }
}

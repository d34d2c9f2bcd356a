//! Rotating credentials, the options for proxies and SDKs, and keys in a running sidecar.

use procession::Record;

use super::server::{Server, reply, status};
use super::{Sidecar, consume, to_end};
use crate::keys::debezium;
use crate::support::{Folder, wait_until};

#[test]
fn replaced_credentials_are_used_and_never_printed() {
    let folder = Folder::new();
    let server = Server::start(|it| match [it.header("authorization"), it.header("x-api-key")] {
        ["Bearer new-s3cret", "newer-s3cret"] => status(200),
        sent => reply(401, "", &sent.join(" ")),
    });
    folder.send("log", &[("a", "1")]);
    folder.write("token", "old-s3cret");
    folder.write("headers", "\u{feff}# The gateway\r\nX-Api-Key: older-s3cret\r\n");
    let options =
        "--until-end --http-token-file token --http-header-file headers --http-header X-Env:prod";
    let sidecar = Sidecar::start(&folder, &consume(&server, options));
    server.wait_for(1);
    folder.write("token", "");
    sidecar.wait_for("still using the last valid content");
    folder.write("token", "new-s3cret\n");
    folder.write("headers", "X-Api-Key: newer-s3cret");
    let ended = sidecar.wait();
    assert!(ended.err.contains("answered 401") && !ended.err.contains("s3cret"), "{ended:?}");
    ended.ok();
    assert_eq!(server.requests()[0].header("x-env"), "prod");
    for header in ["s3cret", "a:s3cret\r\nb:c", "ce-fencingtoken:s3cret"] {
        let ended = to_end(&folder, &server, &format!("--http-header {header}"));
        ended.fails(&["--http-header"]);
        assert!(!ended.err.contains("s3cret"), "{ended:?}");
    }
}

#[test]
fn headers_and_structured_events_get_one_warning_or_a_portable_form() {
    let (folder, server) = (Folder::new(), Server::start(|_| status(200)));
    let event = |rest: &str| {
        Record::new(
            "a",
            format!(r#"{{"specversion":"1.0","id":"e1","source":"/shop","type":"paid",{rest}}}"#),
        )
        .with_header("content-type", "application/cloudevents+json; charset=UTF-8")
    };
    let names = ["event_type", "__TypeId__", "app.tenant", "content-encoding"];
    let records = [
        names.iter().fold(Record::new("a", "1"), |record, name| record.with_header(name, "gzip")),
        event(r#""fencingtoken":"9","data":{"n": 1.50}"#),
        event(r#""data_base64":"AP8=""#),
        event(r#""datacontenttype":"text/csv","data":"a,b""#),
    ];
    folder.append("log", records.clone());
    let warnings = to_end(&folder, &server, "").err;
    assert_eq!(
        ["portable_headers", "unwrap_events"].map(|it| warnings.matches(it).count()),
        [1, 1]
    );

    folder.append("log", records.into_iter().chain([event("broken")]));
    folder.write("c.toml", "portable_headers = true\nunwrap_events = true\non_exhausted = 'stop'");
    to_end(&folder, &server, "--config c.toml").fails(&["not a valid one"]);
    let [headers, json, binary, text] = &server.requests()[4..] else { panic!("four requests") };
    for name in ["record-event-type", "record-typeid", "record-app-tenant", "content-encoding"] {
        assert_eq!(headers.header(name), "gzip");
    }
    let attributes = ["ce-id", "ce-source", "ce-type", "content-type"].map(|it| json.header(it));
    assert_eq!(attributes, ["e1", "/shop", "paid", "application/json"]);
    assert_ne!(json.header("ce-fencingtoken"), "9");
    assert_eq!((json.text(), &*binary.body), (r#"{"n": 1.50}"#, &[0, 255][..]));
    assert_eq!((text.text(), text.header("content-type")), ("a,b", "text/csv"));
}

/// Returns the start of an admin command too.
fn with_admin<'a>(folder: &'a Folder, server: &Server, config: &str) -> (Sidecar<'a>, String) {
    folder.write("token", "t0ken");
    folder.write("c.toml", config);
    let options = "--config c.toml --park parked --admin 127.0.0.1:0 --admin-token-file token";
    let sidecar = Sidecar::start(folder, &consume(server, options));
    let admin =
        format!("admin --token-file token --url http://{}", sidecar.wait_for("admin: http://"));
    (sidecar, admin)
}

#[test]
fn admin_commands_use_the_key_format_of_the_consumer_and_requests_do_not() {
    for (format, key) in
        [("long", 42i64.to_be_bytes().to_vec()), ("json:/payload/id", debezium(1, 42).into())]
    {
        let folder = Folder::new();
        let server = Server::start(|it| status(if it.number == 0 { 400 } else { 200 }));
        folder.append("log", [Record::new(key, "1")]);
        let (sidecar, admin) = with_admin(&folder, &server, &format!("key_format = '{format}'"));
        let run = |words: &str| folder.run(&format!("{admin} {words}"));
        sidecar.wait_for("key \"42\"");
        wait_until(|| run("explain 42").out.starts_with("\"42\" in partition 0: parked"));
        let unknown = run("pause 7");
        let note = if format == "long" { "no unfinished record" } else { "its bytes are unknown" };
        assert!(unknown.err.contains(note), "{unknown:?}");
        let paused = run("pause 42");
        assert!(paused.out.contains("paused key \"42\""), "{paused:?}");
        match format {
            "long" => assert_eq!(paused.err, ""),
            _ => assert!(paused.err.contains(&debezium(1, 42)), "{paused:?}"),
        }
        paused.ok();
        run("redrive 42 --log other").fails(&["no log named \"other\""]);
        run("redrive 42").ok();
        assert!(run("resume 42").ok().contains("resumed"));
        server.wait_for(2);
        assert_ne!(server.requests()[1].key(), "42");
    }
}

#[test]
fn a_tenant_in_a_framed_key_can_be_limited_without_a_backlog() {
    let (folder, server) = (Folder::new(), Server::start(|_| status(200)));
    folder.send("log", &[("\0\0\0\0\x07\x0cacme/7", "1")]);
    let (_sidecar, admin) =
        with_admin(&folder, &server, "ordering_key = 'avro-string'\ntenant_separator = '/'");
    server.wait_for(1);
    wait_until(|| folder.run(&format!("{admin} tenant acme")).out.contains("idle"));
    folder.ok(&format!("{admin} limit --tenant acme --weight 2"));
    folder.refuses(&format!("{admin} limit --tenant acne --weight 2"), 1, "unknown");
}

#[test]
fn a_pause_holds_when_the_key_format_becomes_the_ordering_key() {
    let (folder, server) = (Folder::new(), Server::start(|_| status(200)));
    drop(folder.open("log"));
    let (sidecar, admin) = with_admin(&folder, &server, "key_format = 'int'");
    folder.ok(&format!("{admin} pause 1234"));
    sidecar.stop();
    folder.append("log", [1234i32, 7].map(|id| Record::new(id.to_be_bytes().to_vec(), "1")));
    let (sidecar, admin) = with_admin(&folder, &server, "ordering_key = 'int'");
    server.wait_for(1);
    let remedy = sidecar.wait_for("remove the old pause with `procession admin");
    folder.ok(&format!("{admin}{}", remedy.trim_end_matches('`')));
    sidecar.stop();

    let (_sidecar, admin) = with_admin(&folder, &server, "ordering_key = 'int'");
    assert!(folder.ok(&format!("{admin} status")).contains("paused keys: 1234\n"));
    assert_eq!(server.requests().len(), 1);
    folder.ok(&format!("{admin} resume 1234"));
    server.wait_for(2);
    assert_eq!(server.requests()[1].key(), "1234");
}

#[test]
fn only_a_compressed_body_has_a_content_encoding() {
    let (folder, server) = (Folder::new(), Server::start(|_| status(200)));
    let record =
        |coding: &str| Record::new("a", vec![0x1f, 0x8b]).with_header("content-encoding", coding);
    let event = record("gzip").with_header("content-type", "application/cloudevents+json");
    folder.append("log", [record("gzip").with_payload(None), record("UTF-8"), event]);
    folder.write("c.toml", "portable_headers = true\nunwrap_events = true");
    to_end(&folder, &server, "--config c.toml").ok();
    let requests = server.requests();
    let codings = Vec::from_iter(requests.iter().map(|it| it.get("content-encoding")));
    assert_eq!(codings, [None, None, Some("gzip")]);
    assert_eq!(*requests[2].body, [0x1f, 0x8b]);
}

#[test]
fn renaming_sends_no_credential_and_warns_once_about_equal_names() {
    let (folder, server) = (Folder::new(), Server::start(|_| status(200)));
    let names = ["_authorization", "twice", "twice", "a_b", "a.b"];
    let record = names.iter().fold(Record::new("a", "1"), |it, name| it.with_header(name, "x"));
    folder.append("log", [record.clone(), record]);
    folder.write("c.toml", "portable_headers = true");
    let warnings = to_end(&folder, &server, "--config c.toml --http-header api_key:1").err;
    assert_eq!(["record-a-b", "api_key"].map(|it| warnings.matches(it).count()), [1, 1]);
    assert_eq!(server.requests()[0].get("record-authorization"), None);
}

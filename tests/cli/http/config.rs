//! `--config`, with an endpoint and with a command.

use std::time::Duration;

use futures::executor::block_on;
use futures::future::try_join;
use procession::Record;
use procession::consumer::Control;

use super::server::{Server, status};
use super::{Sidecar, consume, parked_keys, to_end};
use crate::support::Folder;

const EXEC: &str = "consume log --subscription s --until-end --config c.toml";

#[test]
fn a_bad_file_is_refused_with_its_line_and_changes_nothing() {
    let folder = Folder::new();
    folder.send("log", &[("a", "1")]);
    for (line, message) in [
        ("retry_atempts = 3", "unknown field `retry_atempts`"),
        ("tenant_seperator = \"/\"", "`tenant_separator`"),
        ("[http]", "unknown field `http`"),
        ("concurrency = 0", "nonzero"),
        ("turn_timeout = \"0s\"", "above zero"),
        ("retry_for = 10", "expected a string"),
        ("ordering_header = \"\"", "1 to 200 bytes"),
        ("on_permanent = \"park\"", "{ park = \"LOG\" }"),
        ("progress_overflow = \"postgres://me:hunter2@db\"", "expected postgres://USER"),
        ("start = \"postgres://me:hunter2@db\"", "invalid value"),
        ("workers = postgres://me:hunter2@db", ""),
        ("tenant_limits_of.acme.wieght = 2", "unknown field `wieght`"),
    ] {
        folder.write("c.toml", format!("on_exhausted = {{ park = \"parked\" }}\n\n{line}\n"));
        let ended = folder.run(EXEC);
        ended.fails(&["c.toml: line 3: ", message]);
        assert!(!ended.err.contains("hunter2") && !folder.path("parked").exists(), "{ended:?}");
    }
    folder.write("c.toml", "progress_overflow = \"kafka:\"");
    folder.run(EXEC).fails(&["line 1"]);
    folder.write("c.toml", "on_exhausted = { dead_letter = \"log\" }");
    folder.run(EXEC).fails(&["a log of other records", "`on_exhausted`"]);
    folder.write("c.toml", "\u{feff}# nothing\r\n");
    assert_eq!(folder.ok(EXEC), "0:0\ta\t1\n");
}

#[test]
fn each_policy_can_be_named() {
    for (policy, code, sent, list) in [
        (r#""stop""#, 1, 1, None),
        (r#""block""#, 1, 1, None),
        (r#""skip""#, 0, 2, None),
        (r#"{ park = "letters" }"#, 3, 1, Some(("parked", 2))),
        (r#"{ cascade = "letters" }"#, 3, 1, Some(("dead", 2))),
        (r#"{ dead_letter = "letters" }"#, 3, 2, Some(("dead", 1))),
    ] {
        let (folder, server) =
            (Folder::new(), Server::start(|it| status(it.text().parse().unwrap())));
        folder.send("log", &[("a", "400"), ("a", "200")]);
        folder.write("c.toml", format!("on_exhausted = {policy}"));
        let ended = to_end(&folder, &server, "--config c.toml");
        assert_eq!(
            (ended.code, server.requests().len()),
            (Some(code), sent),
            "{policy}: {ended:?}"
        );
        if let Some((kind, letters)) = list {
            assert_eq!(folder.fields(&format!("{kind} list --log letters"), "letters")[0], letters);
        }
    }
}

#[test]
fn permanent_failures_can_have_their_own_policy_and_options_override_the_file() {
    let (folder, server) = (Folder::new(), Server::start(|it| status(it.text().parse().unwrap())));
    folder.send("log", &[("a", "400"), ("b", "500")]);
    let config =
        "on_exhausted = \"skip\"\non_permanent = { dead_letter = \"dead\" }\nretry_for = \"1h\"";
    folder.write("c.toml", config);
    to_end(&folder, &server, "--config c.toml --park parked --attempts 2").set_aside();
    assert_eq!(folder.run("dead list --log dead --json").column("key"), ["a"]);
    assert_eq!((parked_keys(&folder), server.requests().len()), (vec!["b".to_owned()], 3));
}

#[test]
fn records_are_ordered_by_a_header_and_the_policy_applies_to_one_without_it() {
    let server = Server::start(|it| status(if it.number == 0 { 500 } else { 200 }));
    let folder = Folder::new();
    let record = |key: &'static str| Record::new(key, key).with_header("account", "7");
    folder.append("log", [record("a"), record("b"), Record::new("c", "c")]);
    folder.write("c.toml", "ordering_header = \"account\"\non_exhausted = { park = \"parked\" }");
    to_end(&folder, &server, "--config c.toml").set_aside();
    assert_eq!(server.bodies(), ["a", "a", "b"]);
    let last = &server.requests()[2];
    assert_eq!((last.key(), last.header("record-procession-record-key")), ("7", "b"));
    assert_eq!(folder.run("dead list --log parked --json").column("key"), ["procession-unkeyed"]);
}

#[test]
fn a_tenant_is_a_prefix_of_the_key_and_has_its_limits() {
    let (folder, server) = (Folder::new(), Server::start(|_| status(200)));
    folder.send("log", &[("x::1", ""), ("x::2", ""), ("x::3", ""), ("y::1", ""), ("x", "")]);
    let config = "tenant_separator = \"::\"\n[tenant_limits_of.x]\nturns_per_second = 1\nburst = 1";
    folder.write("c.toml", config);
    to_end(&folder, &server, "--config c.toml").ok();
    let requests = server.requests();
    assert!(requests[4].key().starts_with("x::"), "{requests:?}");
    assert!(requests[4].at - requests[0].at >= Duration::from_secs(1));
}

#[test]
fn controls_are_read_from_the_log_that_the_file_names() {
    let (folder, server) = (Folder::new(), Server::start(|_| status(200)));
    folder.send("log", &[("a", "1"), ("b", "2"), ("b", "3")]);
    let (log, controls) = (folder.open("log"), folder.open("controls"));
    let consumer = log.subscribe("s").controls(controls.clone()).build().unwrap();
    block_on(consumer.handle().store_control(Control::PauseGroup("a".into()))).unwrap();
    drop(consumer);
    block_on(try_join(log.close(), controls.close())).unwrap();
    folder.write("c.toml", "controls = \"controls\"");
    let sidecar = Sidecar::start(&folder, &consume(&server, "--config c.toml"));
    server.wait_for(2);
    sidecar.stop();
    assert_eq!(server.bodies(), ["2", "3"]);
}

#[test]
fn a_command_has_the_settings_of_the_file() {
    let folder = Folder::new();
    folder.send("log", &[("a", "1"), ("b", "2")]);
    let config = "concurrency = 1\nturn_timeout = \"200ms\"\nretry_attempts = 1\nprogress_overflow = \"overflow\"\non_exhausted = \"stop\"";
    folder.write("c.toml", config);
    folder
        .run(&format!("{EXEC} --exec sleep 60"))
        .fails(&["ending the command", "after 1 attempt"]);
    assert!(folder.path("overflow").exists());
}

#[test]
fn with_the_breaker_an_outage_of_a_command_spends_no_attempts() {
    for (config, option, code) in [
        ("", "", 0),
        ("circuit_breaker = false", "", 3),
        ("circuit_breaker = false", " --circuit-breaker", 0),
    ] {
        let folder = Folder::new();
        folder.send("log", &[("a", "1")]);
        folder.write("c.toml", config);
        let script = "[ -e failed ] || { touch failed; exit 69; }";
        let ended = folder.run(&format!("{EXEC}{option} --attempts 1 --exec {script}"));
        assert_eq!(ended.code, Some(code), "{ended:?}");
        assert_eq!(ended.err.contains("pass --circuit-breaker"), code == 3, "{ended:?}");
    }
}

#[test]
fn a_command_that_cannot_run_leaves_its_record_under_any_policy() {
    let folder = Folder::new();
    folder.send("log", &[("a", "1")]);
    folder.write("c.toml", "on_exhausted = \"skip\"\non_permanent = \"skip\"\nretry_attempts = 1");
    folder.run(&format!("{EXEC} --exec ./absent")).fails(&["nothing was skipped"]);
    assert_eq!(folder.ok(EXEC), "0:0\ta\t1\n");
}

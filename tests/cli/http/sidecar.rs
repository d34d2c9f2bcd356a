//! Starting, outages, health, shutting down and logging.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use procession::Record;
use serde_json::Value;

use super::server::{Reply, Server, status};
use super::{Sidecar, consume, parked_keys, to_end};
use crate::support::{Folder, wait_until};

const ADMIN: &str = "--admin 127.0.0.1:0";

#[test]
fn it_joins_only_when_the_endpoint_is_up_and_can_be_stopped_before() {
    let (folder, mut server) = (Folder::new(), Server::stopped(|_| status(200)));
    folder.send("log", &[("a", "1")]);
    let [first, second] = [(); 2].map(|()| Sidecar::start(&folder, &consume(&server, ADMIN)));
    for sidecar in [&first, &second] {
        assert!(sidecar.wait_for("waiting for http://").contains("refused"));
        assert!(sidecar.is("live") && !sidecar.is("ready"));
    }
    let view = folder.run(&format!("admin --url {} status", first.wait_for("admin: "))).out;
    assert!(view.contains("incomplete view; lag at least 0"), "{view}");
    assert!(view.contains("procession status LOG"), "{view}");
    first.stop();
    // A member would have created the subscription.
    assert!(!folder.ok("status log --json").contains(r#""subscription":"s""#));
    server.up();
    server.wait_for(1);
    wait_until(|| second.is("ready"));
    second.stop();
}

#[test]
fn an_outage_clears_readiness_but_not_liveness_and_parks_nothing() {
    for config in ["", "tenant_separator = \"/\""] {
        let (folder, mut server) = (Folder::new(), Server::start(|_| status(200)));
        folder.send("log", &[]);
        folder.write("c.toml", config);
        let options = format!("{ADMIN} --park parked --attempts 2 --config c.toml");
        let sidecar = Sidecar::start(&folder, &consume(&server, &options));
        wait_until(|| sidecar.is("ready"));
        server.down();
        folder.pipe("k,n\nx/a,1\ny/b,2\nx/a,3\n", "send log --key k").ok();
        assert!(sidecar.wait_for("circuit breaker").contains("cannot connect to"));
        let failed = r#"procession_outcome="failed"} "#;
        let failures =
            || sidecar.get("/metrics").split_once(failed)?.1.lines().next()?.parse().ok();
        wait_until(|| failures() > Some(4));
        assert!(sidecar.is("live") && !sidecar.is("ready"));
        server.up();
        server.wait_for(3);
        wait_until(|| sidecar.is("ready"));
        sidecar.stop();
        assert!(parked_keys(&folder).is_empty());
    }
}

#[test]
fn with_tenants_an_outage_of_two_clears_readiness_and_that_of_one_does_not() {
    let server = Server::start(|it| status(if it.key().starts_with("good") { 200 } else { 401 }));
    let folder = Folder::new();
    folder.send("log", &[("good/1", "1")]);
    folder.write("c.toml", "tenant_separator = \"/\"");
    let sidecar = Sidecar::start(&folder, &consume(&server, &format!("{ADMIN} --config c.toml")));
    server.wait_for(1);
    folder.pipe("k,n\nx/a,1\nx/b,2\n", "send log --key k").ok();
    server.wait_for(5);
    assert!(sidecar.is("ready"));
    folder.pipe("k,n\ny/a,1\n", "send log --key k").ok();
    wait_until(|| !sidecar.is("ready"));
    assert!(sidecar.is("live"));
    sidecar.stop();
}

#[test]
fn a_forced_retry_cancels_a_request_that_hangs_and_responses_are_counted() {
    let server =
        Server::start(|it| if it.number == 0 { Reply::Raw(String::new()) } else { status(201) });
    let folder = Folder::new();
    folder.send("log", &[("a", "1"), ("a", "2")]);
    folder.write("token", "secret");
    let options = format!("{ADMIN} --admin-token-file token --attempts 1");
    let sidecar = Sidecar::start(&folder, &consume(&server, &options));
    let retry = format!("admin --url {} --token-file token retry a", sidecar.wait_for("admin: "));
    server.wait_for(1);
    folder.run(&retry).fails(&["--force"]);
    folder.ok(&format!("{retry} --force"));
    wait_until(|| sidecar.get("/metrics").contains(r#"http_response_status_code="201"} 2"#));
    sidecar.stop();
    assert_eq!(server.bodies(), ["1", "1", "2"]);
}

#[test]
fn sigterm_waits_for_the_running_request_and_commits_it() {
    let may_answer = Arc::new(AtomicBool::new(false));
    let gate = Arc::clone(&may_answer);
    let server = Server::start(move |_| {
        wait_until(|| gate.load(SeqCst));
        status(200)
    });
    let folder = Folder::new();
    folder.send("log", &[("a", "1"), ("a", "2")]);
    let sidecar = Sidecar::start(&folder, &consume(&server, ADMIN));
    server.wait_for(1);
    sidecar.terminate();
    wait_until(|| sidecar.get("/health/ready").contains("shutting down"));
    may_answer.store(true, SeqCst);
    sidecar.wait().ok();
    assert_eq!(server.bodies(), ["1"]);
    to_end(&folder, &server, "").ok();
    assert_eq!(server.bodies(), ["1", "2"]);
}

#[test]
fn a_request_that_outlasts_the_drain_is_reported_and_runs_again() {
    let server = Server::start(|it| match it.number {
        0 => Reply::Raw(String::new()),
        _ => status(200),
    });
    let folder = Folder::new();
    folder.send("log", &[("a", "1")]);
    let sidecar = Sidecar::start(&folder, &consume(&server, "--drain-within 100ms"));
    server.wait_for(1);
    sidecar.terminate();
    sidecar.wait().fails(&["key a, offset 0:0: abandoned the request", "will run again: 1"]);
    to_end(&folder, &server, "").ok();
    assert_eq!(server.bodies(), ["1", "1"]);
}

#[test]
fn a_rolling_restart_repeats_nothing_and_waits_for_no_lease() {
    const RECORDS: usize = 2000;
    let is_restarting = Arc::new(AtomicBool::new(true));
    let is_slow = Arc::clone(&is_restarting);
    let server = Server::start(move |_| {
        if is_slow.load(SeqCst) {
            std::thread::sleep(Duration::from_millis(50));
        }
        status(200)
    });
    let folder = Folder::new();
    drop(folder.options("log").partitions(4).open_blocking().unwrap());
    let rows: String = (0..RECORDS).map(|n| format!("{},{n}\n", n % 20)).collect();
    folder.pipe(format!("k,n\n{rows}"), "send log --key k").ok();
    let start = || {
        let sidecar =
            Sidecar::start(&folder, &consume(&server, "--concurrency 2 --log-format json"));
        sidecar.wait_for("partition assigned");
        sidecar
    };
    let mut running = start();
    for _ in 0..3 {
        std::mem::replace(&mut running, start()).stop();
    }
    assert!(server.requests().len() < RECORDS);
    is_restarting.store(false, SeqCst);
    server.wait_for(RECORDS);
    running.stop();
    let (requests, mut offsets) = (server.requests(), HashMap::new());
    assert_eq!(requests.len(), RECORDS);
    for request in &requests {
        let offset: u64 = request.header("ce-offset").parse().unwrap();
        assert!(offsets.insert(request.key(), offset) < Some(offset), "{request:?}");
    }
    let pause = requests.windows(2).map(|it| it[1].at.saturating_duration_since(it[0].at)).max();
    assert!(pause < Some(Duration::from_secs(8)), "{pause:?}");
}

#[test]
fn every_message_can_be_json() {
    let (folder, server) = (Folder::new(), Server::start(|_| status(400)));
    folder.append("log", [Record::new("a\nb", "1")]);
    let messages = |options: &str| -> Vec<Value> {
        let ended = to_end(&folder, &server, &format!("--log-format json {options}"));
        ended.err.lines().map(|line| serde_json::from_str(line).expect(line)).collect()
    };
    folder.write("stop.toml", "on_exhausted = 'stop'");
    for options in ["--config missing", "--config stop.toml"] {
        assert_eq!(messages(options).last().unwrap()["level"], "error");
    }
    let lines = messages(&format!("--park parked {ADMIN}"));
    assert!(lines.iter().all(|it| humantime::parse_rfc3339(it["time"].as_str().unwrap()).is_ok()));
    assert!(lines.iter().any(|it| it["level"] == "info" && it["message"] == "partition assigned"));
    let failed: Vec<_> = lines.iter().filter(|it| it["warning"] == "failed").collect();
    let [failed] = failed[..] else { panic!("{lines:?}") };
    assert!(failed["level"] == "warn" && failed["subscription"] == "s" && failed["offset"] == 0);
}

#[test]
fn a_record_that_crashes_the_service_is_parked() {
    let (folder, (crash, crashes)) = (Folder::new(), mpsc::channel::<mpsc::Sender<()>>());
    let mut server = Server::start(move |_| {
        let (is_down, waits) = mpsc::channel();
        crash.send(is_down).unwrap();
        _ = waits.recv();
        Reply::Close
    });
    folder.send("log", &[("bad", "1")]);
    folder.write("c.toml", "retry_for = \"10m\"");
    let sidecar = Sidecar::start(&folder, &consume(&server, "--park parked --config c.toml"));
    for times in 1..=8 {
        let is_down = crashes.recv_timeout(Duration::from_secs(60)).unwrap();
        wait_until(|| sidecar.messages().matches("accepts connections").count() >= times);
        server.down();
        drop(is_down);
        wait_until(|| sidecar.messages().matches("waiting for http").count() >= times);
        server.up();
    }
    wait_until(|| parked_keys(&folder) == ["bad"]);
    assert_eq!(server.requests().len(), 8);
}

#[test]
fn a_record_that_has_crashed_the_service_three_times_is_named_and_waits_until_a_retry() {
    for batch in ["", "--http-batch 10"] {
        let (folder, (crash, crashes)) = (Folder::new(), mpsc::channel::<mpsc::Sender<()>>());
        let mut server = Server::start(move |_| {
            let (is_down, waits) = mpsc::channel();
            crash.send(is_down).unwrap();
            _ = waits.recv();
            Reply::Close
        });
        folder.send("log", &[("bad", "1")]);
        folder.write("c.toml", "retry_for = \"10m\"");
        folder.write("token", "secret");
        let options =
            format!("--park parked --config c.toml {ADMIN} --admin-token-file token {batch}");
        let sidecar = Sidecar::start(&folder, &consume(&server, &options));
        let url = sidecar.wait_for("admin: ");
        let admin = |it: &str| folder.run(&format!("admin --url {url} --token-file token {it}"));
        for times in 1..=3 {
            let is_down = crashes.recv_timeout(Duration::from_secs(60)).unwrap();
            wait_until(|| sidecar.messages().matches("accepts connections").count() >= times);
            server.down();
            drop(is_down);
            wait_until(|| sidecar.messages().matches("waiting for http").count() >= times);
            if times < 3 {
                server.up();
            }
        }
        // The wait grows with the time that the service is down.
        let due_in = || {
            let answer = admin("explain bad --json").out;
            let rest = answer.split_once("\"due_in\":").map_or("", |it| it.1);
            rest.split([',', '}']).next().unwrap().parse().unwrap_or(0.0)
        };
        wait_until(|| due_in() > 10.0);
        server.up();
        wait_until(|| sidecar.messages().matches("accepts connections").count() >= 4);
        for view in [admin("status").out, admin("explain bad").out] {
            assert!(view.contains("bad") && view.contains("has gone down 3 times"), "{view}");
        }
        assert_eq!(server.requests().len(), 3);
        admin("retry bad").ok();
        server.wait_for(4);
    }
}

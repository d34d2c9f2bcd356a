//! `hand_over_after` with each kind of handler, and what operators see and can do meanwhile.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use serde_json::{Value, json};

use super::server::{Reply, Request, Server, reply, status};
use super::{Sidecar, consume};
use crate::support::{Folder, wait_until};

/// Logs each start, and keeps the payload `slow` running until the file `go` exists.
const SCRIPT: &str = "p=$(cat); case $p in *slow*) echo $$ > pid; echo slow >> ran; \
    until [ -e go ]; do sleep 0.05; done;; *next*) echo next >> ran;; *) echo quick >> ran;; esac";
const EXEC: &str = "consume log --subscription s";

/// The key `a` has a slow record, and another behind it.
fn folder(drain_within: &str) -> Folder {
    let folder = Folder::new();
    folder.send("log", &[("a", "slow"), ("a", "next")]);
    folder.write("c.toml", format!("hand_over_after = \"100ms\"\ndrain_within = {drain_within:?}"));
    folder.write("token", "secret");
    folder.write("ran", "");
    folder
}

fn options(name: &str) -> String {
    format!("--config c.toml --member-name {name} --admin 127.0.0.1:0 --admin-token-file token")
}

fn admin(member: &Sidecar<'_>, words: &str) -> String {
    format!("admin --url {} --token-file token {words}", member.wait_for("admin: "))
}

fn peer(member: &Sidecar<'_>) -> String {
    format!("--admin-peer {}", member.wait_for("admin: http://").replace('/', ""))
}

/// Shuts the member down, and waits until it has left.
fn leave(folder: &Folder, member: &Sidecar<'_>) {
    member.terminate();
    wait_until(|| {
        let view = folder.fields(&admin(member, "status"), "partitions handed_over");
        view[0] == json!([]) && view[1][0]["runs_on"] == "old"
    });
}

fn send_quick(folder: &Folder) {
    folder.pipe("k,n\nb,quick\n", "send log --key k").ok();
}

/// A member that has left while its command runs.
fn old_command(folder: &Folder) -> Sidecar<'_> {
    let old = Sidecar::start(folder, &format!("{EXEC} {} --exec {SCRIPT}", options("old")));
    wait_until(|| folder.read("ran") == "slow\n");
    leave(folder, &old);
    old
}

/// The next owner, once it has run another key. `more` are further options, each followed by a space.
fn new_command<'a>(folder: &'a Folder, more: &str) -> Sidecar<'a> {
    let new = Sidecar::start(folder, &format!("{EXEC} {} {more}--exec {SCRIPT}", options("new")));
    send_quick(folder);
    wait_until(|| folder.read("ran") == "slow\nquick\n");
    new
}

pub(super) fn is_running(pid: &str) -> bool {
    let pid = rustix::process::Pid::from_raw(pid.trim().parse().unwrap()).unwrap();
    rustix::process::test_kill_process(pid).is_ok()
}

/// The key, the record's id and the fencing token of each event.
fn events(request: &Request) -> Vec<[String; 3]> {
    let fields = ["partitionkey", "recordid", "fencingtoken"];
    if request.get("ce-recordid").is_some() {
        return vec![fields.map(|it| request.header(&format!("ce-{it}")).to_owned())];
    }
    let batch: Vec<Value> = serde_json::from_slice(&request.body).unwrap();
    batch.iter().map(|event| fields.map(|it| event[it].as_str().unwrap().to_owned())).collect()
}

#[test]
fn a_request_or_a_batch_runs_on_while_other_keys_move_and_tokens_rise_per_key() {
    for batch in ["", " --http-batch 10"] {
        let may_answer = Arc::new(AtomicBool::new(false));
        let gate = Arc::clone(&may_answer);
        let server = Server::start(move |request| {
            wait_until(|| request.number > 0 || gate.load(SeqCst));
            let statuses = events(request).into_iter();
            let statuses: Value =
                statuses.map(|[_, id, _]| json!({"recordid": id, "status": 200})).collect();
            reply(200, "", &json!({"statuses": statuses}).to_string())
        });
        let folder = folder("5m");
        let start = |name| Sidecar::start(&folder, &consume(&server, &(options(name) + batch)));
        let old = start("old");
        server.wait_for(1);
        leave(&folder, &old);
        let new = start("new");
        send_quick(&folder);
        server.wait_for(2);
        assert!(old.is("live") && !old.is("ready") && new.is("ready"));
        assert_eq!(server.requests().len(), 2, "the key's next record must wait");

        may_answer.store(true, SeqCst);
        old.wait().ok();
        server.wait_for(3);
        new.stop();
        let events = Vec::from_iter(server.requests().iter().flat_map(events));
        assert_eq!(Vec::from_iter(events.iter().map(|[key, ..]| key)), ["a", "b", "a"]);
        assert_ne!(events[0][1], events[2][1], "the slow record must not repeat");
        let mut newest = BTreeMap::new();
        for [key, _, token] in &events {
            assert!(newest.insert(key, token) < Some(token), "{events:?}");
        }
    }
}

#[test]
fn a_command_runs_on_and_every_member_says_where() {
    let folder = folder("5m");
    let old = old_command(&folder);
    let new = new_command(&folder, &format!("{} ", peer(&old)));
    for member in [&old, &new] {
        let explained = folder.ok(&admin(member, "explain a"));
        assert!(explained.contains(r#"after a handoff on member "old" for "#), "{explained}");
        assert!(explained.contains("retry --force a"), "{explained}");
        let status = folder.ok(&admin(member, "status"));
        assert!(status.contains("handed over, running on old for "), "{status}");
    }
    let view = folder.fields(&admin(&new, "status"), "handed_over controls");
    let [group] = &view[0].as_array().unwrap()[..] else { panic!("{view}") };
    assert_eq!([&group["key"], &group["owner"], &group["runs_on"]], ["a", "new", "old"]);
    assert_eq!(view[1], json!([]), "a handover is not a control");
    assert!(folder.ok("explain log a").contains("may still run this record"));

    folder.write("go", "");
    old.wait().ok();
    wait_until(|| folder.read("ran") == "slow\nquick\nnext\n");
    wait_until(|| folder.fields(&admin(&new, "status"), "handed_over")[0] == json!([]));
    new.stop();
}

#[test]
fn each_command_for_the_key_takes_effect_or_is_refused_on_either_member() {
    let folder = folder("5m");
    let old = old_command(&folder);
    let skip = "skip --partition 0 --offset 0";
    folder
        .run("skip log --subscription s --partition 0 --offset 0 --execute")
        .fails(&["may still run this record"]);
    let new = new_command(&folder, "");
    for words in [skip, "seek --to latest"] {
        for words in [words.to_owned(), format!("{words} --execute")] {
            folder.run(&admin(&new, &words)).fails(&[r#"on member "old""#]);
            folder.run(&admin(&old, &words)).fails(&[]);
        }
    }
    for member in [&old, &new] {
        folder.run(&admin(member, "retry a")).fails(&[]);
    }
    folder.run(&admin(&old, "pause --partition 0")).fails(&[]);
    folder.run(&admin(&new, "retry a --force")).fails(&["at the admin address of old"]);
    assert!(is_running(&folder.read("pid")));

    // What the refusal of the skip advises.
    assert!(folder.ok(&admin(&old, "pause a")).contains("stored"));
    let state = || folder.fields(&admin(&new, "explain a"), "groups/0/state groups/0/key_paused");
    wait_until(|| state() == json!(["handed_over", true]));
    folder.ok(&admin(&old, "retry a --force"));
    assert!(!is_running(&folder.read("pid")));
    old.wait().fails(&["will run again: 1"]);
    wait_until(|| state() == json!(["paused", true]));
    folder.ok(&admin(&new, &format!("{skip} --execute")));
    folder.ok(&admin(&new, "resume a"));
    wait_until(|| folder.read("ran") == "slow\nquick\nnext\n");
    new.stop();
}

#[test]
fn a_forced_retry_kills_the_command_before_its_record_runs_again() {
    let folder = folder("5m");
    let script = "if [ ! -e pid ]; then trap '' TERM; echo $$ > pid; echo hung >> ran; sleep 600; \
        elif kill -0 $(cat pid); then echo overlap >> ran; else echo $(cat) >> ran; fi";
    let member = Sidecar::start(&folder, &format!("{EXEC} {} --exec {script}", options("old")));
    wait_until(|| folder.read("ran") == "hung\n");
    folder.ok(&admin(&member, "retry a --force"));
    wait_until(|| folder.read("ran").lines().count() == 3);
    assert_eq!(folder.read("ran"), "hung\nslow\nnext\n");
    member.stop();
}

#[test]
fn a_forced_retry_reaches_a_peer_that_has_left() {
    let server =
        Server::start(|it| if it.number == 0 { Reply::Raw(String::new()) } else { status(200) });
    let folder = folder("5m");
    let old = Sidecar::start(&folder, &consume(&server, &options("old")));
    server.wait_for(1);
    leave(&folder, &old);
    let new =
        Sidecar::start(&folder, &consume(&server, &format!("{} {}", options("new"), peer(&old))));
    wait_until(|| new.is("ready"));
    folder.ok(&admin(&new, "retry a --force"));
    server.wait_for(3);
    assert_eq!(server.bodies(), ["slow", "slow", "next"]);
    old.wait().fails(&["abandoned the request"]);
    new.stop();
}

#[test]
fn a_command_that_outlasts_the_drain_is_killed_before_its_record_runs_again() {
    let folder = folder("3s");
    // Without a timeout, the key would wait until its turn is five minutes old.
    folder.write("c.toml", folder.read("c.toml") + "\nturn_timeout = \"1m\"");
    let old = old_command(&folder);
    let script = "if kill -0 $(cat pid); then echo overlap; else cat; echo; fi >> ran";
    let new = Sidecar::start(&folder, &format!("{EXEC} {} --exec {script}", options("new")));
    old.wait().fails(&["will run again: 1"]);
    wait_until(|| folder.read("ran").matches('\n').count() == 3);
    assert_eq!(folder.read("ran"), "slow\nslow\nnext\n");
    new.stop();
}

#[test]
fn settings_that_cannot_hand_over_are_refused() {
    let folder = folder("5m");
    let consume = format!("{EXEC} --config c.toml --until-end");
    folder.run(&format!("{consume} --drain-within 50ms")).fails(&["below `drain_within`"]);
    folder.write("c.toml", "hand_over_after = \"2s\"\norder = \"partition\"");
    folder.run(&consume).fails(&["`hand_over_after` needs"]);
}

#[test]
fn repeated_timeouts_of_one_record_name_the_setting() {
    let server =
        Server::start(|it| if it.key() == "a" { Reply::Raw(String::new()) } else { status(200) });
    let folder = Folder::new();
    folder.send("log", &[("a", "slow"), ("b", "quick")]);
    folder.write("stop.toml", "on_exhausted = 'stop'");
    let options = "--until-end --timeout 300ms --attempts 2 --config stop.toml";
    for words in [consume(&server, options), format!("{EXEC}2 {options} --exec {SCRIPT}")] {
        folder.run(&words).fails(&["if it needs more time, raise", "`turn_timeout`"]);
    }
}

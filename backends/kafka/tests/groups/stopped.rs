//! Goal: a process that was stopped for longer than its session starts no turn of what others have by now.
//! Method: this test runs itself as a second process, and stops that one.
#![cfg(unix)]

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::{Duration, Instant};

use futures::executor::block_on;
use procession_core::{Error, Record, Turn};
use procession_kafka::KafkaLog;
use procession_memory::MemoryStore;
use rustix::process::{Pid, Signal, kill_process};

use crate::support::{Cluster, PATIENCE, Site, broker, sleep, variable};

const NAME: &str = "stopped::a_process_that_was_stopped_starts_nothing_that_was_taken_away";
const WORK: Duration = Duration::from_millis(20);

#[test]
fn a_process_that_was_stopped_starts_nothing_that_was_taken_away() {
    if let Some(place) = variable("PROCESSION_STOPPED") {
        return be_stopped(&place);
    }
    let cluster = Cluster::new(1);
    let site = Site::mocked(&cluster, "stopped", 2).set("session.timeout.ms", 1500);
    let groups = 200;
    site.fill(groups, 1);
    let child = Stopped::start(&cluster.brokers(), &site, 1500, "kafka");
    for _ in 0..5 {
        child.begun();
    }
    child.signal(Signal::STOP);
    // Everything that was not committed is handled here.
    let member = site.join("here", Duration::ZERO);
    site.wait_for_commits(2, groups);
    let before = site.events.done().len();
    assert!(before >= groups - 100, "the other process had {} records", groups - before);

    child.signal(Signal::CONT);
    // Once this one has left, the other has the partitions again, and does what is new.
    member.leave();
    site.append(0, [Record::new("last", "last")]);
    let mut begun = Vec::new();
    while begun.last().is_none_or(|last| last != "last") {
        begun.push(child.begun());
    }
    // What it had begun before it was stopped may have been written and not read yet.
    assert!(begun.len() <= 3, "it went on with {begun:?}");
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn an_idle_member_that_was_stopped_within_its_session_continues_without_waiting_for_another() {
    const SESSION: Duration = Duration::from_secs(14);
    let run = |store| {
        let site = Site::new(&broker(), "idle", 1);
        let child = Stopped::start(&broker(), &site, SESSION.as_millis(), store);
        site.append(0, [Record::new("k", "first")]);
        assert_eq!(child.begun(), "first");
        // Its next commit would confirm the membership.
        if store == "kafka" {
            site.wait_for_commits(1, 1);
        }
        child.signal(Signal::STOP);
        block_on(sleep(SESSION / 2));
        site.append(0, [Record::new("k", "second")]);
        let resumed = Instant::now();
        child.signal(Signal::CONT);
        // With its own store, the first may run again if a slow machine has let the session expire.
        while child.begun() != "second" {}
        assert!(resumed.elapsed() < SESSION, "with the store {store}");
    };
    thread::scope(|scope| {
        for store in ["kafka", "own"] {
            scope.spawn(move || run(store));
        }
    });
}

/// The second process: says what it begins.
fn be_stopped(place: &str) {
    let [brokers, topic, subscription, session_ms, store] =
        place.split(' ').collect::<Vec<_>>()[..]
    else {
        panic!()
    };
    let log = KafkaLog::connect(brokers, topic)
        .set("session.timeout.ms", session_ms)
        .set("heartbeat.interval.ms", "200");
    let log = log.connect_blocking().unwrap();
    let builder = log.subscribe(subscription).concurrency(1);
    let builder = if store == "own" { builder.store(MemoryStore::new()) } else { builder };
    let consumer = builder.build().unwrap();
    let ended = block_on(consumer.run(|turn: Turn| async move {
        let line = format!("begun {}\n", String::from_utf8_lossy(turn.payload()));
        std::io::stdout().write_all(line.as_bytes()).unwrap();
        sleep(WORK).await;
        Ok::<_, Error>(())
    }));
    panic!("{ended:?}");
}

/// The second process, seen from the first. It ends with the test.
struct Stopped(Child, Receiver<String>);

impl Stopped {
    fn start(brokers: &str, site: &Site, session_ms: u128, store: &str) -> Self {
        let place = format!("{brokers} {} {} {session_ms} {store}", site.topic, site.subscription);
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", NAME, "--nocapture"]).env("PROCESSION_STOPPED", place);
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let (begin, begun) = channel();
        thread::spawn(move || {
            for line in lines.map_while(Result::ok) {
                if let Some((_, what)) = line.split_once("begun ") {
                    let _ = begin.send(what.to_owned());
                }
            }
        });
        Self(child, begun)
    }

    /// What it begins next.
    fn begun(&self) -> String {
        self.1.recv_timeout(PATIENCE).expect("the other process begins a turn")
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.0), signal).unwrap();
    }
}

impl Drop for Stopped {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

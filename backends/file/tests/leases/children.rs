//! Worker processes whose turns end when the test says so. The Kafka tests use them too.

#![allow(dead_code, reason = "each test binary uses its own part")]

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::Duration;

use futures::executor::block_on;
use procession_core::Handle;
use procession_file::leases::LeaseWorker;
use procession_testkit::Process;
pub(crate) use procession_testkit::wait_until;

pub(crate) const PATIENCE: Duration = Duration::from_secs(60);
const FOLDER: &str = "PROCESSION_TEST_LEASES";

/// The folder that the parent passed to [`start_child`].
pub(crate) fn folder_from_parent() -> Option<PathBuf> {
    std::env::var_os(FOLDER).map(PathBuf::from)
}

/// Not a test by itself: prints each turn, and blocks in it until it reads a line.
#[test]
fn child_works() {
    let Some(folder) = folder_from_parent() else { return };
    let run = LeaseWorker::new(folder).run(|turn| async move {
        let (token, key) = (turn.fencing_token().unwrap(), turn.group().unwrap());
        let number = str::from_utf8(turn.payload()).unwrap();
        println!("\nturn {key} {number} {} {} {}", turn.attempt(), token.epoch, token.serial);
        if std::io::stdin().read_line(&mut String::new())? == 0 {
            std::process::exit(0);
        }
        Ok::<_, std::io::Error>(())
    });
    block_on(run).unwrap();
}

/// Runs a test of this binary in another process.
pub(crate) fn start_child(test: &str, folder: &Path) -> Process {
    Process::piped(Process::command(test).env(FOLDER, folder))
}

/// A turn that a worker has started.
#[derive(Clone, Debug)]
pub(crate) struct Started {
    pub(crate) worker: usize,
    pub(crate) key: String,
    /// The payload.
    pub(crate) number: u64,
    pub(crate) attempt: u64,
    pub(crate) token: (u64, u64),
}

pub(crate) struct Workers {
    pub(crate) processes: Vec<Process>,
    started: Receiver<Started>,
    /// The latest token of each key.
    tokens: BTreeMap<String, (u64, u64)>,
}

impl Workers {
    pub(crate) fn start(folder: &Path, count: usize) -> Self {
        let (sender, started) = channel();
        let start = |worker| {
            let mut process = start_child("children::child_works", folder);
            let (sender, output) = (sender.clone(), process.0.stdout.take().unwrap());
            thread::spawn(move || {
                for line in BufReader::new(output).lines().map_while(Result::ok) {
                    let Some(line) = line.strip_prefix("turn ") else { continue };
                    let fields: Vec<_> = line.split(' ').collect();
                    let [number, attempt, epoch, serial] =
                        [1, 2, 3, 4].map(|at| fields[at].parse().unwrap());
                    let (key, token) = (fields[0].to_owned(), (epoch, serial));
                    let _ = sender.send(Started { worker, key, number, attempt, token });
                }
            });
            process
        };
        Self { processes: (0..count).map(start).collect(), started, tokens: BTreeMap::new() }
    }

    /// The next turn that starts. Checks that the tokens of its group grow.
    #[track_caller]
    pub(crate) fn next(&mut self) -> Started {
        let turn = self.started.recv_timeout(PATIENCE).unwrap();
        assert!(self.tokens.insert(turn.key.clone(), turn.token) < Some(turn.token), "{turn:?}");
        turn
    }

    pub(crate) fn finish(&mut self, turn: &Started) {
        self.processes[turn.worker].0.stdin.as_mut().unwrap().write_all(b"\n").unwrap();
    }
}

pub(crate) const KEYS: u64 = 16;
pub(crate) const RECORDS_PER_KEY: u64 = 10;

/// The keys and payloads for [`eight_workers_and_a_kill`].
pub(crate) fn backlog() -> impl Iterator<Item = (String, String)> {
    (0..KEYS * RECORDS_PER_KEY).map(|n| (format!("k{}", n % KEYS), (n / KEYS).to_string()))
}

/// Consumes the [`backlog`]. The consumer's leases must outlast the test.
pub(crate) fn eight_workers_and_a_kill(folder: &Path, consumer: &Handle) {
    let mut workers = Workers::start(folder, 8);
    // No turn ends, so eight at once are in eight processes.
    let mut first: Vec<_> = (0..8).map(|_| workers.next()).collect();
    first.sort_by_key(|turn| turn.worker);
    assert!(first.iter().map(|turn| turn.worker).eq(0..8), "{first:?}");
    let status = consumer.workers();
    for turn in &first {
        let name = workers.processes[turn.worker].name();
        let leases = &status.iter().find(|worker| worker.name == name).unwrap().leases;
        assert_eq!(
            leases.iter().map(|it| it.key.clone().unwrap()).collect::<Vec<_>>(),
            [&*turn.key]
        );
    }

    let victim = first.remove(3);
    workers.processes[victim.worker].signal("KILL");
    wait_until(|| consumer.workers().len() == 7);
    let mut next = BTreeMap::<_, u64>::new();
    for done in 0..KEYS * RECORDS_PER_KEY {
        let turn = first.get(done as usize).cloned().unwrap_or_else(|| workers.next());
        let expected = next.entry(turn.key.clone()).or_default();
        // Only the victim's turn runs twice.
        let attempt = if (&turn.key, turn.number) == (&victim.key, victim.number) { 2 } else { 1 };
        assert_eq!((turn.number, turn.attempt), (*expected, attempt), "{turn:?}");
        *expected += 1;
        workers.finish(&turn);
    }
    wait_until(|| consumer.counts().records_done == KEYS * RECORDS_PER_KEY);
    let counts = consumer.counts();
    assert_eq!((counts.turns_failed, counts.turns_cancelled), (1, 0));
}

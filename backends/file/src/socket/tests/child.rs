//! A second process with a shared handle, which takes commands on its standard input.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use procession_testkit::Process;

use super::support::{GatedDisk, Running, eventually, options, send_all};

const FOLDER: &str = "PROCESSION_TEST_SHARED";
/// The lease in milliseconds, and the number of disk changes after which the process ends.
const SETTINGS: &str = "PROCESSION_TEST_SHARED_SETTINGS";
/// A lease that never ends in a test.
pub(super) const HOUR: Duration = Duration::from_secs(3600);

/// Not a test by itself.
#[test]
fn child_shares_a_log() {
    let (Some(path), Ok(settings)) = (std::env::var_os(FOLDER), std::env::var(SETTINGS)) else {
        return;
    };
    let (lease_ms, steps) = settings.split_once(' ').unwrap();
    let options = options(Path::new(&path)).disk(GatedDisk::exiting_after(steps.parse().unwrap()));
    let log = options
        .shared()
        .lease(Duration::from_millis(lease_ms.parse().unwrap()))
        .open_blocking()
        .unwrap();
    println!("\nopen, primary: {}", log.is_primary());
    let mut member = None::<Running>;
    for line in std::io::stdin().lines() {
        match line.unwrap().split(' ').collect::<Vec<_>>()[..] {
            ["send", prefix, count] => send_all(&log, prefix, 0..count.parse().unwrap()),
            ["consume"] => {
                member = Some(Running::with(log.subscribe("s"), |number| {
                    println!("turn {number}");
                    Ok(())
                }));
            }
            ["owns", count] => member.as_ref().unwrap().wait_for_partitions(count.parse().unwrap()),
            ["lost"] => {
                member.as_ref().unwrap().wait_for(|it| it.has_warned("has lost its partitions"));
            }
            ref other => panic!("{other:?}"),
        }
        println!("done");
    }
    member.map(Running::stop);
}

/// Killed when it is dropped.
pub(super) struct Child {
    process: Process,
    lines: Arc<Mutex<Vec<String>>>,
    commands: usize,
}

impl Child {
    /// Returns once the log is open.
    pub(super) fn start(path: &Path, lease: Duration) -> Self {
        let child = Self::spawn(path, lease, u64::MAX);
        child.is_primary();
        child
    }

    /// The process ends after `steps` changes to the disk.
    pub(super) fn spawn(path: &Path, lease: Duration, steps: u64) -> Self {
        let mut command = Process::command("socket::tests::child::child_shares_a_log");
        command.env(FOLDER, path).env(SETTINGS, format!("{} {steps}", lease.as_millis()));
        let mut process = Process::piped(&mut command);
        let (output, lines) =
            (BufReader::new(process.0.stdout.take().unwrap()), Arc::<Mutex<Vec<_>>>::default());
        let read = Arc::clone(&lines);
        thread::spawn(move || {
            output.lines().for_each(|line| read.lock().unwrap().push(line.unwrap()));
        });
        Self { process, lines, commands: 0 }
    }

    pub(super) fn id(&self) -> u32 {
        self.process.0.id()
    }

    /// Waits until the log is open, and returns whether that made the process the primary.
    pub(super) fn is_primary(&self) -> bool {
        eventually(|| !self.after("open, primary: ").is_empty());
        self.after("open, primary: ") == ["true"]
    }

    pub(super) fn begin(&mut self, command: &str) {
        self.commands += 1;
        writeln!(self.process.0.stdin.as_mut().unwrap(), "{command}").unwrap();
    }

    #[track_caller]
    pub(super) fn finish(&self) {
        eventually(|| self.after("done").len() == self.commands);
    }

    #[track_caller]
    pub(super) fn run(&mut self, command: &str) {
        self.begin(command);
        self.finish();
    }

    pub(super) fn turns(&self) -> Vec<usize> {
        self.after("turn ").iter().map(|number| number.parse().unwrap()).collect()
    }

    /// Returns once all threads have stopped.
    pub(super) fn stop(&self) {
        self.process.signal("STOP");
        let ps = || Command::new("ps").args(["-o", "stat=", "-p", &self.id().to_string()]).output();
        let stat = |task: std::fs::DirEntry| {
            std::fs::read_to_string(task.path().join("stat")).unwrap_or_default()
        };
        eventually(|| match std::fs::read_dir(format!("/proc/{}/task", self.id())) {
            Ok(tasks) => tasks.flatten().all(|task| stat(task).contains(") T ")),
            Err(_) => ps().unwrap().stdout.starts_with(b"T"),
        });
    }

    pub(super) fn resume(&self) {
        self.process.signal("CONT");
    }

    /// Waits for the exit code.
    pub(super) fn ended(mut self) -> Option<i32> {
        eventually(|| self.process.0.try_wait().unwrap().is_some());
        self.process.0.wait().unwrap().code()
    }

    /// Makes it close the log and exit.
    pub(super) fn close(mut self) {
        drop(self.process.0.stdin.take());
        assert_eq!(self.ended(), Some(0));
    }

    fn after(&self, prefix: &str) -> Vec<String> {
        self.lines
            .lock()
            .unwrap()
            .iter()
            .filter_map(|line| Some(line.strip_prefix(prefix)?.to_owned()))
            .collect()
    }
}

//! Runs of the driver, short ones: that they find nothing, and that they can find something.

#![cfg(unix)]
#![allow(clippy::unwrap_used, reason = "a test that cannot go on should panic")]

#[cfg(feature = "kafka")]
mod kafka;

use std::collections::HashMap;
use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Command, Output, Stdio};

use procession_ordercheck::{Checker, Options};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

/// A run, and the counts of its last two lines.
struct Run {
    folder: TempDir,
    output: Output,
    counts: HashMap<String, u64>,
}

impl Run {
    fn new(seconds: u64, rest: &[&str]) -> Self {
        Self::with_arguments(&[&["file", &format!("--seconds={seconds}")], rest].concat())
    }

    fn with_arguments(arguments: &[&str]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let seed = number("PROCESSION_SEED").unwrap_or(4721);
        println!("PROCESSION_SEED={seed}");
        let output = Command::new(env!("CARGO_BIN_EXE_procession-chaos"))
            .args(arguments)
            .arg(format!("--seed={seed}"))
            .arg("--dir")
            .arg(folder.path().join("run"))
            .output()
            .unwrap();
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        println!("{text}{}", String::from_utf8_lossy(&output.stderr));
        let counts = text
            .lines()
            .rev()
            .take(2)
            .flat_map(str::split_whitespace)
            .filter_map(|word| word.split_once('='))
            .filter_map(|(name, count)| Some((name.to_owned(), count.parse().ok()?)))
            .collect();
        Self { folder, output, counts }
    }

    fn count(&self, name: &str) -> u64 {
        self.counts[name]
    }
}

/// Goal: order holds and nothing is lost while real processes are killed, stopped and out of room.
/// Method: the driver itself judges; here its word is held against its own history, judged again.
/// `PROCESSION_SECONDS` is how long, `PROCESSION_SEED` replays the fates.
#[test]
fn killed_stopped_and_starved_processes_keep_order_and_lose_nothing() {
    let run = Run::new(number("PROCESSION_SECONDS").unwrap_or(8), &[]);
    assert_eq!(run.output.status.code(), Some(0));
    for name in
        ["kills", "stops", "handoffs", "retries", "panics", "released", "records", "isolations"]
    {
        assert!(run.count(name) > 0, "not one of {name}: no evidence");
    }
    for name in ["removed", "redriven"] {
        assert!(run.count(name) > 0, "not one of {name}: nothing failed permanently");
    }
    for name in ["lost", "reordered", "overlaps", "anomalies", "failures", "missing", "unseen"] {
        assert_eq!(run.count(name), 0, "{name}");
    }
    let skipped = String::from_utf8_lossy(&run.output.stdout).contains("SKIPPED full disk");
    assert!(skipped || run.count("full_disks") > 0, "no full disk: no evidence");
    let mut checker = Checker::new(Options::default());
    let history = fs::read_to_string(run.folder.path().join("run/history.jsonl")).unwrap();
    for line in history.lines() {
        checker.line(line).unwrap();
    }
    let report = checker.finish();
    assert!(report.is_sound(), "{report}");
    assert_eq!(report.counts.events, run.count("events"), "the history is the one that was judged");
    // Every member of a life that was killed is gone in the history as well.
    assert!(report.counts.crashes >= run.count("kills"), "{report}");
}

#[test]
fn killed_processes_on_a_shared_log_keep_order_across_resizes() {
    let run = Run::with_arguments(&["shared", "--kills=24"]);
    assert_eq!(run.output.status.code(), Some(0));
    assert_eq!(run.count("kills"), 24);
    assert!(run.count("primaries_killed") > 0 && run.count("moves") > 0, "no takeover or no move");
    assert_eq!((run.count("lost"), run.count("anomalies"), run.count("failures")), (0, 0, 0));
}

/// The other tests fill the disk only where they can mount one. This test requires it.
#[test]
#[ignore = "needs permission to mount file systems"]
fn processes_on_a_full_disk_keep_order_and_lose_nothing() {
    let run = Run::new(1, &[]);
    assert!(run.count("full_disks") > 0, "the disk was never full");
    assert_eq!((run.count("lost"), run.count("anomalies"), run.count("failures")), (0, 0, 0));
}

/// Kills and full disks hit a log that removes finished segments.
#[test]
fn killed_processes_lose_nothing_of_a_log_that_removes_what_is_finished() {
    let run = Run::new(number("PROCESSION_SECONDS").unwrap_or(6), &["--retain-bytes=300000"]);
    assert_eq!(run.output.status.code(), Some(0));
    assert!(run.count("trimmed") > 0, "nothing was removed: no evidence");
    assert_eq!((run.count("lost"), run.count("anomalies")), (0, 0));
}

/// Goal: Ctrl-C is no crash of the driver. Method: interrupt it in its third life; the verdict is
/// there all the same, on a history that has its end.
#[test]
fn an_interrupted_run_drains_and_gives_its_verdict_all_the_same() {
    let folder = tempfile::tempdir().unwrap();
    let mut driver = Command::new(env!("CARGO_BIN_EXE_procession-chaos"))
        .args(["file", "--seconds=3600", "--verbose", "--dir"])
        .arg(folder.path().join("run"))
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut told = BufReader::new(driver.stderr.take().unwrap()).lines().map_while(Result::ok);
    assert!(told.any(|line| line.contains("life 3:")));
    kill_process(Pid::from_child(&driver), Signal::INT).unwrap();
    assert!(told.any(|line| line.contains("calm")));
    let output = driver.wait_with_output().unwrap();
    let said = String::from_utf8_lossy(&output.stdout);
    let last = said.lines().last().unwrap();
    assert!(last.contains("lost=0 reordered=0 overlaps=0"), "{said}");
    let history = fs::read_to_string(folder.path().join("run/history.jsonl")).unwrap();
    assert!(history.lines().last().unwrap().contains("\"finish\""));
}

/// Goal: a driver that is killed leaves neither a process nor a mount behind. Method: its life has
/// the same standard error, which ends only when both are gone.
#[test]
fn nothing_of_a_run_outlives_its_killed_driver() {
    let folder = tempfile::tempdir().unwrap();
    let run = folder.path().join("run");
    let mut driver = Command::new(env!("CARGO_BIN_EXE_procession-chaos"))
        .args(["file", "--seconds=3600", "--verbose", "--dir"])
        .arg(&run)
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut told = BufReader::new(driver.stderr.take().unwrap()).lines().map_while(Result::ok);
    assert!(told.any(|line| line.contains("life 2:")));
    driver.kill().unwrap();
    driver.wait().unwrap();
    assert!(told.all(|line| !line.contains("verdict")), "to the end");
    let mounts = fs::read_to_string("/proc/mounts").unwrap_or_default();
    assert!(!mounts.contains(run.to_str().unwrap()), "{mounts}");
}

#[test]
fn a_subscription_that_goes_on_at_the_latest_record_is_told_as_lost() {
    let run = Run::new(1, &["--plant=lost"]);
    assert_eq!(run.output.status.code(), Some(1));
    assert!(run.count("lost") > 0);
    assert_eq!((run.count("missing"), run.count("unseen")), (0, 0), "the log has all of it");
}

#[test]
fn effects_that_nobody_waits_for_are_told_as_reordered() {
    let run = Run::new(1, &["--plant=reordered"]);
    assert_eq!(run.output.status.code(), Some(1));
    assert!(run.count("reordered") > 0);
    assert_eq!((run.count("lost"), run.count("overlaps")), (0, 0));
}

#[test]
fn a_subscription_that_keeps_no_order_is_told_as_overlaps() {
    let run = Run::new(1, &["--plant=overlap"]);
    assert_eq!(run.output.status.code(), Some(1));
    assert!(run.count("overlaps") > 0 && run.count("reordered") > 0);
    assert_eq!(run.count("lost"), 0);
}

#[test]
fn a_folder_that_is_not_empty_is_refused_and_left_alone() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("mine"), "precious").unwrap();
    let output = Command::new(env!("CARGO_BIN_EXE_procession-chaos"))
        .args(["file", "--seconds=1", "--dir"])
        .arg(folder.path())
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(2));
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(said.contains("is not empty"), "{said}");
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    assert_eq!(fs::read_to_string(folder.path().join("mine")).unwrap(), "precious");
}

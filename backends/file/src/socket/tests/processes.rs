//! A primary in a second process, which is stopped and killed.

use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use procession_core::ErrorKind;

use super::support::{append, assert_error, connect, contents, options, outcome, refusal};
use crate::FileLog;

const FOLDER: &str = "PROCESSION_TEST_PRIMARY";

/// Not a test by itself: keeps a log open until its standard input ends.
#[test]
fn child_serves_a_log() {
    let Some(path) = std::env::var_os(FOLDER) else { return };
    let _log = options(Path::new(&path)).open_blocking().unwrap();
    println!("\nserving");
    std::io::stdin().read_to_end(&mut Vec::new()).unwrap();
}

struct Primary(Child);

impl Primary {
    fn start(path: &Path) -> Self {
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "socket::tests::processes::child_serves_a_log", "--nocapture"])
            .env(FOLDER, path)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(child.stdout.as_mut().unwrap()).lines();
        assert!(lines.any(|line| line.unwrap() == "serving"));
        Self(child)
    }

    fn signal(&self, name: &str) {
        let script = format!("kill -{name} {}", self.0.id());
        assert!(Command::new("sh").args(["-c", &script]).status().unwrap().success());
    }
}

impl Drop for Primary {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn a_killed_primary_leaves_a_prefix_with_every_receipt_and_its_socket_is_replaced() {
    let parent = tempfile::tempdir().unwrap();
    let path = parent.path().join("log");
    let primary = Primary::start(&path);
    let (client, process) = (connect(&path).unwrap(), format!("process {}", primary.0.id()));
    outcome(append(&client, 0)).unwrap();
    let appends: Vec<_> = (1..50_000).map(|number| append(&client, number)).collect();
    drop(primary);
    // Stored, then unknown, then refused.
    let rank = |appending| match outcome(appending) {
        Ok(_) => 0,
        Err((false, error)) => {
            assert_error(&error, ErrorKind::Unknown, &process);
            1
        }
        Err((true, error)) => {
            assert_error(&error, ErrorKind::Closed, &process);
            2
        }
    };
    let ranks: Vec<_> = appends.into_iter().map(rank).collect();
    assert!(ranks.is_sorted());
    assert_error(&connect(&path).unwrap_err(), ErrorKind::Unavailable, "no process serves it");

    let _log = options(&path).open_blocking().unwrap();
    let stored = contents(&connect(&path).unwrap());
    let up_to = |rank| 1 + ranks.partition_point(|it| *it <= rank);
    assert!((up_to(0)..=up_to(1)).contains(&stored.len()));
    assert!(stored.iter().copied().eq(0..stored.len()));
}

#[test]
fn a_stopped_primary_is_reported_with_its_process_id() {
    let parent = tempfile::tempdir().unwrap();
    let path = parent.path().join("log");
    let primary = Primary::start(&path);
    let impatient = FileLog::open(&path).connect().timeout(Duration::from_secs(2));
    let client = impatient.clone().open_blocking().unwrap();
    let cause = format!("process {} has not answered for 2s", primary.0.id());
    primary.signal("STOP");
    // The signal takes effect a moment later.
    let error = std::iter::repeat(impatient).find_map(|it| it.open_blocking().err()).unwrap();
    assert_error(&error, ErrorKind::Timeout, &cause);
    let (is_refused, error) = outcome(append(&client, 0)).unwrap_err();
    assert!(!is_refused);
    assert_error(&error, ErrorKind::Timeout, &cause);
    assert_eq!(refusal(append(&client, 1)), ErrorKind::Closed);
    primary.signal("CONT");
    let client = connect(&path).unwrap();
    outcome(append(&client, 2)).unwrap();
    assert_eq!(contents(&client), [2], "the request of a client that has left is not started");
}

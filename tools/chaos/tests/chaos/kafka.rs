//! Short runs on Kafka: that they find nothing, and that they can find something.

use std::collections::HashMap;
use std::process::Command;

/// The counts of a run's last two lines, and its exit code.
fn run(seconds: u64, rest: &[&str]) -> (HashMap<String, u64>, Option<i32>) {
    let folder = tempfile::tempdir().unwrap();
    let output = Command::new(env!("CARGO_BIN_EXE_procession-chaos"))
        .args(["kafka", &format!("--seconds={seconds}")])
        .arg("--dir")
        .arg(folder.path())
        .args(rest)
        // Others may use this broker at the same time: it is not ours to restart.
        .env_remove("PROCESSION_KAFKA_STATE")
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    println!("{text}{}", String::from_utf8_lossy(&output.stderr));
    let last = text.lines().rev().take(2).flat_map(str::split_whitespace);
    let counts = last
        .filter_map(|word| word.split_once('='))
        .filter_map(|(name, count)| Some((name.to_owned(), count.parse().ok()?)))
        .collect();
    (counts, output.status.code())
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn killed_and_stopped_members_keep_order_and_lose_nothing() {
    let (counts, code) = run(40, &[]);
    assert_eq!(code, Some(0));
    let needed = [
        "kills",
        "stops",
        "handoffs",
        "taken_from_stopped",
        "aborted",
        "removed",
        "redriven",
        "parked_when_full",
        "isolations",
    ];
    for name in needed {
        assert!(counts[name] > 0, "not one of {name}: no evidence");
    }
    for name in ["lost", "reordered", "overlaps", "anomalies", "failures", "missing", "unseen"] {
        assert_eq!(counts[name], 0, "{name}");
    }
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_subscription_that_somebody_moved_to_the_end_is_told_as_lost() {
    let (counts, code) = run(3, &["--plant=lost"]);
    assert_eq!(code, Some(1));
    assert!(counts["lost"] > 0);
    assert_eq!((counts["missing"], counts["unseen"]), (0, 0), "the topic has all of it");
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_subscription_that_keeps_no_order_is_told_as_overlaps() {
    let (counts, code) = run(3, &["--plant=overlap"]);
    assert_eq!(code, Some(1));
    assert!(counts["overlaps"] > 0 && counts["reordered"] > 0);
}

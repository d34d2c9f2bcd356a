//! Finding the cause of an incident in the status, and redriving the keys that it has parked.

use std::sync::atomic::Ordering;

use futures::executor::block_on;
use procession::{FileLog, Policy, Record};
use serde_json::json;

use super::{Replica, paste, scripted, with_records};
use crate::support::{Folder, wait_until};

fn send(log: &FileLog, prefix: &str, keys: usize, payload: &'static str) {
    let producer = log.producer();
    let sends = (0..keys).map(|n| producer.send(Record::new(format!("{prefix}-{n}"), payload)));
    block_on(futures::future::try_join_all(sends)).unwrap();
}

#[test]
fn old_parked_keys_do_not_hide_new_ones_which_one_command_redrives() {
    let (folder, log) = with_records(&[]);
    let replica =
        Replica::run(log.subscribe("billing").on_exhausted(Policy::park(folder.open("parked"))));
    let wait_for_letters = |count: u64| {
        wait_until(|| block_on(replica.handle.status()).partitions[0].dead_letters == count);
    };
    send(&log, "old", 10, "status 400");
    wait_for_letters(10);
    send(&log, "new", 300, "status 422");
    wait_for_letters(310);
    let status = folder.ok(&replica.admin("status"));
    println!("{status}");
    assert_eq!(status.matches("last error: permanent failure: answered 422").count(), 10);
    let errors = status.lines().skip_while(|line| !line.ends_with("ERROR")).skip(1);
    for (line, (keys, code)) in errors.zip([("300 ", "422"), ("10 ", "400")]) {
        assert!(line.trim().starts_with(keys) && line.ends_with(code), "{line}");
    }
    assert!(status.contains("NEWEST KEY") && status.contains("redrive --dry-run --error TEXT"));

    for (words, code, message) in [
        ("redrive --error=", 2, "it is empty"),
        ("redrive --error 500", 1, "no selected key has an error that contains \"500\""),
        ("redrive --all --error 500", 1, "no selected key"),
        ("redrive old-1 --error 422", 1, "no selected key"),
        ("redrive --error 500 --dry-run", 1, "no such dead letters"),
    ] {
        folder.refuses(&replica.admin(words), code, message);
    }
    replica.is_fixed.store(true, Ordering::SeqCst);
    let plan = folder.ok(&replica.admin("redrive --error 422 --dry-run"));
    assert_eq!((plan.matches("\nnew-").count(), plan.matches("old-").count()), (300, 0));
    assert!(!folder.ok(&replica.admin("status")).contains("redriving"));
    assert_eq!(paste(&folder, &plan, "keys, run: "), "redriving 300 records of 300 keys\n");
    wait_for_letters(10);
    let done = replica.done.lock().unwrap().clone();
    assert!(done.len() == 300 && done.iter().all(|offset| *offset >= 10), "{done:?}");
    let plan = folder.ok(&replica.admin("discard --error 400"));
    assert_eq!(paste(&folder, &plan, "permanently, run: "), "discarding 10 records of 10 keys\n");
}

#[test]
fn errors_that_differ_only_in_an_id_count_as_one() {
    let (folder, log) = with_records(&[]);
    let replica =
        Replica::run(log.subscribe("billing").on_exhausted(Policy::park(folder.open("parked"))));
    for n in 0..30 {
        let payload = format!("status {} for order {n}", if n < 10 { 400 } else { 422 });
        block_on(log.producer().send(Record::new(format!("order-{n}"), payload))).unwrap();
    }
    wait_until(|| block_on(replica.handle.status()).partitions[0].dead_letters == 30);
    let status = folder.ok(&replica.admin("status"));
    let errors = status.lines().skip_while(|line| !line.ends_with("ERROR"));
    let rows = errors.filter(|line| line.contains("answered"));
    let mut keys = Vec::from_iter(rows.filter_map(|line| line.split_whitespace().next()));
    keys.sort_unstable();
    assert_eq!(keys, ["10", "20"], "{status}");
}

#[test]
fn an_older_server_that_cannot_select_by_error_is_named_as_the_cause() {
    let error = "Failed to deserialize query string: error: unknown field `error`";
    let (url, server) = scripted(vec![("400 Bad Request", json!({"error": error}))]);
    Folder::new().refuses(&format!("admin --url {url} redrive --error 422"), 1, "older version");
    assert_eq!(server.join().unwrap(), ["POST /api/redrive?error=422"]);
}

#[test]
fn the_status_counts_retrying_keys_and_names_their_most_frequent_error() {
    let (folder, log) = with_records(&[]);
    let replica = Replica::start(&log, "web-1");
    let mut failed = 0;
    for (prefix, keys, payload) in
        [("old", 12, "status 501"), ("many", 40, "status 500"), ("last", 1, "status 502")]
    {
        send(&log, prefix, keys, payload);
        failed += keys;
        wait_until(|| block_on(replica.handle.status()).groups.retrying == failed);
    }
    let status = folder.ok(&replica.admin("status"));
    let line = "retrying: 53 keys; the error of 9 of the last 10: transient failure: answered 500";
    assert_eq!(status.lines().nth(1), Some(line), "{status}");
}

#[test]
fn the_status_counts_errors_that_differ_only_in_an_id_as_one() {
    let (folder, log) = with_records(&[]);
    let replica = Replica::start(&log, "web-1");
    send(&log, "a", 1, "status 500 for order 17");
    send(&log, "b", 1, "status 500 for order 18");
    send(&log, "c", 1, "status 501 for order 19");
    wait_until(|| block_on(replica.handle.status()).groups.retrying == 3);
    let status = folder.ok(&replica.admin("status"));
    let line = "the error of 2 of the last 3: transient failure: answered 500 for order 1";
    assert!(status.contains(line), "{status}");
}

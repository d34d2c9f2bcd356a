//! A member in a process that is stopped and continued.
#![cfg(unix)]

use std::io::{BufRead, BufReader};

use super::*;
use crate::support::Process;

const URL: &str = "PROCESSION_TEST_MEMBER";

/// Not a test by itself. It runs until its standard input is closed.
#[tokio::test]
async fn child_consumes() {
    let Ok(url) = std::env::var(URL) else { return };
    let log = open(&PgPool::connect(&url).await.unwrap(), SHORT_LEASE).await;
    let consumer = log.subscribe("s").build().unwrap();
    let handle = consumer.handle();
    std::thread::spawn(move || {
        std::io::stdin().lines().for_each(drop);
        handle.request_shutdown();
    });
    let run = consumer.run(async |turn: Turn| {
        println!("\nturn {}", number_of(&turn));
        Ok::<_, Error>(())
    });
    run.await.unwrap();
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn a_frozen_member_loses_its_partitions_and_repeats_nothing_when_it_continues() {
    let db = database().await;
    let log = open(&db.pool, SHORT_LEASE).await;
    let heir = Member::start(&log);
    heir.owns(PARTITIONS).await;
    let mut command = Process::command("members::frozen::child_consumes");
    let mut child = Process::piped(command.env(URL, &db.url));
    let reclaimed = "SELECT count(*) FROM procession_log_progress WHERE epoch > 1";
    eventually("the child claims", async || number(&db.pool, reclaimed).await == 2).await;

    child.signal("STOP");
    send(&log, 0..40).await;
    committed(&log).await;
    child.signal("CONT");
    heir.owns(2).await;
    assert_once(std::slice::from_ref(&heir), 40);
    heir.stop().await;
    send(&log, 40..80).await;
    committed(&log).await;

    drop(child.0.stdin.take());
    let lines = BufReader::new(child.0.stdout.take().unwrap()).lines().map(Result::unwrap);
    let mut turns: Vec<u32> =
        lines.filter_map(|it| it.strip_prefix("turn ")?.parse().ok()).collect();
    turns.sort_unstable();
    assert_eq!(turns, (40..80).collect::<Vec<_>>());
    assert!(child.0.wait().unwrap().success());
}

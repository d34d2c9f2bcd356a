//! Workers and consumers in other processes, which are killed and suspended.

use std::io::Read;

use futures::executor::block_on;
use procession_core::{Record, Warning};
use procession_file::FileLog;
use procession_file::leases::LeaseServer;

use crate::children::*;
use crate::fixtures::*;

#[test]
fn eight_workers_share_one_partition_and_a_kill_repeats_only_the_victims_turn() {
    let site = Site::new(backlog());
    let server = site.serve(site.subscribe(), LONG);
    eight_workers_and_a_kill(&site.folder, &server.handle);
    assert!(matches!(server.warning("the worker disconnected"), Warning::LeaseLost { .. }));
    server.stop();
}

#[test]
fn a_worker_that_is_suspended_past_its_lease_loses_only_its_turn_and_returns() {
    let site = Site::new([("a", "0"), ("b", "0"), ("a", "1"), ("b", "1")]);
    let server = site.serve(site.subscribe(), SHORT);
    let mut workers = Workers::start(&site.folder, 3);
    let (suspended, bystander) = (workers.next(), workers.next());
    workers.processes[suspended.worker].signal("STOP");
    let again = workers.next();
    assert_eq!((&again.key, again.number, again.attempt), (&suspended.key, 0, 2));
    let warning = server.warning("sent no renewal").to_string();
    assert!(warning.contains(&workers.processes[suspended.worker].name()), "{warning}");

    // The bystander's handler has blocked its thread for longer than a lease, and still holds it.
    workers.finish(&bystander);
    let after = workers.next();
    assert_eq!((&after.key, after.number, after.attempt), (&bystander.key, 1, 1));

    workers.finish(&suspended);
    workers.processes[suspended.worker].signal("CONT");
    // Only the resumed worker is idle. It asks for a turn after its late result.
    block_on(site.log.producer().send(Record::new("c", "0"))).unwrap();
    let new = workers.next();
    assert_eq!((&*new.key, new.worker), ("c", suspended.worker));
    assert_eq!(server.handle.counts().records_done, 1);
    workers.finish(&again);
    let last = workers.next();
    assert_eq!((&last.key, last.number), (&suspended.key, 1));
    [last, after, new].iter().for_each(|turn| workers.finish(turn));
    let summary = server.stop();
    assert_eq!((summary.records_done, summary.turns_failed), (5, 1));
}

/// Not a test by itself: serves the log of a `Site` until its standard input ends.
#[test]
fn child_serves() {
    let Some(folder) = folder_from_parent() else { return };
    let log = FileLog::open(folder.with_file_name("log")).open_blocking().unwrap();
    let server = LeaseServer::bind(folder, log.subscribe("s").stream().unwrap()).unwrap();
    std::thread::spawn(|| block_on(server.lease_duration(SHORT).run()));
    std::io::stdin().read_to_end(&mut Vec::new()).unwrap();
}

#[test]
fn workers_return_after_the_consumer_is_killed_and_their_tokens_keep_growing() {
    let site = Site::new([("a", "0"), ("a", "1")]);
    block_on(site.log.clone().close()).unwrap();
    // The worker starts first, and later finds a stale socket.
    let mut workers = Workers::start(&site.folder, 1);
    let consumer = start_child("processes::child_serves", &site.folder);
    let before = workers.next();
    drop(consumer);
    let _consumer = start_child("processes::child_serves", &site.folder);
    // This result is for the old server, and does not count.
    workers.finish(&before);
    let again = workers.next();
    assert!(again.number == 0 && again.token.0 > before.token.0, "{again:?}");
    workers.finish(&again);
    assert_eq!(workers.next().number, 1);
}

#[test]
fn a_worker_cancels_its_handler_when_the_consumer_is_suspended() {
    let site = Site::new([("a", "0")]);
    block_on(site.log.clone().close()).unwrap();
    let (consumer, worker) =
        (start_child("processes::child_serves", &site.folder), site.worker(|it| it));
    let reply = worker.expect("0", 1);
    consumer.signal("STOP");
    wait_until(|| reply.is_canceled());
    consumer.signal("CONT");
    worker.expect("0", 2).send(Ok(())).unwrap();
    let summary = worker.stop();
    assert_eq!((summary.connections, summary.leases_lost), (2, 1));
}

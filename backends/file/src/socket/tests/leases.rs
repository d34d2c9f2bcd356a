//! Members in other processes, which are stopped and killed.

use std::path::PathBuf;
use std::sync::{Mutex, mpsc};
use std::time::Duration;

use futures::executor::block_on;
use procession_core::*;
use tempfile::TempDir;

use super::child::{Child, HOUR};
use super::support::*;
use crate::FileLog;

const SECOND: Duration = Duration::from_secs(1);

/// A closed log with four partitions, which also opens with `partitions(1)`.
fn four_partitions() -> (TempDir, PathBuf) {
    let (parent, log) = open();
    block_on(log.resize(4)).unwrap();
    (parent, log.path().to_owned())
}

fn owners(log: &FileLog) -> Vec<(u32, usize)> {
    block_on(log.members("s")).unwrap().iter().map(|it| (it.process, it.partitions.len())).collect()
}

fn wait_until_committed(log: &FileLog) {
    eventually(|| block_on(log.subscriptions()).unwrap()[0].lag() == 0);
}

#[test]
fn the_partitions_of_a_killed_member_move_without_waiting_for_its_lease() {
    let (_parent, path) = four_partitions();
    // First the primary, then a client.
    let mut children = [(); 2].map(|()| Child::start(&path, HOUR));
    let log = connect(&path).unwrap();
    children[0].run("consume");
    let member = Running::start(log.subscribe("s"));
    member.wait_for_partitions(2);
    children[0].run("owns 2");
    send_all(&log, "a", 0..100);
    wait_until_committed(&log);
    eventually(|| children[0].turns().len() + member.started().len() >= 100);
    assert_in_order(&[children[0].turns(), member.started()].concat(), 100);
    let [primary, mut other] = children;
    drop(primary);
    member.wait_for_partitions(4);
    other.run("consume");
    other.run("owns 2");
    drop(other);
    member.wait_for_partitions(4);
    assert_eq!(owners(&log), [(std::process::id(), 4)]);
    member.stop();
}

#[test]
fn a_member_that_is_stopped_past_its_lease_loses_its_partitions_and_joins_again() {
    let (_parent, path) = four_partitions();
    let log = connect(&path).unwrap();
    let mut child = Child::start(&path, SECOND);
    child.run("consume");
    child.run("owns 4");
    child.stop();
    send_all(&log, "a", 0..100);
    let member = Running::start(log.subscribe("s"));
    member.wait_for(|it| it.started().len() == 100);
    child.resume();
    child.run("lost");
    child.run("owns 2");
    assert_in_order(&member.started(), 100);
    member.stop();
    send_all(&log, "a", 100..110);
    eventually(|| child.turns().len() >= 10);
    assert!(child.turns().iter().all(|number| *number >= 100));
    child.close();
}

#[test]
fn a_member_starts_no_turn_after_its_lease_and_continues_when_the_primary_answers() {
    let parent = tempfile::tempdir().unwrap();
    let path = parent.path().join("log");
    let primary = Child::start(&path, HOUR);
    let log = options(&path).shared().lease(SECOND).timeout(2 * SECOND).open_blocking().unwrap();
    send_all(&log, "a", 0..10);
    let (release, released) = mpsc::channel::<()>();
    let released = Mutex::new(released);
    let member = Running::with(log.subscribe("s"), move |_| {
        let _ = released.lock().unwrap().recv();
        Ok(())
    });
    // The one read has delivered all ten records.
    member.wait_for(|it| it.started().len() == 1);
    primary.stop();
    member.wait_for(|it| it.has_warned(&format!("process {} has not answered", primary.id())));
    drop(release);
    member.wait_for(|it| it.handle.counts().records_done > 0);
    assert_eq!(block_on(log.ends(Position::End)).unwrap_err().kind(), ErrorKind::Timeout);
    assert_eq!(member.started().len(), 1, "the primary may have given the partition away");
    primary.resume();
    member.wait_for(|it| it.handle.counts().records_done == 10);
    assert_in_order(&member.started(), 10);
    assert_eq!(member.seen.lock().unwrap().revoked, 0, "the primary does not count its own pause");
    member.stop();
}

#[test]
fn a_new_primary_leaves_a_stopped_member_its_partitions_until_it_hands_them_over() {
    let (_parent, path) = four_partitions();
    let primary = Child::start(&path, HOUR);
    let mut children = [(); 2].map(|()| Child::start(&path, HOUR));
    children.iter_mut().for_each(|child| child.run("consume"));
    children.iter_mut().for_each(|child| child.run("owns 2"));
    let [mut stopped, killed] = children;
    [&stopped, &killed].into_iter().for_each(Child::stop);
    drop((primary, killed));
    // Not shared, so its member has no lease.
    let log = options(&path).open_blocking().unwrap();
    let member = Running::start(log.subscribe("s"));
    member.wait_for_partitions(2);
    assert_eq!(owners(&log), [(stopped.id(), 2)]);
    let held = block_on(log.members("s")).unwrap().remove(0).partitions;
    assert!(member.handle.partitions().iter().all(|id| !held.contains(&id.partition)));
    stopped.resume();
    stopped.run("owns 2");
    stopped.close();
    member.wait_for_partitions(4);
    member.stop();
}

#[test]
fn a_new_primary_reassigns_the_partitions_of_a_stopped_member_after_its_lease() {
    let (_parent, path) = four_partitions();
    let primary = Child::start(&path, HOUR);
    let mut child = Child::start(&path, SECOND);
    child.run("consume");
    child.run("owns 4");
    child.stop();
    drop(primary);
    let started = std::time::Instant::now();
    let log = connect(&path).unwrap();
    let member = Running::start(log.subscribe("s"));
    member.wait_for(|it| !it.handle.partitions().is_empty());
    assert!(started.elapsed() >= SECOND);
    member.wait_for_partitions(4);
    member.stop();
}

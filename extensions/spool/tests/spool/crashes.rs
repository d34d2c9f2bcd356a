//! Cuts the power at each disk operation of a workload in turn.

use std::collections::BTreeSet;

use futures::executor::block_on;
use procession_core::{Error, ErrorKind};
use procession_file::disk::{Fault, FaultOp, MemoryDisk};
use procession_spool::HalfId;

use crate::support::*;

/// Runs `workload` with a power cut after 0, 1, 2, … operations, until it completes without one.
fn at_each_step<T: Default>(
    workload: impl Fn(&MemoryDisk, &Target, &mut T) -> Result<(), Error>,
    verify: impl Fn(&MemoryDisk, &Target, T),
) {
    for step in 0.. {
        println!("step and seed: {step}");
        let (disk, target, mut acknowledged) = (MemoryDisk::new(), Target::new(), T::default());
        disk.die_after(step, (step * 29 % 65) as u8);
        let result = workload(&disk, &target, &mut acknowledged);
        let complete = !disk.is_off();
        assert!(result.is_ok() || !complete, "{result:?}");
        disk.crash(step);
        verify(&disk, &target, acknowledged);
        if complete {
            return;
        }
    }
}

#[test]
fn a_crash_at_any_step_loses_and_reorders_no_acknowledged_send() {
    let workload = |disk: &MemoryDisk, target: &Target, sent: &mut usize| {
        let spool = options(disk).open_blocking()?;
        for _ in 0..2 {
            for _ in 0..7 {
                block_on(spool.send(numbered(*sent, 5000)))?;
                *sent += 1;
            }
            let forwarder = spool.subscribe().until_end().drain_within(MILLI);
            block_on(forwarder.run(spool.handler(target.connector())))?;
        }
        block_on(spool.close())
    };
    at_each_step(workload, |disk, target, sent| {
        target.drain(&open(disk));
        // The send that the crash interrupted may be stored.
        let found = target.deduplicated();
        assert!(found == expected(0..sent) || found == expected(0..=sent), "{sent}: {found:?}");
    });
}

#[derive(Default)]
struct Acknowledged {
    prepared: Vec<(usize, HalfId)>,
    /// The decisions that were started; all but the last have returned.
    deciding: Vec<(usize, HalfId)>,
    decided: usize,
}

const fn commits(n: usize) -> bool {
    n.is_multiple_of(15)
}

#[test]
fn a_crash_at_any_step_delivers_exactly_the_committed_half_messages_in_commit_order() {
    let workload = |disk: &MemoryDisk, _: &Target, done: &mut Acknowledged| {
        let spool = options(disk).open_blocking()?;
        let half = spool.half_messages().open_blocking()?;
        // One key, decided in reverse order of the prepares, with enough bytes for snapshots.
        for round in 0..3 {
            for n in (round * 4..round * 4 + 4).rev().map(|n| n * 5) {
                done.prepared.push((n, block_on(half.prepare(numbered(n, 6000), ""))?));
            }
            for (n, id) in done.prepared[round * 4..].iter().rev().copied().filter(|(n, _)| *n != 5)
            {
                done.deciding.push((n, id));
                if commits(n) {
                    block_on(half.commit(id))?;
                } else {
                    block_on(half.rollback(id))?;
                }
                done.decided += 1;
            }
        }
        block_on(half.close())?;
        block_on(spool.close())
    };
    at_each_step(workload, |disk, target, done| {
        let spool = open(disk);
        let half = spool.half_messages().open_blocking().unwrap();
        target.drain(&spool);
        let undecided: BTreeSet<_> = half.undecided().iter().map(|message| message.id).collect();
        let mut decided = done.deciding;
        if decided.len() > done.decided && undecided.contains(&decided[done.decided].1) {
            decided.pop();
        }
        assert_eq!(
            target.deduplicated(),
            expected(decided.iter().map(|(n, _)| *n).filter(|n| commits(*n)))
        );
        for (n, id) in done.prepared {
            assert_eq!(undecided.contains(&id), !decided.contains(&(n, id)), "message {n}");
            let copies =
                target.records().into_iter().filter(|record| text(record) == n.to_string());
            copies.for_each(|record| assert_eq!(event_id(&record), id.to_string()));
        }
    });
}

#[test]
fn commits_that_were_stored_but_not_spooled_are_delivered_in_order_at_the_next_open() {
    deliver_interrupted_commits(true);
}

#[test]
fn a_send_before_the_half_messages_are_opened_does_not_overtake_a_commit() {
    deliver_interrupted_commits(false);
}

fn deliver_interrupted_commits(opens_half_first: bool) {
    let (disk, target) = (MemoryDisk::new(), Target::new());
    let spool = open(&disk);
    let half = spool.half_messages().open_blocking().unwrap();
    let ids = [10, 5, 0].map(|n| block_on(half.prepare(numbered(n, 0), "")).unwrap());
    let (path, kind) = ("records".to_owned(), std::io::ErrorKind::Other);
    disk.fail(Fault { op: FaultOp::Write, path, after: 0, kind, stays: true });
    ids.iter().rev().for_each(|id| block_on(half.commit(*id)).unwrap());
    assert_eq!(block_on(spool.send(numbered(15, 0))).unwrap_err().kind(), ErrorKind::Poisoned);
    disk.power_off_after(0);
    drop((half, spool));
    disk.crash(1);
    let spool = open(&disk);
    let open_half = || spool.half_messages().open_blocking().unwrap();
    let first = opens_half_first.then(open_half);
    send(&spool, 15..16);
    let _half = first.unwrap_or_else(open_half);
    target.drain(&spool);
    assert_eq!(target.texts(), ["0", "5", "10", "15"]);
    assert_eq!(event_id(&target.records()[0]), ids[2].to_string());
}

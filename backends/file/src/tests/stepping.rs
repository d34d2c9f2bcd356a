//! The workers, step by step on one thread, as a simulation drives them.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::FutureExt;
use futures::executor::block_on;
use procession_core::*;

use super::support::*;
use crate::api::parts::Parts;
use crate::disk::{Fault, FaultOp, MemoryDisk};
use crate::format::batch::BATCH_HEADER;
use crate::worker::{StepOutcome, Worker};

fn parts(disk: &MemoryDisk, clock: &Arc<TestClock>) -> Parts {
    options(disk).clock(Arc::clone(clock) as _).open_parts().unwrap()
}

fn append(parts: &Parts, payload: usize) -> Appending {
    let record = Record::new("a", vec![7; payload]);
    parts.handles.appender.append(Batch::one(Partition::new(0), record))
}

#[test]
fn one_step_writes_one_round_for_all_who_came_in() {
    let disk = MemoryDisk::new();
    let mut parts = parts(&disk, &Arc::default());
    let mut waiting: Vec<_> = (0..50).map(|_| append(&parts, 10)).collect();
    let before = disk.changes();
    assert!(waiting.iter_mut().all(|w| w.now_or_never().is_none()));
    assert_eq!(parts.writer.step(), StepOutcome::More);
    assert_eq!(disk.changes() - before, 2, "one write and one sync");
    for appending in &mut waiting {
        assert!(matches!(appending.now_or_never().unwrap().as_slice(), [Outcome::Stored(_)]));
    }
}

#[test]
fn beyond_two_full_rounds_a_batch_waits_with_its_caller_and_dropping_it_means_not_sent() {
    let disk = MemoryDisk::new();
    let mut parts = parts(&disk, &Arc::default());
    // A round takes four of these; one round is open and one is ready.
    let returned = Arc::new(ReturnedBytes::default());
    let mut waiting: Vec<_> = (0..8).map(|_| append(&parts, 3800)).collect();
    let held: Vec<_> = (0..4)
        .map(|_| {
            let mut batch = Batch::one(Partition::new(0), Record::new("a", vec![7; 3800]));
            batch.permit = Some(returned.permit(1));
            parts.handles.appender.append(batch)
        })
        .collect();
    let mut held: Vec<Option<Appending>> = held.into_iter().map(Some).collect();
    held[1] = None;
    assert_eq!(*returned.0.lock().unwrap(), 1, "what was dropped gives its permit back");
    while parts.writer.step() == StepOutcome::More {}
    for appending in waiting.iter_mut().chain(held.iter_mut().flatten()) {
        assert!(matches!(appending.now_or_never().unwrap().as_slice(), [Outcome::Stored(_)]));
    }
    assert_eq!(parts.handles.stream.watermarks().ends()[0], 11);
    assert_eq!(*returned.0.lock().unwrap(), 4);
}

/// Goal: on a full disk nothing is stored without what was sent before it, and nobody waits for ever.
/// Method: more records of one group than fit into the rounds, and a producer that enlists; the first
/// round finds no room, and all that come after it would.
#[test]
fn a_full_disk_refuses_what_waits_for_room_too() {
    let disk = MemoryDisk::new();
    let mut parts = parts(&disk, &Arc::default());
    let appender = Arc::clone(&parts.handles.appender);
    // A round takes four of these: two rounds wait, then one is written while four more come in.
    let mut waiting: Vec<_> = (0..14).map(|_| append(&parts, 4000)).collect();
    let mut enlisting = Box::pin(crate::append::enlist::enlist(&appender, "orders"));
    assert!((&mut enlisting).now_or_never().is_none());
    let (op, kind) = (FaultOp::Write, std::io::ErrorKind::StorageFull);
    disk.fail(Fault { op, path: ".seg".into(), after: 0, kind, stays: false });
    while parts.writer.step() == StepOutcome::More {}
    for (number, appending) in waiting.iter_mut().enumerate() {
        let outcomes = appending.now_or_never().unwrap();
        assert!(
            matches!(outcomes.as_slice(), [Outcome::Refused(_, e)] if e.kind() == ErrorKind::Full),
            "{number}: {outcomes:?}"
        );
    }
    assert!((&mut enlisting).now_or_never().is_none(), "it is written now");
    while parts.writer.step() == StepOutcome::More {}
    assert!((&mut enlisting).now_or_never().is_some_and(|enlisted| enlisted.is_ok()));
}

/// Goal: what was handed back for want of room does not come back in a later round that a power cut
/// tears. Method: frames that begin where pages do. Half of a round finds room, the next one has
/// frames of the same sizes, and of that one a quarter is written.
#[test]
fn no_record_that_was_handed_back_is_found_in_a_torn_round() {
    let disk = MemoryDisk::new();
    let mut parts = parts(&disk, &Arc::default());
    let batch = |letter: &str| {
        let sizes = std::iter::once(PAGE - BATCH_HEADER).chain([PAGE; 15]);
        Batch::many(sizes.map(|bytes| (Partition::new(0), record_of(bytes, letter))))
    };
    assert_eq!(parts.handles.stream.segments()[0].end() as usize % PAGE, 0);
    let (op, kind) = (FaultOp::TornWrite, std::io::ErrorKind::StorageFull);
    disk.fail(Fault { op, path: ".seg".into(), after: 0, kind, stays: false });
    let refused = parts.handles.appender.append(batch("r"));
    parts.writer.step();
    assert!(refused.now_or_never().unwrap().iter().all(|o| matches!(o, Outcome::Refused(..))));
    disk.die_after(1, 16);
    let torn = parts.handles.appender.append(batch("t"));
    parts.writer.step();
    assert!(torn.now_or_never().unwrap().iter().all(|o| matches!(o, Outcome::Unknown(_))));
    drop(parts);
    disk.heal();
    let found = contents(&open(&disk), 0);
    assert_eq!(found.len(), 4, "what came through");
    assert!(found.iter().all(|(_, _, payload)| payload.starts_with('t')), "one came back");
}

/// Goal: a segment that is not preallocated as far as it may go is full where its file ends, like any
/// other. Method: allow larger segments at a reopen, fill the last one up to its closing mark, on a full disk.
#[test]
fn a_segment_file_that_cannot_grow_refuses_and_goes_on_when_there_is_room() {
    let disk = MemoryDisk::new();
    block_on(open(&disk).close()).unwrap();
    let clock = Arc::new(TestClock::default());
    let mut parts = options(&disk).segment_bytes(128 << 10).clock(clock).open_parts().unwrap();
    disk.space_left(Some(0));
    let mut send = |bytes: usize| {
        let appending =
            parts.handles.appender.append(Batch::one(Partition::new(0), record_of(bytes, "x")));
        while parts.writer.step() == StepOutcome::More {}
        let end = parts.handles.stream.segments()[0].end() as usize;
        let left = (64_usize << 10).saturating_sub(end + BATCH_HEADER);
        (left, appending.now_or_never().unwrap().into_iter().next().unwrap())
    };
    let mut left = send(1000).0;
    while left > 0 {
        let next = if left > 3000 { 2000 } else { left };
        let (now, outcome) = send(next - BATCH_HEADER);
        assert!(matches!(outcome, Outcome::Stored(_)), "{left} bytes left: {outcome:?}");
        left = now;
    }
    for _ in 0..3 {
        let refused = send(100).1;
        assert!(matches!(&refused, Outcome::Refused(_, e) if e.kind() == ErrorKind::Full));
    }
    disk.space_left(None);
    assert!(matches!(send(100).1, Outcome::Stored(_)));
}

#[test]
fn an_idle_log_proves_its_last_round_once_and_then_sleeps() {
    let disk = MemoryDisk::new();
    let clock = Arc::new(TestClock::default());
    let mut parts = parts(&disk, &clock);
    let appending = append(&parts, 10);
    assert_eq!(parts.writer.step(), StepOutcome::More);
    drop(appending);
    assert_eq!(parts.writer.step(), StepOutcome::Idle(Some(Duration::from_millis(200))));
    clock.now.store(200, Ordering::SeqCst);
    assert_eq!(parts.writer.step(), StepOutcome::More);
    let changes = disk.changes();
    assert_eq!(parts.writer.step(), StepOutcome::Idle(None));
    assert_eq!(disk.changes(), changes);
    // Everything is proven: nothing is left to rewrite.
    drop(parts);
    disk.crash(1);
    let log = open(&disk);
    assert_eq!(log.recovery().rewritten_records, 0);
    assert_eq!(contents_len(&log), 1);
}

#[test]
fn a_lower_level_is_synced_within_the_stated_time() {
    let disk = MemoryDisk::new();
    let clock = Arc::new(TestClock::default());
    let options = options(&disk).durability(Durability::Flushed).clock(Arc::clone(&clock) as _);
    let mut parts = options.open_parts().unwrap();
    let mut appending = append(&parts, 10);
    assert_eq!(parts.writer.step(), StepOutcome::More);
    assert!(appending.now_or_never_mut());
    assert_eq!(parts.handles.stream.watermarks().ends()[0], 0);
    assert_eq!(parts.writer.step(), StepOutcome::Idle(Some(Duration::from_millis(50))));
    clock.now.store(50, Ordering::SeqCst);
    assert_eq!(parts.writer.step(), StepOutcome::More);
    assert_eq!(parts.handles.stream.watermarks().ends()[0], 1);
}

/// Goal: a segment is found after a power cut before anything in it is answered. Method: nobody but
/// the writer syncs the folder; cut the power behind a roll, after a sync of the folder that failed
/// too.
#[test]
fn a_new_segment_is_in_its_folder_before_its_records_are_answered() {
    for seed in 0..20_u64 {
        for fails in [false, true] {
            let disk = MemoryDisk::new();
            let mut parts = parts(&disk, &Arc::default());
            if fails {
                // The first one is for the spare, the second for the segment.
                let (op, kind) = (FaultOp::SyncDir, std::io::ErrorKind::Other);
                disk.fail(Fault { op, path: String::new(), after: 1, kind, stays: false });
            }
            let mut answered = 0;
            for _ in 0..25 {
                let mut appending = append(&parts, 3800);
                while parts.writer.step() == StepOutcome::More {}
                match appending.now_or_never_mut_outcome() {
                    Some(true) => answered += 1,
                    other => assert!(fails && other == Some(false), "seed {seed}: {other:?}"),
                }
            }
            assert!(answered == 25 || fails && answered > 10, "seed {seed}: {answered}");
            disk.crash(seed);
            drop(parts);
            let found = contents_len(&open(&disk));
            assert!(found >= answered, "seed {seed}: {found} are there, {answered} were answered");
        }
    }
}

trait ProgressEntry {
    fn now_or_never_mut(&mut self) -> bool;
    /// Whether it was stored, if that is known.
    fn now_or_never_mut_outcome(&mut self) -> Option<bool>;
}

impl ProgressEntry for Appending {
    fn now_or_never_mut(&mut self) -> bool {
        self.now_or_never().is_some()
    }

    fn now_or_never_mut_outcome(&mut self) -> Option<bool> {
        let outcomes = self.now_or_never()?;
        Some(outcomes.iter().all(|outcome| matches!(outcome, Outcome::Stored(_))))
    }
}

fn contents_len(log: &crate::FileLog) -> usize {
    read_from(log, 0, 0).unwrap().len()
}

use super::memory::SMALL_BYTES_MAX;
use super::*;
use crate::consumer::attempt::Running;
use crate::consumer::state::fixtures::{CLAIM, PARTITION, key, next_claim, scope, stored, turn};
use crate::dead_letter::{CommandTarget, Letter};
use crate::executor::{Next, Rest, Verdict};
use crate::failure::Class;
use crate::log::Chunk;
use crate::types::{Record, Timestamp};
use crate::{Error, ErrorKind};

/// The first record of group `a` has failed under `Policy::Park`, and its write has started.
fn parking(now: Instant) -> (DeadLetterState, DivertWrite) {
    let mut state = DeadLetterState::new(vec![key().log.into()], Some(1));
    let (index, partition) = (PartitionIndex::new(key()), Partition::new(0));
    let (uncovered, conflict, loss) = (Vec::new(), None, None);
    let loaded = LoadedIndex {
        index,
        partition,
        uncovered,
        conflict,
        loss,
        long_scan: false,
        summary: Vec::new(),
        backlog: 0,
        is_ahead: false,
        uncommitted_replay: None,
        foreign: Vec::new(),
    };
    state.set_loaded(CLAIM, vec![loaded]);
    assert_eq!(state.own(CLAIM, now, |_| {}), []);
    let cause =
        Cause { class: Class::Permanent, attempts: 1, error: "invalid".to_owned(), detail: None };
    let hold = state.record_failed(&scope("a"), Offset::ZERO, (LetterKind::Parked, 0), cause);
    assert_eq!(hold, Some(Hold::Parked));
    assert_eq!(state.divert(turn(0, "a"), Some(&key()), now), None);
    let write = state.take_writes().remove(0);
    (state, write)
}

fn chunk_at(offset: u64, record: Record) -> Chunk {
    let (records, next) = (vec![stored(offset, record)], Offset::new(offset + 1));
    Chunk { partition: Partition::new(0), records, next }
}

fn stored_at(offset: u64) -> WriteResult {
    WriteResult { offsets: vec![Offset::new(offset)], ..WriteResult::default() }
}

fn finish(state: &mut DeadLetterState, write: &DivertWrite, result: WriteResult) -> Written {
    let WriteEnd::Written(written) = state.finish_write(write, result, Instant::now()) else {
        panic!("the write was not applied")
    };
    written
}

#[test]
fn a_dead_letter_after_a_newer_claim_is_void() {
    let (mut state, write) = parking(Instant::now());
    assert!(state.awaits_read_back(&write, Offset::new(2)));
    let claimed = ControlRecord::Claimed { epoch: next_claim().epoch }.write(&key());
    state.apply(0, &chunk_at(1, claimed), 1);
    assert_eq!(finish(&mut state, &write, stored_at(2)).verdict.terminal, 0);
    assert_eq!(state.release(PARTITION), [scope("a")]);
}

#[test]
fn a_write_with_an_unknown_outcome_holds_its_group_and_is_searched_for() {
    let now = Instant::now();
    let (mut state, write) = parking(now);
    let (error, in_doubt_from) = (Error::new(ErrorKind::Unknown, "append"), Some(Offset::new(1)));
    let result = WriteResult { offsets: Vec::new(), error: Some(error), in_doubt_from };
    let written = finish(&mut state, &write, result);
    assert!(matches!(written.verdict, Verdict { terminal: 0, rest: Rest::Again { .. } }));
    assert!(written.report.is_some() && written.fatal.is_none());
    assert_eq!(state.hold(&scope("a"), || None), Some(Hold::Parked));
    state.divert(write.turn, Some(&key()), now);
    assert_eq!(state.take_writes()[0].in_doubt_from, in_doubt_from);
}

#[test]
fn a_redriven_group_resumes_only_when_its_result_is_durable() {
    let now = Instant::now();
    let (mut state, write) = parking(now);
    assert_eq!(finish(&mut state, &write, stored_at(1)).verdict, Verdict::done(1));
    state.apply(0, &chunk_at(2, ControlRecord::Redrive(CommandTarget::All, None).write(&key())), 1);
    let (mut job, groups) = state.begin_redrive().unwrap();
    assert_eq!(groups, [scope("a")]);
    let executor = Chains::new(ChainsOptions::new());
    assert_eq!(state.scan_step(&mut job, &executor), ScanStep::Read(Offset::new(1)));

    let (Target { kind, cause, .. }, record) = (&write.target, write.turn.record());
    let time = Timestamp::default();
    let letter = Letter::write(*kind, &key(), CLAIM.epoch, time, record, cause.as_ref(), None);
    let letters = vec![(Offset::new(1), Letter::read(&chunk_at(1, letter).records[0]).unwrap())];
    state.schedule(&job, letters, HashMap::new(), now, |_| panic!("discarded"));
    state.advance_scan(&mut job, Offset::new(2));
    assert_eq!(state.scan_step(&mut job, &executor), ScanStep::End);
    state.end_scan(job);
    let Next::Run(turn) = state.next(now) else { panic!("no redrive turn") };
    assert_eq!((turn.claim(), turn.offset(), turn.is_redriven()), (CLAIM, Offset::ZERO, true));
    assert!(state.end_turn(&Running::of(&turn).done(), now).unwrap().done);

    let failed = state.take_control_writes(true).remove(0);
    state.retry_control_write(failed);
    assert_eq!(state.hold(&scope("a"), || None), Some(Hold::Blocked));
    let repeated = state.take_control_writes(true).remove(0);
    assert_eq!(state.finish_control_write(repeated), Some(vec![scope("a")]));
    assert_eq!(state.hold(&scope("a"), || None), None);
}

/// Adds keys with one dead letter each, until the index takes more than `bytes`.
fn grow(state: &mut DeadLetterState, bytes: u64) {
    let owned = index_mut(&mut state.indexes, 0, CLAIM).unwrap();
    while owned.index.size_bytes() <= bytes {
        let at = Offset::new(owned.index.counts().0);
        owned.index.add(at, LetterKind::Dead, Some(at.to_string().into()), at, true);
        owned.backlog.add(1);
    }
}

#[test]
fn large_indexes_are_reported_again_when_they_have_doubled_or_were_small() {
    const BUDGET: u64 = 2 * SMALL_BYTES_MAX;
    let (mut state, _) = parking(Instant::now());
    for (bytes, is_reported) in [(0.9, false), (1.0, true), (1.9, false), (2.1, true), (2.1, false)]
    {
        grow(&mut state, (bytes * BUDGET as f64) as u64);
        assert_eq!(state.check_memory(BUDGET).is_some(), is_reported, "{bytes} budgets");
    }
    let indexes = std::mem::take(&mut state.indexes);
    assert_eq!(state.check_memory(BUDGET), None);
    state.indexes = indexes;
    assert!(state.check_memory(BUDGET).is_some());
}

#[test]
fn a_large_index_is_loaded_again_only_alone_and_for_several_letters_per_key() {
    let (mut state, _) = parking(Instant::now());
    let last_job = |state: &DeadLetterState| state.due_summaries(true, false).pop();
    grow(&mut state, SMALL_BYTES_MAX / 3);
    let small = [(); 3].map(|()| last_job(&state).unwrap());
    assert_eq!(SummaryJob::batch_len(&small), 2);

    grow(&mut state, SMALL_BYTES_MAX);
    assert!(last_job(&state).is_none());
    let owned = index_mut(&mut state.indexes, 0, CLAIM).unwrap();
    owned.backlog.add(4 * owned.index.entries());
    let large = [(); 2].map(|()| last_job(&state).unwrap());
    assert_eq!(SummaryJob::batch_len(&large), 1);
}

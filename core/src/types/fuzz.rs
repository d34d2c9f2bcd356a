//! Fuzzes the parsers of progress and its marks.

use bytes::Bytes;
use procession_fuzz::Fuzzer;

use super::checkpoint::{Checkpoint, Continuation, LogName, Oldest};
use super::isolated::{GroupCursor, IsolatedProgress, TenantCursor, checksum};
use super::key_digest::StoredDigest;
use super::marks::Marks;
use super::progress::{put_varint, take_varint};
use super::{Epoch, Fingerprint, Offset, Partition, Progress, Ranges};

fn progress(next: u64, done: &[(u64, u64)]) -> Progress {
    let mut ranges = Ranges::default();
    done.iter().for_each(|(from, to)| ranges.push(Offset::new(*from), Offset::new(*to)));
    Progress::with_done(Offset::new(next), ranges)
}

fn marks() -> Marks {
    let checkpoint = Checkpoint {
        log: LogName(7),
        continuation: Continuation::Epoch(Epoch::FIRST),
        partition: Partition::new(3),
        oldest: Oldest::default().with(Offset::new(300), true),
        newest: Some(Offset::new(400)),
        replay: None,
    };
    Marks {
        open: true,
        crashed_below: Some(Offset::new(600)),
        suspects: [(Offset::new(10), 1), (Offset::new(500), 2)].into(),
        letters: [LogName(7), LogName(9)].into(),
        checkpoints: Some(vec![checkpoint, Checkpoint { log: LogName(9), ..checkpoint }]),
        skipped: [Offset::new(3), Offset::new(700)].into(),
        key_digest: StoredDigest::read(&[5, 4, 0, 0, 0, 1, 0, 0, 0, 2, 1, 7, 1]),
        is_copied: true,
        fingerprint: Fingerprint::read(&[7; 9]),
        left_by_seek: Some(progress(2, &[(4, 5)])),
        committer: Some(Epoch::FIRST),
        handovers: [(Epoch::FIRST, super::Timestamp::from_millis(9000))].into(),
        growth: super::GrowthMark::read(&[4, 3, 0xac, 2, 1, 2, 6, 7]),
        others: [(200, Bytes::from_static(b"newer"))].into(),
    }
}

/// Checks the invariants that the consumer and the stores rely on.
fn check(progress: &Progress) {
    assert_eq!(Progress::from_bytes(&progress.to_bytes()).unwrap(), *progress);
    let mut end = progress.next;
    for (from, to) in progress.done.iter() {
        assert!(end < from && from < to);
        end = to;
    }
    assert!(end <= progress.end());
    assert!(progress.lag(Offset::ZERO, Offset::new(1000)) <= 1000);
    let _ = (progress.crashes(progress.next), progress.has_parked_groups());
    let _ = (progress.of_group(Some(&"hot".into()), None), progress.covers_heads()(end));
    assert_eq!(progress.with_other_marks(&progress.other_marks()), *progress);
}

#[test]
fn fuzz_progress() {
    let ranges = progress(10, &[(11, 300), (301, 302), (1 << 40, 1 << 62)]);
    let marked = Progress { marks: marks().to_bytes(), ..progress(1000, &[(1002, 1500)]) };
    Fuzzer::new([Progress::default(), ranges, marked].map(|it| it.to_bytes()))
        .run(|input| Progress::from_bytes(input).inspect(check).is_ok());
}

#[test]
fn fuzz_marks() {
    Fuzzer::new([marks().to_bytes()]).run(|input| {
        let Ok(mut marks) = Marks::from_bytes(&Bytes::copy_from_slice(input)) else { return false };
        let bytes = marks.to_bytes();
        // An empty list of checkpoints is not written on its own.
        marks.checkpoints.take_if(|_| bytes.is_empty());
        assert_eq!(Marks::from_bytes(&bytes).unwrap(), marks);
        true
    });
}

/// `enclosing` with the mark of isolated groups that has this value after its checksum.
fn with_mark(enclosing: Progress, value: &[u8]) -> Progress {
    let mut mark = vec![0];
    put_varint(&mut mark, 4 + value.len() as u64);
    Progress { marks: [&mark, &checksum(value)[..], value].concat().into(), ..enclosing }
}

#[test]
fn fuzz_isolated_groups() {
    let cursor = |key: Option<&[u8]>, next, witness: Option<u64>| GroupCursor {
        group: GroupCursor::hash(key),
        next: Offset::new(next),
        witness: witness.map(Offset::new),
    };
    let cursors = vec![cursor(Some(b"hot"), 10, Some(7)), cursor(None, 40, None)];
    let tenants = vec![TenantCursor { tenant: 7, progress: progress(50, &[(60, 70)]) }];
    let others = progress(100, &[(101, 200)]);
    let isolated = IsolatedProgress { others, cursors, ordering: 5, tenants, rule: None };
    let enclosing = progress(10, &[(20, 30)]);
    let marks = isolated.into_progress(&enclosing.done, &Bytes::new()).marks;
    let mut value = &marks[1..];
    take_varint(&mut value);
    Fuzzer::new([&value[4..]]).run(move |input| {
        let progress = with_mark(enclosing.clone(), input);
        check(&progress);
        let Some(isolated) = progress.isolated() else { return false };
        check(&isolated.others);
        let hot = "hot".into();
        let finished = [(Offset::new(10), Some(&hot)), (Offset::new(100), None)];
        check(&progress.and_records(finished, None));
        let again = isolated.clone().into_progress(&Ranges::default(), &Bytes::new());
        // The encoding drops distant witnesses.
        let facts = |it: IsolatedProgress| {
            let cursors: Vec<_> = it.cursors.iter().map(|it| (it.group, it.next)).collect();
            (it.others, it.ordering, cursors, it.tenants)
        };
        assert_eq!(facts(again.isolated().unwrap()), facts(isolated));
        true
    });
}

#[test]
fn the_end_includes_ranges_that_the_mark_of_isolated_groups_lacks() {
    // No cursors, and the other groups are at offset 0.
    let progress = with_mark(progress(10, &[(20, 30)]), &[0, 0, 0, 5, 10, 0, 1, 0, 0, 10]);
    assert!(progress.isolated().is_some());
    assert_eq!(progress.end(), Offset::new(30));
}

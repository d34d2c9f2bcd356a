use super::*;
use procession_core::{LogId, Partition, PartitionId, Ranges};
use procession_fuzz::Fuzzer;

const HERE: Origin = Origin(0x0102_0304);

fn decode(offset: Offset, text: &str) -> CommitMetadata {
    DecodedCommit::new(offset, text).metadata
}

fn progress() -> Progress {
    let mut done = Ranges::default();
    done.push(Offset::new(1002), Offset::new(1500));
    done.push(Offset::new(1501), Offset::new(1502));
    Progress::with_done(Offset::new(1000), done)
}

/// One group is finished below 10. The others are finished below 100, and in 101..200.
pub(crate) fn isolated() -> Progress {
    let bytes = BASE64.decode("AQoAABkDmhT9AAAABQoBX5xIcv6ix6cABAFkAQFjAQA").unwrap();
    let progress = Progress::from_bytes(&bytes).unwrap();
    assert_eq!((progress.next.get(), progress.done.len(), progress.end().get()), (10, 0, 200));
    progress
}

fn live(progress: Progress) -> CommitMetadata {
    CommitMetadata::new(epoch(), progress, None)
}

fn epoch() -> Epoch {
    Epoch::new(1_800_000_000_000).unwrap()
}

#[test]
fn metadata_round_trips() {
    let text = live(progress()).encode(Offset::new(1000), HERE, 4096);
    let metadata = decode(Offset::new(1000), &text);
    assert_eq!(metadata, live(progress()));
    let topic = Some(TopicId(0x0a0b_0c0d));
    for progress in [None, Some(progress())] {
        for topic in [None, topic] {
            let metadata =
                CommitMetadata { epoch: Some(epoch()), progress: progress.clone(), topic };
            let text = metadata.encode(Offset::new(1000), HERE, 4096);
            assert_eq!(decode(Offset::new(1000), &text), metadata);
        }
    }
}

/// Golden: what one version wrote, every later one reads.
#[test]
fn the_text_of_version_one_never_changes() {
    let (at, named) = (Offset::new(1000), Some(TopicId(7)));
    for (topic, characters_max, text) in [
        (None, 0, "pr16bfxrgBQXBijAQAAAAHoBwIC8gMBAQ"),
        (named, 0, "pr1qjb3qwBQXBijAQAAAgcAAAAB6AcCAvIDAQE"),
        (named, 4096, "pr122lJ5ABQXBijAQAAAgcAAAAB6AcCAvIDAQH/CQQDAgEPg43bAA"),
    ] {
        let metadata = CommitMetadata::new(epoch(), progress(), topic);
        assert_eq!(metadata.encode(at, HERE, characters_max), text);
        assert_eq!(decode(at, text), metadata);
    }
}

/// Java's decoder, and so Parallel Consumer, rejects text whose length is 1 modulo 4.
#[test]
fn text_of_any_size_fits_keeps_its_marks_and_is_not_valid_base64() {
    let at = Offset::new(1000);
    for bytes in progress().to_bytes().len()..=bytes_max(4096) - HEAD_BYTES {
        let mut progress = progress();
        progress.marks = vec![TRAILER_TAG; bytes - progress.to_bytes().len()].into();
        let metadata = CommitMetadata::new(epoch(), progress, Some(TopicId(7)));
        let text = metadata.encode(at, HERE, 4096);
        assert!(text.len() <= 4096);
        assert!(text.len() % 4 == 1 || bytes > progress_bytes_max(4096), "{bytes}");
        assert_eq!(decode(at, &text), metadata);
    }
}

#[test]
fn a_trailer_that_the_first_release_kept_as_a_mark_is_found_again() {
    let at = Offset::new(1000);
    for padding in 0..=PADDING_MAX {
        let (mut kept, trailer) = (progress(), HERE.trailer(padding));
        assert_eq!(usize::from(trailer[1]), trailer.len() - 2, "not a valid mark");
        kept.marks = [&[1, 0], &trailer[..]].concat().into();
        let found = DecodedCommit::new(at, &live(kept).encode(at, HERE, 0));
        assert_eq!(found.origin, Some(HERE));
        assert_eq!(found.metadata.progress.unwrap().marks, [1, 0][..]);
    }
}

#[test]
fn of_a_copied_commit_only_the_offset_counts() {
    let mut marked = progress();
    marked.marks = vec![1, 0].into();
    let metadata = CommitMetadata::new(epoch(), marked, Some(TopicId(1)));
    let text = metadata.encode(Offset::new(1000), Origin(9), 4096);
    for at in [1000, 990].map(Offset::new) {
        let here = (HERE, Some(TopicId(2)));
        let found = DecodedCommit::new(at, &text).in_topic(here, |_| false, |_| false).unwrap();
        assert_eq!(found.metadata, CommitMetadata::new(epoch(), Progress::at(at), here.1));
        assert_eq!(found.ignored, Some(Ignored::Copied));
    }
}

#[test]
fn a_copied_commit_still_says_that_groups_are_parked() {
    let (parked, mut marked) = ([3, 4, 9, 9, 9, 9], progress());
    marked.marks = [&[1, 0, 2, 0x82, 1][..], &[1; 130], &parked, &[4, 0]].concat().into();
    let metadata = CommitMetadata::new(epoch(), marked, Some(TopicId(1)));
    let text = metadata.encode(Offset::new(1000), Origin(9), 4096);
    for at in [1000, 990].map(Offset::new) {
        let here = (HERE, Some(TopicId(2)));
        let found = DecodedCommit::new(at, &text).in_topic(here, |_| false, |_| false).unwrap();
        let progress = found.metadata.progress.unwrap();
        assert!(progress.has_parked_groups());
        assert_eq!((progress.end(), &progress.marks[..]), (at, &parked[..]));
    }
}

#[test]
fn metadata_of_others_is_ignored_and_not_misread() {
    let at = Offset::new(7);
    let foreign = CommitMetadata { progress: Some(Progress::at(at)), ..CommitMetadata::default() };
    let own = live(Progress::at(at)).encode(at, HERE, 4096);
    let cut = &own[..own.len() - 1];
    let other = own.replace("pr1", "pr2");
    // The third is one of Parallel Consumer's: base64 of a byte that names its encoding, and a body.
    for text in ["", "consumer-1-host", "bAAAAAAAAAAB", "pr1", "pr1!", "pr1AAAA", cut, &other] {
        assert_eq!(decode(at, text), foreign, "{text}");
    }
}

#[test]
fn an_offset_that_somebody_else_has_moved_counts_without_the_finished_ranges() {
    let text = live(progress()).encode(Offset::new(1000), HERE, 4096);
    let metadata = decode(Offset::new(3), &text);
    assert_eq!(metadata, live(Progress::at(Offset::new(3))));
}

#[test]
fn a_flipped_bit_is_never_taken_for_progress() {
    let text = live(progress()).encode(Offset::new(1000), HERE, 4096);
    for at in 0..text.len() {
        let mut bytes = text.clone().into_bytes();
        bytes[at] ^= 1;
        let Ok(damaged) = String::from_utf8(bytes) else { continue };
        let metadata = decode(Offset::new(1000), &damaged);
        assert_eq!(metadata.progress, Some(Progress::at(Offset::new(1000))), "{at}");
    }
}

/// Commits at offset 1000 and, with isolated groups, at 10.
fn valid_commits() -> Vec<String> {
    let forgotten = CommitMetadata { progress: None, ..live(progress()) };
    let named = CommitMetadata::new(epoch(), progress(), Some(TopicId(7)));
    let all = [(forgotten, 1000), (named, 1000), (live(progress()), 1000), (live(isolated()), 10)];
    let texts = |(metadata, at): &(CommitMetadata, u64)| {
        [0, 4096].map(|characters_max| metadata.encode(Offset::new(*at), HERE, characters_max))
    };
    all.iter().flat_map(texts).collect()
}

fn repair(bytes: &mut [u8]) {
    if let Some((sum, rest)) = bytes.split_first_chunk_mut() {
        *sum = checksum(rest).to_le_bytes();
    }
}

/// Takes `text` through the steps of a claim. Returns whether its progress was used.
fn check_commit(text: &str) -> bool {
    let check = |at: Offset| {
        let found = DecodedCommit::new(at, text);
        let (metadata, is_used) = (found.metadata.clone(), found.ignored.is_none());
        assert_eq!(decode(at, &metadata.encode(at, HERE, 4096)), metadata);
        assert!(is_used || metadata.progress == Some(Progress::at(at)));
        let found = found.in_topic((HERE, Some(TopicId(7))), |_| true, |_| false).unwrap();
        let end = Offset::new(1501);
        let metadata = found.metadata.within(Ok::<_, ()>(end)).unwrap();
        let before = metadata.epoch;
        match next_claim(metadata, Epoch::FIRST, Some(at)) {
            Ok(claim) => {
                let (epoch, progress) = claim.unwrap();
                assert!(Some(epoch) > before);
                assert_eq!(progress.next, at, "metadata never moves the committed offset");
                assert!(progress.done.iter().all(|(_, to)| to <= end) && progress.end() <= end);
            }
            Err(_) => assert_eq!(before.unwrap().next(), None),
        }
        is_used
    };
    [10, 1000].map(Offset::new).map(check).contains(&true)
}

#[test]
fn fuzz_commit_metadata() {
    let valid = valid_commits().into_iter();
    Fuzzer::new(valid.map(|text| BASE64.decode(&text[VERSION.len()..]).unwrap()))
        .repair(|bytes| repair(bytes))
        .run(|input| check_commit(&format!("{VERSION}{}", BASE64.encode(input))));
}

#[test]
fn fuzz_commit_metadata_as_text() {
    Fuzzer::new(valid_commits())
        .repair(|text| {
            if let Some(Ok(mut bytes)) = text.get(VERSION.len()..).map(|it| BASE64.decode(it)) {
                repair(&mut bytes);
                text.splice(VERSION.len().., BASE64.encode(bytes).into_bytes());
            }
        })
        .run(|input| check_commit(&String::from_utf8_lossy(input)));
}

#[test]
fn what_is_finished_is_forgotten_only_where_the_log_ends_below_it() {
    let metadata = live(progress());
    assert!(metadata.has_finished_ranges());
    assert_eq!(metadata.clone().within(Ok::<_, ()>(Offset::new(1502))), Ok(metadata.clone()));
    let below = live(Progress::at(Offset::new(1000)));
    assert_eq!(metadata.clone().within(Ok::<_, ()>(Offset::new(1501))), Ok(below));
    assert_eq!(metadata.within(Err("no leader")), Err("no leader"), "and no claim");
}

#[test]
fn what_was_committed_of_a_topic_says_nothing_of_its_successor() {
    let [one, other] = [1, 2].map(|id| Some(TopicId(id)));
    let metadata = CommitMetadata::new(epoch(), progress(), one);
    let in_topic = |metadata: &CommitMetadata, now, connected| {
        let found = DecodedCommit {
            metadata: metadata.clone(),
            origin: Some(HERE),
            ..DecodedCommit::default()
        };
        let found = found.in_topic((HERE, now), |topic| Some(topic) == connected, |_| true);
        found.map(|found| found.metadata)
    };
    assert_eq!(in_topic(&metadata, one, one), Ok(metadata.clone()));
    let recreated = CommitMetadata { epoch: Some(epoch()), progress: None, topic: other };
    assert_eq!(in_topic(&metadata, other, other), Ok(recreated), "its epochs go on");
    assert_eq!(in_topic(&metadata, None, one), Ok(metadata.clone()), "the brokers are silent");
    assert!(in_topic(&metadata, None, other).is_err(), "the commit may be for another topic");
    let unnamed = CommitMetadata { topic: None, ..metadata.clone() };
    assert_eq!(in_topic(&unnamed, one, one), Ok(metadata));
    assert_eq!(in_topic(&unnamed, None, one), Ok(unnamed), "commits of others are believed");
}

#[test]
fn what_was_finished_counts_if_nobody_has_claimed_the_partition_since() {
    let committed = live(Progress::at(Offset::new(900)));
    let finished = |epoch, last| {
        let claim = Claim { partition: PartitionId::new(LogId::new(0), Partition::new(0)), epoch };
        UncommittedProgress::new((claim, progress()), (Offset::new(last), 3))
    };
    let on = |metadata: &CommitMetadata, epoch, leader_epoch| {
        metadata.clone().with_uncommitted(&finished(epoch, 1501).unwrap(), leader_epoch)
    };
    let and = |metadata: &CommitMetadata, epoch| on(metadata, epoch, 3);
    assert!(finished(epoch(), 1500).is_none(), "a range above the last record cannot be verified");
    assert_eq!(and(&committed, epoch()), live(progress()));
    assert_eq!(on(&committed, epoch(), 4), committed, "another record lies there");
    let other = epoch().next().unwrap();
    assert_eq!(and(&committed, other), committed);
    let forgotten = CommitMetadata { progress: None, ..committed };
    assert_eq!(and(&forgotten, epoch()), forgotten);
    // Another client has moved the offset; its commit has no epoch.
    let moved = CommitMetadata { epoch: None, ..committed };
    assert_eq!(and(&moved, epoch()), moved);
}

#[test]
fn cursors_count_only_at_their_committed_offset_and_in_their_topic() {
    let (at, topic) = (Offset::new(10), Some(TopicId(1)));
    let metadata = CommitMetadata::new(epoch(), isolated(), topic);
    let text = metadata.encode(at, HERE, 4096);
    assert_eq!(decode(at, &text), metadata);
    for moved in [0, 50].map(Offset::new) {
        assert_eq!(decode(moved, &text).progress, Some(Progress::at(moved)));
    }
    let mirror = (Origin(9), Some(TopicId(2)));
    let copied = DecodedCommit::new(at, &text).in_topic(mirror, |_| false, |_| false).unwrap();
    assert_eq!(copied.metadata.progress, Some(Progress::at(at)));
}

#[test]
fn cursors_are_dropped_if_the_log_ends_below_what_the_other_groups_finished() {
    let metadata = live(isolated());
    assert!(metadata.has_finished_ranges(), "the claim must look up the end");
    let within = |end| metadata.clone().within(Ok::<_, ()>(Offset::new(end))).unwrap();
    assert_eq!(within(200), metadata);
    for end in [199, 100, 50, 5] {
        assert_eq!(within(end), live(Progress::at(Offset::new(10))));
    }
}

#[test]
fn uncommitted_cursors_count_only_if_the_log_is_unchanged_up_to_their_end() {
    let partition = PartitionId::new(LogId::new(0), Partition::new(0));
    let lost = (Claim { partition, epoch: epoch() }, isolated());
    let finished = |last| UncommittedProgress::new(lost.clone(), (Offset::new(last), 3));
    assert!([5, 50, 198].into_iter().all(|last| finished(last).is_none()));
    let (committed, finished) = (live(Progress::at(Offset::new(4))), finished(199).unwrap());
    assert_eq!(committed.clone().with_uncommitted(&finished, 3), live(isolated()));
    assert_eq!(committed.clone().with_uncommitted(&finished, 4), committed);
}

#[test]
fn the_largest_progress_fits_the_metadata_limit() {
    for characters in [64, 100, 4096] {
        let text = BASE64.encode(vec![0; HEAD_BYTES + progress_bytes_max(characters)]);
        assert!(VERSION.len() + text.len() <= characters);
    }
}

/// The executor `Slots` counts on that.
#[test]
fn every_second_of_3000_records_has_room_in_what_brokers_take_by_default() {
    assert!(Progress::bytes_max(1_500, 3_000) <= progress_bytes_max(4_096));
}

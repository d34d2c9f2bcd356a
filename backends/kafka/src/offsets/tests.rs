use super::*;
use procession_core::{LogId, Partition, PartitionId, Ranges};

const HERE: Origin = Origin(0x0102_0304);

fn decode(offset: Offset, text: &str) -> Note {
    Decoded::new(offset, text).note
}

fn progress() -> Progress {
    let mut done = Ranges::default();
    done.push(Offset::new(1002), Offset::new(1500));
    done.push(Offset::new(1501), Offset::new(1502));
    Progress::with_done(Offset::new(1000), done)
}

fn epoch() -> Epoch {
    Epoch::new(1_800_000_000_000).unwrap()
}

#[test]
fn comes_back_as_it_was_committed() {
    let text = Note::new(epoch(), progress()).encode(Offset::new(1000), HERE, 4096);
    let note = decode(Offset::new(1000), &text);
    assert_eq!(note, Note::new(epoch(), progress()));
    let topic = Some(TopicId(0x0a0b_0c0d));
    for progress in [None, Some(progress())] {
        for topic in [None, topic] {
            let note = Note { epoch: Some(epoch()), progress: progress.clone(), topic };
            let text = note.encode(Offset::new(1000), HERE, 4096);
            assert_eq!(decode(Offset::new(1000), &text), note);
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
        let note = Note { topic, ..Note::new(epoch(), progress()) };
        assert_eq!(note.encode(at, HERE, characters_max), text);
        assert_eq!(decode(at, text), note);
    }
}

/// Java's decoder, and so Parallel Consumer, rejects text whose length is 1 modulo 4.
#[test]
fn text_of_any_size_fits_keeps_its_marks_and_is_not_valid_base64() {
    let at = Offset::new(1000);
    for bytes in progress().to_bytes().len()..=bytes_max(4096) - HEAD_BYTES {
        let mut progress = progress();
        progress.marks = vec![TRAILER_TAG; bytes - progress.to_bytes().len()].into();
        let note = Note { topic: Some(TopicId(7)), ..Note::new(epoch(), progress) };
        let text = note.encode(at, HERE, 4096);
        assert!(text.len() <= 4096);
        assert!(text.len() % 4 == 1 || bytes > progress_bytes_max(4096), "{bytes}");
        assert_eq!(decode(at, &text), note);
    }
}

#[test]
fn a_trailer_that_the_first_release_kept_as_a_mark_is_found_again() {
    let at = Offset::new(1000);
    for padding in 0..=PADDING_MAX {
        let (mut kept, trailer) = (progress(), HERE.trailer(padding));
        assert_eq!(usize::from(trailer[1]), trailer.len() - 2, "not a valid mark");
        kept.marks = [&[1, 0], &trailer[..]].concat().into();
        let found = Decoded::new(at, &Note::new(epoch(), kept).encode(at, HERE, 0));
        assert_eq!(found.origin, Some(HERE));
        assert_eq!(found.note.progress.unwrap().marks, [1, 0][..]);
    }
}

#[test]
fn of_a_copied_commit_only_the_offset_counts() {
    let mut marked = progress();
    marked.marks = vec![1, 0].into();
    let note = Note { topic: Some(TopicId(1)), ..Note::new(epoch(), marked) };
    let text = note.encode(Offset::new(1000), Origin(9), 4096);
    for at in [1000, 990].map(Offset::new) {
        let here = (HERE, Some(TopicId(2)));
        let found = Decoded::new(at, &text).in_topic(here, |_| false, |_| false).unwrap();
        assert_eq!(found.note, Note { topic: here.1, ..Note::new(epoch(), Progress::at(at)) });
        assert_eq!(found.ignored, Some(Ignored::Copied));
    }
}

#[test]
fn metadata_of_others_is_ignored_and_not_misread() {
    let at = Offset::new(7);
    let foreign = Note { progress: Some(Progress::at(at)), ..Note::default() };
    let own = Note::new(epoch(), Progress::at(at)).encode(at, HERE, 4096);
    let cut = &own[..own.len() - 1];
    let other = own.replace("pr1", "pr2");
    // The third is one of Parallel Consumer's: base64 of a byte that names its encoding, and a body.
    for text in ["", "consumer-1-host", "bAAAAAAAAAAB", "pr1", "pr1!", "pr1AAAA", cut, &other] {
        assert_eq!(decode(at, text), foreign, "{text}");
    }
}

#[test]
fn an_offset_that_somebody_else_has_moved_counts_without_the_finished_ranges() {
    let text = Note::new(epoch(), progress()).encode(Offset::new(1000), HERE, 4096);
    let note = decode(Offset::new(3), &text);
    assert_eq!(note, Note::new(epoch(), Progress::at(Offset::new(3))));
}

#[test]
fn a_flipped_bit_is_never_taken_for_progress() {
    let text = Note::new(epoch(), progress()).encode(Offset::new(1000), HERE, 4096);
    for at in 0..text.len() {
        let mut bytes = text.clone().into_bytes();
        bytes[at] ^= 1;
        let Ok(damaged) = String::from_utf8(bytes) else { continue };
        let note = decode(Offset::new(1000), &damaged);
        assert_eq!(note.progress, Some(Progress::at(Offset::new(1000))), "{at}");
    }
}

#[test]
fn what_is_finished_is_forgotten_only_where_the_log_ends_below_it() {
    let note = Note::new(epoch(), progress());
    assert!(note.is_above_its_offset());
    assert_eq!(note.clone().within(Ok::<_, ()>(Offset::new(1502))), Ok(note.clone()));
    let below = Note::new(epoch(), Progress::at(Offset::new(1000)));
    assert_eq!(note.clone().within(Ok::<_, ()>(Offset::new(1501))), Ok(below));
    assert_eq!(note.within(Err("no leader")), Err("no leader"), "and no claim");
}

#[test]
fn what_was_committed_of_a_topic_says_nothing_of_its_successor() {
    let [one, other] = [1, 2].map(|id| Some(TopicId(id)));
    let note = Note { topic: one, ..Note::new(epoch(), progress()) };
    let in_topic = |note: &Note, now, connected| {
        let found = Decoded { note: note.clone(), origin: Some(HERE), ignored: None };
        let found = found.in_topic((HERE, now), |topic| Some(topic) == connected, |_| true);
        found.map(|found| found.note)
    };
    assert_eq!(in_topic(&note, one, one), Ok(note.clone()));
    let anew = Note { epoch: Some(epoch()), progress: None, topic: other };
    assert_eq!(in_topic(&note, other, other), Ok(anew), "its epochs go on");
    assert_eq!(in_topic(&note, None, one), Ok(note.clone()), "the brokers are silent");
    assert!(in_topic(&note, None, other).is_err(), "and it may say nothing of ours");
    let unnamed = Note { topic: None, ..note.clone() };
    assert_eq!(in_topic(&unnamed, one, one), Ok(note));
    assert_eq!(in_topic(&unnamed, None, one), Ok(unnamed), "commits of others are believed");
}

#[test]
fn what_was_finished_counts_if_nobody_has_claimed_the_partition_since() {
    let committed = Note::new(epoch(), Progress::at(Offset::new(900)));
    let finished = |epoch, last| {
        let claim = Claim { partition: PartitionId::new(LogId::new(0), Partition::new(0)), epoch };
        Finished::new((claim, progress()), (Offset::new(last), 3))
    };
    let on = |note: &Note, epoch, writer| {
        note.clone().and_finished(&finished(epoch, 1501).unwrap(), writer)
    };
    let and = |note: &Note, epoch| on(note, epoch, 3);
    assert!(finished(epoch(), 1500).is_none(), "nobody could say whether that is still so");
    assert_eq!(and(&committed, epoch()), Note::new(epoch(), progress()));
    assert_eq!(on(&committed, epoch(), 4), committed, "another record lies there");
    let other = epoch().next().unwrap();
    assert_eq!(and(&committed, other), committed);
    let forgotten = Note { progress: None, ..committed };
    assert_eq!(and(&forgotten, epoch()), forgotten);
    // Another client has moved the offset; its commit has no epoch.
    let moved = Note { epoch: None, ..committed };
    assert_eq!(and(&moved, epoch()), moved);
}

#[test]
fn what_has_room_fits() {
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

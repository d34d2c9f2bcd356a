//! Fuzzes whole files with valid checksums, through verification, recovery, reads and appends.

use std::sync::Arc;

use futures::FutureExt;
use procession_core::*;
use procession_fuzz::Fuzzer;

use super::support::*;
use crate::disk::MemoryDisk;
use crate::format::batch::BATCH_HEADER;
use crate::format::frame::{self, FRAME_HEADER};
use crate::format::segment::SegmentHeader;
use crate::format::{Salt, array, producers, put, u32_at, u64_at};
use crate::{FileLog, OpenOptions, Steps};

const PARTITIONS: u32 = 2;
/// The segment header without its padding. An input is this, and then the batches.
const HEAD: usize = 72 + 8 * PARTITIONS as usize + 4;
const START: usize = SegmentHeader::size(PARTITIONS as usize);

fn small(disk: &MemoryDisk) -> OpenOptions {
    let options =
        options(disk).partitions(PARTITIONS).segment_bytes(8 << 10).record_bytes_max(1800);
    options.progress_bytes(8 << 10).clock(Arc::new(TestClock::default())).entropy(7)
}

/// Runs the workers on this thread, where the fuzzer sees their panics and allocations.
fn complete<T>(steps: &mut Steps, future: impl Future<Output = T>) -> T {
    let mut future = std::pin::pin!(future);
    loop {
        if let Some(done) = future.as_mut().now_or_never() {
            return done;
        }
        steps.step(*steps.ready().first().expect("the request is never answered"));
    }
}

fn append(log: &FileLog, steps: &mut Steps, payload: &str) {
    let records = [(0, "a"), (1, "b"), (0, "a")];
    let batch = records.map(|(partition, key)| (Partition::new(partition), record(key, payload)));
    complete(steps, log.append(Batch::many(batch)));
}

/// A closed log with a sealed segment and an active one.
fn sample() -> Image {
    let disk = MemoryDisk::new();
    let (log, mut steps) = small(&disk).open_stepped().unwrap();
    while segment_files(&disk).len() < 2 {
        append(&log, &mut steps, "paid");
    }
    append(&log, &mut steps, "sent");
    complete(&mut steps, log.close()).unwrap();
    image(&disk)
}

fn input_of(segment: &[u8]) -> Vec<u8> {
    let end = segment.iter().rposition(|byte| *byte != 0).unwrap() + 1;
    [&segment[..HEAD], &segment[START..end]].concat()
}

/// Recomputes the checksums of the segment header, the batch headers and the frames.
fn repair(input: &mut [u8]) -> Option<()> {
    let (head, batches) = input.split_at_mut_checked(HEAD)?;
    put(head, HEAD - 4, &crc32c::crc32c(&head[..HEAD - 4]).to_le_bytes());
    let salt = Salt::of(u128::from_le_bytes(array(head, 16)), u64_at(head, 32), u64_at(head, 40));
    let mut at = 0;
    while at + 8 <= batches.len() {
        let rest = &mut batches[at..];
        if rest[4..8] == *b"BTCH" {
            // Beyond the input, the file has zeros.
            let mut header = [0; BATCH_HEADER];
            put(&mut header, 0, &rest[..rest.len().min(BATCH_HEADER)]);
            producers::seal(&mut header, salt, (START + at) as u64);
            put(rest, 0, &header[..4]);
            at += BATCH_HEADER;
        } else {
            let length = (u32_at(rest, 4) as usize).max(FRAME_HEADER);
            frame::reseal(rest.get_mut(..length)?, salt);
            at += length;
        }
    }
    Some(())
}

/// Reads every partition up to its end or its first error.
fn read_all(log: &FileLog, steps: &mut Steps) {
    let [earliest, ends] =
        [Position::Earliest, Position::End].map(|at| complete(steps, log.ends(at)).unwrap());
    for (partition, (mut from, end)) in
        (0..).map(Partition::new).zip(earliest.into_iter().zip(ends))
    {
        while from < end {
            let wants = [Want { partition, from, max: Budget::MAX }];
            let Ok(chunks) = complete(steps, log.read(&wants, Budget::MAX)) else { break };
            let offsets = chunks[0].records.iter().map(|stored| stored.offset);
            let offsets: Vec<_> = offsets.chain([chunks[0].next]).collect();
            assert!(from <= offsets[0] && offsets.is_sorted_by(|a, b| a < b), "{offsets:?}");
            assert!(from < chunks[0].next);
            from = chunks[0].next;
        }
    }
}

/// Replaces the segment `name` with `input`.
fn with_segment(mut image: Image, name: &str, input: &[u8]) -> Image {
    let (head, batches) = input.split_at(input.len().min(HEAD));
    let segment = file_of(&mut image, name);
    let size = segment.len().max(START + batches.len());
    *segment = vec![0; size];
    put(segment, 0, head);
    put(segment, START, batches);
    image
}

/// Uses the log. Returns whether verification finds it intact.
fn check(image: &Image) -> bool {
    let disk = disk_of(image);
    let report = small(&disk).read_only().verify_blocking(|_, _| {});
    drop(FileLog::open(FOLDER).disk(Arc::new(disk.clone())).read_only().open_parts());
    let open = |skip| small(&disk).skip_corruption(skip).open_stepped();
    if let Ok((log, mut steps)) = open(false).or_else(|_| open(true)) {
        read_all(&log, &mut steps);
        append(&log, &mut steps, "new");
        read_all(&log, &mut steps);
    }
    report.is_ok_and(|report| report.is_intact())
}

fn fuzz(name: &'static str, has_index: bool) {
    let mut image = sample();
    image.retain(|(path, _)| has_index || path.extension().is_none_or(|it| it != "idx"));
    Fuzzer::new([input_of(file_of(&mut image, name))])
        .repair(|input| _ = repair(input))
        .cases(40)
        .memory(4 << 20, 64)
        .run(move |input| check(&with_segment(image.clone(), name, input)));
}

#[test]
fn fuzz_the_active_segment() {
    fuzz("2.seg", true);
}

#[test]
fn fuzz_a_sealed_segment() {
    fuzz("1.seg", true);
}

#[test]
fn fuzz_a_sealed_segment_without_its_index() {
    fuzz("1.seg", false);
}

/// The sample with `value` at byte `at` of the input for the segment `name`.
fn forged(name: &str, at: usize, value: u64) -> Image {
    let mut image = sample();
    let mut input = input_of(file_of(&mut image, name));
    put(&mut input, at, &value.to_le_bytes());
    repair(&mut input);
    with_segment(image, name, &input)
}

const FIRST_FRAME: usize = HEAD + BATCH_HEADER;

#[test]
fn counters_that_would_overflow_are_damage() {
    let segment_header = [48, 72];
    let (batch_header, frame) = ([HEAD + 16, HEAD + 24], [FIRST_FRAME + 24, FIRST_FRAME + 32]);
    for at in [segment_header, batch_header, frame].concat() {
        assert!(!check(&forged("2.seg", at, u64::MAX)), "byte {at}");
    }
}

#[test]
fn a_read_refuses_offsets_that_do_not_ascend() {
    let log = small(&disk_of(&forged("1.seg", FIRST_FRAME + 24, 5))).open_blocking().unwrap();
    assert_eq!(read_from(&log, 0, 0).unwrap_err().kind(), ErrorKind::Corrupt);
}

#[test]
fn lengths_beyond_the_end_of_a_file_allocate_nothing() {
    // The end of the previous segment, and the synced byte of a batch.
    for at in [64, HEAD + 48] {
        check(&forged("2.seg", at, 1 << 60));
    }
}

fn repair_meta(meta: &mut [u8]) {
    if let Some((body, crc)) = meta.split_last_chunk_mut() {
        *crc = crc32c::crc32c(body).to_le_bytes();
    }
}

#[test]
fn fuzz_the_meta_of_a_log() {
    let mut image = sample();
    let fuzzer = Fuzzer::new([file_of(&mut image, "meta").clone()]).repair(|it| repair_meta(it));
    // Up to 130,000 partitions are accepted before the segments are checked.
    fuzzer.cases(40).memory(32 << 20, 64).run(move |input| {
        *file_of(&mut image, "meta") = input.to_vec();
        check(&image)
    });
}

#[test]
fn a_partition_count_that_no_segment_can_hold_is_damage() {
    let mut image = sample();
    put(file_of(&mut image, "meta"), 12, &u32::MAX.to_le_bytes());
    repair_meta(file_of(&mut image, "meta"));
    assert!(!check(&image));
}

//! Verification reports every damaged place, and nothing in an intact log.

use std::sync::atomic::{AtomicBool, Ordering};

use futures::executor::block_on;
use procession_core::*;

use super::support::*;
use crate::VerifyReport;
use crate::disk::MemoryDisk;
use crate::format::segment::SegmentHeader;

fn verify(disk: &MemoryDisk) -> VerifyReport {
    options(disk).read_only().verify_blocking(|_, _| {}).unwrap()
}

/// A closed log with three sealed segments in partition 0, and the number of its records.
fn sample(packed: bool) -> (Image, u64) {
    let disk = MemoryDisk::new();
    let log = open_packed(&disk, packed);
    let batch =
        (0..20).map(|n| (Partition::new(1), record("b", &format!("payload-{n:02}-of-the-batch"))));
    block_on(log.append(Batch::many(batch)));
    let records = fill(&log, 0, "a", 3).len() as u64 + 21;
    stored(&log, 2, "c", "the-last-payload");
    (1..4).for_each(|next| drop(finish(&log, &key(&log, "s", 1), next, &[])));
    drop(log);
    // Builds any index that was still pending.
    drop(open_packed(&disk, packed));
    (image(&disk), records)
}

fn position(bytes: &[u8], text: &str) -> usize {
    bytes.windows(text.len()).position(|window| window == text.as_bytes()).unwrap()
}

#[test]
fn an_intact_log_has_no_damage_and_is_not_changed() {
    for packed in [false, true] {
        let (before, records) = sample(packed);
        let disk = disk_of(&before);
        let mut steps = Vec::new();
        let report = options(&disk).read_only().verify_blocking(|done, of| steps.push((done, of)));
        let report = report.unwrap();
        assert_eq!((report.records, report.segments, report.torn_bytes), (records, 4, 0));
        assert_eq!((report.damage, steps), (vec![], vec![(1, 4), (2, 4), (3, 4), (4, 4)]));
        assert!(image(&disk) == before);
    }
}

#[test]
fn each_damaged_record_is_reported_with_its_place_and_offset() {
    let (mut image, records) = sample(false);
    let mut flip = |name, text| {
        let bytes = file_of(&mut image, name);
        let at = position(bytes, text);
        bytes[at] ^= 1;
        // The frame header and the key come before the payload.
        Some(at as u64 - 57)
    };
    let at = [flip("1.seg", "payload-03"), flip("1.seg", "payload-19"), flip("4.seg", "the-last")];
    let report = verify(&disk_of(&image));
    assert_eq!(report.damage.iter().map(|damage| damage.at).collect::<Vec<_>>(), at);
    assert_eq!(report.records, records - 3);
    let lines: Vec<_> = report.damage.iter().map(ToString::to_string).collect();
    assert!(lines[0].ends_with("a record is damaged; partition 1, offset 3"), "{lines:?}");
    assert!(
        lines[1].ends_with("partition 1, offset 19") && lines[2].contains("4.seg"),
        "{lines:?}"
    );
}

#[test]
fn a_flipped_bit_in_any_batch_is_found() {
    for packed in [false, true] {
        let (mut image, _) = sample(packed);
        let start = SegmentHeader::size(3);
        for at in (start..start + 2_000).step_by(53) {
            file_of(&mut image, "1.seg")[at] ^= 4;
            let report = verify(&disk_of(&image));
            let [damage] = &report.damage[..] else { panic!("{at}: {report:?}") };
            let from = damage.at.unwrap();
            assert!((from..from + damage.bytes.unwrap()).contains(&(at as u64)), "{at}: {damage}");
            file_of(&mut image, "1.seg")[at] ^= 4;
        }
    }
}

#[test]
fn damaged_and_missing_files_are_reported() {
    type Change = fn(&mut Vec<u8>);
    let (sample, _) = sample(false);
    let is_active = |(path, bytes): &&(std::path::PathBuf, Vec<u8>)| {
        path.to_string_lossy().contains("progress") && bytes[0] != 0
    };
    let progress = sample.iter().find(is_active).unwrap().0.to_str().unwrap();
    let cases: [(&str, Option<Change>, &str); 11] = [
        ("2.seg", None, "missing and was not removed by retention; partition 0, offsets"),
        ("4.seg", None, "missing"),
        (
            "2.seg",
            Some(|bytes| bytes[40] ^= 1),
            "header is damaged, so its records cannot be read; partition 0",
        ),
        ("2.seg", Some(|bytes| bytes.truncate(9_000)), "truncated; partition 0, offsets"),
        ("4.seg", Some(|bytes| bytes.truncate(4_100)), "truncated"),
        ("1.idx", Some(|bytes| bytes[20] ^= 1), "the index is damaged"),
        ("1.idx", Some(|bytes| *bytes.last_mut().unwrap() ^= 1), "the index is damaged"),
        ("meta", Some(|bytes| bytes[20] ^= 1), "metadata"),
        ("meta", None, "metadata"),
        (progress, Some(|bytes| bytes[4_096 + 30] ^= 1), "byte 4096: a synced commit is damaged"),
        (progress, Some(|bytes| bytes[33] ^= 1), "header of the progress file"),
    ];
    for (name, change, expected) in cases {
        let mut image = sample.clone();
        match change {
            Some(change) => change(file_of(&mut image, name)),
            None => image.retain(|(path, _)| !path.to_string_lossy().ends_with(name)),
        }
        let report = verify(&disk_of(&image));
        let [damage] = &report.damage[..] else { panic!("{name}, {expected}: {report:?}") };
        assert!(damage.file.to_string_lossy().ends_with(name), "{damage}");
        assert!(damage.to_string().contains(expected), "{damage}");
    }
}

#[test]
fn a_power_cut_leaves_no_damage() {
    for seed in 0..12 {
        let disk = MemoryDisk::new();
        let log = open(&disk);
        fill(&log, 0, "a", 1);
        disk.power_off_after(seed);
        (0..8).for_each(|_| drop(send(&log, 0, "a", &"x".repeat(3_000))));
        crash(log, &disk, seed);
        assert_eq!(verify(&disk).damage, [], "seed {seed}");
        drop(open(&disk));
        assert_eq!(verify(&disk).damage, [], "seed {seed}, after recovery");
    }
}

#[test]
fn appends_commits_and_retention_are_not_mistaken_for_damage() {
    let (disk, done) = (MemoryDisk::new(), AtomicBool::new(false));
    let log = options(&disk).retain_bytes(192 << 10).open_blocking().unwrap();
    let (reader, key) = (options(&disk).read_only().open_blocking().unwrap(), key(&log, "s", 0));
    finish(&log, &key, 0, &[]);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for _ in 0..30 {
                for offset in fill(&log, 0, "a", 1).into_iter().step_by(4) {
                    finish(&log, &key, offset, &[]);
                }
                trim(&log);
            }
            done.store(true, Ordering::SeqCst);
        });
        let mut committed = Offset::ZERO;
        while !done.load(Ordering::SeqCst) {
            assert_eq!(verify(&disk).damage, []);
            let store = block_on(reader.store_snapshot()).unwrap();
            let next = block_on(store.read(&key)).unwrap().unwrap().next;
            assert!(std::mem::replace(&mut committed, next) <= next);
        }
    });
    assert!(earliest(&log, 0) > 0);
}

#[test]
fn an_impossible_end_in_a_segment_header_is_damage() {
    let (mut image, _) = sample(false);
    let segment = file_of(&mut image, "3.seg");
    let header = SegmentHeader::decode(segment, 4096).unwrap();
    let header = SegmentHeader { previous_end: u64::MAX - 2, ..header }.encode();
    segment[..header.len()].copy_from_slice(&header);
    assert!(!verify(&disk_of(&image)).is_intact());
}

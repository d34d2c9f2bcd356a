//! Fuzzes the progress file, from its bytes to an open store.

use std::sync::Arc;

use procession_core::{Error, LogUuid, Partition};
use procession_fuzz::Fuzzer;

use super::file::{Contents, Files, NAMES};
use super::format::{self, FILE_HEADER, FileHeader, Frame, FrameKind};
use crate::disk::MemoryDisk;
use crate::format::{Salt, put, u32_at};
use crate::segment::folder::Folder;
use crate::segment::trims::Trims;

const LOG: u128 = 7;
const GENERATION: u64 = 3;

fn salt() -> Salt {
    Salt::of(LOG, GENERATION, 0)
}

/// Encodes frames that were each synced before the next.
fn encode(kinds: &[FrameKind<'_>]) -> Vec<u8> {
    let mut out = Vec::new();
    for kind in kinds {
        let at = FILE_HEADER + out.len();
        format::encode(&mut out, salt(), at, at, kind);
    }
    out
}

fn entry<'a>(subscription: &'a str, progress: Option<&'a [u8]>) -> FrameKind<'a> {
    let (log, partition) = (LogUuid::from_u128(LOG), Partition::new(1));
    FrameKind::Entry(Frame { subscription, log, partition, epoch: 2, progress, moved: 9 })
}

fn repair_frames(frames: &mut [u8]) -> Option<()> {
    let mut at = 0;
    loop {
        let length = u32_at(frames.get(at..at + 8)?, 4) as usize;
        let frame = frames.get_mut(at..at + length.max(8))?;
        put(frame, 0, &format::checksum(frame, salt(), FILE_HEADER + at).to_le_bytes());
        at += frame.len();
    }
}

/// Opens a store with this file twice: the second open reads what the first one compacted.
fn open(header: &[u8], frames: &[u8], skip_corruption: bool) -> Result<Contents, Error> {
    let disk = MemoryDisk::new();
    let folder = Folder::new(Arc::new(disk.clone()), "/".into(), 0);
    let mut file = header.to_vec();
    file.resize(FILE_HEADER, 0);
    disk.put(&folder.at(NAMES[0]), &[&file, frames].concat());
    let (_, first) = Files::open(&folder, LOG, true, skip_corruption, FILE_HEADER)?;
    let (_, second) = Files::open(&folder, LOG, true, false, FILE_HEADER)?;
    assert_eq!((&first.entries, &first.trims), (&second.entries, &second.trims));
    Ok(first)
}

#[test]
fn fuzz_progress_frames() {
    let mut trims = Trims::default();
    assert!(trims.add(3, 30) && trims.add(9, 90));
    let valid = encode(&[
        entry("archive", Some(&[1, 10, 0])),
        FrameKind::Trims(&trims.encode()),
        entry("größe", None),
        entry("archive", Some(&[1, 12, 1, 2, 3])),
        FrameKind::Mark,
    ]);
    let fuzzer = Fuzzer::new([valid]).repair(|frames| _ = repair_frames(frames));
    fuzzer.cases(500).memory(256 << 10, 64).run(|frames| {
        // Version 1 has shorter frame headers.
        let _ = format::search(&[&[0; FILE_HEADER], frames].concat(), salt(), FILE_HEADER, 1);
        let header = format::encode_header(LOG, GENERATION);
        let skipping = open(&header, frames, true).expect("`skip_corruption` opens any frames");
        let Ok(strict) = open(&header, frames, false) else { return false };
        assert_eq!((strict.entries, strict.trims), (skipping.entries, skipping.trims));
        true
    });
}

#[test]
fn fuzz_progress_headers() {
    let repair = |header: &mut Vec<u8>| {
        if header.len() >= 44 {
            let crc = crc32c::crc32c(&header[..40]);
            put(header, 40, &crc.to_le_bytes());
        }
    };
    let fuzzer = Fuzzer::new([format::encode_header(LOG, GENERATION)]).repair(repair);
    fuzzer.cases(500).memory(256 << 10, 64).run(|header| {
        let _ = format::decode_header(header, LOG);
        // Zeros follow the header in its file, and can complete a truncated checksum.
        let is_good = matches!(
            format::decode_header(&[header, &[0; 44]].concat(), LOG),
            // Each of the two opens takes a generation.
            FileHeader::Good { generation, .. } if generation < u64::MAX - 1
        );
        assert_eq!(open(header, &encode(&[entry("archive", None)]), false).is_ok(), is_good);
        is_good
    });
}

#[test]
fn skip_corruption_skips_a_malformed_list_of_removed_segments() {
    let header = format::encode_header(LOG, GENERATION);
    let frames = encode(&[FrameKind::Trims(&[1]), entry("archive", None)]);
    assert!(open(&header, &frames, false).is_err());
    assert_eq!(open(&header, &frames, true).unwrap().entries.len(), 1);
}

#[test]
fn a_generation_without_a_successor_is_refused() {
    let header = format::encode_header(LOG, u64::MAX);
    assert!(open(&header, &[], false).unwrap_err().to_string().contains("generation"));
}

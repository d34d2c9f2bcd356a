//! Files that were deleted or truncated while the log was not open.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::executor::block_on;
use procession_core::*;
use procession_file::FileLog;
use procession_file::disk::{Disk, MemoryDisk};

use crate::support::*;

#[test]
fn any_missing_segment_is_an_error_that_names_it() {
    for end in [End::Closed, End::Crashed, End::WithoutCheckpoint] {
        for lost in 0..4 {
            let disk = filled(end);
            let path = &files(&disk, "seg")[lost];
            disk.unlink(path).unwrap();
            assert_refused(&disk, path);
            let log = small(&disk).skip_corruption(true).open_blocking().unwrap();
            assert_eq!(log.recovery().segments_missing, [lost as u64 + 1]);
            append(&log, 0..1);
            drop(log);
            small(&disk).open_blocking().expect("the loss was accepted");
        }
    }
}

#[test]
fn missing_newest_segments_are_noticed_without_any_index() {
    let disk = filled(End::Crashed);
    let lost = [&files(&disk, "seg")[2..], &files(&disk, "idx")].concat();
    lost.iter().for_each(|path| disk.unlink(path).unwrap());
    assert_refused(&disk, &lost[0]);
}

#[test]
fn a_log_that_lost_all_segments_and_progress_does_not_start_empty() {
    for end in [End::Closed, End::WithoutCheckpoint] {
        let disk = filled(end);
        let lost = ["seg", "a", "b"].map(|extension| files(&disk, extension)).concat();
        lost.iter().for_each(|path| disk.unlink(path).unwrap());
        assert_refused(&disk, &lost[3]);
    }
}

#[test]
fn any_truncated_segment_is_an_error_that_names_it() {
    for (lost, size) in [(3, 5_000), (3, 4_096), (3, 200), (0, 20_000), (2, 4_096)] {
        let disk = filled(End::Closed);
        let path = &files(&disk, "seg")[lost];
        truncate(&disk, path, size);
        assert_refused(&disk, path);
        if size >= 4_096 {
            append(&small(&disk).skip_corruption(true).open_blocking().unwrap(), 0..1);
        }
    }
}

#[test]
fn a_segment_that_is_truncated_after_a_crash_is_noticed() {
    let disk = MemoryDisk::new();
    let log = options(&disk).open_blocking().unwrap();
    append(&log, 0..10_000);
    // A killed process: the operating system keeps what was written.
    disk.power_off_after(0);
    drop(log);
    disk.heal();
    let path = &files(&disk, "seg")[0];
    truncate(&disk, path, 500_000);
    assert_refused(&disk, path);
}

#[test]
fn missing_or_truncated_metadata_is_an_error_that_names_it() {
    let (disk, path) = (filled(End::Closed), Path::new("/log/meta"));
    for size in [30, 0] {
        truncate(&disk, path, size);
        assert_refused(&disk, path);
    }
    disk.unlink(path).unwrap();
    assert_refused(&disk, path);
}

#[test]
fn lost_progress_is_an_error_that_names_the_file() {
    for size in [Some(4_200), Some(4_096), Some(100), Some(0), None] {
        let (disk, path) = (filled(End::Closed), Path::new("/log/progress.a"));
        match size {
            Some(size) => truncate(&disk, path, size),
            None => disk.unlink(path).unwrap(),
        }
        assert_names(small(&disk).open_blocking().map(drop), path);
        drop(small(&disk).skip_corruption(true).open_blocking().unwrap());
        small(&disk).open_blocking().expect("the loss was accepted");
    }
}

#[test]
fn lost_progress_of_a_trimmed_log_is_not_mistaken_for_a_lost_segment() {
    let (disk, path) = (MemoryDisk::new(), Path::new("/log/progress.a"));
    let log = small(&disk).retain_bytes(0).open_blocking().unwrap();
    append(&log, 0..1_000);
    block_on(log.trim()).unwrap();
    drop(log);
    disk.unlink(path).unwrap();
    assert_refused(&disk, path);
}

#[test]
fn a_truncated_index_is_rebuilt() {
    let disk = filled(End::Closed);
    let path = &files(&disk, "idx")[0];
    truncate(&disk, path, disk.bytes(path).len() - 1);
    let log = small(&disk).open_blocking().unwrap();
    assert_eq!(log.recovery().indexes_rebuilt, 1);
    append(&log, 0..400);
}

#[test]
fn a_truncated_file_of_a_backup_is_noticed() {
    for name in ["00000000000000000004.seg", "progress.a"] {
        let (disk, path) = (filled(End::Closed), Path::new("/copy").join(name));
        block_on(small(&disk).open_blocking().unwrap().backup("/copy")).unwrap();
        truncate(&disk, &path, 4_100);
        let copy = FileLog::open("/copy").disk(Arc::new(disk)).segment_bytes(4 << 20);
        assert_names(copy.open_blocking().map(drop), &path);
    }
}

#[test]
fn a_backup_does_not_copy_a_truncated_file() {
    for name in ["00000000000000000002.seg", "meta"] {
        let (disk, path) = (filled(End::Closed), Path::new("/log").join(name));
        let log = small(&disk).open_blocking().unwrap();
        truncate(&disk, &path, 20);
        assert_names(block_on(log.backup("/copy")).map(drop), &path);
    }
}

#[derive(Clone, Copy, PartialEq)]
enum End {
    Closed,
    Crashed,
    /// Closed by a version that did not write the checkpoint file.
    WithoutCheckpoint,
}

/// A log of four segments with some progress.
fn filled(end: End) -> MemoryDisk {
    let disk = MemoryDisk::new();
    let log = small(&disk).open_blocking().unwrap();
    (0..26).for_each(|n| append(&log, n * 50..(n + 1) * 50));
    commit(&log, "archive", 3);
    if end == End::Crashed {
        disk.crash(1);
    }
    drop(log);
    if end == End::WithoutCheckpoint {
        disk.unlink(Path::new("/log/checkpoint")).unwrap();
    }
    assert_eq!(files(&disk, "seg").len(), 4);
    disk
}

fn files(disk: &MemoryDisk, extension: &str) -> Vec<PathBuf> {
    let mut files = disk.files();
    files.retain(|p| p.extension().is_some_and(|e| e == extension) && !p.ends_with("spare.seg"));
    files.sort();
    files
}

fn truncate(disk: &MemoryDisk, path: &Path, size: usize) {
    disk.put(path, &disk.bytes(path)[..size]);
}

#[track_caller]
fn assert_refused(disk: &MemoryDisk, path: &Path) {
    assert_names(small(disk).open_blocking().map(drop), path);
    assert_names(small(disk).read_only().open_blocking().map(drop), path);
}

#[track_caller]
fn assert_names(result: Result<(), Error>, path: &Path) {
    let name = path.file_name().unwrap().to_str().unwrap();
    let Err(error) = result else { panic!("the loss in {name} was not noticed") };
    assert_eq!(error.kind(), ErrorKind::Corrupt, "{error}");
    let text = error.to_string();
    assert!(text.contains(name) && text.contains("restore"), "{name}: {text}");
}

//! Logs on a volume of their own.

use std::fs;
use std::time::Duration;

use futures::executor::block_on;
use procession_core::*;
use procession_file::FileLog;
use procession_file::disk::MemoryDisk;

use crate::support::*;

#[test]
fn system_files_are_ignored_in_logs_and_backup_targets() {
    let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [log, copy] = folders.each_ref().map(tempfile::TempDir::path);
    for folder in [log, copy] {
        for name in ["lost+found", ".snapshot", "System Volume Information", "$RECYCLE.BIN"] {
            fs::create_dir(folder.join(name)).unwrap();
        }
        for name in [".DS_Store", ".gitkeep", "Thumbs.db", "._00000000000000000001.seg"] {
            fs::write(folder.join(name), "x").unwrap();
        }
    }
    let open = |path| FileLog::open(path).segment_bytes(4 << 20).open_blocking().unwrap();
    append(&open(log), 0..1);
    block_on(open(log).backup(copy)).unwrap();
    assert_eq!(read(&open(copy), 0, 0, 9).len(), 1);
    assert!(log.join(".gitkeep").exists() && copy.join("lost+found").exists());
}

#[test]
fn a_volume_too_small_for_the_default_segments_is_refused_with_the_space_needed() {
    let disk = MemoryDisk::new();
    disk.space_left(Some(100 << 20));
    let options = FileLog::open("/log").disk(std::sync::Arc::new(disk)).retain_bytes(1 << 20);
    let error = options.clone().open_blocking().unwrap_err();
    let text = error.to_string();
    assert_eq!(error.kind(), ErrorKind::Full);
    assert!(text.contains("131 MiB") && text.contains("segment_bytes"), "{text}");
    append(&options.segment_bytes(4 << 20).open_blocking().unwrap(), 0..1);
}

#[test]
fn a_small_volume_is_refused_on_a_disk_that_does_not_report_free_space() {
    let disk = MemoryDisk::new();
    disk.space_left(Some(100 << 10));
    let options = small(&Counted::new(disk)).retain_for(Duration::from_secs(1));
    assert_eq!(options.clone().open_blocking().unwrap_err().kind(), ErrorKind::Full);
    append(&options.segment_bytes(32 << 10).open_blocking().unwrap(), 0..1);
}

#[test]
fn a_log_with_retention_is_refused_or_keeps_working_on_any_volume() {
    for retain_kib in [1, 64, 100] {
        for volume_kib in (110..320).step_by(10) {
            let disk = MemoryDisk::new();
            disk.space_left(Some(volume_kib << 10));
            let Ok(log) = small(&disk).retain_bytes(retain_kib << 10).open_blocking() else {
                assert!(volume_kib < 270, "{volume_kib} KiB are enough");
                continue;
            };
            println!("retaining {retain_kib} KiB on {volume_kib} KiB");
            for n in 0..40 {
                append(&log, n * 50..(n + 1) * 50);
                block_on(log.trim()).unwrap();
            }
        }
    }
}

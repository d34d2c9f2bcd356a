//! Tests of the progress files without a log.

use std::sync::Arc;

use procession_core::{Key, LogUuid, Partition};

use super::file::{Contents, Files, ProgressEntry};
use crate::disk::MemoryDisk;
use crate::segment::folder::Folder;

/// Two keys with progress of so many bytes, and this epoch.
fn contents(epoch: u64, bytes: [usize; 2]) -> Contents {
    let entry = |name: &str, bytes: usize| {
        let (log, partition) = (LogUuid::from_u128(9), Partition::new(0));
        let progress = Some(vec![7; bytes].into());
        (
            Key { subscription: name.into(), log, partition },
            ProgressEntry { epoch, progress, moved: 1 },
        )
    };
    Contents { entries: [entry("a", bytes[0]), entry("b", bytes[1])].into(), ..Contents::default() }
}

/// Interrupts a compaction after every number of disk changes. The frames of the next compaction
/// end exactly where the last frame of the first begins, and that frame must not be read.
#[test]
fn nothing_of_an_interrupted_compaction_is_read_behind_the_next_one() {
    const BYTES: usize = 16 << 10;
    let (key, known) = contents(1, [0, 0]).entries.pop_first().unwrap();
    let (old, new) = (contents(1, [Files::length(&key, &known), 0]), contents(2, [0, 0]));
    for changes in 0.. {
        let disk = MemoryDisk::new();
        let folder = Folder::new(Arc::new(disk.clone()), "/".into(), 0);
        let open = || Files::open(&folder, 7, false, false, BYTES).unwrap();
        let (mut files, _) = open();
        disk.power_off_after(changes);
        let active = files.path().clone();
        let _ = files.room(&old, BYTES);
        disk.heal();
        if *files.path() != active {
            assert!(changes > 3, "nothing was interrupted");
            return;
        }
        files.room(&new, BYTES).unwrap();
        let (_, found) = open();
        assert_eq!(found.entries, new.entries, "after {changes} changes");
    }
}

//! The stored form of a resize, and the checks of counts.

use std::fs;
use std::path::Path;

use super::*;
use crate::tests::support::{disk_of, file_of, fill, image};

const META: &str = "/log/meta";

#[test]
fn a_log_keeps_version_1_of_the_metadata_until_its_count_changes() {
    let disk = MemoryDisk::new();
    let log = routed(&disk).open_blocking().unwrap();
    let before = disk.bytes(Path::new(META));
    resize(&log, 3);
    block_on(log.resize(0)).unwrap_err();
    assert_eq!((before[8], log.info().routing), (1, RoutingEpoch::FIRST));
    assert_eq!(disk.bytes(Path::new(META)), before);
    resize(&log, 4);
    resize(&log, 3);
    assert_eq!(disk.bytes(Path::new(META))[8], 2, "older releases refuse every version above 1");
}

#[test]
fn a_log_opens_with_any_count_that_it_has_had_and_no_other() {
    let disk = MemoryDisk::new();
    let log = routed(&disk).open_blocking().unwrap();
    [8, 6].into_iter().for_each(|count| resize(&log, count));
    block_on(log.close()).unwrap();
    for count in [3, 8, 6] {
        let options = || routed(&disk).partitions(count);
        assert_eq!(options().open_blocking().unwrap().info().partitions.get(), 6);
        assert_eq!(options().read_only().open_blocking().unwrap().info().partitions.get(), 6);
    }
    let error = routed(&disk).partitions(4).open_blocking().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Mismatch);
    assert!(error.to_string().contains("has 6 partitions, but 4"), "{error}");
}

#[test]
fn an_invalid_count_is_refused_with_its_remedy_and_changes_nothing() {
    let log = routed(&MemoryDisk::new()).open_blocking().unwrap();
    for (count, says) in
        [(0, "at least one"), (u32::MAX, "at most 4096"), (4096, "`segment_bytes`")]
    {
        let error = block_on(log.resize(count)).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Config);
        assert!(error.to_string().contains(says), "{error}");
    }
    assert_eq!(block_on(log.resizes()).unwrap(), []);
    let error = (0..10).find_map(|n| block_on(log.resize(1000 + n)).err()).unwrap();
    assert_eq!(error.kind(), ErrorKind::Exhausted, "{error}");
    assert_eq!(send_round(&log, 5, "").len(), 5);
}

#[test]
fn metadata_from_before_a_resize_is_reported_and_no_record_is_cut_off() {
    for (count, segments) in [(6, 0), (6, 1), (2, 0), (2, 1)] {
        let disk = MemoryDisk::new();
        let log = routed(&disk).open_blocking().unwrap();
        let old = disk.bytes(Path::new(META));
        resize(&log, count);
        send_round(&log, 20, "");
        fill(&log, 0, "filler", segments);
        block_on(log.close()).unwrap();
        let mut files = image(&disk);
        let new = std::mem::replace(file_of(&mut files, "meta"), old);
        let disk = disk_of(&files);
        let options = || routed(&disk).skip_corruption(true);
        for error in [
            options().read_only().open_blocking().unwrap_err(),
            options().open_blocking().unwrap_err(),
        ] {
            assert_eq!(error.kind(), ErrorKind::Corrupt);
            assert!(error.to_string().contains("older than the log's last resize"), "{error}");
        }
        let report = options().read_only().verify_blocking(|_, _| {}).unwrap();
        let [damage] = &report.damage[..] else { panic!("{report:?}") };
        assert!(damage.to_string().contains("last resize"), "{report:?}");
        disk.put(Path::new(META), &new);
        assert!(total(&check(&routed(&disk).open_blocking().unwrap())) >= 20);
    }
}

/// `PROCESSION_WRITE_RESIZED_FIXTURE=1` writes the fixture into the source tree first.
#[test]
fn opens_a_log_with_version_2_of_the_metadata() {
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/resized-v2");
    let options = |path: &Path| {
        let options = FileLog::open(path).partitions(4).router(Arc::new(SipRouter::new(42)));
        options.segment_bytes(12 << 10).round_bytes_max(3 << 10).record_bytes_max(1000)
    };
    if std::env::var_os("PROCESSION_WRITE_RESIZED_FIXTURE").is_some() {
        let log = options(&fixture).open_blocking().unwrap();
        for count in [4, 6, 16, 3] {
            resize(&log, count);
            (0..2).for_each(|_| drop(send_round(&log, 20, &count.to_string())));
        }
        block_on(log.close()).unwrap();
        // It names the machine.
        fs::write(fixture.join("lock"), b"").unwrap();
    }
    let folder = tempfile::tempdir().unwrap();
    for entry in fs::read_dir(fixture).unwrap().map(Result::unwrap) {
        fs::copy(entry.path(), folder.path().join(entry.file_name())).unwrap();
    }
    assert_intact(options(folder.path()));
    let log = options(folder.path()).open_blocking().unwrap();
    let counts: Vec<_> =
        block_on(log.resizes()).unwrap().iter().map(|it| (it.from.get(), it.to.get())).collect();
    assert_eq!((counts, log.recovery().clean), (vec![(4, 6), (6, 16), (16, 3)], true));
    resize(&log, 5);
    send_round(&log, 20, "");
    let groups = check(&log);
    assert_eq!(total(&groups), 180);
    check_history(&groups, |key| log.history(key));
}

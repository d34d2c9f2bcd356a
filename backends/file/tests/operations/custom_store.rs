//! Retention, seeks and restores, and a subscription whose progress is in another store.

use futures::executor::block_on;
use procession_core::{ConsumerBuilder, Error, ErrorKind, SeekTo};
use procession_file::disk::MemoryDisk;
use procession_file::{FileLog, FileStore};

use crate::support::{append, small};

fn consume(log: &FileLog, store: FileStore) -> u64 {
    let run = log.subscribe("s").store(store).until_end().run(|_| async { Ok::<_, Error>(()) });
    block_on(run).unwrap().records_done
}

fn names(log: &FileLog) -> Vec<String> {
    block_on(log.subscriptions()).unwrap().iter().map(|it| it.name.to_string()).collect()
}

#[test]
fn retention_keeps_the_records_that_a_custom_store_has_not_finished() {
    let log = small(&MemoryDisk::new()).retain_bytes(0).open_blocking().unwrap();
    let other = small(&MemoryDisk::new()).entropy(8).open_blocking().unwrap();
    assert_eq!(consume(&log, other.store()), 0);
    (0..10).for_each(|n| append(&log, n * 200..n * 200 + 200));
    let trimmed = block_on(log.trim()).unwrap();
    assert!(trimmed.earliest.iter().all(|it| it.get() == 0), "{trimmed:?}");
    assert_eq!(consume(&log, other.store()), 2000);
    let trimmed = block_on(log.trim()).unwrap();
    assert!(trimmed.pinned_by.is_empty() && trimmed.earliest[0].get() > 0, "{trimmed:?}");
    assert_eq!(names(&log), ["s (custom store)"]);
}

#[test]
fn progress_is_not_copied_without_retention_or_from_the_store_of_the_log() {
    let plain = small(&MemoryDisk::new()).open_blocking().unwrap();
    let retained = small(&MemoryDisk::new()).entropy(8).retain_bytes(0).open_blocking().unwrap();
    for log in [&plain, &retained] {
        append(log, 0..10);
        assert_eq!(consume(log, retained.store()), 10);
    }
    assert_eq!((names(&plain), names(&retained)), (Vec::new(), vec!["s".to_owned()]));
}

fn consume_from_new(log: &FileLog, store: FileStore) -> Result<u64, Error> {
    let builder = ConsumerBuilder::new("s", log.clone(), store).until_end();
    Ok(block_on(builder.run(|_| async { Ok::<_, Error>(()) }))?.records_done)
}

#[test]
fn retention_seeks_and_the_check_for_a_restore_see_a_store_given_to_new() {
    let open = || small(&MemoryDisk::new()).entropy(7);
    let (log, other) = (
        open().retain_bytes(0).open_blocking().unwrap(),
        small(&MemoryDisk::new()).entropy(8).open_blocking().unwrap(),
    );
    assert_eq!(consume_from_new(&log, other.store()).unwrap(), 0);
    (0..10).for_each(|n| append(&log, n * 200..n * 200 + 200));
    block_on(log.trim()).unwrap();
    assert_eq!(consume_from_new(&log, other.store()).unwrap(), 2000);
    let refused = block_on(log.offsets("s").seek(SeekTo::Earliest).execute()).unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Unsupported, "{refused}");

    // The same log as it was when empty, which has since got other records.
    let restored = open().open_blocking().unwrap();
    (10..25).for_each(|n| append(&restored, n * 200..n * 200 + 200));
    let error = consume_from_new(&restored, other.store()).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Mismatch, "{error}");
}

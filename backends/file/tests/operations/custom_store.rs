//! Retention, and a subscription whose progress is in another store.

use futures::executor::block_on;
use procession_core::Error;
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

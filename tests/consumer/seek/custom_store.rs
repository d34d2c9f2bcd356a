//! A subscription whose progress is not in the store of its log.

use std::path::Path;

use futures::StreamExt;
use futures::channel::mpsc;
use futures::future::join;
use procession::FileLog;
use procession::offsets::{NotMoved, SubscriptionOffsets};
use procession_memory::MemoryStore;

use super::live::outcomes;
use super::*;
use crate::support::hooked::Hooked;

fn run(builder: ConsumerBuilder) -> Result<u64, Error> {
    let run = builder.until_end().run_local(async |_| Ok::<_, Failure>(()));
    block_on(run).map(|summary| summary.records_done)
}

fn file(path: &Path) -> FileLog {
    FileLog::open(path).partitions(1).segment_bytes(4 << 20).open_blocking().unwrap()
}

#[track_caller]
fn assert_refused(offsets: &SubscriptionOffsets) {
    let seek = offsets.seek(SeekTo::Earliest);
    let skip = offsets.skip(FIRST, Offset::ZERO);
    let errors = [
        block_on(seek.dry_run()).err(),
        block_on(seek.execute()).err(),
        block_on(skip.execute()).err(),
    ];
    for error in errors.map(Option::unwrap) {
        assert_eq!(error.kind(), ErrorKind::Unsupported);
        assert!(error.to_string().contains("SubscriptionOffsets::new"), "{error}");
    }
}

#[test]
fn the_log_refuses_a_seek_or_skip_until_the_subscription_uses_its_store_again() {
    let (folder, store) = (tempfile::tempdir().unwrap(), MemoryStore::new());
    let log = file(folder.path());
    block_on(fill(log.clone(), round_robin(3, 10)));
    assert_eq!(run(log.subscribe("s").store(store.clone())).unwrap(), 10);
    block_on(log.close()).unwrap();
    let log = file(folder.path());
    assert_refused(&log.offsets("s"));

    let offsets = SubscriptionOffsets::new("s", log.clone(), store.clone());
    block_on(offsets.seek(SeekTo::Offset(Offset::new(4))).execute()).unwrap();
    assert_eq!(run(log.subscribe("s").store(store.clone())).unwrap(), 6);

    assert_eq!(run(log.subscribe("s")).unwrap(), 10);
    block_on(log.offsets("s").seek(SeekTo::Earliest).execute()).unwrap();
    assert_eq!(run(log.subscribe("s").store(store)).unwrap(), 0);
    assert_refused(&log.offsets("s"));
}

#[test]
fn removing_a_custom_store_does_not_repeat_what_it_has_finished() {
    let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let (log, store) = (file(folders[0].path()), file(folders[1].path()).store());
    let send = |count| block_on(fill(log.clone(), round_robin(3, count)));
    send(10);
    assert_eq!(run(log.subscribe("s")).unwrap(), 10);
    assert_eq!(run(ConsumerBuilder::new("s", log.clone(), MemoryStore::new())).unwrap(), 10);
    assert_eq!(run(log.subscribe("s")).unwrap(), 0, "a store in memory replaces nothing");

    block_on(log.offsets("s").copy_to(store.clone())).unwrap();
    send(5);
    assert_eq!(run(log.subscribe("s").store(store.clone())).unwrap(), 5);
    send(2);
    assert_eq!(run(log.subscribe("s")).unwrap_err().kind(), ErrorKind::Mismatch);

    block_on(log.remove_subscription("s")).unwrap();
    block_on(SubscriptionOffsets::new("s", log.clone(), store.clone()).copy_to(log.store()))
        .unwrap();
    assert_eq!(run(log.subscribe("s")).unwrap(), 2);

    // This subscription has never used the store of the log.
    assert_eq!(run(log.subscribe("t").store(store)).unwrap(), 17);
    assert_eq!(run(log.subscribe("t")).unwrap_err().kind(), ErrorKind::Mismatch);
    let own = SubscriptionOffsets::new("t", log.clone(), log.store());
    block_on(own.seek(SeekTo::Earliest).execute()).unwrap();
    assert_eq!(run(log.subscribe("t")).unwrap(), 17);
}

#[test]
fn a_custom_store_with_the_same_progress_is_told_from_one_that_wraps_the_store_of_the_log() {
    let log = log_of(1, round_robin(3, 10));
    let seek = log.offsets("s").seek(SeekTo::Earliest);
    assert_eq!(run(log.subscribe("s").store(log.store())).unwrap(), 10);
    block_on(seek.execute()).unwrap();
    assert_eq!(run(log.subscribe("s").store(MemoryStore::new())).unwrap(), 10);
    assert_refused(&log.offsets("s"));
}

#[test]
fn a_builder_with_another_store_does_not_repeat_what_the_store_of_the_log_has_finished() {
    let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let (log, store) = (file(folders[0].path()), file(folders[1].path()).store());
    block_on(fill(log.clone(), round_robin(3, 10)));
    assert_eq!(run(log.subscribe("s")).unwrap(), 10);
    let moved = || run(ConsumerBuilder::new("s", log.clone(), store.clone()));
    assert_eq!(moved().unwrap_err().kind(), ErrorKind::Mismatch);
    block_on(log.offsets("s").copy_to(store.clone())).unwrap();
    assert_eq!(moved().unwrap(), 0);
}

#[test]
fn progress_that_is_ahead_of_a_restored_log_stops_the_consumer_until_a_seek() {
    let (folder, store) = (tempfile::tempdir().unwrap(), MemoryStore::new());
    let consume = |log: &FileLog| run(log.subscribe("s").store(store.clone()));
    let (log, backup) = (file(&folder.path().join("log")), folder.path().join("backup"));
    block_on(fill(log.clone(), round_robin(3, 10)));
    assert_eq!(consume(&log).unwrap(), 10);
    block_on(log.backup(&backup)).unwrap();
    let restored = file(&backup);
    assert_eq!(consume(&restored).unwrap(), 0, "the backup has every finished record");

    block_on(fill(log.clone(), round_robin(3, 5)));
    assert_eq!(consume(&log).unwrap(), 5);
    assert_eq!(consume(&restored).unwrap_err().kind(), ErrorKind::NotYetWritten);
    block_on(fill(restored.clone(), round_robin(1, 8)));
    let error = consume(&restored).unwrap_err();
    assert!(
        error.kind() == ErrorKind::Mismatch && error.to_string().contains("restored"),
        "{error}"
    );

    let offsets = SubscriptionOffsets::new("s", restored.clone(), store.clone());
    block_on(offsets.seek(SeekTo::Offset(Offset::new(10))).execute()).unwrap();
    assert_eq!(consume(&restored).unwrap(), 8);
}

#[test]
fn retention_keeps_the_records_of_a_live_seek_that_is_reported_as_moved() {
    const RECORDS: u64 = 200;
    let folder = tempfile::tempdir().unwrap();
    let options = FileLog::open(folder.path()).partitions(1).record_bytes_max(1 << 10);
    let log = options.segment_bytes(8 << 10).retain_bytes(0).open_blocking().unwrap();
    let trimmed = log.clone();
    // Retention runs after the seek has looked up the earliest offset.
    let store = Hooked::new(MemoryStore::new()).on_commit(move |store, batch| {
        Box::pin(async move {
            let old = store.read(batch[0].key).await?;
            if old.is_some_and(|old| batch[0].progress.next < old.next) {
                trimmed.trim().await?;
            }
            store.commit(batch).await
        })
    });
    let member = || log.subscribe("s").store(store.clone()).commit_every(ms(1_000_000));
    assert_eq!(run(member()).unwrap(), 0);
    block_on(fill(log.clone(), (0..RECORDS).map(|_| ("key".to_owned(), "x".repeat(200)))));

    let (consumer, (done, mut offsets)) = (member().build().unwrap(), mpsc::unbounded());
    let handle = consumer.handle();
    let running = consumer.run_local(move |turn: Turn| {
        done.unbounded_send(turn.offset().get()).unwrap();
        std::future::ready(Ok::<_, Failure>(()))
    });
    let operator = async {
        offsets.by_ref().take(RECORDS as usize).count().await;
        match outcomes(&handle.seek(SeekTo::Earliest).execute().await.unwrap())[0] {
            Ok((_, to)) => {
                let replayed: Vec<_> = offsets.take((RECORDS - to) as usize).collect().await;
                assert_eq!(replayed, Vec::from_iter(to..RECORDS));
            }
            // The log's own maintenance came first.
            Err(reason) => assert_eq!(reason, NotMoved::Refused),
        }
        handle.request_shutdown();
    };
    block_on(join(running, operator)).0.unwrap();
}

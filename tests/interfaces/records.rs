//! A log as a stream.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

use futures::executor::block_on;
use futures::{FutureExt, StreamExt, TryStreamExt};
use procession::{ErrorKind, FileLog, Log, Offset, Partition, Records, Stored, Turn};
use procession_memory::MemoryLog;

use crate::support::hooked::{Call, Hooked};
use crate::support::{Effects, fill, poll_once, round_robin};

/// The payloads of each key count up from 0.
fn assert_ordered(records: &[Stored], count: usize) {
    let effects = Effects::default();
    records.iter().for_each(|stored| effects.add(&Turn::from(stored.record.clone())));
    assert_eq!(effects.assert_ordered_and_complete(count), 0);
}

/// The records that it has without waiting for the log.
fn ready(records: &mut Records) -> Vec<Stored> {
    // It yields once after each read.
    let mut next = || (0..4).find_map(|_| records.next().now_or_never()).flatten();
    std::iter::from_fn(|| next().map(Result::unwrap)).collect()
}

#[test]
fn keys_are_in_order_across_resizes() {
    async fn check(log: impl Log + Clone + 'static) {
        let mut all = round_robin(50, 40_000);
        for partitions in [7, 2, 5] {
            fill(log.clone(), all.by_ref().take(10_000)).await;
            log.resize(partitions).await.unwrap();
        }
        fill(log.clone(), all).await;
        let records: Vec<_> = Records::new(log).try_collect().await.unwrap();
        assert_ordered(&records, 40_000);
    }
    block_on(async {
        check(MemoryLog::new(1)).await;
        let folder = tempfile::tempdir().unwrap();
        check(FileLog::open(folder.path().join("log")).partitions(1).await.unwrap()).await;
    });
}

#[test]
fn it_ends_where_the_log_did_at_its_first_poll_until_it_is_extended() {
    let (log, mut all) = (MemoryLog::new(3), round_robin(5, 30));
    let mut records = log.records();
    block_on(async {
        fill(log.clone(), all.by_ref().take(10)).await;
        let mut read = vec![records.try_next().await.unwrap().unwrap()];
        fill(log.clone(), all).await;
        read.extend(records.by_ref().map(Result::unwrap).collect::<Vec<_>>().await);
        assert_eq!((read.len(), records.next().await.is_none()), (10, true));
        records.extend_to_end();
        read.extend(records.map(Result::unwrap).collect::<Vec<_>>().await);
        assert_ordered(&read, 30);
    });
}

#[test]
fn a_following_stream_says_when_it_has_caught_up_and_goes_on_into_new_partitions() {
    let (log, mut all) = (MemoryLog::new(2), round_robin(5, 30));
    block_on(fill(log.clone(), all.by_ref().take(10)));
    let mut records = log.records().follow();
    let mut caught_up = pin!(records.caught_up());
    let mut read: Vec<_> = block_on(records.by_ref().take(10).try_collect()).unwrap();
    // The caller may not have applied the last record yet.
    assert!(poll_once(caught_up.as_mut()).is_pending());
    assert_eq!(ready(&mut records), []);
    block_on(caught_up).unwrap();

    block_on(log.resize(6)).unwrap();
    block_on(fill(log, all));
    read.extend(ready(&mut records));
    assert_ordered(&read, 30);
    let dropped = records.caught_up();
    drop(records);
    assert_eq!(block_on(dropped).unwrap_err().kind(), ErrorKind::Closed);
}

#[test]
fn only_a_following_stream_retries_by_itself() {
    let (log, fails) = (MemoryLog::new(1), Arc::new(AtomicBool::new(true)));
    block_on(fill(log.clone(), round_robin(2, 4)));
    let once = Arc::clone(&fails);
    let log = Hooked::new(log);
    let log = log.fail_if(Call::Read, ErrorKind::Unavailable, move || once.swap(false, SeqCst));
    let mut records = Records::new(log.clone());
    assert_eq!(block_on(records.try_next()).unwrap_err().kind(), ErrorKind::Unavailable);
    assert_ordered(&block_on(records.try_collect::<Vec<_>>()).unwrap(), 4);
    fails.store(true, SeqCst);
    let following = Records::new(log).follow().take(4);
    assert_ordered(&block_on(following.try_collect::<Vec<_>>()).unwrap(), 4);
}

#[test]
fn records_that_retention_deletes_meanwhile_are_reported_once() {
    let log = MemoryLog::new(1);
    block_on(fill(log.clone(), round_robin(1, 2)));
    let mut records = log.records();
    assert_eq!(ready(&mut records).len(), 2);
    block_on(fill(log.clone(), round_robin(1, 3)));
    log.trim(Partition::new(0), Offset::new(4)).unwrap();
    records.extend_to_end();
    assert_eq!(block_on(records.try_next()).unwrap_err().kind(), ErrorKind::Trimmed);
    assert_eq!(Vec::from_iter(ready(&mut records).iter().map(|it| it.offset.get())), [4]);
}

#[test]
fn a_slow_caller_has_two_reads_in_memory() {
    let (log, read) = (MemoryLog::new(1), Arc::new(AtomicUsize::new(0)));
    block_on(fill(log.clone(), (0..100).map(|_| ("key".to_owned(), "x".repeat(100_000)))));
    let counted = Arc::clone(&read);
    let log = Hooked::new(log).on_read(async move |log, wants, max| {
        let chunks = log.read(&wants, max).await?;
        counted.fetch_add(chunks.iter().map(|chunk| chunk.records.len()).sum(), SeqCst);
        Ok(chunks)
    });
    let mut records = Records::new(log);
    for taken in 0..100 {
        block_on(records.try_next()).unwrap().unwrap();
        assert!(read.load(SeqCst) <= taken + 20, "{read:?} after {taken}");
    }
}

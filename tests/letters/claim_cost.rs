//! Claims share their reads of the dead-letter log, and parked records their appends.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use procession::{Log, Policy};
use procession_memory::MemoryLog;

use crate::shop::Shop;
use crate::support::hooked::{Call, Hooked};

/// Counts the requests, and the records that they return.
fn counting(log: MemoryLog, counts: &Arc<[AtomicUsize; 2]>) -> Hooked<MemoryLog> {
    let (reads, ends) = (Arc::clone(counts), Arc::clone(counts));
    Hooked::new(log)
        .on_read(async move |log, wants, max| {
            let chunks = log.read(&wants, max).await?;
            reads[0].fetch_add(1, SeqCst);
            reads[1].fetch_add(chunks.iter().map(|chunk| chunk.records.len()).sum(), SeqCst);
            Ok(chunks)
        })
        .before(Call::Ends, async move || {
            ends[0].fetch_add(1, SeqCst);
            Ok(())
        })
}

#[test]
fn requests_to_the_park_log_do_not_grow_with_the_partitions() {
    const PARTITIONS: u32 = 200;
    for width in [1, 16, PARTITIONS] {
        let shop = Shop { log: MemoryLog::new(PARTITIONS), ..Shop::new(&["a:1"]) };
        shop.send(0..3);
        let counts = Arc::default();
        let parked = counting(MemoryLog::new(width), &counts);
        for start in 0..3 {
            shop.run(Policy::park(parked.clone())).unwrap();
            let [requests, records] = counts.each_ref().map(|count| count.swap(0, SeqCst));
            assert!(
                requests <= 30 && records <= 20 * PARTITIONS as usize,
                "{width} partitions, start {start}: {requests} requests, {records} records"
            );
        }
        assert_eq!(shop.letters(&parked.inner), ["2 parked"]);
    }
}

/// The log never announces the letters, like one that is polled rarely.
#[test]
fn a_backlog_is_parked_in_few_appends_and_read_back_at_once() {
    let shop = Shop::new(&["a:0", "b:0", "c:0"]);
    shop.send(3..5000);
    let appends = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&appends);
    let parked = Hooked::new(MemoryLog::new(1))
        .on_changed(async |_, _| std::future::pending().await)
        .on_append(move |log, batch| {
            counted.fetch_add(1, SeqCst);
            log.append(batch)
        });
    assert_eq!(shop.run(Policy::park(parked)).unwrap().records_parked, 15_000);
    assert!(appends.load(SeqCst) <= 30, "{appends:?} appends");
}

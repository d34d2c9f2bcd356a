//! Claims share their reads of the dead-letter log.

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

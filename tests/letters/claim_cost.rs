//! Claims share their reads of the dead-letter log.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use async_trait::async_trait;
use procession::{
    Appending, Batch, Budget, Chunk, Error, Log, LogInfo, Offset, Policy, Position, Version, Want,
};
use procession_memory::MemoryLog;

use crate::shop::Shop;

struct Counting {
    log: MemoryLog,
    requests: AtomicUsize,
    records: AtomicUsize,
}

#[async_trait]
impl Log for Counting {
    fn info(&self) -> Arc<LogInfo> {
        self.log.info()
    }
    fn append(&self, batch: Batch) -> Appending {
        self.log.append(batch)
    }
    async fn read(&self, wants: &[Want], max: Budget) -> Result<Vec<Chunk>, Error> {
        let chunks = self.log.read(wants, max).await?;
        self.requests.fetch_add(1, SeqCst);
        self.records.fetch_add(chunks.iter().map(|chunk| chunk.records.len()).sum(), SeqCst);
        Ok(chunks)
    }
    async fn ends(&self, at: Position) -> Result<Vec<Offset>, Error> {
        self.requests.fetch_add(1, SeqCst);
        self.log.ends(at).await
    }
    async fn changed(&self, seen: Version) -> Result<Version, Error> {
        self.log.changed(seen).await
    }
}

#[test]
fn requests_to_the_park_log_do_not_grow_with_the_partitions() {
    const PARTITIONS: u32 = 200;
    for width in [1, 16, PARTITIONS] {
        let shop = Shop { log: MemoryLog::new(PARTITIONS), ..Shop::new(&["a:1"]) };
        shop.send(0..3);
        let log = MemoryLog::new(width);
        let parked = Arc::new(Counting { log, requests: 0.into(), records: 0.into() });
        for start in 0..3 {
            shop.run(Policy::park(Arc::clone(&parked))).unwrap();
            let (requests, records) =
                (parked.requests.swap(0, SeqCst), parked.records.swap(0, SeqCst));
            assert!(
                requests <= 30 && records <= 20 * PARTITIONS as usize,
                "{width} partitions, start {start}: {requests} requests, {records} records"
            );
        }
        assert_eq!(shop.letters(&parked.log), ["2 parked"]);
    }
}

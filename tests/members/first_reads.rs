//! The first read of a claimed partition, which ends the pause of a handoff.

use std::sync::Arc;

use async_trait::async_trait;
use procession::{
    Appending, Batch, Budget, Chunk, ConsumerBuilder, Error, Log, LogInfo, Offset, Position,
    Version, Want,
};

use crate::site::{Site, ms};
use crate::support::{fill, round_robin};

/// Reads of up to 64 records per partition return at once, and larger ones take a minute.
struct SlowLargeReads(Site);

#[async_trait]
impl Log for SlowLargeReads {
    fn info(&self) -> Arc<LogInfo> {
        self.0.log.info()
    }
    fn append(&self, batch: Batch) -> Appending {
        self.0.log.append(batch)
    }
    async fn read(&self, wants: &[Want], max: Budget) -> Result<Vec<Chunk>, Error> {
        if wants.iter().any(|want| want.max.records.min(max.records) > 64) {
            self.0.world.sleep(ms(60_000)).await;
        }
        self.0.log.read(wants, max).await
    }
    async fn ends(&self, at: Position) -> Result<Vec<Offset>, Error> {
        self.0.log.ends(at).await
    }
    async fn changed(&self, seen: Version) -> Result<Version, Error> {
        self.0.log.changed(seen).await
    }
}

#[test]
fn every_moved_partition_resumes_without_waiting_for_a_large_read() {
    let site = Site::new(4);
    let member = || {
        ConsumerBuilder::new("test", SlowLargeReads(site.clone()), site.store.clone())
            .membership(site.membership.clone())
            .runtime(site.world.clone())
            .workers(1)
            .build()
            .unwrap()
    };
    site.world.block_on(async {
        fill(site.log.clone(), round_robin(40, 4000)).await;
        let (stays, visits) = (member(), member());
        let (staying, visiting) = (stays.handle(), visits.handle());
        let visit = async {
            site.world.sleep(ms(1_000)).await;
            assert_eq!(site.ledger.done(), 4 * 64);
            site.work(visits, ms(1)).await.unwrap();
        };
        let watch = async {
            site.world.sleep(ms(2_000)).await;
            assert_eq!(site.ledger.done(), 6 * 64);
            // Its two partitions return to a member that has a large read in flight.
            visiting.shutdown().await;
            site.world.sleep(ms(1_000)).await;
            assert_eq!(site.ledger.done(), 8 * 64);
            // The interrupted read is repeated.
            while site.ledger.done() < 4000 {
                site.world.sleep(ms(60_000)).await;
            }
            staying.shutdown().await;
        };
        futures::join!(site.work(stays, ms(1)), visit, watch).0.unwrap();
    });
    assert_eq!(site.ledger.repeats(), 0);
}

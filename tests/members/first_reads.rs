//! The first read of a claimed partition, which ends the pause of a handoff.

use procession::{ConsumerBuilder, Log};

use crate::site::{Site, ms};
use crate::support::hooked::Hooked;
use crate::support::{fill, round_robin};

/// Reads of up to 64 records per partition return at once, and larger ones take a minute.
fn slow_large_reads(site: &Site) -> impl Log + use<> {
    let world = site.world.clone();
    Hooked::new(site.log.clone()).on_read(async move |log, wants, max| {
        if wants.iter().any(|want| want.max.records.min(max.records) > 64) {
            world.sleep(ms(60_000)).await;
        }
        log.read(&wants, max).await
    })
}

#[test]
fn every_moved_partition_resumes_without_waiting_for_a_large_read() {
    let site = Site::new(4);
    let member = || {
        ConsumerBuilder::new("test", slow_large_reads(&site), site.store.clone())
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

//! Partitions that are added to a log while a subscription exists.

use std::collections::BTreeMap;

use procession::consumer::Start;
use procession::membership::Event;
use procession::{
    Batch, ConsumerBuilder, Error, Log, LogId, Partition, PartitionId, Record, Timestamp, Turn,
};
use procession_testkit::ManualMembership;

use crate::site::{Site, ms};
use crate::support::growing::Growing;
use crate::support::round_robin;

fn assign(group: &ManualMembership, member: usize, partitions: &[u32]) {
    let partition = |p: &u32| PartitionId::new(LogId::new(0), Partition::new(*p));
    group.inlet(member).event(Event::Assigned(partitions.iter().map(partition).collect()));
}

/// Where each partition last began, by its number.
fn started(group: &ManualMembership) -> Vec<(u32, u64)> {
    let starts = group.started().into_iter();
    let starts = starts.map(|(claim, from)| (claim.partition.partition.get(), from.get()));
    starts.collect::<BTreeMap<_, _>>().into_iter().collect()
}

/// Every start that is not the earliest record, for a log that was filled before.
const STARTS: [Start; 2] = [Start::Latest, Start::At(Timestamp::from_millis(i64::MAX))];

fn builder(site: &Site, log: &Growing, start: Start) -> ConsumerBuilder {
    ConsumerBuilder::new("test", log.clone(), site.store.clone())
        .membership(site.membership.clone())
        .runtime(site.world.clone())
        .workers(1)
        .start(start)
}

async fn append(log: &Growing, partition: u32, records: usize) {
    for (group, payload) in round_robin(1, records) {
        log.append(Batch::one(Partition::new(partition), Record::new(group, payload))).await;
    }
}

async fn nothing(_: Turn) -> Result<(), Error> {
    Ok(())
}

#[test]
fn a_partition_that_is_added_while_a_member_runs_is_read_from_its_first_record() {
    for start in STARTS {
        let (site, group) = (Site::new(1), ManualMembership::default());
        let log = Growing::new(1, 2);
        site.world.block_on(async {
            append(&log, 0, 5).await;
            let consumer = builder(&site, &log, start).membership(group.clone()).build().unwrap();
            let handle = consumer.handle();
            let story = async {
                site.world.sleep(ms(10)).await;
                assign(&group, 0, &[0]);
                site.world.sleep(ms(10)).await;
                log.show(2);
                append(&log, 1, 3).await;
                assign(&group, 0, &[1]);
                site.world.sleep(ms(10)).await;
                handle.shutdown().await;
            };
            futures::join!(consumer.run(nothing), story).0.unwrap();
        });
        assert_eq!(started(&group), [(0, 5), (1, 0)], "{start:?}");
    }
}

#[test]
fn a_partition_that_was_added_while_nobody_ran_is_read_from_its_first_record() {
    for start in STARTS {
        let site = Site::new(1);
        let log = Growing::new(1, 2);
        site.world.block_on(async {
            append(&log, 0, 5).await;
            let run = || site.work(builder(&site, &log, start).until_end().build().unwrap(), ms(1));
            assert_eq!(run().await.unwrap().records_done, 0);
            log.show(2);
            append(&log, 1, 3).await;
            assert_eq!(run().await.unwrap().records_done, 3, "{start:?}");
        });
    }
}

/// Goal: an old partition is not taken for an added one, and read in full, since another member was faster. Method:
/// one has claimed and committed its partition before the other is given its own.
#[test]
fn members_that_begin_together_start_where_they_were_told_to_in_every_partition() {
    for start in STARTS {
        let (site, group) = (Site::new(1), ManualMembership::default());
        let log = Growing::new(2, 2);
        site.world.block_on(async {
            append(&log, 0, 5).await;
            append(&log, 1, 3).await;
            let member = || builder(&site, &log, start).membership(group.clone()).build().unwrap();
            let (first, second) = (member(), member());
            let handles = [first.handle(), second.handle()];
            let story = async {
                site.world.sleep(ms(10)).await;
                assign(&group, 0, &[0]);
                site.world.sleep(ms(1_000)).await;
                assign(&group, 1, &[1]);
                site.world.sleep(ms(10)).await;
                futures::join!(handles[0].shutdown(), handles[1].shutdown());
            };
            let ends = futures::join!(first.run(nothing), second.run(nothing), story);
            ends.0.and(ends.1).unwrap();
        });
        assert_eq!(started(&group), [(0, 5), (1, 3)], "{start:?}");
    }
}

#[test]
fn until_end_ends_though_a_partition_is_added_meanwhile() {
    let (site, group) = (Site::new(1), ManualMembership::default());
    let log = Growing::new(1, 2);
    site.world.block_on(async {
        let builder = builder(&site, &log, Start::Earliest).membership(group.clone());
        let story = async {
            site.world.sleep(ms(10)).await;
            log.show(2);
            append(&log, 1, 3).await;
            assign(&group, 0, &[0, 1]);
        };
        futures::join!(builder.until_end().run(nothing), story).0.unwrap();
    });
    assert_eq!(started(&group), [(0, 0), (1, 0)]);
}

//! An ordering key whose records are in several partitions, from the start or after a resize.

use std::cell::RefCell;
use std::ops::Range;

use futures::future::{Either, select};
use procession::backend::Growth;

use super::*;

/// Sends events of one account. Event `n` has the record key `g` followed by `key(n)`.
async fn send(log: &MemoryLog, numbers: Range<u32>, key: fn(u32) -> u32) {
    let producer = Producer::new(log.clone());
    for number in numbers {
        producer.send(event(number, key(number))).await.unwrap();
    }
}

fn event(number: u32, key: u32) -> Record {
    Record::new(format!("g{key}"), number.to_string()).with_header("account", "a")
}

fn by_account(site: &Site) -> ConsumerBuilder {
    site.member().ordering_header("account")
}

#[track_caller]
fn assert_stopped_in_order(site: &Site, result: Result<Summary, Error>) {
    let error = result.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Config);
    assert!(error.to_string().contains("allow_split_groups"), "{error}");
    site.effects.assert_ordered_and_complete(site.effects.len());
}

#[test]
fn a_split_group_stops_the_consumer_before_its_order_is_broken() {
    // The last case has one record in each partition, and none before the resize.
    for (before, after) in [(5, 40), (1, 40), (0, 4)] {
        for order in [Order::PerGroup, Order::PerPartition] {
            let site = Site::new(1);
            site.world.block_on(async {
                send(&site.log, 0..before, |n| 99 - n).await;
                site.log.resize(4).await.unwrap();
                send(&site.log, before..before + after, |n| 99 - n).await;
            });
            for _restart in 0..2 {
                let run = by_account(&site).order(order).until_end();
                let result = site.world.block_on(run.run_local(|turn| site.slowly(turn)));
                assert_stopped_in_order(&site, result);
            }
        }
    }
}

#[test]
fn a_split_group_is_noticed_by_members_that_own_one_partition_each() {
    let site = Site::new(1);
    let member = || at_most_a_minute(&site, by_account(&site).run_local(|turn| site.slowly(turn)));
    let script = async {
        site.log.resize(4).await.unwrap();
        site.world.sleep(ms(1_000)).await;
        send(&site.log, 0..4, |n| 3 - n).await;
    };
    let (results, ()) = site.world.block_on(join(join_all([(); 4].map(|()| member())), script));
    results.into_iter().for_each(|result| assert_stopped_in_order(&site, result));
}

#[test]
fn groups_that_move_as_a_whole_keep_running_in_order() {
    let site = Site::new(1);
    site.world.block_on(async {
        for (epoch, count) in (0..).zip([1, 4, 3, 8]) {
            site.log.resize(count).await.unwrap();
            send(&site.log, 10 * epoch..10 * epoch + 10, |_| 7).await;
        }
    });
    site.run_to_end(by_account(&site), false);
    assert_eq!(site.effects.assert_ordered_and_complete(40), 0);
}

#[test]
fn split_groups_run_after_the_earlier_records_if_they_are_allowed() {
    let site = Site::new(1);
    site.world.block_on(async {
        send(&site.log, 0..5, |n| n).await;
        site.log.resize(4).await.unwrap();
        send(&site.log, 5..20, |n| n).await;
    });
    assert_eq!(site.run_to_end(by_account(&site).allow_split_groups(), false).records_done, 20);
    assert_eq!(site.done("a")[..5], [0, 1, 2, 3, 4]);
}

/// Grows like a topic: it has no routing epochs.
struct Grown(MemoryLog);

#[async_trait]
impl Log for Grown {
    fn info(&self) -> Arc<LogInfo> {
        self.0.info()
    }
    fn append(&self, batch: Batch) -> Appending {
        self.0.append(batch)
    }
    async fn read(&self, wants: &[Want], max: Budget) -> Result<Vec<Chunk>, Error> {
        let mut chunks = self.0.read(wants, max).await?;
        for stored in chunks.iter_mut().flat_map(|chunk| &mut chunk.records) {
            let number = std::str::from_utf8(stored.payload()).unwrap().parse().unwrap();
            stored.log_time = procession::Timestamp::from_millis(number);
            stored.routing = procession::backend::RoutingEpoch::FIRST;
        }
        Ok(chunks)
    }
    async fn ends(&self, at: Position) -> Result<Vec<Offset>, Error> {
        self.0.ends(at).await
    }
    async fn changed(&self, seen: Version) -> Result<Version, Error> {
        self.0.changed(seen).await
    }
    fn growth(&self) -> Growth {
        Growth::Unordered
    }
}

fn grown(site: &Site) -> ConsumerBuilder {
    site.configure(ConsumerBuilder::new("test", Grown(site.log.clone()), site.log.store()))
}

#[test]
fn global_order_stops_when_a_log_without_barriers_grows() {
    let site = Site::new(1);
    let ran = RefCell::new(0);
    let run = grown(&site).global_order().run_local(async |_| {
        *ran.borrow_mut() += 1;
        Err(Failure::permanent("it ran"))
    });
    let (result, ()) = site.world.block_on(join(run, async {
        site.log.resize(2).await.unwrap();
        site.send(0..2, 0..1).await;
    }));
    assert_eq!((result.unwrap_err().kind(), ran.take()), (ErrorKind::Config, 0));
}

#[test]
fn a_group_that_is_split_between_members_long_after_the_resize_is_noticed() {
    let site = Site::new(1);
    let ran = RefCell::new(0);
    let member = || async {
        let run = by_account(&site).run_local(async |_| {
            *ran.borrow_mut() += 1;
            Ok::<_, Failure>(())
        });
        match select(Box::pin(run), Box::pin(site.world.sleep(ms(5_000)))).await {
            Either::Left((result, _)) => result,
            Either::Right(_) => Ok(Summary::default()),
        }
    };
    let script = async {
        site.log.resize(2).await.unwrap();
        site.world.sleep(ms(1_000)).await;
        let whole = |n: u32| Record::new(format!("g{n}"), "").with_header("account", n.to_string());
        let records = (0..70_000).map(|n| (Partition::new(n % 2), whole(n % 100)));
        site.log.append(Batch::many(records)).await;
        site.world.sleep(ms(1_000)).await;
        send(&site.log, 0..2, |n| n).await;
    };
    let (results, ()) = site.world.block_on(join(join_all([member(), member()]), script));
    assert_eq!(ran.take(), 70_000);
    assert_stopped_in_order(&site, results.into_iter().find(Result::is_err).unwrap());
}

#[test]
fn a_split_group_does_not_pass_its_record_that_was_parked_before_many_others() {
    for resizes in [true, false] {
        let (site, parked) = (Site::new(if resizes { 1 } else { 2 }), MemoryLog::new(1));
        let member = || by_account(&site).on_exhausted(Policy::park(parked.clone())).until_end();
        site.world.block_on(async {
            site.log.resize(2).await.unwrap();
            send(&site.log, 0..1, |_| 0).await;
            site.log.append(other_accounts(300)).await;
            let fail = async |_| Err::<(), _>(Failure::permanent("closed"));
            assert_eq!(member().run_local(fail).await.unwrap().records_parked, 301);
            send(&site.log, 1..2, |_| 1).await;
        });
        let result = site.world.block_on(member().run_local(|turn| site.slowly(turn)));
        assert_eq!(site.done("a"), [0; 0]);
        assert_stopped_in_order(&site, result);
    }
}

#[test]
fn a_parked_group_is_remembered_after_more_keys_than_the_check_keeps() {
    const OTHERS: u32 = 70_000;
    let (site, parked) = (Site::new(2), MemoryLog::new(1));
    let member = by_account(&site).on_exhausted(Policy::park(parked));
    let run = member.run_local(async |turn: Turn| {
        if *turn.group().unwrap() == "a" && turn.payload() == b"0" {
            return Err(Failure::permanent("closed"));
        }
        site.effects.add(&turn);
        Ok(())
    });
    let script = async {
        send(&site.log, 0..1, |_| 0).await;
        site.world.sleep(ms(5_000)).await;
        site.log.append(other_accounts(OTHERS)).await;
        site.world.sleep(ms(5_000)).await;
        send(&site.log, 1..2, |_| 1).await;
    };
    let (result, ()) = site.world.block_on(join(at_most_a_minute(&site, run), script));
    assert_eq!((site.done("a"), site.effects.len()), (vec![], OTHERS as usize));
    assert_stopped_in_order(&site, result);
}

#[test]
fn event_ids_as_record_keys_stop_the_consumer_before_an_account_is_reordered() {
    for members in [1, 4] {
        let site = Site::new(4);
        let member =
            || at_most_a_minute(&site, by_account(&site).run_local(|turn| site.slowly(turn)));
        let script = async {
            site.world.sleep(ms(1_000)).await;
            send(&site.log, 0..40, |n| 99 - n).await;
        };
        let (results, ()) =
            site.world.block_on(join(join_all((0..members).map(|_| member())), script));
        site.effects.assert_ordered_and_complete(site.effects.len());
        results.into_iter().for_each(|result| assert_stopped_in_order(&site, result));
    }
}

#[test]
fn a_group_may_change_its_partition_once_its_records_have_finished_until_a_seek_repeats_them() {
    let site = Site::new(4);
    let consumer = by_account(&site).build().unwrap();
    let handle = consumer.handle();
    let script = async {
        for step in 0..3 {
            send(&site.log, 5 * step..5 * step + 5, |n| 3 - n / 5).await;
            site.world.sleep(ms(5_000)).await;
        }
        assert_eq!(site.effects.assert_ordered_and_complete(15), 0);
        drop(handle.seek(SeekTo::Earliest).execute().await);
    };
    let run = at_most_a_minute(&site, consumer.run_local(|turn| site.slowly(turn)));
    let (result, ()) = site.world.block_on(join(run, script));
    assert_stopped_in_order(&site, result);
}

#[test]
fn records_that_the_filter_rejects_split_no_group() {
    let site = Site::new(2);
    site.world.block_on(async {
        send(&site.log, 0..5, |_| 0).await;
        send(&site.log, 5..10, |_| 1).await;
    });
    site.run_to_end(by_account(&site).filter(|record| *record.key().unwrap() == "g0"), false);
    assert_eq!(site.done("a"), [0, 1, 2, 3, 4]);
}

/// One record of each of this many accounts, in partition 0.
fn other_accounts(count: u32) -> Batch {
    let record = |n: u32| Record::new("g0", "0").with_header("account", n.to_string());
    Batch::many((0..count).map(|n| (Partition::new(0), record(n))))
}

#[allow(clippy::future_not_send, reason = "the tests run on one thread")]
async fn at_most_a_minute(
    site: &Site,
    run: impl Future<Output = Result<Summary, Error>>,
) -> Result<Summary, Error> {
    match select(Box::pin(run), Box::pin(site.world.sleep(ms(60_000)))).await {
        Either::Left((result, _)) => result,
        Either::Right(_) => Ok(Summary::default()),
    }
}

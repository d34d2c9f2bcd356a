//! Order per group across changes of the partition count.

mod dead_letters;
mod hot_keys;
mod keyless;
mod operators;
mod parking;
mod random;
mod rewinds;
mod split_groups;

use std::num::NonZeroU32;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use futures::StreamExt;
use futures::future::{join, join_all};
use procession::backend::Barrier;
use procession::consumer::{Order, OutOfRange, Start};
use procession::executor::GroupState;
use procession::producer::router;
use procession::{
    AbsentKey, Appending, Batch, Budget, Chunk, ConsumerBuilder, Error, ErrorKind, Failure,
    GroupCondition, Letters, Log, LogInfo, Offset, Partition, Policy, Position, Producer, Record,
    Retry, SeekTo, Summary, Turn, Version, Want, Warning,
};
use procession_memory::MemoryLog;
use procession_slots::{Slots, SlotsOptions};
use procession_testkit::CountAttempts;

use crate::common::{long_back_off, ms, run_during};
use crate::support::hooked::Hooked;
use crate::support::{Effects, Ledger, Virtual, fill, scale};

/// Group `gN` is in partition N modulo the count.
struct Site {
    world: Virtual,
    log: MemoryLog,
    effects: Effects,
    warnings: Arc<Mutex<Vec<Warning>>>,
}

impl Site {
    fn new(partitions: u32) -> Self {
        let modulo = router("modulo", |key, partitions| {
            let number = std::str::from_utf8(key).unwrap().trim_start_matches('g');
            number.parse::<u32>().unwrap_or(1) % partitions
        });
        let log = MemoryLog::builder().partitions(partitions).router(modulo).build().unwrap();
        Self { world: Virtual::new(), log, effects: Effects::default(), warnings: Arc::default() }
    }

    /// Sends these numbers to each of the groups.
    async fn send(
        &self,
        groups: impl Iterator<Item = u32> + Clone + Send + Sync,
        numbers: std::ops::Range<u32>,
    ) {
        let records =
            |number: u32| groups.clone().map(move |it| (format!("g{it}"), number.to_string()));
        fill(self.log.clone(), numbers.flat_map(records)).await;
    }

    /// Sends `each` records per group before and after every resize, and returns their number.
    fn backlog(&self, groups: u32, each: u32, counts: &[u32]) -> usize {
        self.world.block_on(async {
            self.send(0..groups, 0..each).await;
            for (epoch, count) in (1..).zip(counts) {
                self.log.resize(*count).await.unwrap();
                self.send(0..groups, epoch * each..(epoch + 1) * each).await;
            }
        });
        (groups * each) as usize * (counts.len() + 1)
    }

    fn member(&self) -> ConsumerBuilder {
        self.configure(self.log.subscribe("test").count_attempts())
    }

    fn configure(&self, builder: ConsumerBuilder) -> ConsumerBuilder {
        let warnings = Arc::clone(&self.warnings);
        let builder = builder.runtime(self.world.clone()).workers(1);
        builder.on_warning(move |warning| warnings.lock().unwrap().push(warning.clone()))
    }

    async fn slowly(&self, turn: Turn) -> Result<(), Failure> {
        self.world.sleep(ms(10)).await;
        self.effects.add(&turn);
        Ok(())
    }

    /// The first record of `g1` fails permanently while `broken` is set.
    async fn unless(&self, broken: bool, turn: Turn) -> Result<(), Failure> {
        if broken && *turn.group().unwrap() == "g1" && turn.payload() == b"0" {
            return Err(Failure::permanent("broken"));
        }
        self.slowly(turn).await
    }

    fn run_to_end(&self, builder: ConsumerBuilder, broken: bool) -> Summary {
        self.world
            .block_on(builder.until_end().run_local(|turn| self.unless(broken, turn)))
            .unwrap()
    }

    fn done(&self, group: &str) -> Vec<u64> {
        self.effects.all().into_iter().filter(|it| it.0 == group).map(|it| it.1).collect()
    }

    /// Whether the group is parked, for each report of a long wait.
    fn waits(&self) -> Vec<bool> {
        let parked = |warning: &Warning| match warning {
            Warning::BarrierWaits { barrier, .. } => Some(barrier.parked),
            _ => None,
        };
        self.warnings.lock().unwrap().iter().filter_map(parked).collect()
    }
}

#[test]
fn a_moved_group_waits_for_its_records_in_the_old_partition() {
    let site = Site::new(4);
    let records = site.backlog(48, 5, &[6, 16, 3]);
    site.run_to_end(site.member(), false);
    assert_eq!(site.effects.assert_ordered_and_complete(records), 0);
}

#[test]
fn a_replay_waits_at_the_barriers_again() {
    let mut site = Site::new(2);
    let records = site.backlog(12, 5, &[6, 1]);
    site.run_to_end(site.member(), false);
    let seeks = site.world.block_on(site.log.offsets("test").seek(SeekTo::Earliest).execute());
    assert_eq!(seeks.unwrap().len(), 6, "partitions that are no longer written move too");
    site.effects = Effects::default();
    site.run_to_end(site.member(), false);
    assert_eq!(site.effects.assert_ordered_and_complete(records), 0);
}

#[test]
fn a_budget_of_a_few_records_is_enough_for_predecessors() {
    let site = Site::new(4);
    let records = site.backlog(48, 3, &[6, 16, 3]);
    site.run_to_end(site.member().budget(Budget::new(8, 1 << 20)), false);
    assert_eq!(site.effects.assert_ordered_and_complete(records), 0);
}

#[test]
fn a_long_commit_interval_does_not_delay_a_barrier_within_one_member() {
    let site = Site::new(1);
    let records = site.backlog(2, 2, &[2]);
    site.run_to_end(site.member().commit_every(ms(3_600_000)), false);
    site.effects.assert_ordered_and_complete(records);
    assert!(site.world.elapsed() < ms(5_000));
}

#[test]
fn a_predecessor_before_the_start_or_deleted_is_no_reason_to_wait() {
    let site = Site::new(1);
    site.world.block_on(site.send(1..2, 0..3));
    run_during(
        &site.world,
        site.member().start(Start::Latest),
        |it| site.slowly(it),
        async |_| {
            site.world.sleep(ms(100)).await;
            site.log.resize(2).await.unwrap();
            site.send(1..2, 3..4).await;
            site.world.sleep(ms(1_000)).await;
        },
    );
    assert_eq!(site.done("g1"), [3]);

    site.world.block_on(async {
        site.send(1..2, 4..6).await;
        site.log.resize(1).await.unwrap();
        site.send(1..2, 6..7).await;
    });
    site.log.trim(Partition::new(1), Offset::new(3)).unwrap();
    site.run_to_end(site.member().out_of_range(OutOfRange::Earliest), false);
    assert_eq!(site.done("g1"), [3, 6]);
}

#[test]
fn a_deleted_predecessor_does_not_let_a_record_overtake_an_earlier_one_that_still_runs() {
    for is_sent_first in [true, false] {
        let site = Site::new(1);
        let handler = async |turn: Turn| {
            site.world.sleep(ms(if turn.payload() == b"0" { 5_000 } else { 0 })).await;
            site.slowly(turn).await
        };
        let script = async |_: &procession::Handle| {
            site.send(1..2, 0..1).await;
            site.world.sleep(ms(100)).await;
            // The consumer does not run before the next sleep, so it never reads number 1.
            site.send(1..2, 1..2).await;
            site.log.resize(2).await.unwrap();
            site.send(1..2, 2..2 + u32::from(is_sent_first)).await;
            site.log.trim(Partition::new(0), Offset::new(2)).unwrap();
            site.send(1..2, 2..2 + u32::from(!is_sent_first)).await;
            // The progress passes the deleted record with the next one.
            site.send(0..1, 0..1).await;
            site.world.sleep(ms(10_000)).await;
        };
        let member = site.member().out_of_range(OutOfRange::Earliest);
        run_during(&site.world, member, handler, script);
        assert_eq!(site.done("g1"), [0, 2]);
    }
}

/// `g5` moves from partition 0 to 1 and then to 2.
#[test]
fn a_group_that_moved_twice_keeps_its_order_if_the_records_in_between_are_deleted_unread() {
    let site = Site::new(1);
    site.world.block_on(async {
        site.send(5..6, 0..1).await;
        site.log.resize(2).await.unwrap();
        site.send(5..6, 1..2).await;
        site.log.resize(3).await.unwrap();
        site.send(5..6, 2..3).await;
    });
    let is_deleted = Arc::new(AtomicBool::new(false));
    let log = UnreadUntil(site.log.clone(), Partition::new(1), Arc::clone(&is_deleted));
    let member = site.configure(ConsumerBuilder::new("test", log, site.log.store()));
    let handler = async |turn: Turn| {
        site.world.sleep(ms(if turn.payload() == b"0" { 5_000 } else { 0 })).await;
        site.slowly(turn).await
    };
    run_during(&site.world, member.out_of_range(OutOfRange::Earliest), handler, async |_| {
        site.world.sleep(ms(1_000)).await;
        site.log.trim(Partition::new(0), Offset::new(1)).unwrap();
        site.log.trim(Partition::new(1), Offset::new(1)).unwrap();
        is_deleted.store(true, Ordering::SeqCst);
        // The progress passes the deleted record with the next one.
        site.send(1..2, 1..2).await;
        site.world.sleep(ms(10_000)).await;
    });
    assert_eq!(site.done("g5"), [0, 2]);
}

/// Returns no records of one partition until the flag is set.
struct UnreadUntil(MemoryLog, Partition, Arc<AtomicBool>);

#[async_trait]
impl Log for UnreadUntil {
    fn info(&self) -> Arc<LogInfo> {
        self.0.info()
    }

    fn append(&self, batch: Batch) -> Appending {
        self.0.append(batch)
    }

    async fn read(&self, wants: &[Want], max: Budget) -> Result<Vec<Chunk>, Error> {
        let is_read = |it: &Want| it.partition != self.1 || self.2.load(Ordering::SeqCst);
        self.0.read(&wants.iter().copied().filter(is_read).collect::<Vec<_>>(), max).await
    }

    async fn ends(&self, at: Position) -> Result<Vec<Offset>, Error> {
        self.0.ends(at).await
    }

    async fn resizes(&self) -> Result<Vec<procession::backend::Resize>, Error> {
        self.0.resizes().await
    }

    async fn barriers(&self, chunk: &Chunk) -> Result<Vec<Barrier>, Error> {
        self.0.barriers(chunk).await
    }

    async fn changed(&self, seen: Version) -> Result<Version, Error> {
        self.0.changed(seen).await
    }
}

#[test]
fn a_blocked_group_delays_only_itself_and_its_wait_is_explained() {
    let site = Site::new(1);
    // The backlog of `g1` is many times the budget, in front of `g3` in the new partition.
    site.world.block_on(async {
        site.send(1..4, 0..1).await;
        site.log.resize(2).await.unwrap();
        site.send(1..2, 1..2_000).await;
        site.send(2..4, 1..10).await;
    });
    let builder = site.member().budget(Budget::new(200, 1 << 20)).on_exhausted(Policy::Block);
    let broken = AtomicBool::new(true);
    let handler = |turn| site.unless(broken.load(Ordering::SeqCst), turn);
    run_during(&site.world, builder, handler, async |handle| {
        site.world.sleep(ms(70_000)).await;
        assert_eq!(["g1", "g2", "g3"].map(|it| site.done(it).len()), [0, 10, 10]);
        assert_eq!(site.waits(), [false, false], "after 30 s and 60 s");
        let status = handle.status().await;
        assert_eq!([status.groups.at_barrier, status.groups.blocked], [1, 1]);
        assert_eq!(status.partitions.iter().map(|it| it.at_barrier).collect::<Vec<_>>(), [0, 1]);
        let group = &status.at_barrier[0];
        assert_eq!((group.state, group.isolated), (GroupCondition::AtBarrier, true));
        assert!(group.to_string().ends_with("behind offset 0 of partition 0"), "{group}");
        let groups = handle.explain_group("g1").await.unwrap();
        let states: Vec<_> = groups.iter().map(|it| it.state).collect();
        assert_eq!(states, [GroupCondition::Blocked, GroupCondition::AtBarrier]);
        broken.store(false, Ordering::SeqCst);
        assert!(handle.retry_blocked("g1"));
        site.world.sleep(ms(60_000)).await;
    });
    assert_eq!(site.effects.assert_ordered_and_complete(2_020), 0);
}

#[test]
fn barriers_in_the_backlog_of_an_isolated_group_hold_after_a_restart() {
    let site = Site::new(2);
    // `g1` leaves partition 1 and returns to it.
    site.world.block_on(async {
        site.send(1..2, 0..1_000).await;
        site.log.resize(1).await.unwrap();
        site.send(1..2, 1_000..1_050).await;
        site.log.resize(2).await.unwrap();
        site.send(1..2, 1_050..1_100).await;
        site.send(3..4, 0..5).await;
    });
    let member = || site.member().budget(Budget::new(100, 1 << 20)).on_exhausted(Policy::Block);
    run_during(
        &site.world,
        member(),
        |turn| site.unless(true, turn),
        async |_| {
            site.world.sleep(ms(20_000)).await;
        },
    );
    assert_eq!((site.done("g1").len(), site.done("g3").len()), (0, 5));
    site.run_to_end(member(), false);
    assert_eq!(site.effects.assert_ordered_and_complete(1_105), 0);
}

#[test]
fn until_end_stops_when_members_wait_for_each_other_behind_a_blocked_group() {
    let site = Site::new(1);
    site.backlog(4, 3, &[2, 1]);
    let member = || site.member().on_exhausted(Policy::Block).until_end();
    let runs = [(); 2].map(|()| member().run_local(|turn| site.unless(true, turn)));
    for summary in site.world.block_on(join_all(runs)) {
        summary.unwrap();
    }
    assert_eq!((site.done("g1").len(), site.effects.len()), (0, 27));
    assert!(!site.waits().is_empty());
}

#[test]
fn until_end_waits_for_a_predecessor_that_is_retried_for_minutes() {
    for members in [1, 2] {
        let site = Site::new(1);
        let records = site.backlog(2, 2, &[2]);
        let handler = async |turn: Turn| match site.world.elapsed() < ms(300_000) {
            true => Err(Failure::transient("later").retry_after(ms(300_000))),
            false => site.slowly(turn).await,
        };
        let runs = (0..members).map(|_| site.member().until_end().run_local(&handler));
        for summary in site.world.block_on(join_all(runs)) {
            summary.unwrap();
        }
        site.effects.assert_ordered_and_complete(records);
    }
}

#[test]
fn an_order_per_partition_and_the_slots_executor_keep_each_key_in_order() {
    let settings: [fn(ConsumerBuilder) -> ConsumerBuilder; 2] = [
        |builder| builder.order(Order::PerPartition),
        |builder| builder.executor(Slots::new(SlotsOptions::new().slots(4))),
    ];
    for setting in settings {
        let site = Site::new(4);
        let records = site.backlog(48, 3, &[6, 16, 3]);
        site.run_to_end(setting(site.member()), false);
        assert_eq!(site.effects.assert_ordered_and_complete(records), 0);
    }
}

#[test]
fn groups_of_a_key_extractor_and_the_keyless_group_wait_for_the_earlier_epochs() {
    for extracts in [true, false] {
        let site = Site::new(1);
        let producer = Producer::builder(site.log.clone()).absent_key(AbsentKey::Serial).build();
        site.world.block_on(async {
            for number in 0..20 {
                site.log.resize(if number < 10 { 1 } else { 2 }).await.unwrap();
                // No record key occurs twice, and the odd ones are in one partition.
                let key = extracts.then(|| format!("g{}", 2 * number + 1).into());
                let record =
                    Record::from_parts(key, Some(vec![number].into()), <_>::default(), None);
                producer.send(record).await.unwrap();
            }
        });
        let mut builder = site.member().absent_key(AbsentKey::Serial).until_end();
        if extracts {
            builder = builder.ordering_key("account", |_| Some("account".into()));
        }
        let seen = Mutex::new(Vec::new());
        let run = builder.run_local(async |turn: Turn| {
            site.world.sleep(ms(10)).await;
            seen.lock().unwrap().push((turn.partition().number(), turn.payload()[0]));
            Ok::<_, Failure>(())
        });
        site.world.block_on(run).unwrap();
        let expected: Vec<_> = (0..20).map(|number| (u32::from(number / 10), number)).collect();
        assert_eq!(*seen.lock().unwrap(), expected);
    }
}

#[test]
fn a_stream_delivers_in_order_across_resizes() {
    let site = Site::new(4);
    let records = site.backlog(48, 3, &[6, 3]);
    let deliveries = site.member().until_end().stream().unwrap();
    site.world.block_on(deliveries.for_each_concurrent(None, async |delivery| {
        let delivery = delivery.unwrap();
        site.world.sleep(ms(10)).await;
        site.effects.add(&delivery);
        delivery.ack().unwrap();
    }));
    assert_eq!(site.effects.assert_ordered_and_complete(records), 0);
}

#[test]
fn global_order_stops_when_its_log_is_resized() {
    let site = Site::new(1);
    let run = site.member().global_order().run_local(|turn| site.slowly(turn));
    let (result, ()) = site.world.block_on(join(run, async {
        site.log.resize(2).await.unwrap();
        site.send(0..2, 0..1).await;
    }));
    assert_eq!((result.unwrap_err().kind(), site.effects.len()), (ErrorKind::Config, 0));
}

#[test]
fn a_record_that_was_routed_before_a_resize_is_stored_in_its_new_partition() {
    let site = Site::new(4);
    site.world.block_on(async {
        site.log.resize(2).await.unwrap();
        site.log.append(Batch::one(Partition::new(3), Record::new("g3", "0"))).await;
        assert_eq!(site.log.ends(Position::End).await.unwrap(), [0, 1, 0, 0].map(Offset::new));
        assert_eq!(site.log.resize(0).await.unwrap_err().kind(), ErrorKind::Config);
    });
}

#[test]
fn sends_that_wait_for_capacity_during_a_resize_go_to_the_new_partition() {
    for key in [Some("g1"), None] {
        let site = Site::new(1);
        // Each batch's capacity is kept until the test drops it.
        let permits = Arc::new(Mutex::new(Vec::new()));
        let kept = Arc::clone(&permits);
        let log = Hooked::new(site.log.clone()).on_append(move |log, mut batch| {
            kept.lock().unwrap().extend(batch.permit.take());
            log.append(batch)
        });
        let producer = Producer::builder(log).absent_key(AbsentKey::Serial);
        let producer = producer.bytes_in_flight_max(1).build();
        let record =
            Record::from_parts(key.map(Into::into), Some("0".into()), <_>::default(), None);
        let sends = [(); 2].map(|()| producer.send(record.clone()));
        site.world.block_on(site.log.resize(2)).unwrap();
        let permit = permits.lock().unwrap().pop();
        drop(permit);
        assert_eq!(sends.map(|it| site.world.block_on(it).unwrap().partition.get()), [0, 1]);
    }
}

#[test]
fn added_partitions_are_assigned_while_all_others_are_stalled() {
    let site = Site::new(1);
    site.world.block_on(site.send(0..1, 0..100));
    let builder = site.member().budget(Budget::new(8, 1 << 20)).isolated_groups_max(0);
    let handler = async |turn: Turn| match *turn.group().unwrap() == "g0" {
        true => Err(long_back_off()),
        false => site.slowly(turn).await,
    };
    run_during(&site.world, builder, handler, async |_| {
        site.world.sleep(ms(1_000)).await;
        site.log.resize(2).await.unwrap();
        site.send(1..2, 0..3).await;
        site.world.sleep(ms(1_000)).await;
    });
    assert_eq!(site.done("g1"), [0, 1, 2]);
}

/// Knows no predecessors, like Kafka: each chunk of partition 1 waits for the end of partition 0.
struct Sampling {
    log: MemoryLog,
    failures: AtomicU32,
}

#[async_trait]
impl Log for Sampling {
    fn info(&self) -> Arc<LogInfo> {
        self.log.info()
    }
    fn append(&self, batch: Batch) -> Appending {
        self.log.append(batch)
    }
    async fn read(&self, wants: &[Want], max: Budget) -> Result<Vec<Chunk>, Error> {
        self.log.read(wants, max).await
    }
    async fn ends(&self, at: Position) -> Result<Vec<Offset>, Error> {
        self.log.ends(at).await
    }
    async fn changed(&self, seen: Version) -> Result<Version, Error> {
        self.log.changed(seen).await
    }
    fn readable_partitions(&self) -> NonZeroU32 {
        self.log.readable_partitions()
    }
    fn has_barriers(&self, chunk: &Chunk) -> bool {
        chunk.partition.get() == 1 && !chunk.records.is_empty()
    }
    async fn barriers(&self, chunk: &Chunk) -> Result<Vec<Barrier>, Error> {
        if self.failures.fetch_add(1, Ordering::SeqCst) < 3 {
            return Err(Error::new(ErrorKind::Unavailable, "sample the end"));
        }
        let end = self.log.ends(Position::End).await?[0];
        Ok(vec![Barrier::after_all(chunk.records[0].offset..chunk.next, Partition::new(0), end)])
    }
}

#[test]
fn sampled_barriers_are_retried_and_inherit_parking() {
    let (site, parked) = (Site::new(1), MemoryLog::new(1));
    let records = site.backlog(8, 400, &[2]);
    let member = || {
        let log = Sampling { log: site.log.clone(), failures: AtomicU32::new(0) };
        let builder = site.configure(ConsumerBuilder::new("test", log, site.log.store()));
        builder.on_exhausted(Policy::park(parked.clone()))
    };
    assert_eq!(site.run_to_end(member(), true).groups_blocked, 1);
    assert_eq!((site.done("g1").len(), site.effects.len()), (0, records - 800));
    let is_report = |it: &&Warning| matches!(it, Warning::BarrierUnavailable { .. });
    assert_eq!(site.warnings.lock().unwrap().iter().filter(is_report).count(), 1);
    site.world.block_on(Letters::new(parked.clone()).redrive("g1")).unwrap();
    site.run_to_end(member(), false);
    assert_eq!(site.effects.assert_ordered_and_complete(records), 0);
}

#[test]
fn a_wrapper_that_does_not_forward_barriers_stops_the_consumer_after_a_resize() {
    let site = Site::new(1);
    site.backlog(2, 2, &[2]);
    let wrapper = Hooked::new(site.log.clone());
    let builder = ConsumerBuilder::new("test", wrapper, site.log.store());
    let run = site.configure(builder).until_end().run_local(|turn| site.slowly(turn));
    assert_eq!(site.world.block_on(run).unwrap_err().kind(), ErrorKind::Unsupported);
    assert!(site.done("g1").iter().all(|number| *number < 2), "a moved record ran");
}

//! A repeat is followed by the repeat of its successors, or it is refused.

use std::collections::BTreeMap;
use std::pin::pin;

use futures::future::select;
use procession::GroupKey;

use super::*;

type Setup = fn(ConsumerBuilder) -> ConsumerBuilder;

const FIRST: Partition = Partition::new(0);
/// The records of [`isolated`].
const RECORDS: usize = 1_000 + 40;

/// The even groups from 100 on are one tenant, and stay in partition 0.
fn tenant(key: &GroupKey) -> Option<GroupKey> {
    Some(if key.as_str()?.len() > 3 { "down" } else { "up" }.into())
}

fn tenants(builder: ConsumerBuilder) -> ConsumerBuilder {
    builder.tenant("length", tenant)
}

fn small(builder: ConsumerBuilder) -> ConsumerBuilder {
    builder.budget(Budget::new(400, 1 << 20)).retry(Retry::unlimited())
}

/// Isolates a backlog of these groups; 500 need a tenant. Behind it, `g0` to `g3` finish five records before and five after a resize to
/// `count` partitions.
fn isolated(groups: u32, count: u32, setup: impl Fn(ConsumerBuilder) -> ConsumerBuilder) -> Site {
    let site = Site::new(1);
    let handler = async |turn: Turn| match tenant(turn.group().unwrap()).unwrap() == "down" {
        true => Err(long_back_off()),
        false => site.slowly(turn).await,
    };
    run_during(&site.world, setup(small(site.member())), handler, async |_| {
        site.send((0..groups).map(|it| 100 + 2 * it), 0..1_000 / groups).await;
        site.send(0..4, 0..5).await;
        site.world.sleep(ms(10_000)).await;
        site.log.resize(count).await.unwrap();
        site.send(0..4, 5..10).await;
        site.world.sleep(ms(10_000)).await;
    });
    assert_eq!(site.effects.len(), 40);
    let progress = site.world.block_on(site.log.offsets("test").progress(FIRST)).unwrap();
    let isolated = progress.unwrap().isolated().unwrap();
    assert_eq!(isolated.isolated_tenants(), usize::from(groups == 500));
    site
}

fn finish(site: &Site, builder: ConsumerBuilder) -> Result<Summary, Error> {
    site.world.block_on(builder.until_end().run_local(|turn| site.slowly(turn)))
}

#[track_caller]
fn assert_each_key_ends_on_its_newest_record(site: &Site) {
    let mut ends = BTreeMap::new();
    for (group, number) in site.effects.all() {
        let (last, newest) = ends.entry(group).or_insert((number, number));
        (*last, *newest) = (number, number.max(*newest));
    }
    ends.retain(|_, (last, newest)| last != newest);
    assert_eq!(ends, BTreeMap::new());
}

#[track_caller]
fn assert_refused(site: &Site, builder: ConsumerBuilder) {
    let result = finish(site, builder);
    assert_each_key_ends_on_its_newest_record(site);
    let error = result.unwrap_err();
    assert_eq!((error.kind(), site.effects.len()), (ErrorKind::Mismatch, 40));
    assert!(error.to_string().contains("seek all partitions"), "{error}");
}

#[test]
fn cursors_from_before_a_resize_are_not_discarded_and_both_remedies_work() {
    let extractor: Setup = |it| it.ordering_key("key", |record| record.key().cloned());
    let changes: [(u32, Setup, Setup); 7] = [
        (500, tenants, |it| it),
        (500, tenants, |it| it.tenant("renamed", tenant)),
        (500, tenants, |it| it.tenant("length", |key| Some(key.clone()))),
        (1, |it| it, |it| it.isolated_groups_max(0)),
        (1, |it| it, |it| it.order(Order::PerPartition)),
        (1, |it| it, extractor),
        (1, extractor, |it| it),
    ];
    for (groups, before, after) in changes {
        let site = isolated(groups, 2, before);
        assert_refused(&site, after(site.member()));
        finish(&site, before(site.member())).unwrap();
        assert_eq!(site.effects.assert_ordered_and_complete(RECORDS), 0);

        let site = isolated(groups, 2, before);
        site.world.block_on(site.log.offsets("test").seek(SeekTo::Earliest).execute()).unwrap();
        finish(&site, after(site.member())).unwrap();
        assert_eq!(site.effects.assert_ordered_and_complete(RECORDS), 40);
        assert_each_key_ends_on_its_newest_record(&site);
    }
}

#[test]
fn a_lost_overflow_does_not_repeat_records_from_before_a_resize() {
    let overflow = MemoryLog::new(1);
    let setup =
        |it: ConsumerBuilder| it.progress_bytes_max(128).progress_overflow(overflow.clone());
    let site = isolated(20, 2, setup);
    let end = site.world.block_on(overflow.ends(Position::End)).unwrap()[0];
    overflow.trim(FIRST, end).unwrap();
    assert_refused(&site, setup(site.member()));
}

#[test]
fn cursors_from_after_a_resize_are_discarded_and_their_records_repeat() {
    let site = Site::new(1);
    site.backlog(4, 5, &[2]);
    site.run_to_end(site.member(), false);
    run_during(
        &site.world,
        tenants(small(site.member())),
        |turn| site.slowly(turn),
        async |handle| {
            handle.pause_tenant("down").unwrap();
            site.send((0..500).map(|it| 100 + 2 * it), 0..2).await;
            site.send(0..4, 10..15).await;
            site.world.sleep(ms(10_000)).await;
        },
    );
    finish(&site, site.member()).unwrap();
    assert_eq!(site.effects.assert_ordered_and_complete(RECORDS + 20), 10);
    assert_each_key_ends_on_its_newest_record(&site);
}

#[test]
fn discarded_cursors_do_not_return_after_a_crash_during_the_repeat() {
    for policy in [Policy::Stop, Policy::Block, Policy::park(MemoryLog::new(1))] {
        let site = isolated(500, 1, tenants);
        let other = site.member().on_exhausted(policy.clone()).commit_every(ms(3_600_000));
        let run = other.run_local(async |turn: Turn| match turn.payload() {
            b"0" => site.slowly(turn).await,
            _ => Err(long_back_off()),
        });
        drop(site.world.block_on(select(Box::pin(run), pin!(site.world.sleep(ms(1_000))))));
        assert_eq!(site.done("g1").last(), Some(&0));
        finish(&site, tenants(site.member()).on_exhausted(policy)).unwrap();
        assert_each_key_ends_on_its_newest_record(&site);
    }
}

#[test]
fn a_seek_of_all_partitions_must_not_pass_the_successors_of_what_it_replays() {
    let site = Site::new(1);
    site.backlog(2, 5, &[2]);
    site.run_to_end(site.member(), false);
    let seek = site.log.offsets("test").seek(SeekTo::Offset(Offset::new(3)));
    assert_eq!(site.world.block_on(seek.execute()).unwrap_err().kind(), ErrorKind::Unsupported);
}

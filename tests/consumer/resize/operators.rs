//! Seeks and skips that would let a record pass a barrier.

use futures::executor::block_on;
use procession::{Epoch, Fence, Key};

use super::*;

#[test]
fn a_skipped_predecessor_does_not_let_a_record_overtake_earlier_ones() {
    let site = Site::new(1);
    block_on(site.send(1..2, 0..30));
    let offsets = site.log.offsets("test");
    block_on(offsets.seek(SeekTo::Earliest).execute()).unwrap();
    block_on(offsets.skip(Partition::new(0), Offset::new(29)).execute()).unwrap();
    block_on(site.log.resize(2)).unwrap();
    block_on(site.send(1..2, 29..32));
    site.run_to_end(site.member(), false);
    assert_eq!(site.effects.assert_ordered_and_complete(32), 0);
}

#[test]
fn a_seek_that_would_reorder_a_moved_group_is_refused() {
    let site = Site::new(1);
    let records = site.backlog(2, 3, &[2]);
    let seek = |to, partition| {
        let seek = site.log.offsets("test").seek(to).drop_unfinished();
        block_on(seek.partition(Partition::new(partition)).execute())
    };
    // Only the first record of `g1` in partition 1 waits for partition 0.
    let error = seek(SeekTo::Offset(Offset::new(1)), 1).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unsupported);
    site.run_to_end(site.member(), false);
    site.effects.assert_ordered_and_complete(records);
    // The first half of `g1` would run after its second half.
    assert_eq!(seek(SeekTo::Earliest, 0).unwrap_err().kind(), ErrorKind::Unsupported);
    seek(SeekTo::Offset(Offset::new(1)), 1).unwrap();
    seek(SeekTo::Offset(Offset::new(6)), 0).unwrap();
    assert_eq!(site.run_to_end(site.member(), false).records_done, 5);
}

#[test]
fn a_seek_does_not_pass_the_barrier_of_a_parked_group() {
    let (site, parked) = (Site::new(1), MemoryLog::new(1));
    site.backlog(2, 3, &[2]);
    let member = || site.member().on_exhausted(Policy::park(parked.clone()));
    site.run_to_end(member(), true);
    let seek = site.log.offsets("test").seek(SeekTo::Latest);
    assert_eq!(block_on(seek.execute()).unwrap_err().kind(), ErrorKind::Unsupported);
    block_on(Letters::new(parked.clone()).discard("g1")).unwrap();
    site.run_to_end(member(), false);
    block_on(seek.execute()).unwrap();
}

#[test]
fn a_live_replay_across_a_resize_needs_all_partitions_and_waits_at_the_barriers_again() {
    let site = Site::new(1);
    site.backlog(2, 3, &[2]);
    run_during(
        &site.world,
        site.member(),
        |turn| site.slowly(turn),
        async |handle| {
            site.world.sleep(ms(2_000)).await;
            let seek = handle.seek(SeekTo::Earliest);
            let report = seek.clone().partition(Partition::new(0)).execute().await.unwrap();
            assert!(
                report.partitions[0].detail.as_ref().unwrap().contains("all partitions at once")
            );
            assert!(seek.execute().await.unwrap().is_complete());
            site.world.sleep(ms(2_000)).await;
        },
    );
    assert_eq!(site.done("g1"), [0, 1, 2, 3, 4, 5].repeat(2));
}

#[test]
fn letters_that_return_after_an_abandoned_replay_hold_their_moved_group() {
    let (site, parked) = (Site::new(1), MemoryLog::new(1));
    let member = || site.member().on_exhausted(Policy::park(parked.clone()));
    let seek = |to| site.log.offsets("test").seek(to);
    site.backlog(2, 2, &[2]);
    site.run_to_end(member(), true);
    site.world.block_on(seek(SeekTo::Earliest).execute()).unwrap();
    // The claim retires the letters of `g1`, and their records do not run.
    let pause = async |handle: &procession::Handle| {
        handle.pause();
        site.world.sleep(ms(1_000)).await;
    };
    run_during(&site.world, member(), |it| site.slowly(it), pause);

    let error = site.world.block_on(seek(SeekTo::Latest).execute()).unwrap_err();
    assert!(error.to_string().contains("first let that replay finish"), "{error}");
    site.world.block_on(seek(SeekTo::Latest).partition(Partition::new(0)).execute()).unwrap();
    let late = member().fence(DelaysFirstPartition(site.world.clone()));
    run_during(
        &site.world,
        late,
        |it| site.slowly(it),
        async |_| site.world.sleep(ms(9_000)).await,
    );
    assert_eq!(site.done("g1"), [0_u64; 0]);

    site.world.block_on(Letters::new(parked.clone()).redrive_all()).unwrap();
    site.run_to_end(member(), false);
    assert_eq!(site.done("g1"), [0, 1, 2, 3]);
}

/// Lets the other partitions start before partition 0 is claimed.
struct DelaysFirstPartition(Virtual);

#[async_trait]
impl Fence for DelaysFirstPartition {
    async fn raise(&self, key: &Key, epoch: Epoch) -> Result<Epoch, Error> {
        self.0.sleep(ms(if key.partition.get() == 0 { 2_000 } else { 0 })).await;
        Ok(epoch)
    }
}

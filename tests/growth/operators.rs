//! The status, explanations and seeks during and after a change.

use std::cell::Cell;

use procession::{
    Budget, Commit, Epoch, ErrorKind, Failure, GroupCondition, Key, Log, Offset, OffsetStore,
    Partition, Progress, Retry, SeekTo, Turn,
};

use crate::cases::grown_while_stopped;
use crate::site::{Partitioner, Site, is_growing, key, ms, secs};

#[test]
fn the_status_names_the_change_and_explain_names_the_predecessor() {
    let (site, is_held) = (Site::new(4, Partitioner::Java), Cell::new(true));
    let places = |key: &String| [4, 6].map(|count| site.partitioner.route(key, count));
    let moved = (0..).map(key).find(|key| places(key) == [1, 3]).unwrap();
    let handler = async |turn: Turn| {
        while is_held.get() {
            site.world.sleep(secs(1)).await;
        }
        site.handle(turn, ms(1)).await
    };
    site.during([site.member()], handler, async |handles| {
        site.send(&moved, 4).await;
        site.send(&moved, 4).await;
        site.topic.grow(6);
        site.world.sleep(secs(2)).await;
        site.send(&moved, 6).await;
        site.world.sleep(secs(12)).await;
        let slowdowns = handles[0].status().await.slowdowns.concat();
        assert!(slowdowns.contains("has grown from 4 to 6 partitions"), "{slowdowns}");
        let groups = handles[0].explain_group(moved.as_str()).await.unwrap();
        let waiting = groups.iter().find(|group| group.state == GroupCondition::AtBarrier).unwrap();
        assert!(waiting.to_string().contains("offset 1 of partition 1"), "{waiting}");
        is_held.set(false);
        site.until_done().await;
    });
    site.assert_in_order();
}

/// A subscription that has finished a change, and a record of each key since.
fn settled() -> Site {
    let site = grown_while_stopped(Partitioner::Custom, |builder| builder);
    site.during(
        [site.member()],
        async |turn| site.handle(turn, ms(1)).await,
        async |handles| {
            site.world.sleep(secs(920)).await;
            assert!(!is_growing(handles).await);
            site.send_rounds(200, 1, 6).await;
            site.until_done().await;
        },
    );
    site
}

#[test]
fn a_replay_from_before_a_growth_must_move_all_partitions_and_keeps_the_order() {
    let site = settled();
    let (offsets, first) = (site.offsets(), Partition::new(0));
    let seek = |to| offsets.seek(to).partition(first);
    let refusal = site.world.block_on(seek(SeekTo::Earliest).execute()).unwrap_err();
    assert!(
        refusal.kind() == ErrorKind::Unsupported
            && refusal.to_string().contains("seek all partitions")
    );
    let next = site.world.block_on(offsets.progress(first)).unwrap().unwrap().next;
    site.world.block_on(seek(SeekTo::Offset(Offset::new(next.get() - 1))).execute()).unwrap();
    site.during(
        [site.member()],
        async |turn| site.handle(turn, ms(1)).await,
        async |handles| {
            site.world.sleep(ms(100)).await;
            assert!(!is_growing(handles).await);
        },
    );

    site.world.block_on(offsets.seek(SeekTo::Earliest).execute()).unwrap();
    site.forget_effects();
    site.finish(|builder| builder);
    site.assert_in_order();
}

#[test]
fn a_live_replay_from_before_a_growth_keeps_the_order() {
    let site = settled();
    site.during(
        [site.member()],
        async |turn| site.handle(turn, ms(10)).await,
        async |handles| {
            site.world.sleep(secs(1)).await;
            site.forget_effects();
            assert!(handles[0].seek(SeekTo::Earliest).execute().await.unwrap().is_complete());
            site.until_done().await;
            site.world.sleep(secs(5)).await;
            assert!(!is_growing(handles).await, "a replay does not wait for producers");
        },
    );
    site.assert_in_order();
}

/// Earlier releases and other clients commit no mark.
#[test]
fn progress_without_marks_shows_a_growth_by_its_partitions() {
    let site = grown_while_stopped(Partitioner::Custom, |builder| builder);
    let store = site.topic.log.store();
    site.world.block_on(async {
        for partition in (0..4).map(Partition::new) {
            let key = Key { subscription: "test".into(), log: site.topic.info().uuid, partition };
            let (epoch, marked) = store.claim(&key, Epoch::FIRST, None).await.unwrap().unwrap();
            store
                .commit(&[Commit { key: &key, epoch, progress: &Progress::at(marked.next) }])
                .await
                .unwrap();
        }
    });
    site.finish(|builder| builder);
    site.assert_in_order();
}

#[test]
fn no_single_partition_is_replayed_during_a_change() {
    let site = grown_while_stopped(Partitioner::Java, |builder| builder);
    let offsets = site.offsets();
    let seek = |partition| offsets.seek(SeekTo::Earliest).partition(Partition::new(partition));
    site.world.block_on(seek(5).dry_run()).unwrap();
    site.finish(|builder| builder);
    for partition in [0, 5] {
        assert_eq!(
            site.world.block_on(seek(partition).execute()).unwrap_err().kind(),
            ErrorKind::Unsupported
        );
    }
}

/// Without its cursors, a partition would repeat records whose successors have run in another.
#[test]
fn cursors_are_not_discarded_during_a_change() {
    let site = Site::new(1, Partitioner::Java);
    let member = || site.member().budget(Budget::new(100, 1 << 20));
    let handler = async |turn: Turn| match *turn.group().unwrap() == "stuck" {
        true => Err(Failure::transient("down").retry_after(secs(100))),
        false => site.handle(turn, ms(1)).await,
    };
    site.during([member().retry(Retry::unlimited())], handler, async |_| {
        for _ in 0..500 {
            site.send("stuck", 1).await;
        }
        site.send_rounds(4, 2, 1).await;
        site.topic.grow(2);
        site.world.sleep(secs(2)).await;
        site.send_rounds(4, 2, 2).await;
        site.world.sleep(secs(15)).await;
        assert_eq!(site.unfinished(), 1);
    });
    let run =
        member().ordering_header("case").until_end().run_local(|turn| site.handle(turn, ms(1)));
    let error = site.world.block_on(run).unwrap_err();
    assert!(error.to_string().contains("again after their successors"), "{error}");
}

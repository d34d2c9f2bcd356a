//! A key that lags in its old partition, without filling it, holds no other key at a barrier.

use super::*;

/// `g0` has 3,000 records of `turn_ms` each before the resize, and `g1` to `g100` one before and one after it.
fn others_finish(by_extractor: bool, members: usize, turn_ms: u64) {
    let site = Site::new(1);
    let consumers = (0..members).map(|_| match by_extractor {
        true => site.member().ordering_key("key", |record| record.key().cloned()),
        false => site.member(),
    });
    let consumers: Vec<_> = consumers.map(|it| it.drain_within(ms(1)).build().unwrap()).collect();
    let handles: Vec<_> = consumers.iter().map(procession::Consumer::handle).collect();
    let handler = async |turn: Turn| {
        site.world.sleep(ms(if *turn.group().unwrap() == "g0" { turn_ms } else { 1 })).await;
        site.effects.add(&turn);
        Ok::<_, Failure>(())
    };
    let script = async {
        site.send(0..1, 0..3_000).await;
        site.send(1..101, 0..1).await;
        site.world.sleep(ms(100)).await;
        site.log.resize(2).await.unwrap();
        site.send(0..1, 3_000..3_001).await;
        site.send(1..101, 1..2).await;
        site.world.sleep(ms(5_000)).await;
        let others = site.effects.len() - site.done("g0").len();
        assert_eq!(others, 200, "{by_extractor}, {members} members, {turn_ms} ms");
        site.world.sleep(ms(65_000)).await;
        handles.iter().for_each(procession::Handle::request_shutdown);
    };
    let runs = join_all(consumers.into_iter().map(|it| it.run_local(&handler)));
    site.world.block_on(join(runs, script)).0.into_iter().for_each(|it| _ = it.unwrap());
    let hot = if turn_ms == 20 { 3_001 } else { 0 };
    site.effects.assert_ordered_and_complete(200 + hot);
}

#[test]
fn a_hot_or_hung_key_holds_no_other_key_after_a_plain_resize() {
    for (members, turn_ms) in [(1, 20), (2, 20), (1, 3_600_000)] {
        others_finish(false, members, turn_ms);
    }
}

#[test]
fn a_hot_or_hung_key_holds_no_other_extracted_key_at_a_barrier() {
    for (members, turn_ms) in [(1, 20), (2, 20), (1, 3_600_000)] {
        others_finish(true, members, turn_ms);
    }
}

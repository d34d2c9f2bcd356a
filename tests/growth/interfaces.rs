//! A growth through each interface and executor.

use futures::StreamExt;
use procession::consumer::Order;
use procession::{
    Batch, Budget, Bulk, ConsumerBuilder, ErrorKind, Failure, GroupKey, Log, Partition, Record,
    Timestamp, Turn,
};
use procession_slots::{Slots, SlotsOptions};

use crate::cases::grown_while_stopped;
use crate::site::{Partitioner, Setup, Site, ms};

/// The index of that order in [`SETUPS`].
pub(crate) const PER_PARTITION: usize = 6;
pub(crate) const SETUPS: [Setup; 8] = [
    |builder| builder,
    |builder| builder.batch(4, ms(0)),
    |builder| builder.budget(Budget::new(48, 1 << 20)),
    |builder| builder.progress_bytes_max(300),
    |builder| builder.tenant("digit", |key: &GroupKey| Some(key.as_str()?[5..6].to_owned().into())),
    |builder| builder.ordering_header("case"),
    |builder| builder.order(Order::PerPartition),
    |builder| builder.executor(Slots::new(SlotsOptions::new().slots(4))),
];

#[test]
fn every_executor_and_setting_keeps_the_order() {
    for setup in SETUPS {
        let site = grown_while_stopped(Partitioner::Java, setup);
        site.world
            .block_on(setup(site.member()).until_end().run_local(|turn| site.handle(turn, ms(10))))
            .unwrap();
        site.assert_in_order();
    }
}

#[test]
fn a_stream_keeps_the_order() {
    let site = grown_while_stopped(Partitioner::Custom, |builder| builder);
    let deliveries = site.member().until_end().stream().unwrap();
    site.world.block_on(deliveries.for_each_concurrent(None, async |delivery| {
        let delivery = delivery.unwrap();
        site.world.sleep(ms(10)).await;
        site.apply(&delivery);
        delivery.ack().unwrap();
    }));
    site.assert_in_order();
}

#[test]
fn a_bulk_keeps_the_order() {
    let site = grown_while_stopped(Partitioner::Custom, |builder| builder);
    let sink = site.clone();
    let handler = move |turns: Vec<Turn>| {
        let site = sink.clone();
        async move {
            site.world.sleep(ms(10)).await;
            turns.iter().for_each(|turn| site.apply(turn));
            Ok::<_, Failure>(())
        }
    };
    site.world
        .block_on(Bulk::new(50).run(site.member().until_end().build().unwrap(), handler))
        .unwrap();
    site.assert_in_order();
}

/// Each event of an account has its own record key.
#[test]
fn an_ordering_key_that_a_growth_splits_runs_by_timestamp_and_stops_at_a_tie() {
    for step in [1, 0] {
        let site = Site::new(1, Partitioner::Java);
        let run = || {
            let builder = site.member().ordering_header("account").until_end();
            site.world.block_on(builder.run_local(|turn| site.handle(turn, ms(10))))
        };
        run().unwrap();
        site.topic.grow(2);
        for number in 0..6_u32 {
            let event = Record::new(format!("event-{number}"), number.to_string())
                .with_header("account", "a");
            let event = event.with_timestamp(Timestamp::from_millis((number * step).into()));
            let batch = Batch::one(Partition::new(number % 2), event);
            site.world.block_on(site.topic.append(batch));
        }
        let ended = run().map(drop).map_err(|error| error.kind());
        let expected = if step == 1 { (Ok(()), 6) } else { (Err(ErrorKind::Config), 0) };
        assert_eq!((ended, site.done("a")), expected);
        assert_eq!(site.reordered(), [""; 0]);
    }
}

#[test]
fn a_stream_of_the_topic_keeps_the_order_of_moved_keys() {
    let site = grown_while_stopped(Partitioner::Custom, |it| it);
    site.forget_effects();
    let records = futures::executor::block_on_stream(procession::Records::new(site.topic.client()));
    records.for_each(|stored| site.apply(&Turn::from(stored.unwrap().record)));
    site.assert_in_order();
}

#[test]
fn a_consumer_that_restores_state_stops_before_a_moved_key_runs() {
    let restoring =
        |builder: ConsumerBuilder| builder.on_claim(|_| async { Ok::<_, procession::Error>(()) });
    let site = grown_while_stopped(Partitioner::Java, restoring);
    let unfinished = site.unfinished();
    let run = restoring(site.member()).run_local(|turn| site.handle(turn, ms(0)));
    let error = site.world.block_on(run).unwrap_err();
    assert!(error.to_string().contains("the state that `on_claim` restores"), "{error}");
    assert_eq!(site.unfinished(), unfinished);
}

//! Members, senders and operators that connected before a topic grew.

use std::future::ready;

use futures::executor::block_on;
use procession_core::{Letters, Log, Output, Policy, Record, Turn};

use super::{Topic, key_in, wait};
use crate::support::{Admin, Site, broker};

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn outputs_do_not_return_to_their_old_partition_after_a_handoff() {
    for exactly_once in [false, true] {
        let (source, key) = (Site::new(&broker(), "stage", 1), key_in(3, 4));
        let mut target = Topic::new(2);
        target.site = target.site.set("topic.metadata.refresh.interval.ms", 300_000);
        let stale = target.site.log();
        target.grow(4);
        for (number, log) in [target.site.log(), stale].into_iter().enumerate() {
            source.append(0, [Record::new(key.clone(), number.to_string())]);
            let output = Output::new(log);
            let builder = source.builder("m1").output(&output).until_end();
            let builder = if exactly_once { builder.exactly_once() } else { builder };
            let copy = move |turn: Turn| ready(turn.emit(&output, turn.record().original()));
            assert_eq!(block_on(builder.run(copy)).unwrap().outputs_sent, 1);
        }
        let member = target.start(target.builder());
        wait("both outputs", || target.done(&key).len() == 2);
        member.leave();
        assert_eq!(target.done(&key), [0, 1], "exactly once: {exactly_once}");
    }
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_member_and_an_operator_find_parked_keys_in_added_partitions() {
    let (topic, parked) = (Topic::new(4), Site::new(&broker(), "parked", 1));
    let [member, operator] = [parked.log(), parked.log()];
    block_on(Admin::new(&broker()).widen(&parked.topic, 4));
    topic.seen().failing = Some(0);
    for (number, log) in [parked.log(), member].into_iter().enumerate() {
        topic.site.append(3, [Record::new("bad", number.to_string())]);
        topic.finish(topic.builder().on_exhausted(Policy::park(log)));
    }
    assert_eq!(topic.done("bad"), [0; 0]);
    topic.seen().failing = None;
    block_on(Letters::new(operator).redrive("bad")).unwrap();
    topic.finish(topic.builder().on_exhausted(Policy::park(parked.log())));
    assert_eq!(topic.done("bad"), [0, 1]);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_producer_with_default_settings_finds_added_partitions_within_seconds() {
    let site = Site::new(&broker(), "default", 1);
    let log = site.log();
    site.fill_by(&log, 1, 1);
    block_on(Admin::new(&broker()).widen(&site.topic, 2));
    wait("the new count", || log.info().partitions.get() == 2);
}

/// The owner of an old partition needs the count to isolate lagging keys, to order a redrive and to check a seek.
#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_member_that_gets_no_added_partition_learns_the_count() {
    let topic = Topic::new(1);
    let logs = [topic.log(), topic.log()];
    let members = logs.each_ref().map(|log| topic.start(log.subscribe(&*topic.site.subscription)));
    let listed = || block_on(logs[0].members(&topic.site.subscription)).unwrap_or_default();
    wait("both members", || listed().len() == 2);
    topic.grow(2);
    members.iter().for_each(|member| member.wait_for_partitions(1));
    wait("the new count", || logs.iter().all(|log| log.info().partitions.get() == 2));
    members.into_iter().for_each(|member| _ = member.leave());
}

//! Every partition gets one owner, whatever the members' settings are.

use std::time::{Duration, Instant};

use futures::executor::block_on;
use procession_core::{Error, Record, Turn};
use procession_kafka::Protocol;
use rdkafka::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer};

use crate::QUICK;
use crate::support::{Member, PATIENCE, Site, Step, broker};

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_cooperative_handoff_waits_for_drain_within_beyond_the_poll_interval() {
    long_handoff(Protocol::Cooperative);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn an_eager_handoff_waits_for_drain_within_beyond_the_poll_interval() {
    long_handoff(Protocol::Eager);
}

fn long_handoff(protocol: Protocol) {
    let site = Site::new(&broker(), "long", 2).protocol(protocol).set("max.poll.interval.ms", 6000);
    (0..2).for_each(|partition| site.append(partition, [Record::new("a", "1")]));
    let events = site.events.clone();
    let blocking = move |turn: Turn| {
        events.tell(Step::Begun((turn.partition(), turn.offset())));
        std::thread::sleep(Duration::from_secs(10));
        Ok::<_, Error>(())
    };
    let (consumer, next) =
        (site.builder("m1").drain_within(PATIENCE).build().unwrap(), site.builder("m2"));
    let first = Member::start(consumer, |consumer| block_on(consumer.run_blocking(2, blocking)));
    let begun = |steps: &[Step]| steps.iter().filter(|it| matches!(it, Step::Begun(_))).count();
    site.events.wait("both turns", |steps| begun(steps) == 2);
    let second = site.run(next, |_| async {});
    second.wait_for_partitions(1);
    site.wait_for_commits(2, 2);
    first.leave();
    second.leave();
    assert_eq!(begun(&site.events.steps()), 2);
}

/// The coordinator gives a returning static member its old assignment (KAFKA-12759).
#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_topic_that_static_members_add_in_a_rolling_restart_is_read() {
    for protocol in [Protocol::Cooperative, Protocol::Eager] {
        let site = Site::new(&broker(), "first", 2).protocol(protocol);
        let site = site.set("session.timeout.ms", 60_000);
        let added = Site::new(&broker(), "added", 2);
        let records = site.fill(10, 2) + added.fill(10, 2);
        let builder = |name| site.clone().set("group.instance.id", name).builder(name);
        let members = ["m1", "m2"].map(|name| (name, site.run(builder(name), |_| async {})));
        for (_, member) in &members {
            member.wait("one partition", |handle| handle.partitions().len() == 1);
        }
        let members = members.map(|(name, member)| {
            member.leave();
            let member = site.run(builder(name).log(added.log()), |_| async {});
            member.wait_for_partitions(1);
            member
        });
        site.events.wait_for(records);
        for member in members {
            member.wait("readiness", |handle| handle.health().ready);
            member.leave();
        }
        assert_eq!(site.events.repeats(), 0, "{protocol:?}");
    }
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn an_eager_member_joins_a_round_robin_group() {
    let site = Site::new(&broker(), "round-robin", 2).protocol(Protocol::Eager);
    let guest: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", broker())
        .set("group.id", &site.subscription)
        .set("partition.assignment.strategy", "roundrobin")
        .set("heartbeat.interval.ms", "200")
        .create()
        .unwrap();
    guest.subscribe(&[&site.topic]).unwrap();
    let poll = || assert!(guest.poll(Duration::from_millis(10)).is_none());
    let deadline = Instant::now() + PATIENCE;
    while guest.assignment().unwrap().count() < 2 {
        assert!(Instant::now() < deadline, "the group does not form");
        poll();
    }
    let member = site.join("m1", QUICK);
    member.wait("a partition", |handle| {
        poll();
        handle.partitions().len() == 1
    });
    member.leave();
}

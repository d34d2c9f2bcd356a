//! Clusters that say for a moment that they have no broker, as those do whose brokers all hung.
//!
//! librdkafka believes it. Clients that never asked again were left without a broker permanently.

use std::thread;
use std::time::Duration;

use futures::executor::block_on;
use procession_core::{Log, Offset, Position};

use crate::support::{Cluster, Forgetful, Site, broker};

fn site(brokers: i32, purpose: &str) -> (Cluster, Forgetful, Site) {
    let cluster = Cluster::new(brokers);
    let forgetful = Forgetful::before(&cluster.brokers());
    let site = Site::at(forgetful.brokers(), purpose).set("session.timeout.ms", 3000);
    cluster.create(&site.topic, 2);
    (cluster, forgetful, site)
}

/// Does it while there are no brokers, until somebody was told so.
fn forgotten<T: Send>(brokers: &Forgetful, act: impl FnOnce() -> T + Send) -> T {
    thread::scope(|scope| {
        brokers.forget();
        let acting = scope.spawn(act);
        brokers.wait_until_forgot(1);
        brokers.remember();
        acting.join().unwrap()
    })
}

#[test]
fn who_connects_while_there_is_no_broker_finds_them_when_they_are_back() {
    for brokers in [1, 3] {
        let (_cluster, forgetful, site) = site(brokers, "connects");
        let log = forgotten(&forgetful, || site.log());
        assert_eq!(log.info().partitions.get(), 2);
    }
}

/// librdkafka aborts the process if the response to DescribeCluster lists no broker. The mock cluster cannot show
/// that, because its controller is none of its brokers.
#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_new_client_continues_whichever_of_its_first_responses_lists_no_broker() {
    thread::scope(|scope| {
        for responses in 0..4 {
            scope.spawn(move || {
                let forgetful = Forgetful::before(&broker());
                let site = Site::new(&broker(), "nth", 2).through(forgetful.brokers());
                forgetful.forget_once_after(responses);
                let log = site.log();
                // The first query creates another client.
                forgetful.forget_once_after(responses);
                assert_eq!(block_on(log.ends(Position::End)).unwrap(), [Offset::ZERO; 2]);
            });
        }
    });
}

#[test]
fn who_starts_to_send_or_joins_while_there_is_no_broker_goes_on_when_they_are_back() {
    for brokers in [1, 3] {
        let (_cluster, forgetful, site) = site(brokers, "starts");
        let log = site.log();
        let builder = site.builder("m1");
        let records = forgotten(&forgetful, || site.fill_by(&log, 10, 10));
        let member = forgotten(&forgetful, || site.run(builder, |_| async {}));
        site.events.wait_for(records);
        member.leave();
        site.assert_sound(None);
    }
}

#[test]
fn members_and_senders_that_are_told_there_is_no_broker_go_on_when_they_are_back() {
    for brokers in [1, 3] {
        let (_cluster, forgetful, site) = site(brokers, "goes-on");
        let site = site.set("topic.metadata.refresh.interval.ms", 50);
        let log = site.log();
        let mut records = site.fill_by(&log, 10, 10);
        let member = site.join("m1", Duration::ZERO);
        site.events.wait_for(records);
        for times in 1..=10 {
            forgetful.forget();
            forgetful.wait_until_forgot(3 * times);
            forgetful.remember();
            records += site.fill_by(&log, 10, 10);
            site.events.wait_for(records);
        }
        site.wait_for_commits(2, records);
        member.leave();
        site.assert_sound(None);
    }
}

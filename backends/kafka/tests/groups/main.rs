//! Goal: whatever the group does to its members, a key never runs twice at once and nothing is lost.
//! Method: members that are slow, forgotten, fenced or of another kind, beside others that go on.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on should panic")]

mod assignments;
mod brokers;
#[cfg(unix)]
#[path = "../../../file/tests/leases/children.rs"]
mod children;
mod costs;
mod cut_off;
mod exactly_once;
mod expiry;
mod failover;
mod foreign;
mod growing;
mod growth;
mod isolation;
mod leases;
mod leaving;
mod letters;
mod members;
mod metadata_limit;
mod names;
mod own_store;
mod park_topics;
mod patterns;
mod paused;
mod production;
mod proxy;
mod seeks;
mod shutdown;
mod state;
mod stopped;
#[path = "../support/mod.rs"]
mod support;

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::channel;
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

use futures::executor::block_on;
use procession_core::{Error, ErrorKind, Record, Turn, Warning};
use procession_kafka::Protocol;
use rdkafka::ClientConfig;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::types::{RDKafkaApiKey as Api, RDKafkaRespErr as Answer};
use support::{Cluster, Member, PATIENCE, Site, Step, sleep};

const QUICK: Duration = Duration::from_millis(2);

fn revoked(steps: &[Step]) -> usize {
    steps.iter().filter(|step| matches!(step, Step::Revoked(_))).count()
}

#[test]
fn a_turn_may_take_longer_than_the_poll_interval() {
    let cluster = Cluster::new(1);
    let site = Site::mocked(&cluster, "slow", 2)
        .set("session.timeout.ms", 1500)
        .set("max.poll.interval.ms", 1500);
    let records = site.fill(20, 5);
    let member = site.run(site.builder("m1"), |turn: Turn| async move {
        if turn.payload() == b"0" {
            sleep(Duration::from_millis(2500)).await;
        }
    });
    site.events.wait_for(records);
    assert_eq!((revoked(&site.events.steps()), site.events.repeats()), (0, 0));
    member.leave();
    assert_eq!(site.committed_total(2), records);
    site.assert_sound(Some(0));
}

#[test]
fn a_hook_that_blocks_past_the_poll_interval_costs_partitions_and_not_the_member() {
    let cluster = Cluster::new(1);
    let site = Site::mocked(&cluster, "hook", 4)
        .set("session.timeout.ms", 1500)
        .set("max.poll.interval.ms", 1500);
    let mut records = site.fill(20, 10);
    // It has the thread that answers the group, and keeps it once.
    let blocked = AtomicBool::new(false);
    let builder = site.builder("m1").on_revoked(move |_| {
        if !blocked.swap(true, Ordering::SeqCst) {
            std::thread::sleep(Duration::from_millis(2500));
        }
    });
    let first = site.run(builder, |_| sleep(QUICK));
    site.events.wait_for(records);
    let second = site.join("m2", QUICK);
    second.wait_for_partitions(2);
    records += site.fill(20, 10);
    site.wait_for_commits(4, records);
    second.leave();
    first.wait_for_partitions(4);
    first.leave();
    site.assert_sound(None);
}

/// Goal: a member that was given up in the middle of a rebalance has lost everything, also what it was not asked
/// to give up, and what comes back to it is claimed again. Method: it gives no answer until the other member has
/// claimed all partitions.
#[test]
fn a_member_that_was_given_up_during_a_handoff_goes_on_with_nothing_that_others_have_claimed() {
    let cluster = Cluster::new(1);
    let site = Site::mocked(&cluster, "given-up", 4)
        .set("session.timeout.ms", 1500)
        .set("max.poll.interval.ms", 1500);
    let mut records = site.fill(20, 10);
    let claimed_by_both = |steps: &[Step]| {
        let number = |step: &Step| match step {
            Step::Assigned(partition) => Some(partition.partition.get()),
            _ => None,
        };
        let claims: Vec<_> = steps.iter().filter_map(number).collect();
        (0..4).all(|of| claims.iter().filter(|claimed| **claimed == of).count() == 2)
    };
    let (gate, asked) = (Gate::default(), AtomicBool::new(false));
    let inside = gate.clone();
    let builder = site.builder("m1").on_revoked(move |_| {
        if !asked.swap(true, Ordering::SeqCst) {
            inside.pass();
        }
    });
    let first = site.run(builder, |_| sleep(QUICK));
    site.events.wait_for(records);
    let second = site.join("m2", QUICK);
    site.events.wait("claim of everything", claimed_by_both);
    gate.open();
    records += site.fill(20, 50);
    site.wait_for_commits(4, records);
    first.wait_for_partitions(2);
    first.leave();
    second.leave();
    site.assert_sound(None);
}

/// Blocks turns inside their poll until it is opened.
#[derive(Clone, Default)]
struct Gate(Arc<(Mutex<bool>, Condvar)>);

impl Gate {
    fn pass(&self) {
        let open = self.0.0.lock().unwrap();
        drop(self.0.1.wait_timeout_while(open, PATIENCE, |open| !*open).unwrap());
    }

    fn open(&self) {
        *self.0.0.lock().unwrap() = true;
        self.0.1.notify_all();
    }
}

#[test]
fn a_partition_that_comes_straight_back_waits_for_the_old_turn_of_each_group() {
    let cluster = Cluster::new(1);
    let site = Site::mocked(&cluster, "back", 1).set("session.timeout.ms", 1500);
    site.fill(10, 3);
    let (gate, events) = (Gate::default(), site.events.clone());
    // The first turn of one group cannot be dropped: it blocks its thread.
    let (inside, blocked) = (gate.clone(), AtomicBool::new(false));
    let handler = move |turn: &Turn| {
        let place = (turn.partition(), turn.offset());
        events.tell(Step::Begun(place));
        if turn.payload() == b"0" && !blocked.swap(true, Ordering::SeqCst) {
            inside.pass();
        }
        events.tell(Step::Done(place));
        Ok::<_, Error>(())
    };
    let consumer = site.builder("m1").build().unwrap();
    let member = Member::start(consumer, |consumer| {
        block_on(consumer.run_blocking(4, move |turn| handler(&turn)))
    });
    site.events.wait_for(27);
    cluster.faults().request_errors(Api::Heartbeat, &[Answer::RD_KAFKA_RESP_ERR_UNKNOWN_MEMBER_ID]);
    let assigned = |steps: &[Step]| steps.iter().filter(|s| matches!(s, Step::Assigned(_))).count();
    site.events.wait("return", |steps| assigned(steps) == 2);
    site.fill(10, 1);
    // The others go on; of this group nothing begins.
    site.events.wait_for(27 + 9);
    let begun = |steps: &[Step]| {
        let mut begun: HashMap<_, u32> = HashMap::new();
        for step in steps {
            if let Step::Begun((_, offset)) = step {
                *begun.entry(offset.get()).or_default() += 1;
            }
        }
        begun
    };
    assert_eq!(begun(&site.events.steps()).get(&0), Some(&1), "a second turn beside the first");
    gate.open();
    site.wait_for_commits(1, 40);
    assert_eq!(
        begun(&site.events.steps()).get(&0),
        Some(&2),
        "what a zombie has done counts as nothing"
    );
    member.leave();
    site.assert_sound(None);
}

/// Method: the cluster forgets a member that drains. It is one inside librdkafka, which now and then never
/// answers who joins, and has the whole group rebalance: then so does the test.
#[test]
fn what_is_lost_in_the_middle_of_a_drain_is_let_go_at_once() {
    assert!((0..20).any(|_| forget_in_the_middle_of_a_drain()), "nobody has joined");
}

/// Says whether the second member joined while the first drained.
fn forget_in_the_middle_of_a_drain() -> bool {
    let cluster = Cluster::new(1);
    let site = Site::mocked(&cluster, "drain", 4).set("session.timeout.ms", 1500);
    for partition in 0..4 {
        site.append(partition, (0..50).map(|n| Record::new(n.to_string(), "")));
    }
    // One turn of each partition has no end in sight, the others end one after the other.
    let first = site.run(site.builder("m1"), |turn: Turn| async move {
        match turn.offset().get() {
            0 => sleep(PATIENCE).await,
            n => sleep(Duration::from_millis(100 * n)).await,
        }
    });
    site.events.wait_for(4);
    // A member that joins gets nothing before the first has let go. By its own settings it is told so soon.
    let (joined, waits) = channel();
    let log = site.options().set("max.poll.interval.ms", "1500").connect_blocking().unwrap();
    let builder = log.subscribe(&*site.subscription).drain_within(Duration::from_millis(500));
    let builder = builder.on_warning(move |warning| {
        if *warning == Warning::NothingAssigned {
            let _ = joined.send(());
        }
    });
    let second = site.run(builder, |_| sleep(QUICK));
    let end = |members: [Member; 2]| members.map(|member| member.handle.request_shutdown());
    while waits.recv_timeout(Duration::from_millis(5)).is_err() {
        if revoked(&site.events.steps()) > 0 {
            end([first, second]);
            return false;
        }
    }
    let begun = Instant::now();
    cluster
        .faults()
        .request_errors(Api::OffsetCommit, &[Answer::RD_KAFKA_RESP_ERR_UNKNOWN_MEMBER_ID]);
    site.events.wait("end of the drain", |steps| revoked(steps) > 0);
    assert!(begun.elapsed() < Duration::from_secs(10), "the drain was waited for");
    end([first, second]);
    true
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn commits_every_millisecond_survive_members_that_come_and_go() {
    let brokers = support::broker();
    let site = Site::new(&brokers, "churn", 8);
    let records = site.fill(200, 40);
    let commit_often = |name: &str| {
        let builder = site.builder(name).commit_every(Duration::from_millis(1));
        site.run(builder, |_| sleep(Duration::from_millis(10)))
    };
    let first = commit_often("m0");
    for round in 1..5 {
        site.events.wait_for(records * round / 6);
        let guest = commit_often(&format!("m{round}"));
        guest.wait_for_partitions(1);
        guest.leave();
    }
    site.events.wait_for(records);
    first.leave();
    assert_eq!(site.committed_total(8), records);
    assert_eq!(site.events.repeats(), 0);
    site.assert_sound(Some(0));
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn of_two_members_with_one_instance_id_the_older_ends_and_says_why() {
    let brokers = support::broker();
    let site = Site::new(&brokers, "static", 4).set("group.instance.id", "one");
    let first = site.join("m1", Duration::from_millis(100));
    first.wait_for_partitions(4);
    // It is busy when that happens, and could go on trying to commit for as long as it may drain.
    let busy = site.fill(40, 10);
    site.events.wait_for(1);
    let (second, begun) = (site.join("m2", QUICK), Instant::now());
    let error = first.end().unwrap_err();
    assert!(begun.elapsed() < Duration::from_secs(15), "nobody takes its commits");
    assert_eq!(error.kind(), ErrorKind::Fenced, "{error:?}");
    assert!(format!("{error:?}").contains("group.instance.id"), "{error:?}");
    let records = busy + site.fill(10, 10);
    site.events.wait_for(records);
    second.leave();
    // A member of that name that returns within the session gets the same partitions, at once.
    let begun = Instant::now();
    let third = site.join("m3", QUICK);
    third.wait_for_partitions(4);
    assert!(begun.elapsed() < Duration::from_secs(5), "it waited for the session of the last one");
    third.leave();
    assert_eq!(site.committed_total(4), records);
}

/// Goal: a run to the end is complete though another member was killed. Method: one is killed while it joins, so the
/// group gives it half of the partitions all the same, until its session is over. With an instance id a client ends
/// without a word to the group.
#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_run_to_the_end_sees_to_what_a_killed_member_has_left() {
    let brokers = support::broker();
    let site = Site::new(&brokers, "left", 4).protocol(Protocol::Eager);
    let site = site.set("heartbeat.interval.ms", 1000);
    let records = site.fill(40, 10);
    let consumer = site.builder("m1").concurrency(1).until_end().build().unwrap();
    let member = Member::start(consumer, |consumer| {
        block_on(consumer.run(|_| async {
            sleep(Duration::from_millis(5)).await;
            Ok::<_, Error>(())
        }))
    });
    member.wait_for_partitions(4);
    let killed = plain(&site, &brokers, Some("killed"));
    let state = || {
        let groups = killed.fetch_group_list(Some(&site.subscription), PATIENCE).unwrap();
        groups.groups()[0].state().to_owned()
    };
    while state() != "PreparingRebalance" {
        assert!(killed.poll(Duration::from_millis(1)).is_none());
    }
    drop(killed);
    assert_eq!(member.end().unwrap().records_done, records as u64);
}

/// Goal: who stops by plan costs the others no session, whenever it stops. Method: it has just joined, and the group
/// waits for the other one.
#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_member_that_leaves_while_it_joins_keeps_no_partition() {
    let brokers = support::broker();
    let site = Site::new(&brokers, "hasty", 4).set("session.timeout.ms", 40_000);
    let first = site.join("m1", QUICK);
    first.wait_for_partitions(4);
    for guest in ["m2", "m3"] {
        let before = revoked(&site.events.steps());
        let second = site.join(guest, QUICK);
        site.events.wait("revocation", |steps| revoked(steps) > before);
        let begun = Instant::now();
        second.leave();
        first.wait_for_partitions(4);
        assert!(begun.elapsed() < Duration::from_secs(20), "took {:?}", begun.elapsed());
    }
    site.events.wait_for(site.fill(40, 5));
    first.leave();
    site.assert_sound(Some(0));
}

/// A client of another kind in the same group, which shares partitions as clients always did.
fn plain(site: &Site, brokers: &str, instance: Option<&str>) -> BaseConsumer {
    let mut config = ClientConfig::new();
    if let Some(instance) = instance {
        config.set("group.instance.id", instance);
    }
    let consumer: BaseConsumer = config
        .set("bootstrap.servers", brokers)
        .set("group.id", &site.subscription)
        .set("partition.assignment.strategy", "range")
        .set("enable.auto.commit", "false")
        .set("auto.offset.reset", "earliest")
        .set("session.timeout.ms", "6000")
        .set("heartbeat.interval.ms", "200")
        .create()
        .unwrap();
    consumer.subscribe(&[&site.topic]).unwrap();
    consumer
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_plain_consumer_of_the_same_group_gets_its_share_and_its_commits_count() {
    let brokers = support::broker();
    let site = Site::new(&brokers, "mixed", 4).protocol(Protocol::Eager);
    let member = site.join("m1", QUICK);
    member.wait_for_partitions(4);
    let guest = plain(&site, &brokers, None);
    let deadline = Instant::now() + PATIENCE;
    while guest.assignment().unwrap().count() < 2 {
        assert!(Instant::now() < deadline, "no share for the plain consumer");
        assert!(guest.poll(Duration::from_millis(10)).is_none_or(|polled| polled.is_ok()));
    }
    member.wait("handoff", |handle| handle.partitions().len() == 2);
    let records = site.fill(100, 4);
    let mut theirs = 0;
    while theirs + site.events.done().len() < records {
        assert!(Instant::now() < deadline, "{theirs} there, {} here", site.events.done().len());
        if let Some(message) = guest.poll(Duration::from_millis(10)) {
            guest.commit_message(&message.unwrap(), CommitMode::Async).unwrap();
            theirs += 1;
        }
    }
    assert!(theirs > 0);
    guest.commit_consumer_state(CommitMode::Sync).unwrap();
    drop(guest);
    member.wait_for_partitions(4);
    let more = site.fill(100, 1);
    site.events.wait_for(records - theirs + more);
    member.leave();
    assert_eq!(site.committed_total(4), records + more);
    assert_eq!(site.events.repeats(), 0);

    // One that shares in another way is refused by the group, and says what to do.
    let guest = plain(&site, &brokers, None);
    while guest.assignment().unwrap().count() < 4 {
        assert!(guest.poll(Duration::from_millis(10)).is_none_or(|polled| polled.is_ok()));
    }
    let error = site.protocol(Protocol::Cooperative).join("m2", QUICK).end().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Config, "{error:?}");
    assert!(format!("{error:?}").contains("KafkaOptions::protocol"), "{error:?}");
}

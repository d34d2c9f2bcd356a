//! Goal: a record that fails permanently waits in a topic, across handoffs, and is redriven in order.
//! Method: one group fails at its first record until the handler is fixed, beside others that do not.

use std::future::{Ready, ready};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use futures::executor::block_on;
use procession_core::{
    ConsumerBuilder, Failure, LetterKind, Letters, Log, Policy, Position, Record, Summary, Turn,
    Warning,
};
use procession_kafka::KafkaLog;

use crate::support::{Admin, Member, PATIENCE, Site};

/// A subscription with a topic for its letters, which has fewer partitions.
#[derive(Clone)]
struct Shop {
    site: Site,
    letters: Site,
    fixed: Arc<AtomicBool>,
    /// Offsets of the group that fails, in the order in which they were done.
    done: Arc<Mutex<Vec<u64>>>,
    warnings: Arc<Mutex<Vec<Warning>>>,
}

/// The group that fails.
const BAD: &str = "g0";
/// And the others.
const GROUPS: usize = 8;

impl Shop {
    fn new(brokers: &str, purpose: &str) -> Self {
        Self {
            site: Site::new(brokers, purpose, 4),
            letters: Site::new(brokers, "letters", 3),
            fixed: Arc::default(),
            done: Arc::default(),
            warnings: Arc::default(),
        }
    }

    fn letters(&self) -> Letters {
        Letters::new(self.letters.log())
    }

    fn builder(&self, member: &str, policy: fn(KafkaLog) -> Policy) -> ConsumerBuilder {
        let warnings = Arc::clone(&self.warnings);
        let builder = self.site.builder(member).on_exhausted(policy(self.letters.log()));
        builder.on_warning(move |warning| warnings.lock().unwrap().push(warning.clone()))
    }

    fn handler(&self) -> impl Fn(Turn) -> Ready<Result<(), Failure>> + Send + Sync + 'static {
        let shop = self.clone();
        move |turn| {
            if turn.group().is_none_or(|group| group != BAD) {
                return ready(Ok(()));
            }
            if turn.payload() == b"0" && !shop.fixed.load(Ordering::SeqCst) {
                return ready(Err(Failure::permanent("no such case")));
            }
            shop.done.lock().unwrap().push(turn.offset().get());
            ready(Ok(()))
        }
    }

    /// To the end of the topic, and of what was redriven.
    fn run(&self, member: &str, policy: fn(KafkaLog) -> Policy) -> Summary {
        let run = self.builder(member, policy).until_end().run(self.handler());
        block_on(run).unwrap()
    }

    fn join(&self, member: &str, policy: fn(KafkaLog) -> Policy) -> Member {
        let (consumer, handler) = (self.builder(member, policy).build().unwrap(), self.handler());
        Member::start(consumer, |consumer| block_on(consumer.run(handler)))
    }

    fn fix_handler(&self) {
        self.fixed.store(true, Ordering::SeqCst);
    }

    /// What waits, in words.
    fn waiting(&self) -> Vec<(u64, LetterKind)> {
        let list = block_on(self.letters().list()).unwrap();
        list.iter().map(|waiting| (waiting.letters, waiting.kind)).collect()
    }

    #[track_caller]
    fn assert_all_is_done(&self, records: usize) {
        assert_eq!(self.waiting(), []);
        assert_eq!(self.done.lock().unwrap().len(), records);
        self.site.assert_sound(Some(0));
    }
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_dead_letter_lies_in_its_topic_and_comes_back_before_anything_newer() {
    let brokers = crate::support::broker();
    let shop = Shop::new(&brokers, "dead");
    shop.site.fill(GROUPS, 3);
    let summary = shop.run("m1", Policy::dead_letter);
    assert_eq!((summary.records_dead, summary.records_done), (1, GROUPS as u64 * 3 - 1));
    assert_eq!(shop.waiting(), [(1, LetterKind::Dead)]);
    let found = block_on(shop.letters().show(BAD)).unwrap();
    assert_eq!(found[0].1.error.as_deref(), Some("permanent failure: no such case"));
    assert_eq!(found[0].1.stored.payload(), b"0");
    shop.fix_handler();
    assert_eq!(block_on(shop.letters().redrive(BAD)).unwrap(), 1);
    shop.site.fill(GROUPS, 2);
    assert_eq!(shop.run("m2", Policy::dead_letter).records_redriven, 1);
    let done = shop.done.lock().unwrap().clone();
    assert_eq!(done[2], found[0].1.stored.offset.get(), "what came back is first: {done:?}");
    shop.assert_all_is_done(5);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_parked_group_waits_through_a_restart_and_comes_back_in_order() {
    let brokers = crate::support::broker();
    let shop = Shop::new(&brokers, "parked");
    shop.site.fill(GROUPS, 3);
    assert_eq!(shop.run("m1", Policy::park).records_parked, 3);
    shop.site.fill(GROUPS, 2);
    assert_eq!(shop.run("m2", Policy::park).records_parked, 2);
    assert_eq!(shop.waiting(), [(5, LetterKind::Parked)]);
    shop.fix_handler();
    block_on(shop.letters().redrive(BAD)).unwrap();
    shop.site.fill(GROUPS, 1);
    assert_eq!(shop.run("m3", Policy::park).records_redriven, 5);
    assert!(shop.done.lock().unwrap().is_sorted());
    shop.assert_all_is_done(6);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn who_takes_a_partition_over_keeps_its_parked_group_and_brings_it_back() {
    let brokers = crate::support::broker();
    let shop = Shop::new(&brokers, "taken-over");
    shop.site.fill(GROUPS, 3);
    let first = shop.join("m1", Policy::park);
    first.wait("parked group", |handle| handle.counts().records_parked == 3);
    let second = shop.join("m2", Policy::park);
    second.wait_for_partitions(2);
    first.leave();
    second.wait_for_partitions(4);
    shop.site.fill(GROUPS, 2);
    second.wait("newer records behind it", |handle| handle.counts().records_parked == 2);
    assert!(shop.done.lock().unwrap().is_empty());
    shop.fix_handler();
    let ordered = Instant::now();
    block_on(shop.letters().redrive(BAD)).unwrap();
    second.wait("return", |handle| handle.counts().records_redriven == 5);
    assert!(ordered.elapsed() < PATIENCE / 6, "it took {:?}", ordered.elapsed());
    println!("redriven and done within {:?}", ordered.elapsed());
    shop.site.fill(GROUPS, 1);
    second.wait("newest record", |_| shop.done.lock().unwrap().len() == 6);
    // Those of the other groups too, which may come later.
    shop.site.wait_for_commits(4, GROUPS * 6);
    second.leave();
    assert!(shop.done.lock().unwrap().is_sorted());
    shop.assert_all_is_done(6);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn letters_stay_in_reach_when_their_topic_gets_more_partitions() {
    let brokers = crate::support::broker();
    let shop = Shop::new(&brokers, "grown");
    let append = |from: u32, to| {
        // In the last partition, which has had to share one of the letters' topic until now.
        shop.site.append(3, (from..to).map(|n| Record::new(BAD, n.to_string())));
    };
    append(0, 3);
    let log = shop.letters.log();
    let builder = shop.site.builder("m1").on_exhausted(Policy::park(log.clone()));
    let (consumer, handler) = (builder.build().unwrap(), shop.handler());
    let member = Member::start(consumer, |consumer| block_on(consumer.run(handler)));
    member.wait("parked group", |handle| handle.counts().records_parked == 3);
    block_on(Admin::new(&brokers).widen(&shop.letters.topic, 4));
    assert_eq!(block_on(log.ends(Position::End)).unwrap().len(), 4);
    append(3, 4);
    member.wait("newer record behind it", |handle| handle.counts().records_parked == 4);
    member.leave();
    append(4, 5);
    assert_eq!(shop.run("m2", Policy::park).records_parked, 1);
    shop.fix_handler();
    block_on(shop.letters().redrive(BAD)).unwrap();
    assert_eq!(shop.run("m3", Policy::park).records_redriven, 5);
    assert!(shop.done.lock().unwrap().is_sorted());
    shop.assert_all_is_done(5);
}

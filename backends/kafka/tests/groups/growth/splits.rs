//! The check for ordering keys that are in two partitions.

use std::cell::RefCell;

use futures::executor::block_on;
use procession_core::{ConsumerBuilder, ErrorKind, Failure, Record, Turn};

use super::{Topic, key_in, wait};

fn event(key: String, account: u32, number: u32) -> Record {
    Record::new(key, number.to_string()).with_header("account", account.to_string())
}

fn by_account(topic: &Topic) -> ConsumerBuilder {
    let builder = block_on(topic.log().subscribe_for_production(&*topic.site.subscription));
    builder.unwrap().ordering_header("account")
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn no_account_is_reordered_on_a_topic_whose_keys_are_event_ids() {
    let topic = Topic::new(4);
    let events = (0..1000).map(|id| event(format!("event-{id}"), id % 100, id / 100));
    assert!(topic.log().producer().send_many_blocking(events).iter().all(Result::is_ok));
    let result = topic.start(by_account(&topic).until_end()).end();
    for (account, done) in &topic.seen().done {
        assert!(done.iter().copied().eq(0..done.len() as u64), "account {account} ran {done:?}");
    }
    assert_eq!(result.unwrap_err().kind(), ErrorKind::Config);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_key_that_a_growth_has_moved_does_not_stop_the_consumer() {
    let topic = Topic::new(2);
    topic.seen().held = Some(1);
    // Account 0 has one record key. Account 1 has several, and a partitioner that keeps them together.
    let events =
        |number| [event("customer".into(), 0, number), event(format!("event-{number}"), 1, number)];
    topic.site.append(0, [0, 1].into_iter().flat_map(events));
    let member = topic.start(by_account(&topic));
    wait("the first records", || topic.done("0") == [0] && topic.done("1") == [0]);
    topic.grow(3);
    topic.site.append(2, events(2).into_iter().chain([event("other".into(), 2, 0)]));
    wait("the new partition", || topic.done("2") == [0]);
    topic.seen().held = None;
    wait("all records", || topic.done("0").len() == 3 && topic.done("1").len() == 3);
    assert_eq!([topic.done("0"), topic.done("1")], [[0, 1, 2]; 2]);
    member.leave();
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_split_key_does_not_pass_its_record_that_was_parked_before_many_others() {
    let topic = Topic::new(2);
    let ran = RefCell::new(Vec::new());
    let run = || {
        block_on(by_account(&topic).until_end().run_local(async |turn: Turn| {
            ran.borrow_mut().push(turn.payload().to_vec());
            Err::<(), _>(Failure::permanent("closed"))
        }))
    };
    topic.site.append(0, (0..=300).map(|account| event(key_in(0, 2), account, 0)));
    assert_eq!(run().unwrap().records_parked, 301);
    topic.site.append(1, [event(key_in(1, 2), 0, 1)]);
    let result = run();
    assert!(!ran.take().contains(&b"1".to_vec()));
    assert_eq!(result.unwrap_err().kind(), ErrorKind::Config);
}

//! Topics that get their ids when the brokers are upgraded.

use std::future::ready;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use futures::executor::block_on;
use procession_core::{Failure, Letters, Log, Policy, Record, Turn};
use procession_kafka::KafkaLog;
use rdkafka::types::RDKafkaApiKey as Api;

use crate::store;
use crate::support::{Admin, broker, proxy, topic_name};

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn parked_groups_stay_parked_and_are_redriven_after_the_topics_gain_ids() {
    let names = ["upgraded", "upgraded-parked"].map(topic_name);
    names.iter().for_each(|name| block_on(Admin::new(&broker()).create(name, 1, &[])));
    let is_upgraded = Arc::new(AtomicBool::new(false));
    let has_ids = Arc::clone(&is_upgraded);
    let brokers = proxy(&broker(), move |request, response| {
        if request.is(Api::ApiVersion) && !has_ids.load(Ordering::SeqCst) {
            // After the error code and the count: key, lowest version, highest version and tags.
            let count = usize::from(response[10]).saturating_sub(1);
            for entry in response[11..].as_chunks_mut::<7>().0.iter_mut().take(count) {
                match i16::from_be_bytes([entry[0], entry[1]]) {
                    key if key == i16::from(Api::Metadata) => entry[5] = 9,
                    key if key == i16::from(Api::Fetch) => entry[5] = 11,
                    key if key == i16::from(Api::Produce) => entry[5] = 8,
                    _ => {}
                }
            }
        }
    });
    let connect =
        |index: usize| KafkaLog::connect(&brokers, &names[index]).connect_blocking().unwrap();
    let run = |failing: &'static str| {
        let done = Arc::new(Mutex::new(Vec::new()));
        let seen = Arc::clone(&done);
        let builder = connect(0).subscribe(&*names[0]).on_exhausted(Policy::park(connect(1)));
        block_on(builder.until_end().run(move |turn: Turn| {
            let payload = String::from_utf8(turn.payload().to_vec()).unwrap();
            if payload == failing {
                return ready(Err(Failure::permanent("not yet")));
            }
            seen.lock().unwrap().push(payload);
            ready(Ok(()))
        }))
        .unwrap();
        std::mem::take(&mut *done.lock().unwrap())
    };
    let before = connect(0);
    store(&before, Record::new("a", "a1"));
    store(&before, Record::new("b", "b1"));
    assert_eq!(run("a1"), ["b1"]);

    is_upgraded.store(true, Ordering::SeqCst);
    let (after, letters) = (connect(0), Letters::new(connect(1)));
    assert_ne!(before.info().uuid, after.info().uuid);
    store(&after, Record::new("a", "a2"));
    store(&after, Record::new("b", "b2"));
    assert_eq!(run(""), ["b2"]);
    let groups = block_on(letters.list()).unwrap();
    let groups: Vec<_> = groups.iter().map(|it| (it.origin.log, it.letters)).collect();
    assert_eq!(groups, [(after.info().uuid, 2)]);
    block_on(letters.redrive("a")).unwrap();
    assert_eq!(run(""), ["a1", "a2"]);
    assert!(block_on(letters.list()).unwrap().is_empty());
}

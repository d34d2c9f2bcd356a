//! Values in place of bytes: what cannot be decoded fails in its own turn, and old payloads are
//! brought up to date.

use std::cell::RefCell;
use std::error::Error as StdError;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use procession::codec::{Codec, SCHEMA_HEADER, typed_batch, typed_blocking};
use procession::{
    BoxError, CircuitBreaker, Class, ConsumerBuilder, Epoch, Error, ErrorKind, Failure, Headers,
    Key, Log, Offset, OffsetStore, Partition, Policy, Producer, Record, Retry, Turn, typed,
};
use procession_core::Json;
use procession_memory::{MemoryLog, MemoryStore};
use procession_testkit::CountAttempts;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use serde_json::{Value, json};

use crate::support::Virtual;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Order {
    number: u64,
}

static ORDERS: Json<Order> = Json::new();

fn builder(world: &Virtual, log: &MemoryLog, store: &MemoryStore) -> ConsumerBuilder {
    let retry = Retry::exponential().without_jitter();
    let builder =
        ConsumerBuilder::new("test", log.clone(), store.clone()).count_attempts().retry(retry);
    builder.runtime(world.clone()).workers(1).until_end()
}

/// A log of one partition with these records, in order.
fn filled(world: &Virtual, records: impl IntoIterator<Item = Record>) -> MemoryLog {
    let log = MemoryLog::new(1);
    let producer = Producer::new(log.clone());
    for record in records {
        world.block_on(producer.send(record)).unwrap();
    }
    log
}

fn order(group: &str, number: u64) -> Record {
    Record::encode(group, &Order { number }, &ORDERS).unwrap()
}

fn garbage(group: &str) -> Record {
    Record::new(group, "{\"number\": ")
}

/// Orders 0 to 5 of one group, the one at `at` unreadable.
fn six_with_garbage(at: u64) -> impl Iterator<Item = Record> {
    (0..6).map(move |number| if number == at { garbage("a") } else { order("a", number) })
}

fn next_offset(world: &Virtual, log: &MemoryLog, store: &MemoryStore) -> Offset {
    let key =
        Key { subscription: "test".into(), log: log.info().uuid, partition: Partition::new(0) };
    world.block_on(store.claim(&key, Epoch::FIRST, None)).unwrap().unwrap().1.next
}

/// The whole chain, as somebody reads it at 3 a.m.
fn story(error: &Error) -> String {
    format!("{error:?}")
}

#[test]
fn an_error_of_decoding_quotes_no_value_of_the_payload() {
    #[derive(Debug, Serialize, Deserialize)]
    enum Step {
        Paid(u8),
    }
    let upgraded = Json::<Step>::version(2).upgrade(1, |old: Step| Ok(old));
    for payload in [r#"{"Paid": "a, expected 4111"}"#, r#"{"Paid": 4111}"#, r#"{"4111": 1}"#] {
        for codec in [&Json::new(), &upgraded] {
            let story = story(&Record::new("a", payload).decode(codec).unwrap_err());
            assert!(story.contains(", expected ") && !story.contains("4111"), "{story}");
        }
    }
}

/// Counts how often it decodes.
#[derive(Clone, Default)]
struct Counting(Arc<AtomicUsize>);

impl Counting {
    fn decoded(&self) -> usize {
        self.0.load(Ordering::SeqCst)
    }
}

impl Codec for Counting {
    type Value = Order;

    fn schema_version(&self) -> u32 {
        ORDERS.schema_version()
    }
    fn encode(&self, value: &Order) -> Result<Option<Bytes>, BoxError> {
        ORDERS.encode(value)
    }
    fn decode(&self, payload: Option<&Bytes>, version: u32) -> Result<Order, BoxError> {
        self.0.fetch_add(1, Ordering::SeqCst);
        ORDERS.decode(payload, version)
    }
}

// ---- In the turn -------------------------------------------------------------------------------

#[test]
fn a_record_that_cannot_be_decoded_fails_as_corrupt_without_a_second_attempt() {
    let world = Virtual::new();
    let log = filled(&world, [order("a", 0), garbage("a"), order("a", 2)]);
    let (store, codec, handled) = (MemoryStore::new(), Counting::default(), Arc::default());
    let error = {
        let handled: Arc<Mutex<Vec<u64>>> = Arc::clone(&handled);
        let handler = typed(codec.clone(), move |order: Order, turn: Turn| {
            assert_eq!(turn.offset().get(), order.number);
            handled.lock().unwrap().push(order.number);
            async { Ok::<_, Error>(()) }
        });
        world.block_on(builder(&world, &log, &store).run(handler)).unwrap_err()
    };
    assert_eq!((error.kind(), error.offset()), (ErrorKind::Exhausted, Some(Offset::new(1))));
    let story = story(&error);
    assert!(story.contains("corrupt failure after 1 attempt;"), "{story}");
    assert!(
        story.contains(
            "decode consumer::codec::Order: cannot decode the payload (schema version 1)"
        ),
        "{story}"
    );
    assert!(story.contains("EOF while parsing"), "{story}");
    assert_eq!((codec.decoded(), world.elapsed()), (2, Duration::ZERO));
    assert_eq!(*handled.lock().unwrap(), [0], "nothing overtook it");
    assert_eq!(next_offset(&world, &log, &store), Offset::new(1));
}

#[test]
fn other_groups_go_on_while_a_record_cannot_be_decoded() {
    let world = Virtual::new();
    let log = filled(&world, [garbage("bad"), order("b", 1), order("c", 2), order("b", 3)]);
    let store = MemoryStore::new();
    world.block_on(async {
        let mut deliveries = builder(&world, &log, &store).stream().unwrap();
        let (mut bad, mut others) = (None, Vec::new());
        while others.len() < 3 || bad.is_none() {
            let delivery = deliveries.next().await.unwrap().unwrap();
            match delivery.decode(&ORDERS) {
                Ok(order) => {
                    others.push(order.number);
                    delivery.ack().unwrap();
                }
                // Held back until the others are done.
                Err(failure) => bad = Some((delivery, failure)),
            }
        }
        others.sort_unstable();
        assert_eq!(others, [1, 2, 3]);
        let (bad, failure) = bad.unwrap();
        assert_eq!(failure.class(), Class::Corrupt);
        bad.finish(Err::<(), _>(failure)).unwrap();
        let error = deliveries.next().await.unwrap().unwrap_err();
        assert_eq!((error.kind(), error.offset()), (ErrorKind::Exhausted, Some(Offset::ZERO)));
    });
}

#[test]
fn each_attempt_decodes_a_record_once() {
    let world = Virtual::new();
    let (log, store) = (filled(&world, [order("a", 0), order("b", 1)]), MemoryStore::new());
    let codec = Counting::default();
    let handler = typed(codec.clone(), |order: Order, turn: Turn| async move {
        if order.number == 0 && turn.attempt() < 3 { Err("busy") } else { Ok(()) }
    });
    world.block_on(builder(&world, &log, &store).run(handler)).unwrap();
    assert_eq!(codec.decoded(), 3 + 1);
}

#[test]
fn errors_of_a_typed_handler_are_judged_like_those_of_any_other() {
    let world = Virtual::new();
    for batch in [1, 3] {
        let records = (0..3).map(|number| order("a", number));
        let (log, store) = (filled(&world, records), MemoryStore::new());
        let codec = Counting::default();
        let handler = typed(codec.clone(), |order: Order, _| async move {
            if order.number == 1 { "x".parse::<u64>().map(drop) } else { Ok(()) }
        });
        let builder =
            builder(&world, &log, &store).batch(batch, Duration::ZERO).classify(|error| {
                if error.is::<std::num::ParseIntError>() {
                    Class::Permanent
                } else {
                    Class::Transient
                }
            });
        let error = world.block_on(builder.run(handler)).unwrap_err();
        assert!(story(&error).contains("permanent failure after 1 attempt"), "{error:?}");
        assert_eq!((error.offset(), codec.decoded()), (Some(Offset::new(1)), 2));
        assert!(error.source().unwrap().is::<std::num::ParseIntError>());
    }
}

#[test]
fn typed_handlers_may_borrow_or_be_plain_functions() {
    let world = Virtual::new();
    let log = filled(&world, (0..3).map(|number| order("a", number)));
    let numbers = RefCell::new(Vec::new());
    let handler = typed(&ORDERS, |order: Order, _| {
        let numbers = &numbers;
        async move {
            numbers.borrow_mut().push(order.number);
            Ok::<_, Error>(())
        }
    });
    world.block_on(builder(&world, &log, &MemoryStore::new()).run_local(handler)).unwrap();
    assert_eq!(*numbers.borrow(), [0, 1, 2]);

    let sum = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&sum);
    let handler = typed_blocking(&ORDERS, move |order: Order, _| {
        counted.fetch_add(order.number as usize, Ordering::SeqCst);
        Ok::<_, Error>(())
    });
    let builder = ConsumerBuilder::new("test", log, MemoryStore::new()).until_end();
    futures::executor::block_on(builder.run_blocking(2, handler)).unwrap();
    assert_eq!(sum.load(Ordering::SeqCst), 3);
}

// ---- Turns of several records ------------------------------------------------------------------

#[test]
fn a_batch_hands_over_what_comes_before_a_record_that_cannot_be_decoded() {
    let world = Virtual::new();
    for (at, expected) in [(0, vec![]), (2, vec![vec![0, 1]]), (5, vec![vec![0, 1, 2, 3, 4]])] {
        let (log, store) = (filled(&world, six_with_garbage(at)), MemoryStore::new());
        let handed = Arc::new(Mutex::new(Vec::new()));
        let seen = Arc::clone(&handed);
        let handler = typed_batch(&ORDERS, move |orders: Vec<Order>, _| {
            seen.lock().unwrap().push(orders.iter().map(|order| order.number).collect::<Vec<_>>());
            async { Ok::<_, Error>(()) }
        });
        let builder = builder(&world, &log, &store).batch(6, Duration::ZERO);
        let error = world.block_on(builder.run(handler)).unwrap_err();
        assert!(story(&error).contains("corrupt failure after 1 attempt"), "{error:?}");
        assert_eq!(error.offset(), Some(Offset::new(at)));
        assert_eq!(*handed.lock().unwrap(), expected);
        assert_eq!(
            next_offset(&world, &log, &store),
            Offset::new(at),
            "what was done is committed"
        );
    }
}

#[test]
fn a_failed_handler_of_a_batch_finishes_nothing_that_it_was_not_given() {
    let world = Virtual::new();
    let (log, store) = (filled(&world, six_with_garbage(3)), MemoryStore::new());
    let first = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&first);
    let handler = typed_batch(&ORDERS, move |orders: Vec<Order>, turn: Turn| {
        seen.lock().unwrap().push((orders[0].number, orders.len(), turn.attempt()));
        // One too high: all that it was given, though one of them failed.
        let miscounted = Failure::transient("busy").after_first(3);
        async move { if orders.len() == 3 { Err(miscounted) } else { Ok(()) } }
    });
    let builder = builder(&world, &log, &store).batch(6, Duration::ZERO);
    let error = world.block_on(builder.run(handler)).unwrap_err();
    assert_eq!(error.offset(), Some(Offset::new(3)));
    assert_eq!(*first.lock().unwrap(), [(0, 3, 1), (2, 1, 2)]);
}

#[test]
fn a_handler_of_one_value_is_given_every_record_of_a_batch_and_none_twice() {
    let world = Virtual::new();
    for blocking in [false, true] {
        let log = filled(&world, (0..6).map(|number| order("a", number)));
        let (store, handled) = (MemoryStore::new(), Arc::new(Mutex::new(Vec::new())));
        let seen = Arc::clone(&handled);
        let handle = move |order: &Order, turn: &Turn| {
            assert_eq!((turn.records().len(), turn.offset().get()), (1, order.number));
            seen.lock().unwrap().push((order.number, turn.attempt()));
            if order.number == 3 && turn.attempt() < 3 { Err("busy") } else { Ok(()) }
        };
        if blocking {
            let builder = ConsumerBuilder::new("test", log, store)
                .circuit_breaker(None)
                .retry(Retry::exponential().initial(Duration::from_millis(1)))
                .batch(6, Duration::ZERO)
                .until_end();
            let handler =
                typed_blocking(&ORDERS, move |order: Order, turn: Turn| handle(&order, &turn));
            futures::executor::block_on(builder.run_blocking(1, handler)).unwrap();
        } else {
            let builder = builder(&world, &log, &store).batch(6, Duration::ZERO);
            let handler = typed(&ORDERS, move |order: Order, turn: Turn| {
                let result = handle(&order, &turn);
                async move { result }
            });
            world.block_on(builder.run(handler)).unwrap();
        }
        let expected = [(0, 1), (1, 1), (2, 1), (3, 1), (3, 2), (3, 3), (4, 1), (5, 1)];
        assert_eq!(*handled.lock().unwrap(), expected);
    }
}

// ---- Schema versions ---------------------------------------------------------------------------

/// What the second version looked like.
#[derive(Serialize, Deserialize)]
struct OrderV2 {
    digits: String,
}

fn third_version() -> Json<Order> {
    Json::version(3)
        .upgrade(1, |old: Value| Ok(json!({ "digits": old["no"].as_str().ok_or("no number")? })))
        .upgrade(2, |old: OrderV2| Ok(Order { number: old.digits.parse()? }))
}

fn written_by(version: &str, payload: &'static str) -> Record {
    Record::new("a", payload).with_header(SCHEMA_HEADER, version)
}

#[test]
fn a_payload_of_an_older_version_is_upgraded_step_by_step() {
    let codec = third_version();
    let new = Record::encode("a", &Order { number: 7 }, &codec).unwrap();
    assert_eq!(new.headers().get(SCHEMA_HEADER), Some(&b"3"[..]));
    let old = [
        new,
        written_by("2", r#"{"digits": "7"}"#),
        written_by("1", r#"{"no": "7"}"#),
        // From before there were versions.
        Record::new("a", r#"{"no": "7"}"#),
    ];
    for record in old {
        assert_eq!(record.decode(&codec).unwrap(), Order { number: 7 }, "{record:?}");
    }
}

/// The text that reaches the codec's type after a step.
fn upgraded<A: DeserializeOwned, B: Serialize>(
    payload: &'static str,
    step: impl Fn(A) -> B + Send + Sync + 'static,
) -> Result<String, Error> {
    let codec = Json::<Box<RawValue>>::version(2).upgrade(1, move |old| Ok(step(old)));
    written_by("1", payload).decode(&codec).map(|json| json.get().to_owned())
}

#[test]
fn an_upgrade_keeps_the_digits_of_the_numbers_that_it_passes_on() {
    let payload = r#"{"a":1234567.123456789012345,"b":[1.10,1.1,-0,1e3,1.000000000000000001],"c":"1.10\\\" 2.50"}"#;
    let added = upgraded(payload, |mut old: Value| {
        old["rate"] = json!(1.0);
        old
    });
    assert_eq!(added.unwrap(), payload.replace('}', r#","rate":1.0}"#));

    // Both round to one `f64`.
    let ids = "[100000000000000000000001,100000000000000000000002]";
    let moved = upgraded(ids, |old: Value| json!({ "ids": [old[1], old[0]] }));
    assert_eq!(moved.unwrap(), r#"{"ids":[100000000000000000000002,100000000000000000000001]}"#);
    assert_eq!(upgraded(ids, |old: Vec<u128>| old).unwrap(), ids);

    let computed = upgraded("[1.10,2.50]", |old: [f64; 2]| [old[0], old[1] * 2.0]);
    assert_eq!(computed.unwrap(), "[1.10,5.0]");
    let mixed = "[200000000000000000000001,0.1234567890123456789012]";
    assert_eq!(upgraded(mixed, |old: (u128, Value)| old).unwrap(), mixed);
    let unclear = "[200000000000000000000001,[0.1000000000000000000001,0.1000000000000000000002]]";
    assert_eq!(upgraded(unclear, |old: (u128, Value)| old).unwrap_err().kind(), ErrorKind::Corrupt);
}

#[test]
fn debug_output_has_neither_a_payload_nor_the_value_of_a_header() {
    let turn = Turn::from(Record::new("a", "secret").with_header("authorization", "secret"));
    let bytes = format!("{:?}", b"secret");
    for text in [format!("{turn:?}"), format!("{:?}", turn.headers().iter())] {
        assert!(
            !text.contains("secret") && !text.contains(bytes.trim_matches(['[', ']'])),
            "{text}"
        );
        assert!(text.contains(r#""authorization": 6 bytes"#), "{text}");
    }
}

#[test]
fn a_payload_of_a_newer_version_is_refused_and_not_misread() {
    let world = Virtual::new();
    // It would decode.
    let log = filled(&world, [written_by("5", r#"{"number": 7}"#)]);
    let handler = typed(third_version(), |order: Order, _| async move {
        Err::<(), _>(format!("misread as {order:?}"))
    });
    let run = builder(&world, &log, &MemoryStore::new()).run(handler);
    let story = story(&world.block_on(run).unwrap_err());
    let expected =
        "decode consumer::codec::Order: schema version 5 is newer than this codec's version 3";
    assert!(story.contains(expected), "{story}");
    assert!(story.contains("corrupt failure after 1 attempt;"), "{story}");
}

#[test]
fn a_newer_version_can_wait_for_its_reader_and_delays_only_its_key() {
    let (world, store, parked) = (Virtual::new(), MemoryStore::new(), MemoryLog::new(1));
    let newer = || Json::<Order>::version(2).upgrade(1, |old: Value| Ok(old));
    let of_each = |prefix: &str, number, codec: &Json<Order>| -> Vec<_> {
        let encode = |n| Record::encode(format!("{prefix}{n}"), &Order { number }, codec).unwrap();
        (0..50).map(encode).collect()
    };
    let records =
        [of_each("new", 0, &newer()), of_each("new", 1, &ORDERS), of_each("old", 2, &ORDERS)];
    let (log, done) = (filled(&world, records.concat()), Arc::new(Mutex::new(Vec::new())));
    let start = |codec: Json<Order>| {
        let builder = builder(&world, &log, &store).on_exhausted(Policy::park(parked.clone()));
        let consumer = builder.circuit_breaker(CircuitBreaker::default()).build().unwrap();
        let (handle, done) = (consumer.handle(), Arc::clone(&done));
        let handler = typed(codec.wait_for_newer(), move |order: Order, turn: Turn| {
            done.lock().unwrap().push((turn.group().unwrap().to_string(), order.number));
            async { Ok::<_, BoxError>(()) }
        });
        (handle, consumer.run(handler))
    };

    let (handle, run) = start(Json::new());
    let operator = async {
        world.sleep(Duration::from_millis(10)).await;
        assert_eq!(done.lock().unwrap().len(), 50);
        world.sleep(Duration::from_secs(3600)).await;
        let explained = handle.explain_group("new7").await.unwrap().remove(0).to_string();
        assert!(explained.contains("postponed"), "{explained}");
        assert!(explained.contains("schema version 2 is newer than this codec"), "{explained}");
        handle.request_shutdown();
    };
    let summary = world.block_on(async { futures::join!(run, operator).0 }).unwrap();
    assert_eq!((summary.records_done, summary.records_parked), (50, 0));

    done.lock().unwrap().clear();
    assert_eq!(world.block_on(start(newer()).1).unwrap().records_done, 100);
    let done = done.lock().unwrap();
    let numbers = done.iter().filter(|(key, _)| key == "new7").map(|(_, number)| *number);
    assert_eq!(numbers.collect::<Vec<_>>(), [0, 1]);
}

#[test]
fn a_custom_codec_decides_whether_a_newer_version_waits() {
    struct Lengths {
        waits: bool,
    }

    impl Codec for Lengths {
        type Value = usize;

        fn schema_version(&self) -> u32 {
            1
        }
        fn encode(&self, length: &usize) -> Result<Option<Bytes>, BoxError> {
            Ok(Some(vec![0; *length].into()))
        }
        fn decode(&self, payload: Option<&Bytes>, _: u32) -> Result<usize, BoxError> {
            Ok(payload.map_or(0, Bytes::len))
        }
        fn waits_for_newer(&self) -> bool {
            self.waits
        }
    }

    let world = Virtual::new();
    let log = filled(&world, [Record::new("a", "").with_header(SCHEMA_HEADER, "2")]);
    let run = builder(&world, &log, &MemoryStore::new()).run(async |turn: Turn| {
        for waits in [false, true] {
            assert_eq!(
                turn.decode(&Arc::new(Lengths { waits })).unwrap_err().is_postponed(),
                waits
            );
        }
        Ok::<_, BoxError>(())
    });
    assert_eq!(world.block_on(run).unwrap().records_done, 1);
}

#[test]
fn a_codec_that_waits_for_newer_versions_still_fails_on_garbage() {
    let world = Virtual::new();
    let log = filled(&world, [garbage("a")]);
    let handler = typed(Json::new().wait_for_newer(), async |_: Order, _| Ok::<_, BoxError>(()));
    let error =
        world.block_on(builder(&world, &log, &MemoryStore::new()).run(handler)).unwrap_err();
    assert!(story(&error).contains("corrupt failure"), "{error:?}");
}

#[test]
fn a_payload_that_no_upgrade_fits_is_corrupt_and_says_which_step_failed() {
    let codec = Json::<Order>::version(4).upgrade(2, |old: OrderV2| {
        let number: u64 = old.digits.parse()?;
        Ok(json!({ "number": number }))
    });
    for (version, payload, expected) in [
        ("1", r#"{"no": "7"}"#, "no upgrade from schema version 1"),
        ("2", r#"{"digits": "7"}"#, "no upgrade from schema version 3"),
        ("2", r#"{"digits": "x"}"#, "upgrade from schema version 2: "),
        ("2", r#"{"digits": "x"}"#, "invalid digit found in string"),
        ("two", r#"{"digits": "7"}"#, "header procession-schema is not a version number: \"two\""),
    ] {
        let error = written_by(version, payload).decode(&codec).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Corrupt);
        assert!(story(&error).contains(expected), "{error:?}");
    }
}

#[test]
#[should_panic(expected = "duplicate upgrade from schema version 1")]
fn a_second_upgrade_from_one_version_is_a_bug() {
    let _ = third_version().upgrade(1, |old: Value| Ok(old));
}

#[test]
#[should_panic(expected = "cannot upgrade from schema version 3: the codec has version 3")]
fn an_upgrade_from_the_newest_version_is_a_bug() {
    let _ = third_version().upgrade(3, |old: Value| Ok(old));
}

// ---- Absent payloads ---------------------------------------------------------------------------

#[test]
fn a_tombstone_is_no_value_for_an_option_and_corrupt_for_anything_else() {
    let tombstone = |version| {
        let headers = Headers::EMPTY.with(SCHEMA_HEADER, Some(version));
        Record::from_parts(Some("a".into()), None, headers, None)
    };
    let codec = Json::<Option<Order>>::version(2).upgrade(1, |old: OrderV2| Ok(old));
    assert_eq!(Record::encode("a", &None, &codec).unwrap(), tombstone(b"2"));
    for version in [b"1", b"2"] {
        assert_eq!(tombstone(version).decode(&codec).unwrap(), None);
    }
    assert_eq!(written_by("1", "null").decode(&codec).unwrap(), None, "no upgrade is given null");
    assert_eq!(
        order("a", 7).with_header(SCHEMA_HEADER, "2").decode(&codec).unwrap().unwrap().number,
        7
    );

    let error = tombstone(b"1").decode(&ORDERS).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Corrupt);
    assert!(error.to_string().contains("the tombstone (schema version 1)"), "{error}");
}

#[test]
fn a_value_that_cannot_be_written_is_an_error_of_the_sender() {
    // JSON has no keys but strings.
    let value = std::collections::BTreeMap::from([((1, 2), 3)]);
    let error = Record::encode("a", &value, &Json::new()).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Config);
    assert!(story(&error).contains("key must be a string"), "{error:?}");
}

#[test]
fn a_codec_may_be_chosen_while_the_program_runs() {
    let codec: Arc<dyn Codec<Value = Order>> = Arc::new(third_version());
    let record = Record::encode("a", &Order { number: 7 }, &*codec).unwrap();
    assert_eq!(record.decode(&codec).unwrap(), Order { number: 7 });
}

#[test]
fn json_with_a_byte_order_mark_is_decoded() {
    let record = Record::new("key", "\u{feff}7");
    assert_eq!(record.decode(&Json::<u32>::new()).unwrap(), 7);
    let upgraded = Json::<u32>::version(2).upgrade(1, |old: u32| Ok(old + 1));
    assert_eq!(record.decode(&upgraded).unwrap(), 8);
}

#[test]
fn a_typed_handler_receives_json_with_a_byte_order_mark() {
    let (world, seen) = (Virtual::new(), RefCell::new(Vec::new()));
    let log = filled(&world, [Record::new("key", "\u{feff}{\"number\": 7}")]);
    let handler = typed(Json::new(), async |order: Order, _: Turn| {
        seen.borrow_mut().push(order.number);
        Ok::<_, Failure>(())
    });
    world.block_on(builder(&world, &log, &MemoryStore::new()).run_local(handler)).unwrap();
    assert_eq!(seen.take(), [7]);
}

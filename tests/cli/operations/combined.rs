//! Skips, seeks and resizes together with key extractors and several logs, on files and on Kafka.

use procession::{ErrorKind, Producer};

use super::*;

/// Events of one account, each with its own record key.
fn send_events(log: impl Log + 'static, numbers: std::ops::Range<u32>) {
    let producer = Producer::new(log);
    let event = |n| Record::new(format!("event-{n}"), "paid").with_header("account", "a");
    let sends: Vec<_> = numbers.map(|n| producer.send(event(n))).collect();
    sends.into_iter().for_each(|send| _ = block_on(send).unwrap());
}

fn a_split_group_stops(
    log: &(impl Log + Clone + 'static),
    subscribe: impl Fn() -> ConsumerBuilder,
) {
    let member = || subscribe().ordering_header("account");
    send_events(log.clone(), 0..5);
    assert_eq!(consume(member()).0.len(), 5);
    block_on(log.resize(4)).unwrap();
    send_events(log.clone(), 5..45);
    let (done, error) = consume(member());
    let error = error.unwrap();
    assert_eq!((done.len(), error.kind()), (0, ErrorKind::Config), "{error}");
    assert!(error.to_string().contains("ordering key \"a\""), "{error}");
    assert_eq!(consume(member().allow_split_groups()).0.len(), 40);
}

#[test]
fn a_resize_of_a_file_log_that_splits_a_group_stops_the_consumer() {
    let folder = Folder::new();
    let log = folder.open("orders");
    a_split_group_stops(&log, || log.subscribe("billing"));
}

#[test]
fn the_second_log_of_a_subscription_shows_it_and_can_be_moved() {
    let folder = Folder::new();
    append(&folder.open("payments"), [("a", "0"), ("b", "0")]);
    let billing = || folder.open("orders").subscribe("billing").log(folder.open("payments"));
    assert_eq!(consume(billing()).0, [0, 1]);
    assert_eq!(folder.fields("status payments", "subscription lag"), json!(["billing", 0]));
    let seek = folder.run("seek payments --subscription billing --to 1 --execute");
    assert!(seek.err.contains("Inbox::seek"), "{seek:?}");
    assert_eq!(consume(billing()).0, [1]);
}

#[cfg(feature = "kafka")]
mod kafka {
    use std::hash::{BuildHasher, RandomState};
    use std::num::NonZeroU32;

    use procession::{KafkaLog, Warning};

    use super::*;

    /// A new topic with one partition, and its name.
    fn topic() -> (KafkaLog, String) {
        let brokers = std::env::var("PROCESSION_KAFKA").unwrap();
        let name = format!("combined-{:x}", RandomState::new().hash_one(0));
        let options = KafkaLog::connect(&brokers, &name).create(NonZeroU32::MIN, 1);
        (options.connect_blocking().unwrap(), name)
    }

    #[test]
    #[ignore = "needs a Kafka broker; see scripts/kafka"]
    fn growth_that_splits_a_group_stops_the_consumer() {
        let (log, name) = topic();
        a_split_group_stops(&log, || log.subscribe(&*name));
    }

    #[test]
    #[ignore = "needs a Kafka broker; see scripts/kafka"]
    fn an_isolated_backlog_survives_a_skip_and_a_changed_extractor() {
        for is_changed in [false, true] {
            let (log, name) = topic();
            let key = |n| if n < 590 { "a".to_owned() } else { format!("k{n}") };
            append(&log, (0..600).map(|n| (key(n), if n == 400 { "refunded" } else { "paid" })));
            let member = || log.subscribe(&*name).budget(Budget::new(100, 1 << 20));
            let same = || member().ordering_key("key", |record| record.key().cloned());
            beside(same(), || {
                let deadline = Instant::now() + Duration::from_secs(120);
                let read = || block_on(log.offsets(&*name).progress(Partition::new(0))).unwrap();
                while read()
                    .and_then(|it| it.isolated())
                    .is_none_or(|it| it.others.next.get() < 600)
                {
                    assert!(Instant::now() < deadline, "the group was not isolated");
                    std::thread::park_timeout(Duration::from_millis(50));
                }
            });
            append(&log, [("a", "bad"), ("a", "paid")]);
            let skip = log.offsets(&*name).skip(Partition::new(0), Offset::new(600));
            assert!(!block_on(skip.execute()).unwrap().was_finished);
            let (discarded, reports) = mpsc::channel();
            let next = match is_changed {
                true => {
                    member().ordering_key("key", |record| match record.payload()? == "refunded" {
                        true => Some("finer".into()),
                        false => record.key().cloned(),
                    })
                }
                false => same(),
            };
            let (done, error) = consume(next.on_warning(move |warning| {
                if matches!(warning, Warning::IsolationDiscarded { .. }) {
                    discarded.send(()).unwrap();
                }
            }));
            let expected = (0..if is_changed { 600 } else { 590 }).chain([601]);
            assert!(error.is_none() && done.iter().copied().eq(expected), "{error:?} {done:?}");
            assert_eq!(reports.try_iter().count(), usize::from(is_changed));
        }
    }
}

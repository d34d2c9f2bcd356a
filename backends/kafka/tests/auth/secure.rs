//! Goal: who may not is told so, at once and by name.
//! Method: the encrypted listener of a real broker, with users that may do a part.

use std::time::Duration;

use futures::executor::block_on;
use procession_core::{Error, ErrorKind, Record};
use procession_kafka::{KafkaLog, KafkaOptions};

use crate::support::{Admin, topic_name, variable};

/// The topic, as this user sees it.
fn connect(topic: &str, user: &str, password: &str) -> KafkaOptions {
    let brokers = variable("PROCESSION_KAFKA_SECURE").unwrap();
    KafkaLog::connect(brokers, topic)
        .set("security.protocol", "SASL_SSL")
        .set("ssl.ca.location", variable("PROCESSION_KAFKA_CA").unwrap())
        .set("sasl.mechanism", "SCRAM-SHA-256")
        .set("sasl.username", user)
        .set("sasl.password", password)
        .connect_within(Duration::from_secs(5))
}

/// A topic that everybody may read, or nobody but its owner.
fn topic(purpose: &str) -> String {
    let brokers = crate::support::broker();
    let topic = topic_name(purpose);
    block_on(Admin::new(&brokers).create(&topic, 1, &[]));
    topic
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_wrong_password_and_a_wrong_certificate_are_named() {
    let topic = topic("open-secret");
    let wrong = connect(&topic, "reader", "guess").connect_blocking().unwrap_err();
    assert_eq!(wrong.kind(), ErrorKind::Denied, "{wrong:?}");
    assert!(format!("{wrong:?}").to_lowercase().contains("authentication"), "{wrong:?}");
    // Without our own authority the broker's certificate is nobody's.
    let stranger = connect(&topic, "reader", "reader-secret").set("ssl.ca.location", "probe");
    let error = stranger.connect_blocking().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Denied, "{error:?}");
    assert!(format!("{error:?}").contains("certificate"), "{error:?}");
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_reader_reads_and_is_refused_what_is_not_its_own() {
    let open = topic("open-reader");
    let writer = connect(&open, "writer", "writer-secret").connect_blocking().unwrap();
    block_on(writer.producer().send(Record::new("a", "1"))).unwrap();
    let reader = connect(&open, "reader", "reader-secret").connect_blocking().unwrap();
    let run = |name: String| {
        let run = reader.subscribe(name).until_end().run(|_| async { Ok::<_, Error>(()) });
        block_on(run)
    };
    assert_eq!(run(topic_name("open-members")).unwrap().records_done, 1);

    // A group that it may not join, a topic that it may not see or write to.
    let error = run(topic_name("closed")).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Denied, "{error:?}");
    let sent = block_on(reader.producer().send(Record::new("a", "2")));
    assert_eq!(sent.unwrap_err().kind(), ErrorKind::Denied);
    let closed = topic("closed");
    let error = connect(&closed, "reader", "reader-secret").connect_blocking().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Denied, "{error:?}");
}

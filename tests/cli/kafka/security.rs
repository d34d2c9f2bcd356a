//! Properties that ask for TLS or a login, but do not enable it.

use std::net::TcpListener;

use procession::{ErrorKind, KafkaLog};

use super::{topic, variable};
use crate::support::Folder;

#[test]
fn security_that_would_not_be_used_is_refused_before_connecting() {
    let (folder, listener) = (Folder::new(), TcpListener::bind("127.0.0.1:0").unwrap());
    let address = listener.local_addr().unwrap();
    for (properties, protocol) in [
        ("spring.kafka.security.protocol=SASL_SSL", "SASL_SSL"),
        ("spring.kafka.producer.properties.security.protocol=ssl", "SSL"),
        ("spring.kafka.security.protocol=${PROTOCOL:SASL_SSL}\nsecurity.protocol=SSL", "SASL_SSL"),
        ("spring.kafka.bootstrap-servers=SSL://BROKER", "SSL"),
        ("bootstrap.servers=SSL://BROKER", "SSL"),
        ("bootstrap.servers=SSL://BROKER\nsecurity.protocol=SASL_PLAINTEXT", "SASL_SSL"),
        ("metadata.broker.list=BROKER, sasl_plaintext://BROKER", "SASL_PLAINTEXT"),
    ] {
        folder.write("file", properties.replace("BROKER", &address.to_string()));
        let name = properties.split('=').next().unwrap();
        for command in ["cat", "send --key k"] {
            folder
                .pipe("k\na\n", &format!("{command} kafka://{address}/t --properties file"))
                .fails(&[name, &format!("set `security.protocol={protocol}`")]);
        }
    }
    listener.set_nonblocking(true).unwrap();
    assert!(listener.accept().is_err(), "a command has connected");
}

#[test]
fn the_library_refuses_a_broker_whose_scheme_would_not_be_used() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let options = KafkaLog::connect(format!("{address},ssl://{address}"), "t");
    let error = options.connect_blocking().unwrap_err();
    assert!(
        error.kind() == ErrorKind::Config && error.to_string().contains("set it to SSL"),
        "{error}"
    );
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn properties_that_ask_for_no_security_are_accepted() {
    let (folder, brokers) = (Folder::new(), variable("PROCESSION_KAFKA"));
    let properties = [
        &format!("bootstrap.servers=PLAINTEXT://{brokers},BEHIND_SSL_PROXY://{brokers}"),
        "spring.kafka.security.protocol=PLAINTEXT",
        "spring.kafka.properties.confluent.monitoring.interceptor.security.protocol=SSL",
    ];
    folder.write("file", properties.join("\n"));
    folder.ok(&format!("cat kafka://{brokers}/{} --properties file", topic("cli-plain")));
}

#[cfg(feature = "kafka-ssl")]
#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn properties_that_ask_for_the_security_in_use_are_accepted() {
    let (folder, brokers) = (Folder::new(), variable("PROCESSION_KAFKA_SECURE"));
    let properties = [
        &format!("bootstrap.servers=SSL://{brokers}"),
        "spring.kafka.security.protocol=SASL_SSL",
        "sasl.mechanism=SCRAM-SHA-256\nsasl.username=reader\nsasl.password=reader-secret",
        &format!("ssl.ca.location={}", variable("PROCESSION_KAFKA_CA")),
    ];
    folder.write("file", properties.join("\n"));
    let log = format!("kafka://{brokers}/{}", topic("open-spring"));
    folder.ok(&format!("cat {log} --properties file -X security.protocol=SASL_SSL"));
}

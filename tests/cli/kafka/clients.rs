//! Token commands, the properties of other clients, and several topics.

use std::collections::HashSet;
use std::net::TcpListener;

use procession::KafkaLog;
use rustix::process::Signal;

use super::{topic, variable};
use crate::support::Folder;

#[test]
fn a_bad_token_command_or_java_property_gets_a_remedy_and_shows_no_secret() {
    let (folder, silent) = (Folder::new(), TcpListener::bind("127.0.0.1:0").unwrap());
    let refuses = |options: &str, content: &str, message: &str| {
        folder.write("file", content);
        let ended =
            folder.run(&format!("cat kafka://{}/t {options}", silent.local_addr().unwrap()));
        ended.fails(&[message]);
        assert!(!ended.err.contains("s3cret") && !ended.err.contains("::"), "{ended:?}");
    };
    for (script, message) in [
        ("echo s3cret; echo s3cret >&2; exit 3", "exit status: 3"),
        ("echo no s3cret", "must print only a token"),
        ("echo null", "must print only a token"),
        (r#"echo '{"token":"s3cret","expires_in":"soon"}'"#, "must print only a token"),
        ("yes s3cret", "more than 65536 bytes"),
        // Its claims are {"exp":1}.
        ("echo e30.eyJleHAiOjF9.s3cret", "expired"),
    ] {
        refuses("--oauth-command sh<file", script, message);
    }
    for (properties, message) in [
        ("security.protocol: SASL_SSL\r\nsasl.mechanism = OAUTHBEARER", "requires --oauth-command"),
        (
            "sasl.jaas.config=a.OAuthBearerLoginModule required \\\n clientSecret=\"s3cret\";",
            "--oauth-command",
        ),
        ("sasl.jaas.config=a.PlainLoginModule required password=\"s3cret;", "`sasl.password`"),
        ("ssl.truststore.password=s3cret\nssl.truststore.location=a.jks", "`ssl.ca.location`"),
        ("security.protocol=SASL_SSL sasl.password=s3cret", "its own line"),
        (
            "security.protocol=SASL_SSL\nsasl.jaas.config=a.PlainLoginModule required username=a password=s3cret;",
            "set `sasl.mechanism`",
        ),
        ("partitioner=random", "consistent_random"),
        ("ssl.enabled.protocols=TLSv1.3", "MinProtocol"),
    ] {
        refuses("--properties file", properties, message);
    }
    refuses("-X group.id=billing", "", "--subscription");
    let bad = [
        "securty.protocol",
        "acks",
        "auto.offset.reset",
        "ssl.engine.factory.class",
        "partitioner.class",
    ];
    folder.write("file", bad.map(|name| format!("{name}=latest\n")).concat());
    let log = format!("kafka://{}/t", silent.local_addr().unwrap());
    folder.run(&format!("consume {log} --subscription s --properties file")).fails(&bad);
    refuses("-X security.protocol=SASL_SSL,sasl.password=s3cret", "", "its own -X");
    for property in ["sasl.password:s3cret", "sasl.password:s3cret==", "a=b sasl.password=s3cret"] {
        let ended = folder.run(&format!("cat log -X {property}"));
        assert!(ended.code == Some(2) && !ended.err.contains("s3cret"), "{ended:?}");
    }
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_key_of_another_partitioner_is_explained() {
    let (folder, name) = (Folder::new(), topic("cli-crc"));
    let log = format!("kafka://{}/{name}", variable("PROCESSION_KAFKA"));
    folder.ok(&format!(
        "consume {log} --subscription {name} --until-end -X partition.assignment.strategy=range"
    ));
    for options in [" -X partitioner=consistent_random", ""] {
        folder.pipe("k\na\n", &format!("send {log} --key k{options}")).ok();
    }
    let explain = format!("explain {log} a --subscription {name}");
    let found = folder.fields(&explain, "unfinished partition routed_partition");
    assert_eq!(found, serde_json::json!([2, 1, 0]));

    // Once the key is parked, the backlog no longer shows its partition.
    let park = format!("--park kafka://{}/{}", variable("PROCESSION_KAFKA"), topic("cli-crc-park"));
    folder
        .run(&format!("consume {log} --subscription {name} --until-end {park} --exec exit 65"))
        .set_aside();
    assert_eq!(folder.fields(&explain, "state"), serde_json::json!(["unknown"]));
    let found = folder.fields(&format!("{explain} {park}"), "state partition");
    assert_eq!(found, serde_json::json!(["parked", 1]));
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn equal_keys_of_several_topics_are_parked_and_redriven_separately() {
    let (folder, brokers, group) =
        (Folder::new(), variable("PROCESSION_KAFKA"), format!("cli-{}", fastrand::u64(..)));
    let [a, b, park] = [(); 3].map(|()| topic(&group));
    let park = format!("kafka://{brokers}/{park}");
    let send = |topic: &str| {
        folder.pipe("k\n42\n", &format!("send kafka://{brokers}/{topic} --key k")).ok()
    };
    let consume = |topics: &str| {
        format!("consume --json --subscription {group} --park {park} kafka://{brokers}/{topics}")
    };
    send(&a);
    send(&b);
    let ended = folder.run(&consume(&format!(
        "{group}.* --pattern --until-end --exec echo $PROCESSION_LOG; exit 65"
    )));
    assert!([&a, &b].iter().all(|it| ended.err.contains(&format!("of log \"{it}\""))), "{ended:?}");
    let names = ended.set_aside();
    let listed = folder.ok(&format!("parked list --log {park}"));
    assert!(
        [&a, &b].iter().all(|it| names.contains(*it) && listed.contains(*it)),
        "{names} {listed}"
    );
    folder.ok(&format!("parked redrive --log {park} --source {b} 42"));
    assert_eq!(folder.run(&consume(&format!("{b},{a} --until-end"))).column("log_name"), [&*b]);

    let pattern =
        consume(&format!("{group}.* --pattern -X topic.metadata.refresh.interval.ms=500"));
    let mut following = folder.start(&pattern);
    folder.ok(&format!("parked redrive --log {park} 42"));
    assert!(following.line().contains(&a));
    let added = topic(&group);
    send(&added);
    assert!(following.line().contains(&added));
    following.signal(Signal::TERM);
    following.wait().ok();

    // The pattern matches this topic too, but its records are not the subscription's input.
    let controls = KafkaLog::connect(&brokers, format!("{group}-controls"));
    let controls = controls.create(1.try_into().unwrap(), 1).topic_config("retention.ms", "-1");
    let producer = controls.connect_blocking().unwrap().producer();
    producer.send_blocking(procession::Record::new("another subscription", "paused")).unwrap();
    folder.write("c.toml", format!("controls = {{ beside_source = '{group}-controls' }}"));
    send(&added);
    let mut following = folder.start(&format!("{pattern} --config c.toml"));
    assert!(following.line().contains(&added));
    following.signal(Signal::TERM);
    assert_eq!(following.wait().ok(), "");
    assert_eq!(folder.ok(&format!("{pattern} --config c.toml --until-end")), "");
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn send_follows_the_partitioner_that_a_topic_began_with() {
    let (folder, brokers) = (Folder::new(), variable("PROCESSION_KAFKA"));
    let log = format!("kafka://{brokers}/{}", topic("cli-crc"));
    let keys = format!("k\n{}", Vec::from_iter((0..200).map(|n| format!("a{n}\n"))).concat());
    let send = |options: &str| folder.pipe(&keys, &format!("send {log} --key k{options}"));
    send(" -X partitioner=consistent_random").ok();
    send("").ok();
    let records = folder.run(&format!("cat {log} --json")).json();
    let places = records.iter().map(|it| format!("{} {}", it["key"], it["partition"]));
    assert_eq!((records.len(), places.collect::<HashSet<_>>().len()), (400, 200));

    // Now two partitioners have written it.
    send(" -X partitioner=murmur2_random").ok();
    send("").fails(&["-X partitioner=", "consistent_random", "Sent 0"]);
    send(" -X partitioner=consistent_random").ok();
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_list_has_a_status_and_a_local_park_log_a_warning() {
    let (folder, a, b) = (Folder::new(), topic("cli-a"), topic("cli-b"));
    let of = format!("kafka://{}/{a},{b} --subscription {a}", variable("PROCESSION_KAFKA"));
    assert!(
        folder.run(&format!("consume {of} --until-end --park parked")).err.contains("local folder")
    );
    // `run` reads standard error last, and this fills its pipe.
    let output = folder.command(&format!("status {of} -X debug=broker")).output().unwrap();
    assert!(String::from_utf8_lossy(&output.stderr).contains("CONNECT"), "{output:?}");
    assert_eq!(folder.run(&format!("status {of} --json")).column("log_name"), [&*a, &a, &b, &b]);
}

#[cfg(feature = "kafka-ssl")]
#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_token_command_replaces_the_login_of_java() {
    use base64::Engine as _;

    let encode = |json| base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(json);
    let token = format!(
        "{}.{}.",
        encode(r#"{"alg":"none"}"#),
        encode(r#"{"sub":"reader","exp":4000000000}"#)
    );
    let (folder, roots) =
        (Folder::new(), std::fs::read_to_string(variable("PROCESSION_KAFKA_CA")).unwrap());
    let properties = [
        "security.protocol=SASL_SSL",
        "sasl.mechanism=OAUTHBEARER",
        "sasl.login.callback.handler.class=a.Handler",
        "sasl.oauthbearer.token.endpoint.url=file:token",
        "sasl.jaas.config=a.OAuthBearerLoginModule required clientId='a' extension_pool='b';",
        &format!("ssl.truststore.certificates={}", roots.replace('\n', " \\\n  ")),
    ];
    folder.write("file", properties.join("\n"));
    let log = format!("kafka://{}/{}", variable("PROCESSION_KAFKA_SECURE"), topic("open-token"));
    let cat = format!("cat {log} --properties file --oauth-command cat<token");
    for output in [format!("{token:?}"), format!(r#"{{"accessToken":{token:?}}}"#)] {
        folder.write("token", output);
        folder.ok(&cat);
    }
    // It reaches the broker, which accepts only JWTs.
    folder.write("token", "opaque");
    folder.run(&cat).fails(&["invalid_token"]);
}

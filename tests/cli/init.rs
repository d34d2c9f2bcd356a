//! `init`, and a consumer with the configuration that it prints.

use std::net::TcpListener;

use rustix::process::Signal;

use crate::support::{Folder, wait_until};

/// Parks, pauses and redrives across a restart. `log` includes its options, and every secret contains "secret".
pub(crate) fn check(folder: &Folder, log: &str, name: &str) {
    let init = format!("init {log} --subscription {name}");
    let (first, second) = (folder.run(&init), folder.run(&init));
    assert!(!format!("{first:?}").contains("secret") && first.err.contains("created"), "{first:?}");
    assert!(first.out == second.out && !second.err.contains("created"), "{second:?}");
    first.ok();
    folder.write("c.toml", second.ok());
    folder.write("token", "0123456789abcdef0123456789abcdef");
    let address = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let consume = format!(
        "consume {log} --subscription {name} --config c.toml --log-format json --admin {address} \
         --admin-token-file token --exec grep"
    );
    let admin = |words| folder.run(&format!("admin --url {address} --token-file token {words}"));
    let send = |rows| folder.pipe(format!("k,n\n{rows}"), &format!("send {log} --key k")).ok();

    send("a,bad\na,later\n");
    let consumer = folder.start(&format!("{consume} -v bad || exit 65"));
    wait_until(|| admin("status").out.contains("2 dead letters"));
    assert!(admin("pause b").ok().contains("stored"));
    consumer.signal(Signal::TERM);
    consumer.wait().ok();

    send("b,paused\nc,free\n");
    let mut consumer = folder.start(&format!("{consume} ."));
    assert!(consumer.line().contains("free"));
    admin("redrive a").ok();
    assert!(consumer.line().contains("bad"));
    assert!(consumer.line().contains("later"));
    admin("resume b").ok();
    assert!(consumer.line().contains("paused"));
    consumer.signal(Signal::TERM);
    let ended = consumer.wait();
    assert!(ended.code == Some(0) && !ended.err.contains(r#""level":"warn""#), "{ended:?}");
}

#[test]
fn only_a_timeout_sets_time_limits_and_the_settings_fit_it() {
    let folder = Folder::new();
    let config = folder.ok("init orders --subscription billing");
    let settings: toml::Table = toml::from_str(&config).unwrap();
    for key in ["turn_timeout", "drain_within", "hand_over_after"] {
        assert!(!settings.contains_key(key), "{config}");
    }
    assert!(config.contains("grace period of 50 s"), "{config}");
    for (option, [timeout, drain, retry], grace) in [
        (" --timeout 5s", ["5s", "30s", "10m"], 50),
        (" --timeout 30s", ["30s", "35s", "10m"], 55),
        (" --timeout 30.5s", ["30s 500ms", "35s 500ms", "10m"], 56),
        (" --timeout 8m", ["8m", "8m 5s", "24m"], 505),
    ] {
        let config = folder.ok(&format!("init orders --subscription billing{option}"));
        for part in [
            format!("\nturn_timeout = {timeout:?}\n"),
            format!("\ndrain_within = {drain:?}\n"),
            format!("\nretry_for = {retry:?}\n"),
            format!("grace period of {grace} s"),
        ] {
            assert!(config.contains(&part), "{part}: {config}");
        }
        folder.write("c.toml", config);
        folder.ok("consume orders --subscription billing --config c.toml --until-end");
    }
    folder.refuses("init orders --subscription billing --timeout 0", 2, "above zero");
}

#[test]
fn a_park_retention_is_refused_without_kafka() {
    let folder = Folder::new();
    let init = "init orders --subscription billing --park-retention";
    folder.run(&format!("{init} 7d")).fails(&["--park-retention applies only to Kafka"]);
    assert!(!folder.path("orders").exists());
    for time in ["0s", "7"] {
        folder.refuses(&format!("{init} {time}"), 2, "such as 12h or 7d");
    }
    folder.send("orders", &[("a", "1")]);
    folder.write("c.toml", "park_retention = '7d'");
    let consume = "consume orders --subscription billing --config c.toml --until-end";
    folder.run(consume).fails(&["`park_retention` applies only to Kafka"]);
}

#[test]
fn a_file_log_is_set_up() {
    let folder = Folder::new();
    check(&folder, "orders", "billing/eu");
    assert!(folder.ok("retention billing_eu-parked").contains("finished records older than 7d"));
    folder.send("other-parked", &[("a", "1")]);
    folder.run("init orders --subscription other").fails(&["a log of other records"]);
    folder
        .run("init other-parked --subscription other")
        .fails(&["another name for the subscription"]);
    assert!(folder.ok("retention other-parked").contains("keeps every record"));
}

#[test]
fn the_file_of_one_environment_parks_beside_the_source_of_another() {
    let folder = Folder::new();
    for environment in ["staging", "production"] {
        std::fs::create_dir(folder.path(environment)).unwrap();
        folder.send(&format!("{environment}/orders"), &[("a", "bad")]);
    }
    folder.write("c.toml", folder.ok("init staging/orders --subscription billing"));
    folder.run("consume production/orders --subscription billing --config c.toml --until-end --exec exit 65").set_aside();
    assert!(folder.ok("parked list --log production/billing-parked").contains("billing"));
    folder.run("parked list --log staging/billing-parked").fails(&["no parked"]);
    assert!(!folder.path("production/billing-controls").exists());

    std::fs::remove_dir_all(folder.path("production/billing-parked")).unwrap();
    for command in ["init", "consume --config c.toml --until-end"] {
        let words = format!("{command} production/orders --subscription billing");
        folder.run(&words).fails(&["the progress says that keys are parked"]);
    }
    for name in ["'../a'", "''", "7", "'a', other = 1"] {
        folder.write("c.toml", format!("controls = {{ beside_source = {name} }}"));
        let consume = "consume staging/orders --subscription billing --config c.toml";
        folder.run(consume).fails(&["line 1", "expected { beside_source"]);
    }
}

#[cfg(feature = "postgres")]
#[test]
#[ignore = "needs scripts/postgres"]
fn a_park_log_in_another_database_gets_a_warning() {
    let (folder, id) = (Folder::new(), fastrand::u64(..));
    let server = std::env::var("PROCESSION_POSTGRES").unwrap();
    let consume = format!("consume {server}?log=orders-{id} --subscription s{id} --until-end");
    folder
        .write("c.toml", folder.ok(&format!("init {server}?log=orders-{id} --subscription s{id}")));
    assert!(!folder.run(&format!("{consume} --config c.toml")).err.contains("not in the source's"));
    let other = crate::postgres::new_database();
    let ended = folder.run(&format!("{consume} --park {other}?log=parked"));
    assert!(
        ended.code == Some(0) && ended.err.contains("not in the source's database"),
        "{ended:?}"
    );
}

#[cfg(feature = "kafka-ssl")]
#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_topic_is_set_up_with_the_properties_of_a_java_client() {
    use crate::kafka::{topic, variable};

    let (folder, name, brokers) =
        (Folder::new(), topic("open-init"), variable("PROCESSION_KAFKA_SECURE"));
    for user in ["reader", "writer"] {
        let lines = [
            &format!("bootstrap.servers={brokers}, {}", brokers.replace("127.0.0.1", "localhost")),
            "security.protocol SASL_SSL\nsasl.mechanism: SCRAM-SHA-256\nssl.protocol=TLSv1.2",
            &format!(
                "sasl.jaas.config=a.ScramLoginModule required \\\n username='{user}' password='{user}-secret';"
            ),
            &format!(
                "ssl.truststore.type=PEM\nssl.truststore.location={}",
                variable("PROCESSION_KAFKA_CA")
            ),
            "schema.registry.url=unused\nbasic.auth.user.info=a:secret\nkey.serializer=a.B",
            "group.id=old\nauto.offset.reset=earliest\nmax.request.size=1000000\nacks=all",
        ];
        folder.write(user, lines.join("\n"));
    }
    let log = format!("kafka://{brokers}/{name} --properties");
    let refused = folder.run(&format!("init {log} reader --subscription {name}"));
    refused.fails(&["cleanup.policy=compact", "max.message.bytes=1114124"]);
    assert_eq!(refused.err.matches("\nkafka-topics.sh ").count(), 3, "{refused:?}");
    assert_eq!(refused.err.matches("--allow-principal User:reader").count(), 3, "{refused:?}");
    check(&folder, &format!("{log} writer"), &name);
    let refused = folder.run(&format!("init {log} reader --subscription {name}"));
    refused.fails(&["lacks the permission Write", "\nkafka-acls.sh ", "--operation Write"]);

    // The user may create the topics "open-parked" and so on, but may not use the consumer group "open".
    let refused = folder.run(&format!("init {log} writer --subscription open"));
    refused.fails(&["Read on consumer group", "--group open --add"]);

    let unfit =
        procession::KafkaLog::connect(variable("PROCESSION_KAFKA"), format!("{name}-2-parked"));
    unfit
        .create(1.try_into().unwrap(), 1)
        .topic_config("cleanup.policy", "compact")
        .connect_blocking()
        .unwrap();
    let changes = "--add-config cleanup.policy=delete,retention.ms=-1,max.message.bytes=1114124";
    for _ in 0..2 {
        folder.run(&format!("init {log} writer --subscription {name}-2")).fails(&[changes]);
    }

    let limited = procession::KafkaLog::connect(variable("PROCESSION_KAFKA"), format!("{name}-3"));
    let limited = limited.create(1.try_into().unwrap(), 1).topic_config("retention.ms", "3600000");
    limited.connect_blocking().unwrap();
    let consume =
        format!("consume {log} writer --subscription {name}-3 --until-end --config c.toml");
    for (topic, problem) in [(3, "retention.ms=3600000, but needs -1"), (4, "does not exist")] {
        folder.write("c.toml", format!("on_exhausted.park.beside_source = '{name}-{topic}'"));
        folder.run(&consume).fails(&[problem]);
    }
}

//! `procession resize`.

use serde_json::json;

use crate::support::Folder;

#[test]
fn a_file_log_is_resized_up_and_down_also_beside_an_application() {
    let folder = Folder::new();
    folder.pipe("k,n\na,1\n", "send orders --key k --partitions 4").ok();
    assert!(folder.ok("resize orders --partitions 6").contains("from 4 to 6 partitions"));
    assert!(folder.ok("resize orders --partitions 6").contains("already has 6 partitions"));
    folder.pipe("k,n\na,2\n", "send orders --key k").ok();
    let application =
        futures::executor::block_on(procession::FileLog::open(folder.path("orders")).into_future())
            .unwrap();
    let resized = folder.run("resize orders --partitions 1 --json").json();
    assert_eq!(resized, [json!({"from": 6, "to": 1, "drained": []})]);
    assert_eq!(procession::Log::info(&application).partitions.get(), 1);
    folder.pipe("k,n\na,3\n", "send orders --key k").ok();
    futures::executor::block_on(application.close()).unwrap();
    let payloads =
        folder.run("consume orders --subscription s --until-end --json").column("payload");
    assert_eq!(payloads, [1, 2, 3].map(|n| format!(r#"{{"k":"a","n":"{n}"}}"#)));
}

#[test]
fn resize_refuses_bad_arguments_and_creates_no_log() {
    let folder = Folder::new();
    folder.refuses("resize orders", 2, "--partitions");
    folder.refuses("resize orders --partitions 0", 2, "--partitions");
    folder.refuses("resize orders --partitions 2 --subscription s", 1, "omit --subscription");
    folder.refuses("resize orders --partitions 2", 1, "orders");
    assert!(!folder.path("orders").exists());
}

#[cfg(feature = "kafka")]
#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_topic_grows_only_when_the_groups_that_would_reorder_keys_are_drained() {
    use crate::kafka::{topic, variable};

    let (folder, brokers) = (Folder::new(), variable("PROCESSION_KAFKA"));
    let [log, park] =
        ["resize", "resize-parked"].map(|name| format!("kafka://{brokers}/{}", topic(name)));
    let name = fastrand::u64(..).to_string();
    let consume = format!("consume {log} --subscription {name} --until-end --park {park}");
    folder.write("split.toml", "allow_split_groups = true");
    let (ordered, consume) = (consume.clone(), format!("{consume} --config split.toml"));
    let resize = format!("resize {log} --partitions 3");
    folder.pipe("k\na\n", &format!("send {log} --key k")).ok();
    folder.run(&format!("{resize} --subscription {name}")).fails(&["has no committed offsets"]);
    folder.run(&format!("{consume} --exec exit 65")).set_aside();
    folder
        .run(&format!("{resize} --subscription {name}"))
        .fails(&["has parked keys in partition 0"]);
    folder.pipe("k\na\n", &format!("send {log} --key k")).ok();
    folder.run(&resize).fails(&[&name, "a lag of 1 in partition 0", "Stop the producers first"]);
    folder
        .run(&format!("resize {log} --partitions 1"))
        .fails(&["it has 2", "cannot remove partitions"]);
    folder.run(&format!("parked redrive --log {park} a")).ok();
    folder.run(&consume).ok();
    let resized = folder.run(&format!("{resize} --subscription {name} --json")).json();
    assert_eq!(resized, [json!({"from": 2, "to": 3, "drained": [name]})]);
    assert!(folder.ok(&resize).contains("already has 3 partitions"));

    folder.run(&ordered).ok();
    folder.pipe("k\na\n", &format!("send {log} --key k")).ok();
    let resized = folder.run(&format!("resize {log} --partitions 5 --json")).json();
    assert_eq!(resized, [json!({"from": 3, "to": 5, "drained": []})]);
}

#[cfg(feature = "kafka")]
#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn status_and_explain_show_a_growth_and_consume_keeps_the_order() {
    use procession::Router;
    use procession::kafka::Murmur2;

    use crate::kafka::{topic, variable};

    let (folder, name) = (Folder::new(), topic("grown"));
    let log = format!("kafka://{}/{name}", variable("PROCESSION_KAFKA"));
    let routes =
        |key: &String| [2, 3].map(|count| Murmur2.route(key.as_bytes(), count.try_into().unwrap()));
    let key =
        (0..).map(|number| format!("case-{number}")).find(|key| routes(key) == [1, 0]).unwrap();
    let send = |step| {
        folder
            .pipe(
                format!("k,step\n{key},{step}\n"),
                &format!("send {log} --key k -X partitioner=murmur2_random"),
            )
            .ok();
    };
    let consume = format!("consume {log} --subscription {name} --until-end");
    folder.ok(&consume);
    send("opened");
    folder.ok(&format!("resize {log} --partitions 3"));
    send("closed");

    assert!(
        folder.ok(&format!("status {log} --subscription {name}")).contains("has gained partitions")
    );
    let explain = format!("explain {log} {key} --subscription {name}");
    assert_eq!(folder.fields(&explain, "partition unfinished"), json!([1, 2]));
    assert!(folder.ok(&explain).contains("in partition 0 must wait"));
    let printed = folder.ok(&consume);
    assert!(printed.find("opened").unwrap() < printed.find("closed").unwrap(), "{printed}");
}

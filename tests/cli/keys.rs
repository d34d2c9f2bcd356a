//! Key formats, ordering keys and the order.

use procession::{Headers, Record};
use serde_json::json;

use crate::support::Folder;

const CONSUME: &str = "consume log --subscription s --until-end";

pub(crate) fn debezium(version: u32, id: u32) -> String {
    json!({"schema": {"name": "orders.Key", "version": version}, "payload": {"id": id}}).to_string()
}

fn keyless(payload: &'static str) -> Record {
    Record::from_parts(None, Some(payload.into()), Headers::default(), None)
}

#[test]
fn a_key_is_printed_explained_and_redriven_by_its_name() {
    let cases: [(&str, Vec<u8>, &str); 8] = [
        ("int", (-2i32).to_be_bytes().into(), "-2"),
        // Its last byte is a quote.
        ("long", 34i64.to_be_bytes().into(), "34"),
        ("long", 12_345_678i64.to_be_bytes().into(), "12345678"),
        ("uuid", [0xab; 16].into(), "abababab-abab-abab-abab-abababababab"),
        ("avro-string", b"\0\0\0\0\x07\x0aord-7".into(), "ord-7"),
        ("avro-long", b"\0\0\0\0\x07\xd8\x04".into(), "300"),
        ("json:/payload/id", debezium(1, 42).into(), "42"),
        ("json:", br#"{"shop":"acme","id":7}"#.into(), "7,acme"),
    ];
    for (format, key, name) in cases {
        let folder = Folder::new();
        folder.append("log", [Record::new(key, "1"), Record::new("odd", "2")]);
        let run = |words: &str| folder.run(&format!("--json --key-format {format} {words}"));
        assert_eq!(run("cat log").column("key"), [name, "hex:6f6464"]);
        assert_eq!(run(&format!("cat log --key={name}")).column("payload"), ["1"]);
        // The other commands differ only by whether the text determines the bytes.
        if !["34", "42"].contains(&name) {
            continue;
        }
        drop(folder.open("parked"));
        let quoted = format!("key \"{name}\"");
        folder.write("stop.toml", "on_exhausted = 'stop'");
        run(&format!("{CONSUME} --config stop.toml --exec grep -q 2 || exit 65")).fails(&[&quoted]);
        assert_eq!(run(&format!("explain log -- {name}")).column("state"), ["unfinished"]);
        let parked = run(&format!("{CONSUME} --park parked --exec grep -q 2 || exit 65"));
        assert!(parked.err.contains(&quoted), "{parked:?}");
        assert_eq!(
            run(&format!("explain log --park parked -- {name}")).column("state"),
            ["parked"]
        );
        run(&format!("parked redrive --log parked -- {name}")).ok();
        assert_eq!(run(&format!("{CONSUME} --park parked")).column("key"), [name]);
    }
}

#[test]
fn without_a_format_each_output_has_a_spelling_that_commands_accept() {
    let (folder, name) = (Folder::new(), "hex:000000000000002a");
    folder.pipe("id\n42\n", "send log --key id --key-format long").ok();
    let ended = folder.run(&format!("{CONSUME} --park parked --log-format json --exec exit 65"));
    assert!(
        ended.err.contains(&format!("\"group\":\"{name}\"")) && !ended.err.contains("u{0}"),
        "{ended:?}"
    );
    let listed = folder.fields("parked list --log parked", "key exact_key");
    assert_eq!(listed, json!(["\0\0\0\0\0\0\0*", name]));
    folder.ok(&format!("parked redrive --log parked {name}"));

    folder.refuses("explain log 7 --key-format avro-long", 1, "was not seen");
    folder.refuses("cat log --key x --key-format long", 1, "does not fit");
    folder.refuses("cat log --key-format json:id", 2, "slash");
    folder
        .pipe("id\nx\n", "send log --key id --key-format long")
        .fails(&["line 2", "does not fit"]);
    folder.pipe("id\n1\n", "send log --key id --key-format avro-long").fails(&["Sent 0"]);
}

#[test]
fn an_ordering_key_keeps_the_order_across_a_change_of_the_key_schema() {
    let folder = Folder::new();
    folder.send(
        "log",
        &[(&debezium(1, 42), "bad"), (&debezium(2, 42), "later"), (&debezium(2, 7), "other")],
    );
    folder.write("c.toml", "ordering_key = 'json:/payload'");
    let consume = format!("{CONSUME} --config c.toml --park parked");
    assert_eq!(
        folder.run(&format!("{consume} --exec grep -v bad || exit 65")).set_aside(),
        "other\n"
    );
    folder.refuses(&format!("{consume} --key-format long"), 1, "text already");
    folder.ok("parked redrive --log parked 42");
    assert_eq!(folder.run(&format!("{consume} --json")).column("payload"), ["bad", "later"]);
}

#[test]
fn the_key_can_come_from_the_payload_and_a_tombstone_then_stops_the_consumer() {
    let folder = Folder::new();
    folder.append("log", [r#"{"id":1,"bad":1}"#, r#"{"id":2}"#, r#"{"id":1}"#].map(keyless));
    folder.write("c.toml", "ordering_payload = '/id'");
    let consume = format!("{CONSUME} --config c.toml --park parked --exec grep -v bad || exit 65");
    assert_eq!(folder.run(&consume).set_aside(), "{\"id\":2}\n");
    assert_eq!(folder.fields("parked list --log parked", "key letters"), json!(["1", 2]));

    let tombstone = || folder.append("log", [Record::new("k", "").with_payload(None)]);
    tombstone();
    folder.append("log", [keyless(r#"{"id":3}"#)]);
    folder.run(&consume).fails(&[
        "offset 3",
        "`absent_key`",
        "tombstone",
        "`ordering_payload = \"/id\"`",
    ]);
    folder.ok("skip log --subscription s --partition 0 --offset 3 --execute");
    assert_eq!(folder.ok(&consume), "{\"id\":3}\n");
    tombstone();
    folder.write("c.toml", "ordering_payload = '/id'\nabsent_key = 'fail'");
    folder.run(&consume).set_aside();
    assert_eq!(folder.fields("dead list --log parked", "offset"), json!([5]));
}

#[test]
fn in_the_order_of_a_partition_a_record_without_a_key_waits_for_all_earlier_ones() {
    let folder = Folder::new();
    folder.append("log", [Record::new("a", "a"), keyless("-"), Record::new("b", "b")]);
    folder.write("c.toml", "order = 'partition'");
    let consume = format!("{CONSUME} --config c.toml");
    folder.refuses(&format!("{consume} --park parked"), 1, "`order = \"key\"`");
    let retries_a = "[ $PROCESSION_KEY$PROCESSION_ATTEMPT != a1 ] && cat";
    assert_eq!(folder.ok(&format!("{consume} --exec {retries_a}")), "a-b");
}

#[test]
fn the_configuration_is_read_as_windows_saves_it() {
    let (folder, text) = (Folder::new(), "\u{feff}# größe\r\nordering_payload = '/id'\r\n");
    folder.send("log", &[("k", r#"{"id":7}"#)]);
    let utf16 = |unit: fn(u16) -> [u8; 2]| Vec::from_iter(text.encode_utf16().flat_map(unit));
    for (name, bytes) in
        [("a", text.into()), ("b", utf16(u16::to_le_bytes)), ("c", utf16(u16::to_be_bytes))]
    {
        folder.write(name, bytes);
        let consume = format!("consume log --subscription {name} --until-end --config {name}");
        assert_eq!(folder.fields(&consume, "key"), json!(["7"]));
    }
}

#[test]
fn a_key_that_does_not_fit_the_setting_is_shown_with_it() {
    let (folder, key) = (Folder::new(), r#"{"id":{"scale":0,"value":"Kg=="}}"#);
    folder.send("log", &[(key, "1")]);
    folder.write("c.toml", "ordering_key = 'json:'");
    let ended = folder.run(&format!("{CONSUME} --config c.toml"));
    ended.fails(&[key, "`ordering_key = \"json:\"`"]);
    assert!(!ended.err.contains("procession skip"), "{ended:?}");
}

#[test]
fn an_ordering_key_in_two_partitions_stops_the_consumer_before_it_is_reordered() {
    let rows = Vec::from_iter((0..40).map(|n| format!("{n},{}\n", n % 5))).concat();
    for key in ["order", "customer"] {
        let folder = Folder::new();
        folder.pipe(format!("order,customer\n{rows}"), &format!("send log --key {key}")).ok();
        folder.write("c.toml", "ordering_payload = '/customer'");
        let consume = format!("{CONSUME} --config c.toml --exec cat");
        if key == "order" {
            let ended = folder.run(&consume);
            assert_eq!(ended.out, "");
            ended.fails(&["`allow_split_groups`"]);
            folder.write("c.toml", "ordering_payload = '/customer'\nallow_split_groups = true");
        }
        assert_eq!(folder.ok(&consume).matches("customer").count(), 40);
    }
}

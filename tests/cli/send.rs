//! `send`.

use rustix::process::Signal;

use crate::support::Folder;

#[test]
fn send_creates_a_log_and_appends_csv_and_json_lines() {
    let folder = Folder::new();
    folder.write("in.csv", b"Orders\r\nID;ITEM\r\n7;K\xe4se\r\n;\r\n");
    let words = "send log --file in.csv --key id --partitions 3";
    folder.run(words).fails(&["in.csv: line 3", "UTF-8", "--encoding"]);
    let sent = folder.run(&format!("{words} --encoding windows-1252"));
    assert!(sent.err.contains("above the header on line 2"), "{sent:?}");
    assert_eq!(sent.ok(), "sent 1 record to log\n");
    assert_eq!(folder.pipe("{\"id\": 7}", "send log --key id --json").ok(), "{\"sent\":1}\n");
    let payloads = folder.run("cat log --key 7 --json").column("payload");
    assert_eq!(payloads, [r#"{"id":"7","item":"Käse"}"#, r#"{"id": 7}"#]);
    folder
        .pipe("id\n7\n", "send log --key id --partitions 4")
        .fails(&["3 partitions, not 4; omit --partitions"]);
}

#[test]
fn the_lines_of_cat_are_copied_exactly() {
    let folder = Folder::new();
    let lines = [
        r#"{"key":"hex:00ff","partition":0,"offset":0,"timestamp_ms":5,"headers":[["a","hex:ff"],["a",null],["b",""]],"payload":"/wA=","payload_encoding":"base64"}"#,
        r#"{"key":"a\n","exact_key":"hex:610a","partition":0,"offset":1,"timestamp_ms":-1,"headers":[],"payload":null,"payload_encoding":"utf-8"}"#,
        r#"{"key":null,"partition":0,"offset":2,"timestamp_ms":7,"headers":[],"payload":"","payload_encoding":"utf-8"}"#,
    ];
    folder.pipe(lines.join("\n"), "send log --partitions 1").ok();
    assert_eq!(folder.run("cat log --json").ok(), lines.join("\n") + "\n");

    let without_payload = lines[1].replace(r#""payload":null,"#, "");
    folder.pipe(&without_payload, "send log").fails(&["line 1", "missing field `payload`"]);
    folder.pipe(r#"{"id":7}"#, "send log").fails(&["pass `--key FIELD`"]);
    folder.pipe("id\n7\n", "send log").fails(&["pass `--key COLUMN`"]);
}

#[test]
fn a_key_is_read_as_it_is_printed() {
    let folder = Folder::new();
    folder.pipe("k\nhex:00ff\n-1001234\nhex:41\n", "send log --key k --partitions 1").ok();
    assert_eq!(folder.run("cat log --json").column("key"), ["hex:00ff", "-1001234", "A"]);
    assert_eq!(folder.run("cat log --key -1001234 --json").column("key"), ["-1001234"]);
    folder.pipe("k\nhex:4\n", "send log --key k").fails(&["line 2", "not valid hex"]);
}

#[test]
fn a_command_can_tell_a_tombstone_from_an_empty_payload() {
    let folder = Folder::new();
    let line = |payload| {
        format!(r#"{{"key":"a","headers":[],"payload":{payload},"payload_encoding":"utf-8"}}"#)
    };
    folder.pipe(["null", "\"\""].map(line).join("\n"), "send log").ok();
    let consume = "consume log --subscription s --until-end --exec echo ${PROCESSION_TOMBSTONE:-0}";
    assert_eq!(folder.ok(consume), "1\n0\n");
}

#[test]
fn more_records_than_fit_in_flight_are_sent_in_order() {
    let folder = Folder::new();
    let lines: Vec<_> = (0..25_000).map(|n| format!("{{\"k\":{},\"n\":{n}}}", n % 7)).collect();
    folder.write("in.jsonl", lines.join("\n"));
    folder.run("send log --file in.jsonl --key k --partitions 1").ok();
    assert!(folder.run("cat log --json").column("payload") == lines);
}

#[test]
fn a_bad_file_appends_nothing_and_bad_standard_input_reports_the_count() {
    let folder = Folder::new();
    folder.send("log", &[]);
    let cases = [
        ("c".to_owned(), "1 field"),
        (",3".to_owned(), "the key \"k\" is empty"),
        (format!("c,{}", "x".repeat(2 << 20)), "the log's limit is"),
        ("x".repeat(17 << 20), "longer than 16 MiB"),
    ];
    for (before, (line, cause)) in cases.iter().enumerate() {
        let text = format!("k,v\na,1\nb,2\n{line}\nd,4\n");
        folder.write("in.csv", &text);
        folder.run("send log --key k --file in.csv").fails(&["line 4", cause, "Sent 0 records"]);
        assert_eq!(folder.run("cat log").ok().lines().count(), before * 2);
        let piped = folder.pipe(&text, "send log --key k --json");
        piped.fails(&["standard input: line 4", cause, "Sent 2 records"]);
        assert_eq!(piped.out, "{\"sent\":2}\n");
    }
    folder.write("in.csv", "k,v\na,1\n");
    folder.run("send new --key id --file in.csv").fails(&["line 1: no column \"id\""]);
    folder.run("send new --key k --file absent.csv").fails(&["absent.csv", "No such file"]);
    assert!(!folder.path("new").exists());
}

#[test]
fn standard_input_is_sent_as_it_arrives_and_a_signal_reports_the_count() {
    let folder = Folder::new();
    folder.send("log", &[]);
    let mut send = folder.start("send log --key k");
    send.write("{\"k\":\"a\"}\n");
    assert_eq!(folder.start("cat log --follow").line(), "0:0\ta\t{\"k\":\"a\"}");
    send.signal(Signal::INT);
    send.wait_with_open_input().fails(&["interrupted", "Sent 1 record "]);
}

#[test]
fn without_a_socket_send_and_consume_name_the_process_that_has_the_log_open() {
    let folder = Folder::new();
    let _log = folder.options("log").socket(false).open_blocking().unwrap();
    let process = format!("process {}", std::process::id());
    folder.pipe("k\na\n", "send log --key k").fails(&[&process, "Nothing was sent"]);
    folder.run("consume log --subscription s").fails(&[&process, "procession cat"]);
}

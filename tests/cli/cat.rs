//! `cat`.

use std::fs;

use futures::executor::block_on;
use procession::{Headers, Record};
use rustix::process::Signal;
use serde_json::json;

use crate::support::Folder;

#[test]
fn binary_data_and_terminal_escapes_are_printed_safely() {
    let folder = Folder::new();
    let escapes = "\u{1b}[2J\u{9b}\0";
    let records = [
        Record::new(b"\x00\xff".to_vec(), b"\xff\xfe".to_vec()),
        Record::new(escapes, escapes),
        Record::from_parts(None, None, Headers::EMPTY, None),
    ];
    folder.append("log", records);
    let text = "0:0\thex:00ff\t(base64) //4=\n\
                0:1\thex:1b5b324ac29b00\t\\u{1b}[2J\\u{9b}\\u{0}\n\
                0:2\t(no key)\t(tombstone)\n";
    assert_eq!(folder.run("cat log").ok(), text);
    assert_eq!(folder.run("cat log --key hex:00ff").ok().lines().count(), 1);

    let printed = folder.run("cat log --json");
    assert!(!printed.out.replace('\n', "").contains(char::is_control), "{printed:?}");
    let lines = printed.json();
    let fields = ["key", "partition", "offset", "payload", "payload_encoding"];
    let values: Vec<_> = lines.iter().map(|line| fields.map(|name| &line[name])).collect();
    let expected = json!([
        ["hex:00ff", 0, 0, "//4=", "base64"],
        [escapes, 0, 1, escapes, "utf-8"],
        [null, 0, 2, null, "utf-8"],
    ]);
    assert_eq!(json!(values), expected);
    let mut consumed = folder.run("consume log --subscription s --until-end --json").json();
    consumed.sort_by_key(|line| line["offset"].as_u64());
    assert_eq!(consumed, lines);
}

#[test]
fn cat_follows_a_writer_until_a_signal_or_a_closed_pipe() {
    let folder = Folder::new();
    let log = folder.open("log");
    let [mut first, mut second] = [(); 2].map(|()| folder.start("cat log --follow --key a"));
    for (offset, payload) in [(1, "x"), (3, "y")] {
        for key in ["b", "a"] {
            block_on(log.producer().send(Record::new(key, payload))).unwrap();
        }
        let expected = format!("0:{offset}\ta\t{payload}");
        assert_eq!([first.line(), second.line()], [expected.clone(), expected]);
    }
    assert_eq!(folder.run("cat log").ok().lines().count(), 4);
    first.signal(Signal::TERM);
    second.close_output();
    for ended in [first.wait(), second.wait()] {
        assert_eq!((ended.code, ended.err.as_str()), (Some(0), ""));
    }
}

#[test]
fn a_damaged_record_is_an_error_and_is_not_printed() {
    let folder = Folder::new();
    folder.send("log", &[("a", "pay=100")]);
    for entry in fs::read_dir(folder.path("log")).unwrap() {
        let path = entry.unwrap().path();
        let mut bytes = fs::read(&path).unwrap_or_default();
        if let Some(at) = bytes.windows(7).take(1 << 16).position(|part| part == b"pay=100") {
            bytes[at + 4] = b'9';
            fs::write(path, bytes).unwrap();
        }
    }
    for words in ["cat log", "consume log --subscription s --until-end"] {
        let ended = folder.run(words);
        ended.fails(&["log"]);
        assert_eq!(ended.out, "");
    }
}

//! `consume`.

use std::io::Read;

use procession::Record;
use rustix::process::Signal;

use crate::support::Folder;

const TO_END: &str = "consume log --subscription s --until-end";

#[test]
fn commands_run_in_order_per_key_and_in_parallel_across_keys() {
    let folder = Folder::new();
    folder.send("log", &[("a", "1"), ("a", "2"), ("b", "1"), ("a", "3"), ("b", "2")]);
    // Key a can start only after key b has finished.
    let script = r#"n=$(cat); [ $PROCESSION_KEY = b ] || until [ -e b2 ]; do sleep 0.01; done
                    echo $PROCESSION_KEY$n; touch $PROCESSION_KEY$n"#;
    let words = format!("{TO_END} --concurrency 2 --exec {script}");
    assert_eq!(folder.run(&words).ok(), "b1\nb2\na1\na2\na3\n");
    assert_eq!(folder.run(&words).ok(), "");
}

#[test]
fn keys_reach_the_command_only_through_its_environment() {
    let folder = Folder::new();
    let keys: [&[u8]; 3] = [b"$(touch x); \x1b[2J", b"a\0b", b"\xff"];
    // The command does not read these payloads, which are larger than a pipe's buffer.
    folder.append("log", keys.map(|key| Record::new(key.to_vec(), vec![0; 100_000])));
    let script = r#"printf '%s\n' "$PROCESSION_KEY""#;
    let out = folder.run(&format!("{TO_END} --exec {script} > key$PROCESSION_OFFSET"));
    assert_eq!(out.code, Some(0));
    let seen = ["key0", "key1", "key2"].map(|name| folder.read(name));
    assert_eq!(seen, ["$(touch x); \x1b[2J\n", "hex:610062\n", "hex:ff\n"]);
    assert!(!folder.path("x").exists());
}

#[test]
fn the_exit_code_is_the_verdict() {
    let folder = Folder::new();
    folder.send("log", &[("a\u{1b}", "1"), ("a\u{1b}", "2")]);
    folder.write("stop.toml", "on_exhausted = 'stop'");
    let run = |rest: &str| folder.run(&format!("{TO_END} --config stop.toml {rest}"));
    let stopped = run("--exec cat; exit 65");
    stopped.fails(&["offset 0", "65"]);
    assert!(stopped.out == "1" && !stopped.err.contains('\u{1b}'), "{stopped:?}");
    let exhausted = run("--attempts 2 --exec cat; exit 1");
    exhausted.fails(&["after 2 attempts"]);
    assert_eq!(exhausted.out, "11");
    run("--park parked --attempts 1 --exec ./absent").fails(&["not found", "nothing was skipped"]);
    assert_eq!(run("--park parked --exec cat; [ $PROCESSION_ATTEMPT = 2 ]").ok(), "1122");
}

#[test]
fn a_failed_key_is_parked_and_redriven_in_order() {
    let folder = Folder::new();
    folder.send("log", &[("a", "1"), ("b", "2"), ("a", "3")]);
    folder.send("other", &[("a", "1")]);
    for park in ["log", "other"] {
        folder.run(&format!("{TO_END} --park {park}")).fails(&["a log of other records"]);
    }
    let first = folder.run(&format!("{TO_END} --park parked --exec grep -v 1 || exit 65"));
    assert!(first.err.contains("records parked: 2"), "{first:?}");
    assert_eq!(first.set_aside(), "2\n");
    folder.ok("parked redrive --log parked a");
    assert_eq!(folder.run(&format!("{TO_END} --park parked --exec exit 65")).set_aside(), "");
    assert_eq!(folder.run("parked redrive --log parked a --json").json()[0]["records"], 2);
    assert_eq!(folder.run(&format!("{TO_END} --park parked --json")).column("payload"), ["1", "3"]);
}

#[test]
fn a_signal_lets_the_running_command_finish_and_commits_it() {
    for signal in [Signal::INT, Signal::TERM] {
        let folder = Folder::new();
        folder.send("log", &[("a", "1")]);
        let script = "echo started; until [ -e go ]; do sleep 0.01; done; cat";
        let mut consumer = folder.start(&format!("consume log --subscription s --exec {script}"));
        assert_eq!(consumer.line(), "started");
        consumer.signal(signal);
        folder.write("go", "");
        assert_eq!(consumer.wait().ok(), "1");
        assert_eq!(folder.run(TO_END).ok(), "");
    }
}

#[test]
fn a_second_signal_kills_the_command_and_its_record_runs_again() {
    let folder = Folder::new();
    folder.send("log", &[("a", "1")]);
    let mut consumer = folder.start(&format!("{TO_END} --exec echo started; sleep 60; echo late"));
    assert_eq!(consumer.line(), "started");
    consumer.signal(Signal::INT);
    consumer.signal(Signal::TERM);
    // The output ends only when the command's processes have exited too.
    let ended = consumer.wait();
    assert!(matches!(ended.code, Some(130 | 143)) && ended.out.is_empty(), "{ended:?}");
    assert_eq!(folder.run(TO_END).ok(), "0:0\ta\t1\n");
}

#[test]
fn a_closed_pipe_ends_quietly_and_leaves_unprinted_records_unfinished() {
    let folder = Folder::new();
    // Each record is larger than a pipe's buffer, so none can be printed in full.
    folder.append("log", (0..2).map(|_| Record::new("a", "x\n".repeat(1 << 17))));
    let consume = "consume log --subscription s --park parked --attempts 1";
    for words in ["cat log", consume, &format!("{consume} --exec cat")] {
        let mut running = folder.start(words);
        running.wait_for_output();
        running.close_output();
        let ended = running.wait();
        assert_eq!((ended.code, ended.err.as_str()), (Some(0), ""), "{words}");
    }
    assert_eq!(folder.run(TO_END).ok().lines().count(), 2);
}

#[cfg(target_os = "linux")]
#[test]
fn records_that_the_reader_of_a_pipe_has_not_read_stay_unfinished() {
    let folder = Folder::new();
    folder.send("log", &[("a", "1"), ("a", "2"), ("a", "3"), ("a", "4")]);
    let (mut reader, writer) = std::io::pipe().unwrap();
    let mut consumer = folder.command(TO_END).stdout(writer).spawn().unwrap();
    // One line, and one byte of the next.
    reader.read_exact(&mut [0; 9]).unwrap();
    drop(reader);
    assert!(consumer.wait().unwrap().success());
    assert_eq!(folder.run(&format!("{TO_END} --json")).column("payload"), ["2", "3", "4"]);
}

#[test]
fn a_backlog_is_printed_with_few_writes_and_in_the_order_of_each_key() {
    const RECORDS: usize = 20_000;
    for keys in [1, RECORDS] {
        let folder = Folder::new();
        folder.append(
            "log",
            (0..RECORDS).map(|n| Record::new((n % keys).to_string(), n.to_string())),
        );
        let (mut reader, writer) = std::io::pipe().unwrap();
        let mut consumer = folder.command(TO_END).stdout(writer).spawn().unwrap();
        // The command waits until a write is read, so there are at least as many reads.
        let (mut text, mut buffer, mut reads) = (Vec::new(), vec![0; 1 << 16], 0);
        while let length @ 1.. = reader.read(&mut buffer).unwrap() {
            text.extend(&buffer[..length]);
            reads += 1;
        }
        assert!(consumer.wait().unwrap().success());
        let mut numbers: Vec<_> = str::from_utf8(&text).unwrap().lines().map(payload).collect();
        numbers.sort_by_key(|number| number % keys);
        assert!(numbers.into_iter().eq(0..RECORDS), "{keys} keys");
        assert!(reads < RECORDS / 2, "{keys} keys: {reads} reads");
        assert_eq!(folder.ok(TO_END), "");
    }
}

#[cfg(target_os = "linux")]
#[test]
fn a_reader_that_buffers_and_exits_early_loses_no_record() {
    let folder = Folder::new();
    folder.append("log", (0..5_000).map(|n| Record::new("a", n.to_string())));
    let mut next = 0;
    for _ in 0..3 {
        let mut running = folder.start(TO_END);
        let numbers: Vec<_> = (0..1_000).map(|_| payload(&running.line())).collect();
        running.close_output();
        running.wait().ok();
        assert!(numbers[0] <= next && next <= numbers[0] + 10, "{} after {next}", numbers[0]);
        next = numbers[999] + 1;
    }
}

fn payload(line: &str) -> usize {
    line.rsplit('\t').next().unwrap().parse().unwrap()
}

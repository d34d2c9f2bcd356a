//! Goal: every hand-made history of the folder `cases` is judged as its file says.
//! Method: `NAME.jsonl` is the history, `NAME.expect` its options, the last line of the verdict, and
//! why. Most were written from the text of the format alone.

use std::fs;
use std::path::{Path, PathBuf};

use procession_ordercheck::{Checker, Options, explain, parse};

fn options(words: &str) -> Options {
    let mut options = Options::default();
    let mut words = words.split_whitespace();
    while let Some(word) = words.next() {
        match word {
            "--dedup" => options.dedup = true,
            "--allow-backlog" => options.allow_backlog = true,
            "--cascade" => options.cascade = true,
            "--max-replay" => options.max_replay = Some(words.next().unwrap().parse().unwrap()),
            "--scope" => options.partition_scope = words.next().unwrap() == "partition",
            other => panic!("no option {other}"),
        }
    }
    options
}

/// The last line of the verdict over a history, and the one that is expected.
fn judge(history: &Path) -> (String, String) {
    let expect = fs::read_to_string(history.with_extension("expect")).unwrap();
    let field = |name: &str| {
        let mut lines = expect.lines().filter_map(|line| line.strip_prefix(name));
        lines.next().unwrap_or_else(|| panic!("{}: no {name}", history.display())).trim()
    };
    let mut checker = Checker::new(options(field("options:")));
    for line in fs::read_to_string(history).unwrap().lines() {
        checker.line(line).unwrap_or_else(|error| panic!("{}: {error}", history.display()));
    }
    let report = checker.finish().to_string();
    (report.lines().last().unwrap().to_owned(), field("last:").to_owned())
}

#[test]
fn every_case_gets_the_verdict_that_its_file_says() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/cases");
    let files = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let mut histories: Vec<PathBuf> =
        files.filter(|path| path.extension().is_some_and(|kind| kind == "jsonl")).collect();
    histories.sort();
    assert!(histories.len() >= 67, "{} cases are not all", histories.len());
    let mut wrong = Vec::new();
    for history in &histories {
        let (found, expected) = judge(history);
        if found != expected {
            let name = history.file_stem().unwrap().to_string_lossy();
            wrong.push(format!("{name}\n  found    {found}\n  expected {expected}"));
        }
    }
    assert!(wrong.is_empty(), "{} of {}:\n{}", wrong.len(), histories.len(), wrong.join("\n"));
}

#[test]
fn a_newline_in_a_name_forges_no_line_of_a_report() {
    let lines = [
        r#"{"t":1,"e":"stored","o":0,"g":"a"}"#,
        r#"{"t":2,"e":"own","s":"q\nA9 z","m":"m\nA9","ep":1}"#,
        r#"{"t":3,"e":"drop","s":"q\nA9 z","m":"m\nA9","ep":1,"how":"lost"}"#,
        r#"{"t":4,"e":"begin","o":0,"g":"a","s":"q\nA9 z","m":"m\nA9","ep":1}"#,
        r#"{"t":5,"e":"begin","o":0,"g":"a","s":"q\nA9 z","m":"m\nA9","ep":1}"#,
        r#"{"t":6,"e":"end","o":0,"g":"a","s":"q\nA9 z","m":"m\nA9","ep":1,"v":"ok"}"#,
        r#"{"t":7,"e":"effect","o":0,"g":"a","s":"q\nA9 z","m":"m\nA9","ep":1,"res":"applied"}"#,
        r#"{"t":8,"e":"park","o":0,"g":"a","s":"q\nA9 z","why":"w\nA9"}"#,
        r#"{"t":9,"e":"redrive","o":0,"g":"a","s":"q\nA9 z"}"#,
        r#"{"t":10,"e":"commit","s":"q\nA9 z","o":0,"done":[],"m":"m\nA9","ep":1,"res":"ok"}"#,
        r#"{"t":11,"e":"reset","s":"q\nA9 z","o":0}"#,
        r#"{"t":12,"e":"pause","m":"m\nA9"}"#,
        r#"{"t":13,"e":"resume","m":"m\nA9"}"#,
        r#"{"t":14,"e":"crash","m":"m\nA9"}"#,
    ];
    let mut checker = Checker::new(Options::default());
    for (at, line) in lines.iter().enumerate() {
        checker.line(line).unwrap();
        let told = explain::explain(&parse(at as u64 + 1, line).unwrap().1);
        assert!(!told.contains('\n'), "{told}");
        assert_eq!(at > 0, told.contains("\\n"), "{told}");
    }
    let report = checker.finish();
    assert_eq!(report.anomalies.len(), 1);
    let text = report.to_string();
    assert_eq!(text.lines().count(), 2, "{text}");
    assert!(text.contains(r#"(subscription "q\nA9 z")"#), "{text}");
}

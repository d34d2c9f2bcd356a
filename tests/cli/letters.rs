//! The `procession` CLI: its output, its effect on the next run, and its errors.

pub(crate) mod errors;
mod headers;
mod refusals;
mod selections;
mod sources;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};

use futures::executor::block_on;
use procession::file::OpenOptions;
use procession::{
    AbsentKey, Batch, Class, Failure, FileLog, GroupKey, Headers, Log, Partition, Policy, Position,
    Record, Turn, Version,
};
use serde_json::Value;
use tempfile::TempDir;

/// What the program did.
#[derive(Debug)]
struct Printed {
    code: Option<i32>,
    out: String,
    err: String,
}

fn run(mut command: Command, input: &str) -> Printed {
    let piped = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = piped.spawn().unwrap();
    // Who asks nothing reads nothing.
    let _ = child.stdin.take().unwrap().write_all(input.as_bytes());
    let output = child.wait_with_output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    Printed { code: output.status.code(), out: text(output.stdout), err: text(output.stderr) }
}

fn procession(words: &str, dir: &Path) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_procession"));
    command.env_remove("COLUMNS").args(words.split(' ')).arg("--log").arg(dir);
    command
}

/// Small files, since each test makes some.
fn open(path: PathBuf) -> OpenOptions {
    FileLog::open(path).partitions(1).segment_bytes(4 << 20)
}

/// A subscription "archive" of permits whose handler fails permanently at payloads that begin with "bad"
/// (parked) or "torn" (dead letters), with one log for the letters of both.
struct Archive(TempDir);

impl Archive {
    fn new(records: &[(&str, &str)]) -> Self {
        let archive = Self(tempfile::tempdir().unwrap());
        archive.send(records);
        archive
    }

    /// With letters of the groups a (2, parked), b (3, parked) and c (1, dead).
    fn with_letters() -> Self {
        // Keys have no order within one run, so a first run parks b before a.
        let archive = Self::new(&[("a", "0"), ("b", "bad 0")]);
        assert_eq!(archive.run(false), ["a 0"]);
        archive.send(&[("a", "bad 1"), ("c", "torn 0"), ("b", "1")]);
        archive.send(&[("a", "2"), ("c", "1"), ("b", "2")]);
        assert_eq!(archive.run(false), ["c 1"]);
        archive
    }

    fn letters(&self) -> PathBuf {
        self.0.path().join("letters")
    }

    fn permits(&self) -> PathBuf {
        self.0.path().join("permits")
    }

    fn send(&self, records: &[(&str, &str)]) {
        let records = records
            .iter()
            .map(|(group, payload)| Record::new(group.to_string(), payload.to_string()));
        self.append(records);
    }

    fn append(&self, records: impl IntoIterator<Item = Record>) {
        block_on(async {
            let log = open(self.permits()).await.unwrap();
            log.append(Batch::many(records.into_iter().map(|record| (Partition::new(0), record))))
                .await;
            log.close().await.unwrap();
        });
    }

    /// To the end of what is there, and of what was redriven. Returns what was done.
    fn run(&self, fixed: bool) -> Vec<String> {
        block_on(async {
            let letters = open(self.letters()).await.unwrap();
            let done = self.run_with(letters.clone(), fixed).await;
            letters.close().await.unwrap();
            done
        })
    }

    async fn run_with(&self, letters: FileLog, fixed: bool) -> Vec<String> {
        let log = open(self.permits()).await.unwrap();
        let done = Arc::new(Mutex::new(Vec::new()));
        let effects = Arc::clone(&done);
        let handle = move |turn: Turn| {
            let payload = String::from_utf8_lossy(turn.payload()).into_owned();
            let group = turn.group().map(GroupKey::to_string).unwrap_or_default();
            let result = match payload.split(' ').next() {
                Some("bad") if !fixed => Err(Failure::permanent("no such case")),
                Some("torn") if !fixed => Err(Failure::corrupt("not a number")),
                _ => {
                    effects.lock().unwrap().push(format!("{group} {payload}"));
                    Ok(())
                }
            };
            std::future::ready(result)
        };
        log.subscribe("archive")
            .absent_key(AbsentKey::Serial)
            .on_exhausted(Policy::park(letters.clone()))
            .on_exhausted_of(Class::Corrupt, Policy::dead_letter(letters))
            .until_end()
            .run(handle)
            .await
            .unwrap();
        log.close().await.unwrap();
        let mut done = std::mem::take(&mut *done.lock().unwrap());
        // Stable: the order inside a group stays.
        done.sort_by_key(|done| done.split(' ').next().unwrap().to_owned());
        done
    }

    fn say(&self, words: &str) -> Printed {
        run(procession(words, &self.letters()), "")
    }

    /// What it says, which has to work.
    fn ask(&self, words: &str) -> String {
        let output = self.say(words);
        assert_eq!((output.code, output.err.as_str()), (Some(0), ""), "{words}: {output:?}");
        output.out
    }

    fn json(&self, words: &str) -> Vec<Value> {
        let lines = self.ask(&format!("{words} --json"));
        lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    /// Refused, with these words among the reasons.
    fn refuses(&self, words: &str, why: &str) {
        let output = self.say(words);
        assert_eq!((output.code, output.out.as_str()), (Some(1), ""), "{words}: {output:?}");
        assert!(output.err.contains(why), "{words}: {}", output.err);
    }
}

// ---- Looking -----------------------------------------------------------------------------------

#[test]
fn list_names_every_group_of_its_kind_and_sums_up() {
    let archive = Archive::with_letters();
    let list = archive.ask("parked list");
    let lines: Vec<&str> = list.lines().collect();
    assert!(lines[0].starts_with("KEY  KIND    RECORDS  SUBSCRIPTION  PARTITION  OFFSET"));
    let words = |line: &str| line.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
    assert_eq!(words(lines[1])[..7], ["a", "parked", "2", "archive", "0", "2", "1"]);
    assert_eq!(words(lines[2])[..7], ["b", "parked", "3", "archive", "0", "1", "1"]);
    assert!(lines[1].ends_with(" s  permanent failure: no such case"), "{list}");
    assert_eq!(lines[3..], ["5 records in 2 keys"]);
    let dead = archive.ask("dead list");
    assert!(dead.contains("\nc    dead") && dead.ends_with("\n1 record in 1 key\n"), "{dead}");
}

#[test]
fn a_narrow_terminal_gets_the_whole_error_below_its_key() {
    let archive = Archive::with_letters();
    let mut command = procession("parked list", &archive.letters());
    command.env("COLUMNS", "95");
    let output = run(command, "");
    let whole = output.out.matches(" s\n    permanent failure: no such case\n").count();
    assert!(whole == 2 && output.out.lines().all(|line| line.len() <= 95), "{}", output.out);
    assert!(output.out.ends_with("\n5 records in 2 keys\n"), "{}", output.out);
}

#[test]
fn show_prints_letters_in_order_with_payloads_and_errors() {
    let archive = Archive::with_letters();
    let shown = archive.ask("parked show b");
    let mut lines = shown.lines().skip(1);
    assert!(lines.next().unwrap().ends_with("  bad 0"), "{shown}");
    assert_eq!(lines.next().unwrap().trim(), "permanent failure: no such case");
    assert!(lines.next().unwrap().ends_with("  1") && lines.next().unwrap().ends_with("  2"));
    assert_eq!(lines.collect::<Vec<_>>(), ["3 records of key \"b\", parked"]);
}

#[test]
fn json_has_a_line_for_each_with_names_that_stay() {
    let archive = Archive::with_letters();
    let list = archive.json("parked list");
    assert_eq!((&list[0]["key"], &list[0]["letters"]), (&"b".into(), &3.into()));
    assert_eq!((list.len(), &list[0]["redrive_requested"]), (2, &false.into()));
    archive.ask("parked redrive a");
    for (line, is_requested) in archive.json("parked list").iter().zip([false, true]) {
        assert_eq!(line["redrive_requested"], is_requested);
    }
    let shown = archive.json("dead show c");
    let [letter] = &shown[..] else { panic!("one letter: {shown:?}") };
    let mut names: Vec<_> = letter.as_object().unwrap().keys().map(String::as_str).collect();
    names.sort_unstable();
    let stable = "at_ms attempts class error headers id key kind log log_name offset partition payload \
                  skipped subscription timestamp_ms";
    assert_eq!(names, stable.split(' ').collect::<Vec<_>>());
    assert_eq!((&letter["payload"], &letter["class"]), (&"torn 0".into(), &"corrupt".into()));
    assert_eq!((&letter["kind"], &letter["offset"]), (&"dead".into(), &3.into()));
    assert_eq!(letter["error"], "corrupt failure: not a number");
}

/// A consumer has the dead-letter log open without a socket, in this process; the CLI is another one.
#[test]
fn a_log_that_is_in_use_can_be_looked_at_and_an_order_says_who_has_it() {
    let archive = Archive::new(&[("a", "bad 0"), ("a", "1")]);
    let letters = block_on(async {
        let letters = open(archive.letters()).socket(false).await.unwrap();
        assert!(archive.run_with(letters.clone(), false).await.is_empty());
        // Others see a record once the writer has reported that it is synced.
        let reader = FileLog::open(archive.letters()).read_only().await.unwrap();
        let (end, mut seen) = (letters.ends(Position::End).await.unwrap(), Version::NEVER);
        while reader.ends(Position::End).await.unwrap() != end {
            seen = reader.changed(seen).await.unwrap();
        }
        letters
    });
    assert!(archive.ask("parked list").ends_with("2 records in 1 key\n"));
    assert_eq!(archive.json("parked show a").len(), 2);
    for order in
        ["redrive a", "redrive --all", "discard a --execute", "release a", "skip 0:1 --execute"]
    {
        archive.refuses(&format!("parked {order}"), &format!("process {}", std::process::id()));
        archive.refuses(&format!("parked {order}"), "`Letters` on this log");
    }
    drop(letters);
    archive.ask("parked redrive a");
}

#[cfg(unix)]
#[test]
fn every_change_works_on_a_log_that_is_in_use() {
    let archive = Archive::with_letters();
    let letters = open(archive.letters()).open_blocking().unwrap();
    let places: Vec<_> = archive.json("parked show b").iter().map(|it| it["id"].clone()).collect();
    let place = |number: usize| places[number].as_str().unwrap();
    archive.ask(&format!("parked supersede {} --payload fixed", place(0)));
    archive.ask(&format!("parked skip {} --execute", place(1)));
    assert!(archive.ask("parked redrive b").contains("will be redriven now, or"));
    archive.ask("parked release a");
    archive.ask("dead discard c --execute");
    archive.send(&[("a", "3")]);
    assert_eq!(block_on(archive.run_with(letters, false)), ["a 3", "b fixed", "b 2"]);
    assert_eq!(archive.json("dead list").len(), 1);
}

// ---- Orders ------------------------------------------------------------------------------------

#[test]
fn a_redriven_group_comes_back_when_its_subscription_runs_next() {
    let archive = Archive::with_letters();
    let output = archive.ask("parked redrive b");
    assert_eq!(
        output,
        "3 records of key \"b\" will be redriven when subscription \"archive\" next runs\n"
    );
    assert!(archive.ask("parked list").contains("parked, redrive pending"));
    archive.send(&[("b", "3")]);
    assert_eq!(archive.run(true), ["b bad 0", "b 1", "b 2", "b 3"]);
    archive.refuses("parked redrive b", "no parked records of key \"b\"");
}

#[test]
fn all_means_all_of_one_kind() {
    let archive = Archive::with_letters();
    let output = archive.ask("parked redrive --all");
    assert!(output.starts_with("5 records of 2 keys will be redriven when"), "{output}");
    assert_eq!(archive.run(true), ["a bad 1", "a 2", "b bad 0", "b 1", "b 2"]);
    archive.refuses(
        "parked list",
        "no parked records in this log; for its dead letters, run `procession dead list`",
    );
    archive.ask("dead redrive --all");
    assert_eq!(archive.run(true), ["c torn 0"]);
    archive.refuses("dead list", "no dead letters in this log\n");
}

#[test]
fn letters_are_discarded_only_with_execute() {
    let archive = Archive::with_letters();
    let plan = run(procession("parked discard b", &archive.letters()), "y\n");
    let last = "dry run; to discard 3 records of key \"b\", so that they never run, add --execute --as-of ";
    let (_, position) = plan.out.split_once(last).unwrap();
    assert!(plan.out.contains("no such case"), "{plan:?}");
    assert_eq!(archive.say("parked discard b --execute --as-of 0").code, Some(1));
    let plan = &archive.json("parked discard --all")[0];
    assert_eq!((&plan["executed"], &plan["records"]), (&false.into(), &5.into()));
    for words in ["parked discard b --yes", "dead discard --all --yes --execute"] {
        let refused = archive.say(words);
        let names_execute = refused.err.contains("a dry run without `--execute`");
        assert!(refused.code == Some(2) && names_execute, "{refused:?}");
    }
    let discarded = Archive::with_letters()
        .say(&format!("parked discard b --execute --as-of {}", position.trim()));
    assert!(discarded.out.contains("discarded 3 records"), "{discarded:?}");
    assert!(archive.ask("parked list").contains("5 records in 2 keys"));
    let done = archive.ask("parked discard b --execute");
    assert!(done.starts_with("discarded 3 records of key \"b\";"), "{done}");
    assert_eq!(archive.ask("dead discard --all --execute"), "discarded 1 record of key \"c\"\n");
    archive.refuses("dead list", "no dead letters");
    archive.send(&[("b", "3")]);
    assert_eq!(archive.run(false), ["b 3"]);
}

#[test]
fn a_released_group_goes_on_and_leaves_its_letters_as_dead_ones() {
    let archive = Archive::with_letters();
    archive.ask("parked release b");
    archive.send(&[("b", "3"), ("a", "3")]);
    assert_eq!(archive.run(false), ["b 3"]);
    assert_eq!(archive.json("dead show b").len(), 3);
    archive.refuses("dead release b", "\"b\": it is not held, so its newer records already run");
}

#[test]
fn single_letters_are_skipped_or_get_another_payload() {
    let archive = Archive::with_letters();
    let shown = archive.json("parked show b");
    let places: Vec<&str> = shown.iter().map(|letter| letter["id"].as_str().unwrap()).collect();
    let output = archive.ask(&format!("parked supersede {} --payload -1", places[0]));
    assert!(output.starts_with(
        "the record of key \"b\" at partition 0, offset 1 will have a payload of 2 bytes"
    ));
    assert!(archive.ask(&format!("parked skip {}", places[0])).starts_with("dry run; to skip"));
    archive.ask(&format!("parked skip {} --execute", places[1]));
    let file = archive.0.path().join("fixed");
    std::fs::write(&file, b"\xfffixed").unwrap();
    archive.ask(&format!("parked supersede {} --file {}", places[2], file.display()));
    let shown = archive.json("parked show b");
    let now: Vec<_> = shown.iter().map(|letter| (&letter["payload"], &letter["skipped"])).collect();
    let hex = "hex:ff6669786564";
    let (yes, no) = (Value::from(true), Value::from(false));
    assert_eq!(now, [(&"-1".into(), &no), (&"1".into(), &yes), (&hex.into(), &no)]);
    archive.ask(&format!("parked supersede {} --tombstone", places[2]));
    assert_eq!(archive.json("parked show b")[2]["payload"], Value::Null);
    assert!(archive.ask("parked show b").contains("will be skipped on redrive"));
    archive.ask("parked redrive b");
    assert_eq!(archive.run(false), ["b -1", "b "]);
    // A place names nothing once its letter is gone, nor where none ever was.
    for nowhere in [places[0], "0:0", "0:999", "7:0"] {
        archive.refuses(&format!("parked skip {nowhere}"), "no parked record at");
    }
}

#[test]
fn groups_without_text_or_without_a_key_can_be_named() {
    let archive = Archive::new(&[]);
    archive.append([
        Record::new(b"\x00\xff".to_vec(), "bad 0"),
        Record::new("hex:00ff", "bad 1"),
        Record::from_parts(None, Some("bad 2".into()), Headers::EMPTY, None),
        Record::new("", "bad 3"),
    ]);
    assert!(archive.run(false).is_empty());
    let list = archive.ask("parked list");
    let names: Vec<_> = list.lines().skip(1).map(|line| line.split("  ").next().unwrap()).collect();
    assert_eq!(names[..4], ["hex:", "(no key)", "hex:6865783a30306666", "hex:00ff"]);
    let payloads = |words: &str| {
        let shown = archive.json(words);
        shown.iter().map(|letter| letter["payload"].to_string()).collect::<Vec<_>>()
    };
    assert_eq!(payloads("parked show hex:00ff"), ["\"bad 0\""]);
    assert_eq!(payloads("parked show hex:6865783a30306666"), ["\"bad 1\""]);
    assert_eq!(payloads("parked show hex:"), ["\"bad 3\""]);
    assert_eq!(archive.json("parked list")[2]["key"], Value::Null);
    archive.ask("parked redrive --no-key");
    assert_eq!(archive.run(true), [" bad 2"]);
}

// ---- What is refused ---------------------------------------------------------------------------

#[test]
fn a_wrong_folder_is_refused_and_stays_as_it_was() {
    let archive = Archive::with_letters();
    let (empty, file) = (archive.0.path().join("empty"), archive.0.path().join("file"));
    std::fs::create_dir(&empty).unwrap();
    std::fs::write(&file, "").unwrap();
    let missing = archive.0.path().join("missing");
    for words in ["parked list", "dead show a", "parked redrive --all", "dead discard a --execute"]
    {
        let cases = [
            (&missing, "nothing at this path"),
            (&empty, "the folder holds no log"),
            (&file, "it is a file"),
            (&archive.permits(), "is not a dead-letter or park log"),
        ];
        for (dir, why) in cases {
            let output = run(procession(words, dir), "");
            assert_eq!(output.code, Some(1), "{words}: {output:?}");
            let named = output.err.contains(&*dir.to_string_lossy());
            assert!(named && output.err.contains(why), "{words}: {output:?}");
        }
    }
    assert!(!missing.exists() && std::fs::read_dir(&empty).unwrap().next().is_none());
}

#[test]
fn unknown_groups_and_logs_without_letters_exit_1() {
    let archive = Archive::with_letters();
    archive.refuses(
        "parked show z",
        "no parked records of key \"z\" in this log; run `procession parked list`",
    );
    archive.refuses("parked redrive c", "for its dead letters, run `procession dead list`");
    let quiet = Archive::new(&[("a", "0")]);
    assert_eq!(quiet.run(false), ["a 0"]);
    quiet.refuses("parked list", "no parked records in this log\n");
    quiet.refuses("parked list --json", "no parked records in this log\n");
}

/// As a user without rights: the files of a test may belong to root, who may do everything.
#[cfg(unix)]
#[test]
fn no_permission_is_said_as_such() {
    use std::os::unix::fs::{MetadataExt, PermissionsExt};
    use std::os::unix::process::CommandExt;

    let archive = Archive::with_letters();
    let allow = |path: &Path, mode| {
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)).unwrap();
    };
    let root = std::fs::metadata(archive.letters()).unwrap().uid() == 0;
    allow(archive.0.path(), 0o755);
    // Another user may be unable to reach the build folder, so run a copy. With `fs::copy`, children
    // of other tests could inherit the open file, and starting it would fail with ETXTBSY.
    let program = archive.0.path().join("procession");
    let copied = Command::new("cp").arg(env!("CARGO_BIN_EXE_procession")).arg(&program).status();
    assert!(copied.unwrap().success());
    allow(&program, 0o755);
    let start = |words: &str| {
        let mut command = Command::new(&program);
        command.args(procession(words, &archive.letters()).get_args());
        if root {
            command.uid(65_534).gid(65_534);
        }
        command
    };
    allow(&archive.letters(), 0o000);
    let output = run(start("parked list"), "");
    allow(&archive.letters(), 0o755);
    assert_eq!(output.code, Some(1));
    assert!(
        output.err.contains("no permission") && output.err.contains("letters"),
        "{}",
        output.err
    );
    assert!(archive.ask("parked list").contains("5 records"));
}

#[test]
fn what_is_not_understood_exits_2() {
    let archive = Archive::with_letters();
    let wrong = [
        "parked",
        "lost list",
        "parked show",
        "parked redrive",
        "parked redrive a --all",
        "parked show hex:0",
        "parked skip 5",
        "parked supersede 0:5",
        "parked supersede 0:5 --header type",
        "parked supersede 0:5 --tombstone --payload x",
    ];
    for words in wrong {
        let output = archive.say(words);
        assert_eq!((output.code, output.out.as_str()), (Some(2), ""), "{words}: {output:?}");
        assert!(output.err.contains("try '--help'"), "{words}: {}", output.err);
    }
}

/// Goal: no example in a help text is wrong. Method: give each to a shell, in a folder without logs.
#[cfg(unix)]
#[test]
fn every_example_in_the_help_is_understood() {
    let folder = tempfile::tempdir().unwrap();
    let program = env!("CARGO_BIN_EXE_procession");
    let mut tried = 0;
    for kind in ["parked", "dead"] {
        let help = Command::new(program).args([kind, "--help"]).output().unwrap();
        assert!(String::from_utf8(help.stdout).unwrap().contains("postgres://"));
        for order in ["list", "show", "redrive", "discard", "release", "skip", "supersede"] {
            let help = Command::new(program).args([kind, order, "--help"]).output().unwrap();
            let help = String::from_utf8(help.stdout).unwrap();
            let start = format!("  procession {kind} {order} --log ");
            let examples: Vec<_> = help.lines().filter(|line| line.starts_with(&start)).collect();
            assert!(!examples.is_empty(), "{help}");
            for example in examples {
                let line = example.split(" | ").next().unwrap().trim_start();
                let line = line.replacen("procession", "\"$0\"", 1);
                let mut shell = Command::new("sh");
                shell.current_dir(folder.path()).args(["-c", &line, program]);
                let output = run(shell, "");
                let found = output.err.contains("nothing at this path")
                    || output.err.contains("fixed.json");
                assert!(output.code == Some(1) && found, "{example}: {output:?}");
                tried += 1;
            }
        }
    }
    assert!(tried >= 20, "{tried}");
}

//! The `procession` CLI: its output, its effect on the next run, and its errors.

mod selections;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};

use futures::executor::block_on;
use procession::{
    AbsentKey, Batch, Class, Failure, FileLog, GroupKey, Headers, Log, OpenOptions, Partition,
    Policy, Position, Record, Turn, Version,
};
use serde_json::Value;
use tempfile::TempDir;

/// What the program did.
#[derive(Debug)]
struct Said {
    code: Option<i32>,
    out: String,
    err: String,
}

fn run(mut command: Command, input: &str) -> Said {
    let piped = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = piped.spawn().unwrap();
    // Who asks nothing reads nothing.
    let _ = child.stdin.take().unwrap().write_all(input.as_bytes());
    let output = child.wait_with_output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    Said { code: output.status.code(), out: text(output.stdout), err: text(output.stderr) }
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
struct Office(TempDir);

impl Office {
    fn new(records: &[(&str, &str)]) -> Self {
        let office = Self(tempfile::tempdir().unwrap());
        office.send(records);
        office
    }

    /// With letters of the groups a (2, parked), b (3, parked) and c (1, dead).
    fn with_letters() -> Self {
        // Keys have no order within one run, so a first run parks b before a.
        let office = Self::new(&[("a", "0"), ("b", "bad 0")]);
        assert_eq!(office.run(false), ["a 0"]);
        office.send(&[("a", "bad 1"), ("c", "torn 0"), ("b", "1")]);
        office.send(&[("a", "2"), ("c", "1"), ("b", "2")]);
        assert_eq!(office.run(false), ["c 1"]);
        office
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

    /// To the end of what is there, and of what was ordered back. Returns what was done.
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

    fn say(&self, words: &str) -> Said {
        run(procession(words, &self.letters()), "")
    }

    /// What it says, which has to work.
    fn ask(&self, words: &str) -> String {
        let said = self.say(words);
        assert_eq!((said.code, said.err.as_str()), (Some(0), ""), "{words}: {said:?}");
        said.out
    }

    fn json(&self, words: &str) -> Vec<Value> {
        let lines = self.ask(&format!("{words} --json"));
        lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    /// Refused, with these words among the reasons.
    fn refuses(&self, words: &str, why: &str) {
        let said = self.say(words);
        assert_eq!((said.code, said.out.as_str()), (Some(1), ""), "{words}: {said:?}");
        assert!(said.err.contains(why), "{words}: {}", said.err);
    }
}

// ---- Looking -----------------------------------------------------------------------------------

#[test]
fn list_names_every_group_of_its_kind_and_sums_up() {
    let office = Office::with_letters();
    let list = office.ask("parked list");
    let lines: Vec<&str> = list.lines().collect();
    assert!(lines[0].starts_with("KEY  KIND    RECORDS  SUBSCRIPTION  PARTITION  OFFSET"));
    let words = |line: &str| line.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
    assert_eq!(words(lines[1])[..7], ["b", "parked", "3", "archive", "0", "1", "1"]);
    assert_eq!(words(lines[2])[..7], ["a", "parked", "2", "archive", "0", "2", "1"]);
    assert!(lines[1].ends_with(" s  permanent failure: no such case"), "{list}");
    assert_eq!(lines[3..], ["5 records in 2 keys"]);
    let dead = office.ask("dead list");
    assert!(dead.contains("\nc    dead") && dead.ends_with("\n1 record in 1 key\n"), "{dead}");
}

#[test]
fn a_narrow_terminal_cuts_the_error_and_nothing_else() {
    let office = Office::with_letters();
    let mut command = procession("parked list", &office.letters());
    command.env("COLUMNS", "95");
    let said = run(command, "");
    let cut: Vec<&str> = said.out.lines().filter(|line| line.ends_with('…')).collect();
    assert!(cut.len() == 2 && cut.iter().all(|line| line.chars().count() == 95), "{}", said.out);
    assert!(said.out.ends_with("\n5 records in 2 keys\n"), "{}", said.out);
}

#[test]
fn show_prints_letters_in_order_with_payloads_and_errors() {
    let office = Office::with_letters();
    let shown = office.ask("parked show b");
    let mut lines = shown.lines().skip(1);
    assert!(lines.next().unwrap().ends_with("  bad 0"), "{shown}");
    assert_eq!(lines.next().unwrap().trim(), "permanent failure: no such case");
    assert!(lines.next().unwrap().ends_with("  1") && lines.next().unwrap().ends_with("  2"));
    assert_eq!(lines.collect::<Vec<_>>(), ["3 records of key \"b\", parked"]);
}

#[test]
fn json_has_a_line_for_each_with_names_that_stay() {
    let office = Office::with_letters();
    let list = office.json("parked list");
    assert_eq!((&list[0]["group"], &list[0]["letters"]), (&"b".into(), &3.into()));
    assert_eq!((list.len(), &list[0]["ordered"]), (2, &false.into()));
    office.ask("parked redrive a");
    for (line, is_requested) in office.json("parked list").iter().zip([false, true]) {
        assert_eq!(line["redrive_requested"], is_requested);
        for (name, former) in [("key", "group"), ("id", "place"), ("redrive_requested", "ordered")]
        {
            assert!(!line[name].is_null() && line[name] == line[former], "{line}");
        }
    }
    let shown = office.json("dead show c");
    let [letter] = &shown[..] else { panic!("one letter: {shown:?}") };
    let mut names: Vec<_> = letter.as_object().unwrap().keys().map(String::as_str).collect();
    names.sort_unstable();
    let stable = "at_ms attempts class error group headers id key kind log offset partition payload \
                  place skipped subscription timestamp_ms";
    assert_eq!(names, stable.split(' ').collect::<Vec<_>>());
    assert_eq!((&letter["payload"], &letter["class"]), (&"torn 0".into(), &"corrupt".into()));
    assert_eq!((&letter["kind"], &letter["offset"]), (&"dead".into(), &3.into()));
    assert_eq!(letter["error"], "corrupt failure: not a number");
}

/// A consumer has the dead-letter log open without a socket, in this process; the CLI is another one.
#[test]
fn a_log_that_is_in_use_can_be_looked_at_and_an_order_says_who_has_it() {
    let office = Office::new(&[("a", "bad 0"), ("a", "1")]);
    let letters = block_on(async {
        let letters = open(office.letters()).socket(false).await.unwrap();
        assert!(office.run_with(letters.clone(), false).await.is_empty());
        // Others see a record once the writer has said that it is synced.
        let reader = FileLog::open(office.letters()).read_only().await.unwrap();
        let (end, mut seen) = (letters.ends(Position::End).await.unwrap(), Version::NEVER);
        while reader.ends(Position::End).await.unwrap() != end {
            seen = reader.changed(seen).await.unwrap();
        }
        letters
    });
    assert!(office.ask("parked list").ends_with("2 records in 1 key\n"));
    assert_eq!(office.json("parked show a").len(), 2);
    for order in ["redrive a", "redrive --all", "discard a --yes", "release a", "skip 0:1"] {
        office.refuses(&format!("parked {order}"), &format!("process {}", std::process::id()));
        office.refuses(&format!("parked {order}"), "`Letters` on this log");
    }
    drop(letters);
    office.ask("parked redrive a");
}

#[cfg(unix)]
#[test]
fn every_change_works_on_a_log_that_is_in_use() {
    let office = Office::with_letters();
    let letters = open(office.letters()).open_blocking().unwrap();
    let places: Vec<_> =
        office.json("parked show b").iter().map(|it| it["place"].clone()).collect();
    let place = |number: usize| places[number].as_str().unwrap();
    office.ask(&format!("parked supersede {} --payload fixed", place(0)));
    office.ask(&format!("parked skip {}", place(1)));
    assert!(office.ask("parked redrive b").contains("will be redriven now, or"));
    office.ask("parked release a");
    office.ask("dead discard c --yes");
    office.send(&[("a", "3")]);
    assert_eq!(block_on(office.run_with(letters, false)), ["a 3", "b fixed", "b 2"]);
    assert_eq!(office.json("dead list").len(), 1);
}

// ---- Orders ------------------------------------------------------------------------------------

#[test]
fn a_redriven_group_comes_back_when_its_subscription_runs_next() {
    let office = Office::with_letters();
    let said = office.ask("parked redrive b");
    assert_eq!(
        said,
        "3 records of key \"b\" will be redriven when subscription \"archive\" next runs\n"
    );
    assert!(office.ask("parked list").contains("parked, redrive pending"));
    office.send(&[("b", "3")]);
    assert_eq!(office.run(true), ["b bad 0", "b 1", "b 2", "b 3"]);
    office.refuses("parked redrive b", "no parked records of key \"b\"");
}

#[test]
fn all_means_all_of_one_kind() {
    let office = Office::with_letters();
    let said = office.ask("parked redrive --all");
    assert!(said.starts_with("5 records of 2 keys will be redriven when"), "{said}");
    assert_eq!(office.run(true), ["a bad 1", "a 2", "b bad 0", "b 1", "b 2"]);
    office.refuses(
        "parked list",
        "no parked records in this log; for its dead letters, run `procession dead list`",
    );
    office.ask("dead redrive --all");
    assert_eq!(office.run(true), ["c torn 0"]);
    office.refuses("dead list", "no dead letters in this log\n");
}

#[test]
fn letters_are_thrown_away_only_once_a_person_has_agreed() {
    let office = Office::with_letters();
    office.refuses(
        "parked discard b",
        "Discard 3 records of key \"b\", so that they never run? [y/N]",
    );
    let no = run(procession("parked discard b", &office.letters()), "no\n");
    assert_eq!(no.code, Some(1));
    assert!(office.ask("parked list").contains("5 records in 2 keys"));
    let yes = run(procession("parked discard b", &office.letters()), "y\n");
    assert_eq!(
        (yes.code, yes.out.starts_with("discarded 3 records of key \"b\";")),
        (Some(0), true)
    );
    assert_eq!(office.ask("dead discard --all --yes"), "discarded 1 record of key \"c\"\n");
    office.refuses("dead list", "no dead letters");
    office.send(&[("b", "3")]);
    assert_eq!(office.run(false), ["b 3"]);
}

#[test]
fn a_released_group_goes_on_and_leaves_its_letters_as_dead_ones() {
    let office = Office::with_letters();
    office.ask("parked release b");
    office.send(&[("b", "3"), ("a", "3")]);
    assert_eq!(office.run(false), ["b 3"]);
    assert_eq!(office.json("dead show b").len(), 3);
    office.refuses("dead release b", "\"b\": it is not held, so its newer records already run");
}

#[test]
fn single_letters_are_skipped_or_get_another_payload() {
    let office = Office::with_letters();
    let shown = office.json("parked show b");
    let places: Vec<&str> = shown.iter().map(|letter| letter["place"].as_str().unwrap()).collect();
    let said = office.ask(&format!("parked supersede {} --payload -1", places[0]));
    assert!(said.starts_with(
        "the record of key \"b\" at partition 0, offset 1 will have a payload of 2 bytes"
    ));
    office.ask(&format!("parked skip {}", places[1]));
    let file = office.0.path().join("fixed");
    std::fs::write(&file, b"\xffmended").unwrap();
    office.ask(&format!("parked supersede {} --file {}", places[2], file.display()));
    let shown = office.json("parked show b");
    let now: Vec<_> = shown.iter().map(|letter| (&letter["payload"], &letter["skipped"])).collect();
    let hex = "hex:ff6d656e646564";
    let (yes, no) = (Value::from(true), Value::from(false));
    assert_eq!(now, [(&"-1".into(), &no), (&"1".into(), &yes), (&hex.into(), &no)]);
    office.ask(&format!("parked supersede {} --tombstone", places[2]));
    assert_eq!(office.json("parked show b")[2]["payload"], Value::Null);
    assert!(office.ask("parked show b").contains("will be skipped on redrive"));
    office.ask("parked redrive b");
    assert_eq!(office.run(false), ["b -1", "b "]);
    // A place names nothing once its letter is gone, nor where none ever was.
    for nowhere in [places[0], "0:0", "0:999", "7:0"] {
        office.refuses(&format!("parked skip {nowhere}"), "no parked record at");
    }
}

#[test]
fn groups_without_text_or_without_a_key_can_be_named() {
    let office = Office::new(&[]);
    office.append([
        Record::new(b"\x00\xff".to_vec(), "bad 0"),
        Record::new("hex:00ff", "bad 1"),
        Record::from_parts(None, Some("bad 2".into()), Headers::EMPTY, None),
        Record::new("", "bad 3"),
    ]);
    assert!(office.run(false).is_empty());
    let list = office.ask("parked list");
    let names: Vec<_> = list.lines().skip(1).map(|line| line.split("  ").next().unwrap()).collect();
    assert_eq!(names[..4], ["hex:00ff", "hex:6865783a30306666", "(no key)", "hex:"]);
    let payloads = |words: &str| {
        let shown = office.json(words);
        shown.iter().map(|letter| letter["payload"].to_string()).collect::<Vec<_>>()
    };
    assert_eq!(payloads("parked show hex:00ff"), ["\"bad 0\""]);
    assert_eq!(payloads("parked show hex:6865783a30306666"), ["\"bad 1\""]);
    assert_eq!(payloads("parked show hex:"), ["\"bad 3\""]);
    assert_eq!(office.json("parked list")[2]["group"], Value::Null);
    office.ask("parked redrive --no-key");
    assert_eq!(office.run(true), [" bad 2"]);
}

// ---- What is refused ---------------------------------------------------------------------------

#[test]
fn a_wrong_folder_is_refused_and_stays_as_it_was() {
    let office = Office::with_letters();
    let (empty, file) = (office.0.path().join("empty"), office.0.path().join("file"));
    std::fs::create_dir(&empty).unwrap();
    std::fs::write(&file, "").unwrap();
    let missing = office.0.path().join("missing");
    for words in ["parked list", "dead show a", "parked redrive --all", "dead discard a --yes"] {
        let cases = [
            (&missing, "nothing at this path"),
            (&empty, "the folder holds no log"),
            (&file, "it is a file"),
            (&office.permits(), "is not a dead-letter or park log"),
        ];
        for (dir, why) in cases {
            let said = run(procession(words, dir), "");
            assert_eq!(said.code, Some(1), "{words}: {said:?}");
            let named = said.err.contains(&*dir.to_string_lossy());
            assert!(named && said.err.contains(why), "{words}: {said:?}");
        }
    }
    assert!(!missing.exists() && std::fs::read_dir(&empty).unwrap().next().is_none());
}

#[test]
fn unknown_groups_and_logs_without_letters_exit_1() {
    let office = Office::with_letters();
    office.refuses(
        "parked show z",
        "no parked records of key \"z\" in this log; run `procession parked list`",
    );
    office.refuses("parked redrive c", "for its dead letters, run `procession dead list`");
    let quiet = Office::new(&[("a", "0")]);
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

    let office = Office::with_letters();
    let allow = |path: &Path, mode| {
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)).unwrap();
    };
    let root = std::fs::metadata(office.letters()).unwrap().uid() == 0;
    allow(office.0.path(), 0o755);
    // Another user may be unable to reach the build folder, so run a copy. With `fs::copy`, children
    // of other tests could inherit the open file, and starting it would fail with ETXTBSY.
    let program = office.0.path().join("procession");
    let copied = Command::new("cp").arg(env!("CARGO_BIN_EXE_procession")).arg(&program).status();
    assert!(copied.unwrap().success());
    allow(&program, 0o755);
    let start = |words: &str| {
        let mut command = Command::new(&program);
        command.args(procession(words, &office.letters()).get_args());
        if root {
            command.uid(65_534).gid(65_534);
        }
        command
    };
    allow(&office.letters(), 0o000);
    let said = run(start("parked list"), "");
    allow(&office.letters(), 0o755);
    assert_eq!(said.code, Some(1));
    assert!(said.err.contains("no permission") && said.err.contains("letters"), "{}", said.err);
    assert!(office.ask("parked list").contains("5 records"));
}

#[test]
fn what_is_not_understood_exits_2() {
    let office = Office::with_letters();
    let wrong = [
        "parked",
        "lost list",
        "parked show",
        "parked redrive",
        "parked redrive a --all",
        "parked show hex:0",
        "parked skip 5",
        "parked supersede 0:5",
        "parked supersede 0:5 --tombstone --payload x",
    ];
    for words in wrong {
        let said = office.say(words);
        assert_eq!((said.code, said.out.as_str()), (Some(2), ""), "{words}: {said:?}");
        assert!(said.err.contains("try '--help'"), "{words}: {}", said.err);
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
                let said = run(shell, "");
                let found =
                    said.err.contains("nothing at this path") || said.err.contains("fixed.json");
                assert!(said.code == Some(1) && found, "{example}: {said:?}");
                tried += 1;
            }
        }
    }
    assert!(tried >= 20, "{tried}");
}

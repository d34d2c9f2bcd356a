//! The CLI's `status`, `explain`, `seek`, `skip` and `verify`, through the real binary.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should panic")]

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Mutex, mpsc};
use std::time::{Duration, Instant};

use futures::executor::block_on;
use procession::{
    Batch, Budget, Commit, ConsumerBuilder, Epoch, Error, Failure, FileLog, Key, Log, Offset,
    OffsetStore, Partition, Policy, Record, Turn,
};
use serde_json::{Value, json};
use tempfile::TempDir;

/// Offset 2 fails permanently.
const ORDERS: [(&str, &str); 5] =
    [("a", "0"), ("b", "0"), ("a", "bad \x1b[2J"), ("b", "1"), ("a", "2")];

#[derive(Debug)]
struct Ran {
    code: i32,
    out: String,
    err: String,
}

/// A folder in which the CLI runs.
struct Site(TempDir);

impl Site {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    /// With `ORDERS` in the log "orders".
    fn with_orders() -> Self {
        let site = Self::new();
        append(&site.open("orders"), ORDERS);
        site
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn open(&self, name: &str) -> FileLog {
        FileLog::open(self.path(name)).partitions(1).segment_bytes(4 << 20).open_blocking().unwrap()
    }

    fn command(&self, words: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_procession"));
        command.current_dir(self.0.path()).args(words.split(' '));
        command
    }

    #[track_caller]
    fn run(&self, words: &str) -> Ran {
        let output = self.command(words).output().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        let ran = Ran {
            code: output.status.code().unwrap(),
            out: text(output.stdout),
            err: text(output.stderr),
        };
        assert!(!ran.out.contains('\x1b') && !ran.err.contains('\x1b'), "{words}: {ran:?}");
        ran
    }

    #[track_caller]
    fn ok(&self, words: &str) -> String {
        let ran = self.run(words);
        assert_eq!(ran.code, 0, "{words}: {ran:?}");
        println!("$ procession {words}\n{}", ran.out);
        ran.out
    }

    /// These fields of the only line of JSON.
    #[track_caller]
    fn json(&self, words: &str, fields: &str) -> Value {
        let line: Value = serde_json::from_str(&self.ok(&format!("{words} --json"))).unwrap();
        fields
            .split(' ')
            .map(|field| line.pointer(&format!("/{field}")).cloned().unwrap())
            .collect()
    }

    #[track_caller]
    fn refuses(&self, words: &str, code: i32, message: &str) {
        let ran = self.run(words);
        assert!(ran.code == code && ran.err.contains(message), "{words}: {ran:?}");
    }
}

fn append<K: Into<String>>(log: &impl Log, records: impl IntoIterator<Item = (K, &'static str)>) {
    let record = |(key, payload): (K, _)| (Partition::new(0), Record::new(key.into(), payload));
    block_on(log.append(Batch::many(records.into_iter().map(record))));
}

/// Runs to the end. Returns the offsets that succeeded, sorted, and the error that stopped the consumer.
fn consume(builder: ConsumerBuilder) -> (Vec<u64>, Option<Error>) {
    let done = Mutex::new(Vec::new());
    let result = block_on(builder.until_end().run_local(async |turn: Turn| {
        if turn.payload().starts_with(b"bad") {
            return Err(Failure::permanent("cannot bill \x1b[2J<b>"));
        }
        done.lock().unwrap().push(turn.record().offset.get());
        Ok(())
    }));
    let mut done = done.into_inner().unwrap();
    done.sort_unstable();
    (done, result.err())
}

/// Calls `operator` while a member runs, in which group "a" hangs.
fn beside(builder: ConsumerBuilder, operator: impl FnOnce()) {
    let consumer = builder.drain_within(Duration::ZERO).build().unwrap();
    let (handle, (started, has_started)) = (consumer.handle(), mpsc::channel());
    let member = std::thread::spawn(move || {
        block_on(consumer.run_local(async |turn: Turn| {
            if turn.group().unwrap().as_ref() == b"a" {
                let _ = started.send(());
                futures::future::pending::<()>().await;
            }
            Ok::<_, Failure>(())
        }))
    });
    has_started.recv_timeout(Duration::from_secs(60)).unwrap();
    operator();
    handle.request_shutdown();
    member.join().unwrap().unwrap();
}

/// The incident of a record that stops its consumer, in a log of `ORDERS`.
fn explain_skip_and_seek(
    site: &Site,
    log: &str,
    name: &str,
    consume: impl Fn() -> (Vec<u64>, Option<Error>),
) {
    let (mut done, error) = consume();
    assert_eq!(error.unwrap().offset(), Some(Offset::new(2)));
    let of = format!("--subscription {name}");
    let lag = 5 - done.len();
    assert_eq!(site.json(&format!("status {log}"), "subscription end lag"), json!([name, 5, lag]));
    let explain = format!("explain {log} a {of}");
    assert_eq!(site.json(&explain, "state head/offset unfinished"), json!(["unfinished", 2, 2]));

    // The advice can be pasted.
    let advice = site.ok(&explain);
    let skip = advice.split_once("run: procession ").unwrap().1.trim_end();
    assert!(site.ok(skip).contains("offset 2: bad \\u{1b}[2J\ndry run"));
    assert_eq!(site.json(&explain, "head/offset"), json!([2]));
    assert_eq!(
        site.json(&format!("{skip} --execute"), "key was_finished executed"),
        json!(["a", false, true])
    );
    assert!(site.ok(&format!("{skip} --execute")).contains("nothing to skip"));
    done.extend(consume().0);
    done.sort_unstable();
    assert_eq!(done, [0, 1, 3, 4]);
    assert_eq!(site.json(&explain, "state head"), json!(["idle", null]));

    let seek = format!("seek {log} {of} --to");
    assert!(site.ok(&format!("{seek} earliest")).contains("back 5\ndry run"));
    assert_eq!(site.json(&format!("{seek} 2001-01-01"), "from to executed"), json!([5, 0, false]));
    assert_eq!(site.json(&format!("{seek} 2999-01-01T00:00:00Z"), "to"), json!([5]));
    site.refuses(&format!("{seek} 6 --execute"), 1, "use an offset from 0 to 5");
    assert_eq!(site.json(&format!("{seek} 3 --execute"), "from to executed"), json!([5, 3, true]));
    assert!(site.ok(&format!("status {log} {of}")).contains("lag 2 in 1 partition"));
    assert_eq!(consume().0, [3, 4]);
}

#[test]
fn a_record_that_stops_the_consumer_is_explained_skipped_and_replayed_around() {
    let site = Site::with_orders();
    assert!(site.ok("status orders").contains("no subscription"));
    explain_skip_and_seek(&site, "orders", "billing", || {
        consume(site.open("orders").subscribe("billing"))
    });
}

#[cfg(feature = "kafka")]
#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn the_commands_work_on_kafka_and_the_broker_refuses_changes_beside_a_member() {
    use std::hash::{BuildHasher, RandomState};
    let (site, brokers) = (Site::new(), std::env::var("PROCESSION_KAFKA").unwrap());
    let name = format!("operations-{:x}", RandomState::new().hash_one(0));
    let options =
        procession::KafkaLog::connect(&brokers, &name).create(std::num::NonZeroU32::MIN, 1);
    let (log, url) = (options.connect_blocking().unwrap(), format!("kafka://{brokers}/{name}"));
    append(&log, ORDERS);
    explain_skip_and_seek(&site, &url, &name, || consume(log.subscribe(&*name)));
    let of = format!("{url} --subscription {name}");
    site.ok(&format!("seek {of} --to earliest --execute"));
    beside(log.subscribe(&*name), || {
        site.refuses(&format!("seek {of} --to latest --execute"), 1, "active members");
        site.refuses(&format!("skip {of} --partition 0 --offset 0 --execute"), 1, "active members");
        assert_eq!(
            site.json(&format!("explain {of} a"), "state head/offset"),
            json!(["unfinished", 0])
        );
    });
    site.refuses(&format!("status {url}-missing"), 1, "does not exist");
}

#[test]
fn a_parked_group_is_explained_with_its_error_and_survives_a_seek() {
    let (site, key) = (Site::with_orders(), "hex:1b5b324a");
    append(&site.open("orders"), [("\x1b[2J", "bad")]);
    let park =
        || site.open("orders").subscribe("billing").on_exhausted(Policy::park(site.open("parked")));
    assert_eq!(consume(park()).0, [0, 1, 3]);
    assert_eq!(site.json("status orders", "lag has_parked_groups"), json!([0, true]));
    assert!(site.ok("explain orders a").contains("unknown\n  Partition 0 has parked groups"));
    assert_eq!(site.json("explain orders b --park parked", "state"), json!(["idle"]));
    let fields = site.json("explain orders a --park parked", "state head/offset letters attempts");
    assert_eq!(fields, json!(["parked", 2, 2, 1]));
    let text = site.ok(&format!("explain orders {key} --park parked"));
    assert!(text.contains("cannot bill \\u{1b}[2J<b>"), "{text}");
    assert!(text.contains(&format!("procession parked redrive --dir parked {key}")), "{text}");

    append(&site.open("orders"), [("a", "3")]);
    site.ok("seek orders --subscription billing --to 6 --execute");
    let error = consume(site.open("orders").subscribe("billing")).1.unwrap();
    assert!(error.to_string().contains("groups are held"), "{error}");
    assert_eq!(consume(park()).0, [0; 0]);
    assert_eq!(site.json("explain orders a --park parked", "letters"), json!([3]));
}

#[test]
fn an_isolated_group_is_shown_beside_a_running_application_and_changes_are_refused() {
    let site = Site::new();
    let log = site.open("orders");
    append(
        &log,
        (0..1_000).map(|n| (if n % 2 == 0 { "a".to_owned() } else { format!("k{n}") }, "")),
    );
    beside(log.subscribe("billing").budget(Budget::new(100, 1 << 20)), || {
        let deadline = Instant::now() + Duration::from_secs(60);
        while site.json("explain orders k999", "state") != json!(["idle"])
            || site.json("status orders", "end") != json!([1_000])
            || !site.ok("status orders").contains("group \"a\" is isolated at offset 0")
        {
            assert!(Instant::now() < deadline);
        }
        let fields = site.json("explain orders a", "state head/offset unfinished");
        assert_eq!(fields, json!(["isolated", 0, 500]));
        assert!(site.ok("verify orders").contains("1000 intact records in 1 segment; no faults"));
        for command in ["seek --to latest", "skip --partition 0 --offset 0"] {
            let command = format!("{command} orders --subscription billing");
            assert!(site.ok(&command).contains("dry run"));
            site.refuses(&format!("{command} --execute"), 1, "stop");
        }
    });
}

#[test]
fn a_crash_suspect_is_explained() {
    let site = Site::with_orders();
    let log = site.open("orders");
    let key =
        Key { subscription: "billing".into(), log: log.info().uuid, partition: Partition::new(0) };
    let claim = block_on(log.store().claim(&key, Epoch::FIRST, Some(Offset::new(2))));
    let (epoch, mut progress) = claim.unwrap().unwrap();
    // Not shut down, and three crashes at offset 2.
    progress.marks = vec![1, 0, 2, 2, 2, 3].into();
    block_on(log.store().commit(&[Commit { key: &key, epoch, progress: &progress }])).unwrap();
    drop(log);
    assert_eq!(site.json("explain orders a", "state crashes"), json!(["crash_suspect", 3]));
    assert_eq!(site.json("explain orders b", "state crashes"), json!(["unfinished", 0]));
}

fn files(folder: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let paths = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let mut files: Vec<_> = paths.map(|path| (path.clone(), fs::read(path).unwrap())).collect();
    files.sort();
    files
}

#[test]
fn verify_prints_the_place_of_each_fault_and_changes_nothing() {
    let site = Site::with_orders();
    assert_eq!(site.json("verify orders", "intact records faults"), json!([true, 5, []]));
    let segment = "orders/00000000000000000001.seg";
    let mut bytes = fs::read(site.path(segment)).unwrap();
    let at = bytes.windows(4).position(|window| window == b"bad ").unwrap();
    bytes[at] ^= 1;
    fs::write(site.path(segment), bytes).unwrap();
    let before = files(&site.path("orders"));

    let ran = site.run("verify orders");
    let line = format!(
        "{segment}: 65 bytes at byte {}: a record is damaged; partition 0, offset 2\n",
        at - 57
    );
    assert_eq!((ran.code, ran.out), (1, line + "4 intact records in 1 segment\n"));
    let ran = site.run("verify orders --json");
    let fault = &serde_json::from_str::<Value>(&ran.out).unwrap()["faults"][0];
    assert_eq!((ran.code, &fault["position"]), (1, &json!(at - 57)));
    assert_eq!(fault["offsets"], json!([{ "partition": 0, "first": 2, "last": 2 }]));
    site.refuses("status orders", 1, "damaged");
    assert!(files(&site.path("orders")) == before);
}

#[test]
fn bad_input_is_refused_and_creates_nothing() {
    let site = Site::with_orders();
    site.refuses("explain orders a", 1, "no subscription has committed progress");
    consume(site.open("orders").subscribe("billing"));
    fs::create_dir(site.path("foreign")).unwrap();
    fs::write(site.path("foreign/notes.txt"), "").unwrap();
    for (log, message) in [("missing", "nothing at this path"), ("foreign", "holds no log")] {
        for command in [
            "status LOG",
            "explain LOG a",
            "explain orders a --park LOG",
            "verify LOG",
            "seek LOG --subscription billing --to latest --execute",
            "skip LOG --subscription billing --partition 0 --offset 0 --execute",
        ] {
            site.refuses(&command.replace("LOG", log), 1, message);
        }
    }
    assert!(!site.path("missing").exists() && files(&site.path("foreign")).len() == 1);
    for (words, code, message) in [
        ("status orders --subscription typo", 1, "has no committed progress"),
        ("explain orders a --partition 1", 1, "does not exist"),
        ("explain orders hex:0", 2, "two digits per byte"),
        ("seek orders --subscription billing --to 2026-03-01T08:00:00", 2, "with its zone"),
        ("seek orders --subscription billing --to latest --partition 1", 1, "does not exist"),
        ("skip orders --subscription typo --partition 0 --offset 2 --execute", 1, "no progress"),
        ("skip orders --subscription billing --partition 0 --offset 5", 1, "from 0 to 4"),
        ("verify kafka://127.0.0.1:1/orders", 1, "only a file log"),
    ] {
        site.refuses(words, code, message);
    }
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let closed =
        site.command("status orders").stdout(writer).stderr(Stdio::piped()).output().unwrap();
    assert!(closed.status.success() && closed.stderr.is_empty(), "{closed:?}");
}

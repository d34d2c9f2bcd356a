//! Replays on file logs: a removed subscription, retention gaps and restored backups.

use std::future::ready;

use futures::executor::block_on;
use procession::{
    Class, ConsumerBuilder, Error, ErrorKind, Failure, FileLog, Letters, Policy, SeekTo,
};
use tempfile::TempDir;

use crate::support::fill;

/// A source log and a park log. Each record is named by the first character of its payload.
struct Logs {
    source: FileLog,
    parked: FileLog,
    folder: TempDir,
}

impl Logs {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let open = |name| block_on(FileLog::open(folder.path().join(name)).into_future()).unwrap();
        Self { source: open("source"), parked: open("parked"), folder }
    }

    fn send(&self, key: &str, names: &str) {
        block_on(fill(self.source.clone(), names.chars().map(|c| (key.to_owned(), c.to_string()))));
    }

    fn builder(&self) -> ConsumerBuilder {
        let builder = self.source.subscribe("test").until_end();
        builder
            .on_exhausted(Policy::park(self.parked.clone()))
            .on_exhausted_of(Class::Corrupt, Policy::Block)
    }

    fn run(&self, bad: &'static str) -> String {
        run(self.builder(), bad).unwrap()
    }

    fn redrive(&self) -> String {
        block_on(Letters::new(self.parked.clone()).redrive_all()).unwrap();
        self.run("")
    }

    /// Handles a, takes a backup during or after that run, then parks b and c. Returns the backup.
    fn park_after_backup(&self, while_running: bool) -> FileLog {
        let copy = self.folder.path().join("copy");
        self.send("key", "a");
        let backup = async || self.source.backup(copy.clone()).await.map(drop);
        if while_running {
            block_on(self.builder().run_local(|_| backup())).unwrap();
        } else {
            self.run("");
            block_on(backup()).unwrap();
        }
        self.send("key", "bc");
        self.run("b");
        block_on(FileLog::open(copy).into_future()).unwrap()
    }
}

/// Parks the records in `bad`, blocks at `!`, and returns the handled records other than `.`.
fn run(builder: ConsumerBuilder, bad: &'static str) -> Result<String, Error> {
    let (sender, handled) = std::sync::mpsc::channel();
    block_on(builder.run(move |turn| {
        ready(match char::from(turn.payload()[0]) {
            '!' => Err(Failure::corrupt("blocked")),
            name if bad.contains(name) => Err(Failure::permanent("rejected")),
            name => sender.send(name).map_err(Failure::permanent),
        })
    }))?;
    Ok(handled.try_iter().filter(|name| *name != '.').collect())
}

#[test]
fn a_removed_subscription_replays_records_that_were_parked_and_redriven() {
    let logs = Logs::new();
    logs.send("key", "abc");
    assert_eq!(logs.run("b"), "a");
    assert_eq!(logs.redrive(), "bc");
    logs.send("key", "d");
    block_on(logs.source.remove_subscription("test")).unwrap();
    assert_eq!(logs.run(""), "abcd");
}

/// Handles `before`, parks a, b and c, and lets retention remove the source of b.
fn park_across_a_gap(before: &str) -> Logs {
    let mut logs = Logs::new();
    let path = logs.folder.path().join("small");
    let options = || {
        FileLog::open(&path)
            .record_bytes_max(16 << 10)
            .round_bytes_max(64 << 10)
            .segment_bytes(1 << 20)
    };
    logs.source = block_on(options().into_future()).unwrap();
    // The blocked record keeps the segment of a, while retention removes that of b.
    logs.send("other", "!");
    logs.send("key", before);
    for name in ["a", "b"] {
        logs.send("key", name);
        block_on(fill(
            logs.source.clone(),
            (0..250).map(|_| ("filler".to_owned(), ".".repeat(10_000))),
        ));
    }
    logs.send("key", "c");
    logs.run("a");
    logs.source = block_on(async {
        logs.source.close().await.unwrap();
        let log = options().retain_bytes(1).await.unwrap();
        log.trim().await.unwrap();
        log.close().await.unwrap();
        options().await.unwrap()
    });
    logs
}

#[test]
fn a_replay_of_records_before_parked_ones_across_a_retention_gap_is_refused() {
    for discards in [false, true] {
        let logs = park_across_a_gap("yz");
        let seek = |to| logs.source.offsets("test").seek(to).drop_unfinished();
        block_on(seek(SeekTo::Earliest).execute()).unwrap();
        let error = run(logs.builder(), "").unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Trimmed);
        assert!(error.to_string().contains("a later record with key \"key\" is parked"), "{error}");
        if discards {
            block_on(Letters::new(logs.parked.clone()).discard("key")).unwrap();
            assert_eq!(logs.run(""), "yzac");
        } else {
            let (partition, offset) = (error.partition().unwrap(), error.offset().unwrap());
            let seek = seek(SeekTo::Offset(offset.after())).partition(partition.partition);
            block_on(seek.execute()).unwrap();
            assert_eq!(logs.redrive(), "abc");
        }
    }
}

#[test]
fn a_seek_across_a_retention_gap_replays_records_whose_discard_is_pending() {
    let logs = park_across_a_gap("z");
    block_on(Letters::new(logs.parked.clone()).discard("key")).unwrap();
    block_on(logs.source.offsets("test").seek(SeekTo::Earliest).execute()).unwrap();
    assert_eq!(logs.run(""), "zac");
}

#[test]
fn a_replay_keeps_parked_records_in_front_of_a_retention_gap() {
    let logs = park_across_a_gap("");
    block_on(logs.source.remove_subscription("test")).unwrap();
    assert_eq!(logs.run(""), "");
    assert_eq!(logs.redrive(), "abc");
}

#[test]
fn new_records_at_the_offsets_of_finished_dead_letters_are_delivered() {
    let mut logs = Logs::new();
    let backup = logs.park_after_backup(true);
    assert_eq!(logs.redrive(), "bc");
    logs.source = backup;
    logs.send("key", "xyz");
    assert_eq!(logs.run(""), "axyz");
}

#[test]
fn a_source_log_that_reuses_the_offsets_of_parked_records_is_refused() {
    for (while_running, handled) in [(false, "xyz"), (true, "axyz")] {
        let mut logs = Logs::new();
        logs.source = logs.park_after_backup(while_running);
        for names in ["", "xyz"] {
            logs.send("key", names);
            assert_eq!(run(logs.builder(), "").unwrap_err().kind(), ErrorKind::Mismatch);
        }
        assert_eq!(block_on(Letters::new(logs.parked.clone()).show_all()).unwrap().len(), 2);
        assert_eq!(run(logs.builder().abandon_letters(), "").unwrap(), handled);
    }
}

#[test]
fn a_park_log_restored_without_its_newest_records_is_refused_at_every_start() {
    for redriven_before_backup in [false, true] {
        let mut logs = Logs::new();
        let copy = logs.folder.path().join("copy");
        logs.send("key", "a");
        logs.run("a");
        if redriven_before_backup {
            assert_eq!(logs.redrive(), "a");
        }
        block_on(logs.parked.backup(copy.clone())).unwrap();
        logs.send("key", "b");
        assert_eq!(logs.run("b"), "");
        logs.send("key", "c");
        logs.parked = block_on(FileLog::open(copy).into_future()).unwrap();
        block_on(Letters::new(logs.parked.clone()).redrive_all()).unwrap();
        // Each refused start appends a claim, so the log soon passes the lost offsets.
        for _ in 0..6 {
            assert_eq!(run(logs.builder(), "").unwrap_err().kind(), ErrorKind::Trimmed);
        }
        let handled = run(logs.builder().abandon_letters(), "").unwrap();
        assert_eq!(handled, if redriven_before_backup { "c" } else { "ac" });
        assert_eq!(logs.run(""), "");
    }
}

//! Writes file logs with tenant cursors, overflowed progress, a dead-letter summary and recycled segments into the
//! folder given as argument. See `../README.md`.
#![allow(clippy::unwrap_used, reason = "a fixture must not be written after an error")]

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::executor::block_on;
use procession::{
    Batch, Budget, Class, ConsumerBuilder, Failure, FileLog, GroupKey, Key, Letters, Log,
    OffsetStore, OpenOptions, Outcome, Partition, Policy, Progress, Record, Retry, Turn,
};

fn main() {
    let out = PathBuf::from(std::env::args_os().nth(1).unwrap());
    std::thread::scope(|scope| {
        scope.spawn(|| tenants(&out.join("tenants")));
        scope.spawn(|| overflow(&out.join("overflow")));
        scope.spawn(|| summary(&out.join("summary")));
        scope.spawn(|| recycled(&out.join("recycled")));
    });
}

/// One group and one tenant are isolated. Two of three keys of the tenant are blocked, so its cursor has ranges.
fn tenants(folder: &Path) {
    let logs = open(folder);
    append(&logs[0], (0..100).map(|n| format!("blocked-{n}")));
    let key = |n| format!("noisy/{}{n}", if n % 3 == 0 { "ok" } else { "blocked" });
    append(&logs[0], (1..3).flat_map(|round| (0..120).map(move |n| format!("{}-{round}", key(n)))));
    append(&logs[0], rounds(&["quiet/ok", "quiet/parked", "quiet/dead"], 3));
    let tenant = |key: &GroupKey| Some(key.as_str()?.split_once('/')?.0.into());
    run(folder, subscribe(&logs).tenant("prefix", tenant).budget(Budget::new(64, 1 << 20)));
    let isolated = progress(&logs[0]).isolated().unwrap();
    close(logs);
    assert_eq!((isolated.isolated_tenants(), isolated.cursors.len()), (1, 1));
}

/// The cursors of 60 groups exceed the size limit.
fn overflow(folder: &Path) {
    let logs = open(folder);
    let options = options(&folder.join("overflow")).segment_bytes(96 << 10);
    let options = options.round_bytes_max(40 << 10).record_bytes_max(32 << 10);
    let overflow = options.open_blocking().unwrap();
    append(&logs[0], (0..10).flat_map(|n| (0..60).map(move |key| format!("blocked{key}-{n}"))));
    append(&logs[0], rounds(&["ok", "parked", "dead"], 3));
    let builder = subscribe(&logs).budget(Budget::new(240, 1 << 20));
    run(folder, builder.progress_bytes_max(384).progress_overflow(overflow.clone()));
    let pointer = progress(&logs[0]).isolated().unwrap();
    close(logs.into_iter().chain([overflow]));
    assert!(pointer.cursors.is_empty() && !pointer.uses_record_keys());
}

/// A summary covers 400 parked records. Two more, and a command that no consumer has seen, follow it.
fn summary(folder: &Path) {
    let logs = open(folder);
    append(&logs[0], rounds(&["parked0", "parked1"], 201).chain(rounds(&["dead"], 3)));
    run(folder, subscribe(&logs));
    append(&logs[0], ["parked0-201", "parked1-201"].map(str::to_owned));
    run(folder, subscribe(&logs));
    block_on(Letters::new(logs[2].clone()).redrive("dead")).unwrap();
    close(logs);
    assert!(segments(&folder.join("parked")).concat().windows(8).any(|it| it == b"summary="));
}

/// The log is not closed, so its newest segment has the bytes of a removed one behind its last record.
fn recycled(folder: &Path) {
    let [orders, parked, dead] = open(folder);
    close([orders]);
    let orders = options(&folder.join("orders")).retain_bytes(32 << 10).open_blocking().unwrap();
    let logs = [orders, parked, dead];
    let is_recycled = || segments(&folder.join("orders")).pop().unwrap()[4092..4096] == *b"RCYC";
    let mut sent = 0;
    while !is_recycled() {
        append(&logs[0], (sent..sent + 10).map(|n| format!("ok-{n}")));
        sent += 10;
        assert!(sent < 5_000, "no segment was recycled");
        run(folder, subscribe(&logs));
        block_on(logs[0].trim()).unwrap();
    }
    append(&logs[0], (sent..sent + 3).map(|n| format!("ok-{n}")));
    let [orders, parked, dead] = logs;
    close([parked, dead]);
    std::mem::forget(orders);
}

fn options(path: &Path) -> OpenOptions {
    let options = FileLog::open(path).partitions(2).progress_bytes(4 << 10);
    options.segment_bytes(16 << 10).round_bytes_max(3 << 10).record_bytes_max(1000)
}

fn open(folder: &Path) -> [FileLog; 3] {
    fs::create_dir_all(folder).unwrap();
    ["orders", "parked", "dead"].map(|name| options(&folder.join(name)).open_blocking().unwrap())
}

fn close(logs: impl IntoIterator<Item = FileLog>) {
    for log in logs {
        block_on(log.close()).unwrap();
    }
}

/// The contents of a log's segments, oldest first.
fn segments(folder: &Path) -> Vec<Vec<u8>> {
    let mut paths: Vec<_> = fs::read_dir(folder).unwrap().map(|it| it.unwrap().path()).collect();
    paths.retain(|it| it.extension().is_some_and(|it| it == "seg") && !it.ends_with("spare.seg"));
    paths.sort();
    paths.iter().filter_map(|path| fs::read(path).ok()).collect()
}

fn rounds(keys: &[&str], count: u32) -> impl Iterator<Item = String> {
    (0..count).flat_map(move |n| keys.iter().map(move |key| format!("{key}-{n}")))
}

fn append(log: &FileLog, payloads: impl IntoIterator<Item = String>) {
    let record = |payload: String| {
        let key = payload.split_once('-').unwrap().0.to_owned();
        (Partition::new(0), Record::new(key, payload.clone()).with_header("trace", payload))
    };
    let records: Vec<_> = payloads.into_iter().map(record).collect();
    for batch in records.chunks(20) {
        let outcomes = block_on(log.append(Batch::many(batch.iter().cloned())));
        assert!(outcomes.iter().all(|outcome| matches!(outcome, Outcome::Stored(_))));
    }
}

fn progress(log: &FileLog) -> Progress {
    let key =
        Key { subscription: "billing".into(), log: log.info().uuid, partition: Partition::new(0) };
    block_on(log.store().read(&key)).unwrap().unwrap()
}

fn subscribe([orders, parked, dead]: &[FileLog; 3]) -> ConsumerBuilder {
    orders
        .subscribe("billing")
        .until_end()
        .retry(Retry::never())
        .on_exhausted(Policy::park(parked.clone()))
        .on_exhausted_of(Class::Corrupt, Policy::dead_letter(dead.clone()))
        .on_exhausted_of(Class::Transient, Policy::Block)
}

/// Adds the payloads that the handler finishes to `handled.txt`.
fn run(folder: &Path, builder: ConsumerBuilder) {
    let path = folder.join("handled.txt");
    let handled = Arc::new(Mutex::new(fs::read_to_string(&path).unwrap_or_default()));
    let lines = Arc::clone(&handled);
    let consumer = builder.build().unwrap();
    let handle = consumer.handle();
    // The release does not reach the end while an isolated tenant has many blocked keys.
    std::thread::spawn(move || {
        std::thread::sleep(Duration::from_secs(30));
        handle.request_shutdown();
    });
    let run = consumer.run(move |turn: Turn| {
        let payload = std::str::from_utf8(turn.payload()).unwrap();
        std::future::ready(match payload.rsplit('/').next().unwrap().as_bytes() {
            [b'b', .., b'-', b'1'] => Err(Failure::transient("busy")),
            [b'p', .., b'-', b'1'] => Err(Failure::permanent("no account")),
            [b'd', .., b'-', b'1'] => Err(Failure::corrupt("bad payload")),
            _ => {
                lines.lock().unwrap().push_str(&format!("{payload}\n"));
                Ok(())
            }
        })
    });
    block_on(run).unwrap();
    fs::write(path, &*handled.lock().unwrap()).unwrap();
}

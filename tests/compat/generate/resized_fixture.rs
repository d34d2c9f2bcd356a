//! Writes a resized log and a log with isolated groups into the folder given as argument. See `../README.md`.
#![allow(clippy::unwrap_used, reason = "a fixture must not be written after an error")]

use std::path::{Path, PathBuf};

use futures::executor::block_on;
use procession::{
    Batch, Budget, Class, ConsumerBuilder, Failure, FileLog, Letters, Log, Outcome, Partition,
    Policy, Record, Retry, Turn,
};

fn main() {
    let out = PathBuf::from(std::env::args_os().nth(1).unwrap());
    for log in resized(&out.join("resized")).into_iter().chain(isolated(&out.join("isolated"))) {
        block_on(log.close()).unwrap();
    }
}

/// Four keys of each kind, so that some move and some stay.
fn resized(folder: &Path) -> [FileLog; 3] {
    let logs = open(folder);
    let send = |numbers: [u32; 2], kinds: &[&str]| {
        for (n, kind) in numbers.iter().flat_map(|n| kinds.iter().map(move |kind| (n, kind))) {
            for key in 0..4 {
                block_on(logs[0].producer().send(record(&format!("{kind}{key}-{n}")))).unwrap();
            }
        }
        block_on(subscribe(&logs, "billing").run(fail)).unwrap();
    };
    send([0, 1], &["ok", "blocked", "parked", "dead"]);
    block_on(logs[0].resize(4)).unwrap();
    send([2, 3], &["ok", "parked", "dead"]);
    for key in 0..4 {
        block_on(logs[0].producer().send(record(&format!("blocked{key}-2")))).unwrap();
    }
    // No consumer has seen these commands.
    block_on(Letters::new(logs[2].clone()).discard("dead0")).unwrap();
    block_on(Letters::new(logs[2].clone()).redrive("dead1")).unwrap();
    logs
}

fn isolated(folder: &Path) -> [FileLog; 3] {
    let logs = open(folder);
    let backlog = (0..120).map(|n| format!("blocked-{n}"));
    let others = (0..3).flat_map(|n| ["ok", "parked", "dead"].map(|key| format!("{key}-{n}")));
    for payload in backlog.chain(others) {
        let outcomes = block_on(logs[0].append(Batch::one(Partition::new(0), record(&payload))));
        assert!(outcomes.iter().all(|outcome| matches!(outcome, Outcome::Stored(_))));
    }
    let by_header = logs[0].subscribe("audit").ordering_header("account").until_end();
    let by_header = by_header.retry(Retry::never()).on_exhausted_of(Class::Transient, Policy::Block);
    for builder in [subscribe(&logs, "billing"), by_header.on_exhausted(Policy::Skip)] {
        let summary = block_on(builder.budget(Budget::new(64, 1 << 20)).run(fail)).unwrap();
        assert_eq!(summary.isolations, 1);
    }
    logs
}

fn open(folder: &Path) -> [FileLog; 3] {
    std::fs::create_dir_all(folder).unwrap();
    ["orders", "parked", "dead"].map(|name| {
        let options = FileLog::open(folder.join(name)).partitions(2).progress_bytes(4 << 10);
        let options = options.segment_bytes(16 << 10).round_bytes_max(3 << 10);
        options.record_bytes_max(1000).open_blocking().unwrap()
    })
}

fn record(payload: &str) -> Record {
    let key = payload.split_once('-').unwrap().0;
    Record::new(key.to_owned(), payload.to_owned())
        .with_header("trace", payload)
        .with_header("account", key.to_uppercase())
}

fn subscribe([orders, parked, dead]: &[FileLog; 3], name: &str) -> ConsumerBuilder {
    orders
        .subscribe(name)
        .until_end()
        .retry(Retry::never())
        .on_exhausted(Policy::park(parked.clone()))
        .on_exhausted_of(Class::Corrupt, Policy::dead_letter(dead.clone()))
        .on_exhausted_of(Class::Transient, Policy::Block)
}

async fn fail(turn: Turn) -> Result<(), Failure> {
    match turn.record().payload() {
        payload if !payload.ends_with(b"-1") => Ok(()),
        [b'b', ..] => Err(Failure::transient("busy")),
        [b'p', ..] => Err(Failure::permanent("no account")),
        [b'd', ..] => Err(Failure::corrupt("bad payload")),
        _ => Ok(()),
    }
}

//! Writes the file log fixtures into the folder given as argument. See `../README.md`.
#![allow(clippy::unwrap_used, reason = "a fixture must not be written after an error")]

use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use futures::executor::block_on;
use procession::{
    Batch, Class, ConsumerBuilder, Failure, FileLog, Letters, Log, Outcome, Partition, Policy,
    Record, Turn,
};

fn main() {
    let out = PathBuf::from(std::env::args_os().nth(1).unwrap());
    for log in fill(&out.join("clean")) {
        block_on(log.close()).unwrap();
    }

    let logs = fill(&out.join("crashed"));
    append(&logs[0], 0, "late_parked-1 late_parked-2");
    append(&logs[0], 1, "late_dead-1 late_dead-2");
    let consumer = subscribe(&logs).commit_every(Duration::from_secs(3600)).build().unwrap();
    let handle = consumer.handle();
    thread::spawn(|| block_on(consumer.run(fail)));
    loop {
        let counts = handle.counts();
        if (counts.records_parked, counts.records_dead, counts.records_done) == (2, 1, 1) {
            // The dead letters are durable. Progress is not committed and the logs are not closed.
            std::process::exit(0);
        }
        thread::yield_now();
    }
}

fn fill(folder: &Path) -> [FileLog; 3] {
    std::fs::create_dir_all(folder).unwrap();
    let logs = ["orders", "parked", "dead"].map(|name| {
        let options = FileLog::open(folder.join(name)).partitions(2).progress_bytes(4 << 10);
        let options = options.segment_bytes(16 << 10).round_bytes_max(3 << 10);
        options.record_bytes_max(1000).open_blocking().unwrap()
    });
    for n in 0..3 {
        append(&logs[0], 0, &format!("ok-{n} blocked-{n} parked-{n} dead-{n} redriven-{n}"));
    }
    block_on(subscribe(&logs).until_end().run(fail)).unwrap();
    block_on(Letters::new(logs[1].clone()).redrive("redriven")).unwrap();
    let run = subscribe(&logs).until_end().run(|turn: Turn| async {
        if turn.record().payload().starts_with(b"redriven") { Ok(()) } else { fail(turn).await }
    });
    assert_eq!(block_on(run).unwrap().records_redriven, 2);
    logs
}

fn append(log: &FileLog, partition: u32, payloads: &str) {
    for payload in payloads.split(' ') {
        let key = payload.split_once('-').unwrap().0;
        let record = Record::new(key.to_owned(), payload.to_owned()).with_header("trace", payload);
        let outcomes = block_on(log.append(Batch::one(Partition::new(partition), record)));
        assert!(outcomes.iter().all(|outcome| matches!(outcome, Outcome::Stored(_))));
    }
}

fn subscribe([orders, parked, dead]: &[FileLog; 3]) -> ConsumerBuilder {
    orders
        .subscribe("billing")
        .on_exhausted(Policy::park(parked.clone()))
        .on_exhausted_of(Class::Corrupt, Policy::dead_letter(dead.clone()))
        .on_exhausted_of(Class::Transient, Policy::Block)
}

async fn fail(turn: Turn) -> Result<(), Failure> {
    match turn.record().payload() {
        b"blocked-1" => Err(Failure::transient("busy").retry_after(Duration::from_millis(1))),
        b"parked-1" | b"redriven-1" | b"late_parked-1" => Err(Failure::permanent("no account")),
        b"dead-1" | b"late_dead-1" => Err(Failure::corrupt("bad payload")),
        _ => Ok(()),
    }
}

//! A target, or the spool's own log, that changes its partition count.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::{Arc, Mutex};

use futures::executor::block_on;
use procession_core::{Failure, Log, Turn};
use procession_file::FileLog;
use procession_file::disk::MemoryDisk;
use procession_memory::MemoryLog;

use crate::support::*;

#[test]
fn a_connected_forwarder_follows_the_resizes_of_its_target() {
    let (spool, target) = (open(&MemoryDisk::new()), MemoryLog::new(2));
    let connected = target.clone();
    let handler = Arc::new(spool.handler(move || ready(Ok(connected.clone()))));
    for (partitions, numbers) in [(2, 0..20), (7, 20..40), (3, 40..60)] {
        block_on(target.resize(partitions)).unwrap();
        send(&spool, numbers);
        let handler = Arc::clone(&handler);
        block_on(spool.subscribe().until_end().run(move |turn| handler(turn))).unwrap();
    }
    let keys = Arc::new(Mutex::new(BTreeMap::<_, Vec<_>>::new()));
    let seen = Arc::clone(&keys);
    let collect = move |turn: Turn| {
        let (key, text) = (turn.group().unwrap().to_string(), text(&turn.record().record));
        seen.lock().unwrap().entry(key).or_default().push(text);
        ready(Ok::<_, Failure>(()))
    };
    block_on(target.subscribe("check").until_end().run(collect)).unwrap();
    assert_eq!(*keys.lock().unwrap(), expected(0..60));
}

#[test]
fn a_spool_that_was_resized_with_a_backlog_forwards_it_in_order() {
    let (disk, target) = (MemoryDisk::new(), Target::new());
    for (partitions, numbers) in [(13, 0..20), (2, 20..40)] {
        let spool = open(&disk);
        send(&spool, numbers);
        block_on(spool.close()).unwrap();
        let log = FileLog::open("/spool/records").disk(Arc::new(disk.clone()));
        let log = log.segment_bytes(SEGMENT).record_bytes_max(8 << 10).open_blocking().unwrap();
        block_on(log.resize(partitions)).unwrap();
        block_on(log.close()).unwrap();
    }
    let spool = open(&disk);
    send(&spool, 40..60);
    target.drain(&spool);
    assert_eq!((target.deduplicated(), target.records().len()), (expected(0..60), 60));
}

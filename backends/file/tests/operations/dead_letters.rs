//! A file log as a dead-letter log.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use futures::executor::block_on;
use procession_core::*;
use procession_file::disk::MemoryDisk;

use crate::support::*;

#[test]
fn a_record_at_the_size_limit_is_dead_lettered_recovered_and_redriven() {
    let (disk, size) = (MemoryDisk::new(), (1 << 20) - 1);
    let log = options(&MemoryDisk::new()).entropy(8).open_blocking().unwrap();
    let dead = options(&disk).open_blocking().unwrap();
    block_on(log.producer().send(Record::new("k", vec![1; size]))).unwrap();
    let consumer = |dead| log.subscribe("s").on_exhausted(Policy::dead_letter(dead)).until_end();
    let fail = |_| async { Err::<(), _>(Failure::permanent("e".repeat(10_000))) };
    assert_eq!(block_on(consumer(dead.clone()).run(fail)).unwrap().records_dead, 1);
    disk.crash(1);
    drop(dead);

    let dead = options(&disk).open_blocking().unwrap();
    assert_eq!(block_on(Letters::new(dead.clone()).redrive("k")).unwrap(), 1);
    let handled = Arc::new(AtomicUsize::new(0));
    let bytes = Arc::clone(&handled);
    let run = consumer(dead).run(move |turn: Turn| {
        bytes.fetch_add(turn.payload().len(), SeqCst);
        async { Ok::<_, Error>(()) }
    });
    block_on(run).unwrap();
    assert_eq!(handled.load(SeqCst), size);
}

#[test]
fn the_headroom_of_dead_letters_is_bounded_and_may_exceed_a_round() {
    for segment_bytes in [16 << 10, 1 << 20] {
        let options = small(&MemoryDisk::new()).segment_bytes(segment_bytes).round_bytes_max(4_300);
        let log = options.open_blocking().unwrap();
        let send = |size| {
            let record = Record::new("k", vec![1; size]).with_header(LETTER_HEADER, "dead");
            block_on(log.producer().send(record)).map(drop).map_err(|error| error.kind())
        };
        (0..3).for_each(|_| send(8_600).unwrap());
        assert_eq!(send(20_000).is_ok(), segment_bytes > 20_000);
        assert_eq!(send(21_000), Err(ErrorKind::TooLarge));
    }
}

#[test]
fn the_cleanup_policy_reports_retention() {
    let (options, day) = (small(&MemoryDisk::new()), Duration::from_secs(86_400));
    assert_eq!(options.clone().open_blocking().unwrap().cleanup_policy(), CleanupPolicy::default());
    let policy = options.retain_bytes(9).retain_for(day).open_blocking().unwrap().cleanup_policy();
    assert_eq!((policy.retain_bytes, policy.retain_for), (Some(9), Some(day)));
}

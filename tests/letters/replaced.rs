//! Letters whose source log was recreated, or was mirrored together with the park log.

use std::cell::RefCell;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::executor::block_on;
use procession::{
    ConsumerBuilder, Durability, Error, ErrorKind, Failure, Letters, Log, LogInfo, LogUuid, Policy,
    Turn, Warning,
};
use procession_memory::MemoryLog;

use crate::support::hooked::Hooked;
use crate::support::{Virtual, fill, round_robin};

/// The consumer of a new durable log with this name, which has three records of the key `g0`.
fn source(name: &'static str) -> impl Fn() -> ConsumerBuilder {
    // Claims are ordered by their log time, in milliseconds.
    std::thread::sleep(Duration::from_millis(3));
    let log = MemoryLog::new(1);
    block_on(fill(log.clone(), round_robin(1, 3)));
    let named = Hooked::new(log.clone()).on_info(move |log| {
        let (name, delivers) = (name.to_owned(), Durability::Synced);
        Arc::new(LogInfo { name, delivers, ..LogInfo::clone(&log.info()) })
    });
    move || ConsumerBuilder::new("test", named.clone(), log.store())
}

/// Returns the number of finished records, and of letters that were reported as replaced.
fn run(
    builder: ConsumerBuilder,
    parked: &(impl Log + Clone + 'static),
    fails: bool,
) -> Result<(u64, u64), Error> {
    let (world, reported) = (Virtual::new(), Arc::new(Mutex::new(0)));
    let (count, done) = (Arc::clone(&reported), RefCell::new(0));
    let builder = builder.on_exhausted(Policy::park(parked.clone())).on_warning(move |warning| {
        if let Warning::SourceReplaced { records, .. } = warning {
            *count.lock().unwrap() += records;
        }
    });
    world.block_on(builder.runtime(world.clone()).until_end().run_local(async |_: Turn| {
        if fails {
            return Err(Failure::permanent("bad"));
        }
        *done.borrow_mut() += 1;
        Ok(())
    }))?;
    Ok((done.take(), *reported.lock().unwrap()))
}

fn assert_every_redrive_is_refused(letters: &Letters) {
    let entry = block_on(letters.list()).unwrap().remove(0);
    assert!(entry.is_source_replaced());
    for result in [
        block_on(letters.redrive("g0")),
        block_on(letters.redrive(&entry)),
        block_on(letters.redrive_newest("g0")),
        block_on(letters.redrive_all()),
    ] {
        assert_eq!(result.unwrap_err().kind(), ErrorKind::Mismatch);
    }
}

#[test]
fn a_redrive_counts_no_letters_of_a_log_that_was_recreated() {
    let parked = MemoryLog::new(2);
    let letters = Letters::new(parked.clone());
    run(source("orders")(), &parked, true).unwrap();
    let recreated = source("orders");
    assert_eq!(run(recreated(), &parked, true).unwrap(), (0, 3));
    assert_eq!(block_on(letters.redrive("g0")).unwrap(), 3);
    assert_eq!(run(recreated(), &parked, false).unwrap(), (3, 0));
    assert_every_redrive_is_refused(&letters);
    assert_eq!(block_on(letters.discard_all()).unwrap(), 3);
    assert_eq!(block_on(letters.list()).unwrap(), []);
}

#[test]
fn consumers_of_different_logs_may_share_their_name_and_park_log() {
    let parked = MemoryLog::new(2);
    for name in ["orders", "invoices"] {
        assert_eq!(run(source(name)(), &parked, true).unwrap(), (0, 0));
    }
    assert_eq!(block_on(Letters::new(parked).redrive_all()).unwrap(), 6);
}

#[test]
fn parked_records_in_a_mirror_stop_its_consumer_until_they_are_discarded() {
    let parked = MemoryLog::new(2);
    run(source("orders")(), &parked, true).unwrap();
    let copy = Hooked::new(parked).on_info(|log| {
        Arc::new(LogInfo { uuid: LogUuid::from_u128(7), ..LogInfo::clone(&log.info()) })
    });
    let (letters, mirror) = (Letters::new(copy.clone()), source("primary.orders"));
    assert_every_redrive_is_refused(&letters);
    for _ in 0..2 {
        assert_eq!(run(mirror(), &copy, false).unwrap_err().kind(), ErrorKind::Mismatch);
    }
    assert_eq!(block_on(letters.discard_all()).unwrap(), 3);
    assert_eq!(run(mirror(), &copy, false).unwrap(), (3, 0));
}

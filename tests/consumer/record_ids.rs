//! A record id is a safe key for deduplication.

use std::cell::RefCell;
use std::collections::HashSet;

use procession::{Failure, Letters, Log, Policy, Turn, typed};
use procession_core::Json;
use procession_memory::{MemoryLog, MemoryStore};

use crate::common::{builder, ms};
use crate::support::{Virtual, fill, round_robin};

#[test]
fn a_recreated_log_has_new_record_ids_and_a_replay_has_the_same() {
    let (world, seen) = (Virtual::new(), RefCell::new(HashSet::new()));
    for count in [7, 10] {
        let log = MemoryLog::new(2);
        world.block_on(fill(log.clone(), round_robin(3, count)));
        let consumer = || builder(&world, &log, &MemoryStore::new()).batch(4, ms(0)).until_end();
        let in_batches = async |turn: Turn| {
            seen.borrow_mut().extend(turn.record_ids());
            Ok::<_, Failure>(())
        };
        world.block_on(consumer().run_local(in_batches)).unwrap();
        let singly = async |_: u32, turn: Turn| {
            assert!(seen.borrow().contains(&turn.record_id()));
            Ok::<_, Failure>(())
        };
        world.block_on(consumer().run_local(typed(Json::new(), singly))).unwrap();
    }
    assert_eq!(seen.borrow().len(), 17);
}

#[test]
fn a_redriven_record_keeps_its_id() {
    let (world, log, store) = (Virtual::new(), MemoryLog::new(1), MemoryStore::new());
    let (parked, seen) = (MemoryLog::new(4), RefCell::new(Vec::new()));
    world.block_on(fill(log.clone(), round_robin(6, 6)));
    let handler = async |turn: Turn| {
        if turn.group().unwrap() != "g5" {
            return Ok(());
        }
        seen.borrow_mut().push(turn.record_id().to_string());
        if turn.is_redriven() { Ok(()) } else { Err(Failure::permanent("closed")) }
    };
    let consumer =
        || builder(&world, &log, &store).on_exhausted(Policy::park(parked.clone())).until_end();
    world.block_on(consumer().run_local(&handler)).unwrap();
    world.block_on(Letters::new(parked.clone()).redrive("g5")).unwrap();
    world.block_on(consumer().run_local(&handler)).unwrap();
    assert_eq!(*seen.borrow(), vec![format!("{:032x}-0-5", log.info().uuid.as_u128()); 2]);
}

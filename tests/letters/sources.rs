//! Dead-letter logs as the source of a subscription.

use std::cell::RefCell;

use procession::dead_letter::Letter;
use procession::{Budget, ConsumerBuilder, ErrorKind, Failure, Letters, Policy, Turn};
use procession_memory::{MemoryLog, MemoryStore};

use crate::shop::Shop;

#[test]
fn a_subscription_cannot_read_its_own_dead_letter_log() {
    let (shop, parked) = (Shop::new(&[]), MemoryLog::new(1));
    for builder in [
        shop.builder(Policy::park(parked.clone())),
        shop.builder(Policy::dead_letter(parked.clone())),
        shop.builder(Policy::Block).park_when_full(parked.clone()),
    ] {
        let error = builder.log(parked.clone()).build().unwrap_err();
        assert!(error.kind() == ErrorKind::Config && error.to_string().contains("also a source"));
    }
}

#[test]
fn another_subscription_gets_the_dead_letters_without_the_control_records() {
    let (shop, parked) = (Shop::new(&["a:0"]), MemoryLog::new(1));
    shop.run(Policy::park(parked.clone())).unwrap();
    // They take many times the budget of the other subscription.
    for _ in 0..50 {
        shop.world.block_on(Letters::new(parked.clone()).redrive("a")).unwrap();
    }
    shop.run(Policy::park(parked.clone())).unwrap();
    let (store, seen) = (MemoryStore::new(), RefCell::new(Vec::new()));
    for _ in 0..2 {
        let builder = ConsumerBuilder::new("alerts", parked.clone(), store.clone())
            .budget(Budget::new(8, 1 << 20));
        let run = builder.runtime(shop.world.clone()).until_end().run_local(async |turn: Turn| {
            seen.borrow_mut().push(Letter::read(turn.record()).is_some());
            Ok::<_, Failure>(())
        });
        shop.world.block_on(run).unwrap();
        assert_eq!(*seen.borrow(), [true; 3]);
    }
}

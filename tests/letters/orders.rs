//! What a person may order about letters, and how they are found.

use procession::{
    AbsentKey, Batch, ConsumerBuilder, ErrorKind, Failure, Headers, Letters, Log, Partition,
    Policy, Record, Retry, Turn,
};
use procession_memory::{MemoryLog, MemoryStore};

use crate::shop::Shop;
use crate::support::Virtual;

#[test]
fn letters_can_be_discarded_skipped_and_given_another_payload() {
    let (shop, parked) = (Shop::new(&["a:0", "b:0"]), MemoryLog::new(1));
    shop.run(Policy::park(parked.clone())).unwrap();
    let letters = Letters::new(parked.clone());
    shop.world.block_on(async {
        assert_eq!(letters.discard("b").await.unwrap(), 3);
        let found = letters.show("a").await.unwrap();
        letters.supersede(found[0].0, Some("fixed".into())).await.unwrap();
        letters.skip(found[1].0).await.unwrap();
        let found = letters.show("a").await.unwrap();
        assert_eq!(found[0].1.stored.payload(), b"fixed");
        assert_eq!(found.iter().map(|(_, a)| a.skipped).collect::<Vec<_>>(), [false, true, false]);
        letters.redrive("a").await.unwrap();
        let nobody = letters.redrive("b").await.unwrap_err();
        assert_eq!(nobody.kind(), ErrorKind::NotFound);
    });
    shop.send(3..4);
    shop.run(Policy::park(parked.clone())).unwrap();
    assert_eq!(
        (shop.done_of("a"), shop.done_of("b")),
        (vec!["fixed".into(), "2".into(), "3".into()], vec!["3".into()])
    );
    assert!(shop.letters(&parked).is_empty());
}

#[test]
fn a_claim_applies_control_records_in_order_however_large_they_are() {
    for bytes in [1, 600 << 10] {
        let (shop, parked) = (Shop::new(&["a:0"]), MemoryLog::new(1));
        shop.run(Policy::park(parked.clone())).unwrap();
        let letters = Letters::new(parked.clone());
        shop.world.block_on(async {
            let head = letters.show("a").await.unwrap()[0].0;
            for payload in ["x".repeat(bytes), "y".repeat(bytes), "fixed".to_owned()] {
                letters.supersede(head, Some(payload.into())).await.unwrap();
            }
            letters.redrive("a").await.unwrap();
        });
        shop.run(Policy::park(parked)).unwrap();
        assert_eq!(shop.done_of("a"), ["fixed", "1", "2"]);
    }
}

#[test]
fn discard_all_drops_every_letter_and_releases_every_group() {
    let (shop, parked) = (Shop::new(&["a:1", "c:0"]), MemoryLog::new(2));
    let letters = Letters::new(parked.clone());
    let discard_all = || shop.world.block_on(letters.discard_all()).unwrap();
    assert_eq!(discard_all(), 0);
    shop.run(Policy::park(parked.clone())).unwrap();
    assert_eq!(discard_all(), 5);
    assert!(shop.letters(&parked).is_empty());
    assert_eq!(discard_all(), 0);

    // The discarded records would succeed now, and must not run. A later failure is kept.
    shop.break_at(&["a:4"]);
    shop.send(3..5);
    for _ in 0..2 {
        assert_eq!(shop.run(Policy::park(parked.clone())).unwrap().records_redriven, 0);
        assert_eq!(shop.done_of("a"), ["0", "3"]);
        assert_eq!(shop.done_of("b"), ["0", "1", "2", "3", "4"]);
        assert_eq!(shop.done_of("c"), ["3", "4"]);
        let left = shop.world.block_on(letters.show_all()).unwrap();
        assert_eq!(left.iter().map(|(_, a)| a.stored.payload()).collect::<Vec<_>>(), [b"4"]);
    }
}

#[test]
fn an_order_about_an_entry_of_the_list_leaves_other_subscriptions_alone() {
    let (shop, parked) = (Shop::new(&["a:0"]), MemoryLog::new(1));
    shop.run(Policy::park(parked.clone())).unwrap();
    let other = ConsumerBuilder::new("other", shop.log.clone(), shop.store.clone())
        .runtime(shop.world.clone())
        .on_exhausted(Policy::park(parked.clone()))
        .until_end()
        .run(|_: Turn| async { Err::<(), _>(Failure::permanent("closed on Sundays")) });
    shop.world.block_on(other).unwrap();
    let letters = Letters::new(parked);
    shop.world.block_on(async {
        let list = letters.list().await.unwrap();
        let mine = list.iter().find(|waiting| &*waiting.origin.subscription == "test").unwrap();
        assert_eq!(letters.show(mine).await.unwrap().len(), 3);
        assert_eq!(letters.show("a").await.unwrap().len(), 6);
        assert_eq!(letters.discard(mine).await.unwrap(), 3);
        let left = letters.list().await.unwrap();
        assert_eq!(left.len(), 3);
        assert!(left.iter().all(|waiting| &*waiting.origin.subscription == "other"));
    });
}

#[test]
fn a_command_acts_on_one_subscription_or_on_none() {
    let (world, log) = (Virtual::new(), MemoryLog::new(1));
    let names = ["計上", "配送"];
    world.block_on(async {
        log.producer().send(Record::new("a", "1")).await.unwrap();
        for name in names {
            let builder = log.subscribe_for_production(name).await.unwrap().runtime(world.clone());
            let fail = |_: Turn| async { Err::<(), _>(Failure::permanent("closed")) };
            builder.until_end().run(fail).await.unwrap();
        }
        let letters = Letters::new(log.park_log(names[0]));
        let both = letters.list().await.unwrap();
        assert_eq!(both.len(), 2);
        for letters in [letters.clone(), letters.with_error("closed")] {
            let results = [
                letters.discard("a").await,
                letters.discard_all().await,
                letters.bypass("a").await,
                letters.redrive("a").await,
                letters.redrive_all().await,
                letters.redrive_newest("a").await,
            ];
            assert_eq!(
                results.map(|result| result.map_err(|error| error.kind())),
                [Err(ErrorKind::Config); 6]
            );
        }
        assert_eq!(letters.list().await.unwrap(), both);
        assert_eq!(letters.of_subscription(names[0]).discard("a").await.unwrap(), 1);
        assert_eq!(letters.list().await.unwrap(), both[1..]);
        assert_eq!(letters.discard("a").await.unwrap(), 1);
    });
}

#[test]
fn letters_without_a_key_are_meant_by_their_entry() {
    let (world, log, parked) = (Virtual::new(), MemoryLog::new(1), MemoryLog::new(1));
    let store = MemoryStore::new();
    let run = |good: bool| {
        ConsumerBuilder::new("test", log.clone(), store.clone())
            .runtime(world.clone())
            .absent_key(AbsentKey::Serial)
            .on_exhausted(Policy::park(parked.clone()))
            .until_end()
            .run(move |_: Turn| async move {
                if good { Ok(()) } else { Err(Failure::permanent("whose is it?")) }
            })
    };
    world.block_on(async {
        let record = Record::from_parts(None, Some("x".into()), Headers::EMPTY, None);
        log.append(Batch::one(Partition::new(0), record)).await;
        run(false).await.unwrap();
        let letters = Letters::new(parked.clone());
        let list = letters.list().await.unwrap();
        assert_eq!((list.len(), &list[0].group), (1, &None));
        assert_eq!(letters.redrive(&list[0]).await.unwrap(), 1);
        assert_eq!(run(true).await.unwrap().records_redriven, 1);
    });
}

#[test]
fn all_letters_are_shown_in_the_order_in_which_they_lie() {
    let (shop, parked) = (Shop::new(&["a:1", "c:0"]), MemoryLog::new(1));
    shop.run(Policy::park(parked.clone())).unwrap();
    let letters = Letters::new(parked);
    let all = shop.world.block_on(letters.show_all()).unwrap();
    assert!(all.is_sorted_by_key(|(place, _)| *place));
    for (group, count) in [("a", 2), ("c", 3)] {
        let own = all.iter().filter(|(_, letter)| letter.stored.key() == Some(&group.into()));
        let own: Vec<_> = own.cloned().collect();
        assert_eq!((own.len(), &own), (count, &shop.world.block_on(letters.show(group)).unwrap()));
    }
    assert_eq!(all.len(), 5);
}

/// Records without a key are groups by themselves here, so that they fail in any order.
#[test]
fn dead_letters_of_records_without_a_group_all_count() {
    let (world, log, dead) = (Virtual::new(), MemoryLog::new(1), MemoryLog::new(1));
    let store = MemoryStore::new();
    let run = |good: bool| {
        ConsumerBuilder::new("test", log.clone(), store.clone())
            .circuit_breaker(None)
            .runtime(world.clone())
            .absent_key(AbsentKey::Spread)
            .retry(Retry::exponential().attempts(3))
            .on_exhausted(Policy::dead_letter(dead.clone()))
            .until_end()
            .run(move |turn: Turn| async move {
                match turn.payload() {
                    _ if good => Ok(()),
                    b"0" => Err(Failure::transient("not now")),
                    _ => Err(Failure::permanent("never")),
                }
            })
    };
    world.block_on(async {
        for payload in ["0", "1", "2"] {
            let record = Record::from_parts(None, Some(payload.into()), Headers::EMPTY, None);
            log.append(Batch::one(Partition::new(0), record)).await;
        }
        run(false).await.unwrap();
        let letters = Letters::new(dead.clone());
        assert_eq!(letters.list().await.unwrap()[0].letters, 3);
        assert_eq!(letters.redrive_all().await.unwrap(), 3);
        assert_eq!(run(true).await.unwrap().records_redriven, 3);
        assert!(letters.list().await.unwrap().is_empty());
    });
}

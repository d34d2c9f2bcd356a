//! The way back: in order, and before anything newer.

use std::sync::Arc;

use procession::{Class, ConsumerBuilder, Error, ErrorKind, Failure, Letters, Log, Policy, Turn};
use procession_memory::{MemoryLog, MemoryStore};

use crate::faulty_logs::slow_log;
use crate::shop::{Shop, beside, ms};
use crate::support::growing::Growing;
use crate::support::hooked::{Call, Hooked};
use crate::support::{Virtual, fill};

#[test]
fn a_parked_group_waits_in_order_and_comes_back_in_order_before_anything_newer() {
    let (shop, parked) = (Shop::new(&["a:1"]), MemoryLog::new(1));
    let summary = shop.run(Policy::park(parked.clone())).unwrap();
    assert_eq!((shop.done_of("a"), summary.records_parked), (vec!["0".to_owned()], 2));
    assert_eq!(shop.letters(&parked), ["2 parked"]);
    // Also what comes while it is parked, in another run.
    shop.send(3..5);
    shop.run(Policy::park(parked.clone())).unwrap();
    assert_eq!((shop.done_of("a").len(), shop.done_of("b").len()), (1, 5));
    assert_eq!(shop.letters(&parked), ["4 parked"]);
    // The redrive is requested while no consumer runs, and newer records exist by then.
    shop.fix_handler();
    assert_eq!(shop.world.block_on(Letters::new(parked.clone()).redrive("a")).unwrap(), 4);
    shop.send(5..7);
    let summary = shop.run(Policy::park(parked.clone())).unwrap();
    assert_eq!(shop.done_of("a"), ["0", "1", "2", "3", "4", "5", "6"]);
    assert_eq!((summary.records_redriven, shop.letters(&parked).len()), (4, 0));
}

#[test]
fn a_redrive_runs_when_nothing_else_happens() {
    let (world, log, parked) = (Virtual::new(), MemoryLog::new(1), MemoryLog::new(1));
    let store = MemoryStore::new();
    let run = |good: bool| {
        // The claim is slow, so the park log is read before it ends.
        ConsumerBuilder::new(
            "test",
            log.clone(),
            Hooked::new(store.clone()).delay(Call::Claim, &world, ms(50)),
        )
        .runtime(world.clone())
        .workers(1)
        .on_exhausted(Policy::park(parked.clone()))
        .until_end()
        .run(move |_: Turn| async move {
            if good { Ok(()) } else { Err(Failure::permanent("no such case")) }
        })
    };
    world.block_on(async {
        fill(log.clone(), [("a".to_owned(), "0".to_owned())]).await;
        run(false).await.unwrap();
        let letters = Letters::new(parked.clone());
        letters.redrive("a").await.unwrap();
        assert_eq!(run(true).await.unwrap().records_redriven, 1);
        assert_eq!(letters.list().await.unwrap(), []);
    });
}

#[test]
fn a_group_comes_back_while_its_consumer_runs_and_new_records_wait_behind_it() {
    let (shop, parked) = (Shop::new(&["a:0"]), MemoryLog::new(1));
    let consumer = shop.builder(Policy::park(parked.clone())).build().unwrap();
    let (handle, own) = (consumer.handle(), shop.clone());
    shop.world.block_on(async {
        let run = consumer.run(move |turn| own.clone().handle(turn));
        let person = async {
            shop.world.sleep(ms(500)).await;
            shop.fix_handler();
            let letters = Letters::new(parked.clone());
            assert_eq!(letters.redrive("a").await.unwrap(), 3);
            // In the middle of it, more comes.
            shop.world.sleep(ms(7)).await;
            fill(shop.log.clone(), (3..6).map(|n| ("a".to_owned(), n.to_string()))).await;
            shop.world.sleep(ms(500)).await;
            assert_eq!(letters.list().await.unwrap(), []);
            handle.shutdown().await;
        };
        futures::join!(run, person).0.unwrap();
    });
    assert_eq!(shop.done_of("a"), ["0", "1", "2", "3", "4", "5"]);
}

/// Goal: no moment is wrong for an order. Method: it comes when the park log was read for a claim, and
/// the claim still waits for the dead-letter log.
#[test]
fn what_is_ordered_while_a_partition_is_being_claimed_comes_back() {
    let (shop, parked, dead) = (Shop::new(&["a:0"]), MemoryLog::new(1), MemoryLog::new(1));
    shop.run(Policy::park(parked.clone())).unwrap();
    shop.fix_handler();
    let consumer = shop
        .builder(Policy::park(parked.clone()))
        .on_exhausted_of(Class::Corrupt, Policy::dead_letter(slow_log(&shop.world, dead)))
        .build()
        .unwrap();
    let (handle, own) = (consumer.handle(), shop.clone());
    shop.world.block_on(async {
        let run = consumer.run(move |turn| own.clone().handle(turn));
        let person = async {
            shop.world.sleep(ms(50)).await;
            assert_eq!(Letters::new(parked).redrive("a").await.unwrap(), 3);
            shop.world.sleep(ms(2_000)).await;
            handle.shutdown().await;
        };
        assert_eq!(futures::join!(run, person).0.unwrap().records_redriven, 3);
    });
    assert_eq!(shop.done_of("a"), ["0", "1", "2"]);
}

#[test]
fn what_waits_is_found_though_its_log_got_more_partitions() {
    let (shop, parked) = (Shop::new(&["a:1", "b:1", "c:1"]), Growing::new(1, 2));
    shop.run(Policy::park(parked.clone())).unwrap();
    parked.show(2);
    shop.send(3..4);
    assert_eq!(shop.run(Policy::park(parked.clone())).unwrap().records_parked, 3);
    shop.fix_handler();
    shop.world.block_on(async {
        let letters = Letters::new(parked.clone());
        for waiting in letters.list().await.unwrap() {
            letters.redrive(&waiting).await.unwrap();
        }
    });
    assert_eq!(shop.run(Policy::park(parked)).unwrap().records_redriven, 9);
    for group in ["a", "b", "c"] {
        assert_eq!(shop.done_of(group), ["0", "1", "2", "3"]);
    }
}

/// Goal: a letter can be redriven from the moment at which it is there. Method: the order comes before its
/// owner has heard of either.
#[test]
fn a_letter_can_be_redriven_as_soon_as_it_is_stored() {
    let (shop, parked) = (Shop::new(&["a:0"]), MemoryLog::new(1));
    let slow = slow_log(&shop.world, parked.clone());
    let consumer = shop.builder(Policy::park(slow)).build().unwrap();
    let (handle, own) = (consumer.handle(), shop.clone());
    shop.world.block_on(async {
        let run = consumer.run(move |turn| own.clone().handle(turn));
        let person = async {
            let letters = Letters::new(parked.clone());
            while letters.list().await.unwrap().is_empty() {
                shop.world.sleep(ms(1)).await;
            }
            shop.fix_handler();
            letters.redrive("a").await.unwrap();
            shop.world.sleep(ms(5_000)).await;
            assert_eq!(letters.list().await.unwrap(), []);
            handle.shutdown().await;
        };
        futures::join!(run, person).0.unwrap();
    });
    assert_eq!(shop.done_of("a"), ["0", "1", "2"]);
}

#[test]
fn nothing_of_a_parked_group_runs_before_it_is_known_what_waits_there() {
    let (shop, parked) = (Shop::new(&["a:0"]), MemoryLog::new(1));
    shop.run(Policy::park(parked.clone())).unwrap();
    shop.fix_handler();
    shop.send(3..4);
    // The records are there long before the log of letters has answered.
    shop.run(Policy::park(slow_log(&shop.world, parked.clone()))).unwrap();
    assert_eq!((shop.done_of("a").len(), shop.done_of("b").len()), (0, 4));
    assert_eq!(shop.letters(&parked), ["4 parked"]);
}

#[test]
fn what_fails_again_waits_on_with_its_attempts_and_what_is_behind_it() {
    let (shop, parked) = (Shop::new(&["a:0"]), MemoryLog::new(1));
    shop.run(Policy::park(parked.clone())).unwrap();
    shop.break_at(&["a:1"]);
    let letters = Letters::new(parked.clone());
    shop.world.block_on(letters.redrive("a")).unwrap();
    shop.run(Policy::park(parked.clone())).unwrap();
    assert_eq!(
        (shop.done_of("a"), shop.letters(&parked)),
        (vec!["0".into()], vec!["2 parked".into()])
    );
    // The order is not in force any more.
    shop.run(Policy::park(parked.clone())).unwrap();
    let found = shop.world.block_on(letters.show("a")).unwrap();
    assert_eq!(found.iter().map(|(_, letter)| letter.attempts).collect::<Vec<_>>(), [1, 0]);
    assert_eq!(shop.world.block_on(letters.list()).unwrap()[0].head, found[0].1);
    shop.fix_handler();
    shop.world.block_on(letters.redrive_all()).unwrap();
    shop.run(Policy::park(parked)).unwrap();
    assert_eq!(shop.done_of("a"), ["0", "1", "2"]);
}

#[test]
fn attempts_add_up_however_often_a_letter_comes_back() {
    let (shop, dead) = (Shop::new(&[]), MemoryLog::new(1));
    let run = || {
        let run = shop.builder(Policy::dead_letter(dead.clone())).until_end();
        let run = run.run(|turn: Turn| async move {
            match turn.group().unwrap() == "b" {
                true => Err(Error::new(ErrorKind::Timeout, "ask the bank")),
                false => Ok(()),
            }
        });
        shop.world.block_on(run).unwrap();
    };
    let letters = Letters::new(dead.clone());
    run();
    for attempts in [6, 9] {
        shop.world.block_on(letters.redrive("b")).unwrap();
        run();
        assert_eq!(shop.world.block_on(letters.show("b")).unwrap()[0].1.attempts, attempts);
    }
}

/// Goal: a group that comes back is shut until it is home, whatever becomes of a turn that was open. Method:
/// its open turn fails permanently while the letters before it are redriven.
#[test]
fn a_record_that_fails_while_its_group_comes_back_becomes_a_letter_behind_the_others() {
    let (shop, dead) = (Shop::new(&["a:0"]), MemoryLog::new(1));
    shop.run(Policy::cascade(dead.clone())).unwrap();
    let letters = Letters::new(dead.clone());
    shop.world.block_on(letters.bypass("a")).unwrap();
    shop.break_at(&["a:3"]);
    let consumer = shop.builder(Policy::cascade(dead)).build().unwrap();
    let (handle, own) = (consumer.handle(), shop.clone());
    shop.world.block_on(async {
        let run = consumer.run(move |turn| own.clone().handle(turn));
        let person = async {
            shop.world.sleep(ms(500)).await;
            fill(shop.log.clone(), (3..6).map(|n| ("a".to_owned(), n.to_string()))).await;
            shop.world.sleep(ms(2)).await;
            letters.redrive("a").await.unwrap();
            shop.world.sleep(ms(8)).await;
            shop.fix_handler();
            shop.world.sleep(ms(2_000)).await;
            assert_eq!(shop.done_of("a"), ["0", "1", "2"]);
            assert_eq!(letters.list().await.unwrap()[0].letters, 3);
            letters.redrive("a").await.unwrap();
            shop.world.sleep(ms(2_000)).await;
            assert_eq!(letters.list().await.unwrap(), []);
            handle.shutdown().await;
        };
        futures::join!(run, person).0.unwrap();
    });
    assert_eq!(shop.done_of("a"), ["0", "1", "2", "3", "4", "5"]);
}

/// Records that cannot be read become dead letters, others are parked. `slow`: the logs take their time.
fn run_with_two_logs(shop: &Shop, parked: &MemoryLog, dead: &MemoryLog, slow: bool) {
    let [parked, dead] = [parked, dead].map(|log| -> Arc<dyn Log> {
        match slow {
            true => Arc::new(slow_log(&shop.world, log.clone())),
            false => Arc::new(log.clone()),
        }
    });
    let builder = shop.builder(Policy::park(parked));
    shop.run_with(builder.on_exhausted_of(Class::Corrupt, Policy::dead_letter(dead))).unwrap();
}

#[test]
fn a_group_that_waits_in_two_logs_goes_on_when_both_have_let_it_go() {
    let shop = Shop::new(&["a:0?", "a:1"]);
    let (parked, dead) = (MemoryLog::new(1), MemoryLog::new(1));
    let run = || run_with_two_logs(&shop, &parked, &dead, false);
    run();
    assert_eq!(
        (shop.letters(&dead), shop.letters(&parked)),
        (vec!["1 dead".into()], vec!["2 parked".into()])
    );
    shop.fix_handler();
    shop.world.block_on(Letters::new(dead.clone()).redrive("a")).unwrap();
    shop.send(3..5);
    run();
    assert_eq!(
        (shop.done_of("a"), shop.letters(&parked)),
        (vec!["0".into()], vec!["4 parked".into()])
    );
    shop.world.block_on(Letters::new(parked.clone()).redrive("a")).unwrap();
    run();
    assert_eq!(shop.done_of("a"), ["0", "1", "2", "3", "4"]);
}

#[test]
fn what_comes_back_from_two_logs_is_never_in_two_turns_of_a_group_at_once() {
    for slow in [false, true] {
        let shop = Shop::new(&["a:0?", "a:1"]);
        let (parked, dead) = (MemoryLog::new(1), MemoryLog::new(1));
        let run = || run_with_two_logs(&shop, &parked, &dead, slow);
        run();
        shop.fix_handler();
        for log in [&parked, &dead] {
            shop.world.block_on(Letters::new(log.clone()).redrive_all()).unwrap();
        }
        shop.send(3..4);
        run();
        let mut done = shop.done_of("a");
        assert_eq!(done.pop().as_deref(), Some("3"), "{done:?}");
        done.sort();
        assert_eq!(done, ["0", "1", "2"]);
    }
}

#[test]
fn dead_letters_come_back_too_and_their_group_waits_for_them() {
    let (shop, dead) = (Shop::new(&["a:0", "a:1"]), MemoryLog::new(1));
    shop.run(Policy::dead_letter(dead.clone())).unwrap();
    shop.fix_handler();
    shop.world.block_on(Letters::new(dead.clone()).redrive("a")).unwrap();
    shop.send(3..5);
    shop.run(Policy::dead_letter(dead)).unwrap();
    assert_eq!(shop.done_of("a"), ["2", "0", "1", "3", "4"]);
}

#[test]
fn a_dead_letter_comes_back_before_anything_newer_however_many_others_come() {
    let (shop, dead) = (Shop::new(&["a:0", "b:0", "c:0"]), MemoryLog::new(1));
    shop.run(Policy::dead_letter(dead.clone())).unwrap();
    shop.fix_handler();
    shop.world.block_on(Letters::new(dead.clone()).redrive_all()).unwrap();
    shop.send(3..5);
    // While the letters of one partition are read, those of the other wait.
    shop.run(Policy::dead_letter(slow_log(&shop.world, dead))).unwrap();
    for group in ["a", "b", "c"] {
        assert_eq!(shop.done_of(group), ["1", "2", "0", "3", "4"], "{group}");
    }
}

#[test]
fn two_redrives_at_once_bring_each_letter_back_once() {
    let (shop, parked) = (Shop::new(&["a:0"]), MemoryLog::new(1));
    let (letters, builder) = (Letters::new(parked.clone()), shop.builder(Policy::park(parked)));
    let summary = beside(&shop, builder, |shop, handle| async move {
        shop.world.sleep(ms(500)).await;
        shop.fix_handler();
        let both = futures::join!(letters.redrive("a"), letters.redrive_all());
        assert_eq!((both.0.unwrap(), both.1.unwrap()), (3, 3));
        // The first letter is done by then, the second runs.
        shop.world.sleep(ms(7)).await;
        letters.redrive("a").await.unwrap();
        fill(shop.log.clone(), [("a".to_owned(), "3".to_owned())]).await;
        shop.world.sleep(ms(500)).await;
        handle.shutdown().await;
    });
    assert_eq!((shop.done_of("a").join(" "), summary.records_redriven), ("0 1 2 3".into(), 3));
}

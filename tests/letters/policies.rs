//! What becomes of a record that fails permanently, and of its group.

use std::time::Duration;

use procession::consumer::Order;
use procession::dead_letter::LetterKind;
use procession::{
    Budget, Class, ConsumerBuilder, Error, ErrorKind, Failure, Letters, Log, Policy, Position,
    Retry, Turn, Warning,
};
use procession_memory::MemoryLog;

use crate::shop::{Shop, ms};
use crate::support::fill;

#[test]
fn a_skipped_record_is_passed_over_with_a_warning_and_its_group_goes_on() {
    let shop = Shop::new(&["a:1"]);
    let summary = shop.run(Policy::Skip).unwrap();
    assert_eq!((shop.done_of("a"), summary.records_skipped), (vec!["0".into(), "2".into()], 1));
    assert_eq!(shop.done_of("b").len() + shop.done_of("c").len(), 6);
    let warnings = shop.warnings.lock().unwrap();
    assert!(
        warnings.iter().any(|w| w.to_string().contains("is skipped: permanent failure: no such"))
    );
}

#[test]
fn a_blocked_group_waits_for_an_operator_and_only_that_group() {
    let shop = Shop::new(&["a:1"]);
    let summary = shop.run(Policy::Block).unwrap();
    assert_eq!((shop.done_of("a"), summary.groups_blocked), (vec!["0".to_owned()], 1));
    assert_eq!(shop.done_of("b").len() + shop.done_of("c").len(), 6);
    // The next run tries it again, and goes on where it was.
    shop.fix_handler();
    shop.run(Policy::Block).unwrap();
    assert_eq!(shop.done_of("a"), ["0", "1", "2"]);
}

#[test]
fn a_blocked_group_that_is_released_is_tried_again_at_once() {
    let shop = Shop::new(&["a:1"]);
    let consumer = shop.builder(Policy::Block).build().unwrap();
    let handle = consumer.handle();
    let own = shop.clone();
    shop.world.block_on(async {
        let run = consumer.run(move |turn| own.clone().handle(turn));
        let person = async {
            shop.world.sleep(ms(500)).await;
            assert!(handle.explain("a").unwrap().to_string().starts_with("blocked"));
            assert!(!handle.retry_blocked("b"));
            shop.fix_handler();
            assert!(handle.retry_blocked("a"));
            shop.world.sleep(ms(500)).await;
            handle.shutdown().await;
        };
        futures::join!(run, person).0.unwrap();
    });
    assert_eq!(shop.done_of("a"), ["0", "1", "2"]);
}

#[test]
fn a_dead_letter_says_where_it_came_from_and_why_and_its_group_goes_on() {
    let (shop, dead) = (Shop::new(&["a:1"]), MemoryLog::new(1));
    let summary = shop.run(Policy::dead_letter(dead.clone())).unwrap();
    assert_eq!((shop.done_of("a"), summary.records_dead), (vec!["0".into(), "2".into()], 1));
    let found = shop.world.block_on(Letters::new(dead).show("a")).unwrap();
    let [(_, letter)] = &found[..] else { panic!("one letter: {found:?}") };
    assert_eq!((letter.kind, letter.attempts), (LetterKind::Dead, 1));
    assert_eq!(letter.class, Some(Class::Permanent));
    assert_eq!(letter.error.as_deref(), Some("permanent failure: no such case"));
    assert_eq!((&*letter.origin.subscription, letter.stored.payload()), ("test", &b"1"[..]));
}

#[test]
fn a_run_that_does_not_know_where_groups_wait_lets_nothing_pass_them() {
    for policy in [Policy::park, Policy::cascade] {
        let (shop, parked) = (Shop::new(&["a:1"]), MemoryLog::new(1));
        shop.run(policy(parked.clone())).unwrap();
        shop.send(3..4);
        // Another log, and none: a wrong path, a setting that was forgotten.
        for wrong in [policy(MemoryLog::new(1)), Policy::Stop] {
            let error = shop.run(wrong).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Config, "{error}");
            let name = &parked.info().uuid.to_string()[..8];
            assert!(error.to_string().contains(name), "{error}");
        }
        assert_eq!(shop.done_of("a"), ["0"]);
        shop.fix_handler();
        shop.world.block_on(Letters::new(parked.clone()).redrive("a")).unwrap();
        shop.run(policy(parked)).unwrap();
        assert_eq!(shop.done_of("a"), ["0", "1", "2", "3"]);
        // Nobody waits there any more.
        shop.send(4..5);
        shop.run(Policy::Stop).unwrap();
        assert_eq!(shop.done_of("a").len(), 5);
    }
}

#[test]
fn groups_that_were_released_need_no_log() {
    let (shop, dead) = (Shop::new(&["a:1"]), MemoryLog::new(1));
    shop.run(Policy::cascade(dead.clone())).unwrap();
    shop.world.block_on(Letters::new(dead.clone()).bypass("a")).unwrap();
    shop.run(Policy::cascade(dead)).unwrap();
    shop.send(3..4);
    shop.run(Policy::Stop).unwrap();
    assert_eq!(shop.done_of("a"), ["0", "3"]);
}

#[test]
fn letters_that_are_permanently_gone_are_abandoned_once() {
    let (shop, parked) = (Shop::new(&["a:1"]), MemoryLog::new(1));
    shop.run(Policy::park(parked)).unwrap();
    shop.send(3..4);
    shop.run_with(shop.builder(Policy::Stop).abandon_letters()).unwrap();
    shop.send(4..5);
    shop.run(Policy::Stop).unwrap();
    assert_eq!(shop.done_of("a"), ["0", "3", "4"]);
}

#[test]
fn dead_letters_keep_nobody_waiting_so_their_log_may_be_missing() {
    let shop = Shop::new(&["a:1"]);
    shop.run(Policy::dead_letter(MemoryLog::new(1))).unwrap();
    shop.send(3..4);
    shop.run(Policy::Stop).unwrap();
    assert_eq!(shop.done_of("a"), ["0", "2", "3"]);
}

#[test]
fn attempts_that_are_used_up_are_counted_in_the_letter() {
    let (shop, dead) = (Shop::new(&[]), MemoryLog::new(1));
    let run =
        shop.builder(Policy::dead_letter(dead.clone())).until_end().run(|turn: Turn| async move {
            match turn.group().unwrap() == "b" {
                true => Err(Error::new(ErrorKind::Timeout, "ask the bank")),
                false => Ok(()),
            }
        });
    shop.world.block_on(run).unwrap();
    let found = shop.world.block_on(Letters::new(dead).show("b")).unwrap();
    assert_eq!(found.iter().map(|(_, letter)| letter.attempts).collect::<Vec<_>>(), [3, 3, 3]);
    assert!(found[0].1.error.as_ref().unwrap().contains("ask the bank"));
}

#[test]
fn a_class_may_have_a_policy_of_its_own() {
    let (shop, dead) = (Shop::new(&["a:1"]), MemoryLog::new(1));
    let run = shop
        .builder(Policy::Stop)
        .on_exhausted_of(Class::Corrupt, Policy::dead_letter(dead))
        .until_end()
        .run(|turn: Turn| async move {
            if turn.payload() == b"1" { Err(Failure::corrupt("not a number")) } else { Ok(()) }
        });
    assert_eq!(shop.world.block_on(run).unwrap().records_dead, 3);
    assert_eq!(shop.run(Policy::Stop).unwrap().records_done, 0);
}

/// Goal: failure is per record, also in a turn of several. Method: the whole group is one turn.
#[test]
fn a_record_that_fails_permanently_takes_nothing_along_that_shares_its_turn() {
    for policy in [Policy::Skip, Policy::dead_letter(MemoryLog::new(1))] {
        let shop = Shop::new(&["a:1"]);
        let own = shop.clone();
        let run = shop.builder(policy).batch(3, ms(0)).until_end().run(move |turn: Turn| {
            let own = own.clone();
            async move {
                for (at, stored) in turn.records().iter().enumerate() {
                    let payload = String::from_utf8_lossy(stored.payload());
                    let name = format!("{}:{payload}", turn.group().unwrap());
                    if own.bad.lock().unwrap().contains(&name) {
                        return Err(Failure::permanent("no such case").after_first(at as u32));
                    }
                    own.done.lock().unwrap().push(name);
                }
                Ok(())
            }
        });
        let summary = shop.world.block_on(run).unwrap();
        assert_eq!(shop.done_of("a"), ["0", "2"]);
        assert_eq!(summary.records_skipped + summary.records_dead, 1);
    }
}

#[test]
fn what_follows_a_dead_record_goes_there_too_until_it_comes_back_or_is_released() {
    let (shop, dead) = (Shop::new(&["a:0", "b:0"]), MemoryLog::new(1));
    shop.run(Policy::cascade(dead.clone())).unwrap();
    assert_eq!((shop.done_of("a").len(), shop.done_of("b").len()), (0, 0));
    assert_eq!(shop.letters(&dead), ["3 cascaded", "3 cascaded"]);
    shop.fix_handler();
    let letters = Letters::new(dead.clone());
    shop.world.block_on(letters.redrive("a")).unwrap();
    assert_eq!(shop.world.block_on(letters.bypass("b")).unwrap(), 3);
    shop.send(3..4);
    shop.run(Policy::cascade(dead.clone())).unwrap();
    assert_eq!(shop.done_of("a"), ["0", "1", "2", "3"]);
    assert_eq!((shop.done_of("b"), shop.letters(&dead)), (vec!["3".into()], vec!["3 dead".into()]));
}

#[test]
fn a_cascade_goes_on_after_a_restart_also_where_the_group_was_released_before() {
    let (shop, dead) = (Shop::new(&["a:0", "a:4"]), MemoryLog::new(1));
    let run = || shop.run(Policy::cascade(dead.clone())).unwrap();
    run();
    shop.send(3..4);
    run();
    assert_eq!(shop.letters(&dead), ["4 cascaded"]);
    shop.world.block_on(Letters::new(dead.clone()).bypass("a")).unwrap();
    shop.send(4..6);
    run();
    assert_eq!(shop.letters(&dead), ["6 cascaded"], "it has failed once more");
    shop.send(6..8);
    run();
    assert_eq!((shop.done_of("a").len(), shop.letters(&dead)), (0, vec!["8 cascaded".into()]));
}

#[test]
fn the_log_itself_and_orders_without_groups_are_refused_for_letters() {
    let shop = Shop::new(&[]);
    let refused = |builder: ConsumerBuilder| {
        let error = builder.build().unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Config);
        error.to_string()
    };
    let own = refused(shop.builder(Policy::dead_letter(shop.log.clone())));
    assert!(own.contains("is also a source log"), "{own}");
    let other = MemoryLog::new(1);
    let order = refused(shop.builder(Policy::park(other)).order(Order::PerPartition));
    assert!(order.contains("PerGroup"), "{order}");
}

#[test]
fn progress_passes_a_record_only_once_its_letter_is_durable() {
    let (shop, parked) = (Shop::new(&["a:0"]), MemoryLog::new(1));
    shop.run(Policy::park(parked.clone())).unwrap();
    let ends = shop.world.block_on(shop.log.ends(Position::End)).unwrap();
    // A second run finds everything terminal.
    let summary = shop.run(Policy::park(parked)).unwrap();
    assert_eq!((summary.records_done, summary.records_parked), (0, 0));
    assert!(ends.iter().map(|end| end.get()).sum::<u64>() == 9);
}

#[test]
fn another_policy_with_the_same_log_keeps_to_what_lies_there() {
    let (shop, letters) = (Shop::new(&["a:0"]), MemoryLog::new(1));
    shop.run(Policy::park(letters.clone())).unwrap();
    shop.fix_handler();
    shop.send(3..4);
    shop.run(Policy::dead_letter(letters.clone())).unwrap();
    assert_eq!((shop.done_of("a").len(), shop.letters(&letters)), (0, vec!["4 parked".into()]));
    shop.world.block_on(Letters::new(letters.clone()).redrive("a")).unwrap();
    shop.run(Policy::dead_letter(letters)).unwrap();
    assert_eq!(shop.done_of("a"), ["0", "1", "2", "3"]);
}

/// One group fails for ever and has many records; the budget is small.
fn crowded(shop: &Shop, build: impl Fn(ConsumerBuilder) -> ConsumerBuilder) -> usize {
    let shop = &Shop { log: MemoryLog::new(1), ..shop.clone() };
    let records = (0..200).map(|n| (if n % 2 == 0 { "a" } else { "z" }.to_owned(), n.to_string()));
    shop.world.block_on(fill(shop.log.clone(), records));
    let retry = Retry::exponential().attempts(u32::MAX).max(ms(200));
    let builder = shop.builder(Policy::Stop).retry(retry).budget(Budget::new(40, 1 << 20));
    let consumer = build(builder).build().unwrap();
    let (handle, own) = (consumer.handle(), shop.clone());
    shop.world.block_on(async {
        let run = consumer.run(move |turn: Turn| {
            let own = own.clone();
            async move {
                match turn.group().unwrap() == "a" {
                    true => Err(Failure::transient("closed")),
                    false => own.handle(turn).await,
                }
            }
        });
        let person = async {
            shop.world.sleep(Duration::from_secs(60)).await;
            handle.shutdown().await;
        };
        futures::join!(run, person).0.unwrap();
    });
    shop.done_of("z").len()
}

#[test]
fn a_group_that_holds_all_the_room_is_parked_if_somebody_said_where() {
    let (waits, parks) = (Shop::new(&[]), Shop::new(&[]));
    assert_eq!(crowded(&Shop::new(&[]), |builder| builder), 100, "the group is isolated");
    let done = crowded(&waits, |builder| builder.isolated_groups_max(0));
    assert!(done < 100, "the others of its partition wait with it");
    let told = |warning: &Warning| matches!(warning, Warning::HeldBack { groups: 1, .. });
    assert_eq!(waits.warnings.lock().unwrap().iter().filter(|w| told(w)).count(), 1);
    let parked = MemoryLog::new(1);
    assert_eq!(crowded(&parks, |builder| builder.park_when_full(parked.clone())), 100);
    assert_eq!(parks.letters(&parked), ["100 parked"]);
}

#[test]
fn somebody_is_told_while_there_are_attempts_left() {
    // Ten of twelve take longer than a minute.
    assert_eq!(told_while_it_fails(8), [(6, 8)]);
    assert_eq!(told_while_it_fails(12), [(9, 12), (10, 12)]);
}

/// After which attempts of a record that never succeeds, and of how many.
fn told_while_it_fails(attempts: u32) -> Vec<(u32, u32)> {
    let shop = Shop::new(&[]);
    let run = shop.builder(Policy::Skip).retry(Retry::exponential().attempts(attempts)).until_end();
    let run = run.run(|turn: Turn| async move {
        if turn.payload() == b"1" && turn.group().unwrap() == "b" {
            return Err(Failure::transient("closed"));
        }
        Ok(())
    });
    shop.world.block_on(run).unwrap();
    let warnings = shop.warnings.lock().unwrap();
    let failing = warnings.iter().filter_map(|warning| match warning {
        Warning::KeepsFailing { attempts, attempts_max, .. } => Some((*attempts, *attempts_max)),
        _ => None,
    });
    failing.collect()
}

//! Dead-letter logs that delete records.

use std::time::UNIX_EPOCH;

use futures::executor::block_on;
use procession::backend::CleanupPolicy;
use procession::{ErrorKind, FileLog, Handle, Letters, Offset, Partition, Policy, Warning};
use procession_memory::MemoryLog;

use crate::shop::{Shop, beside, ms};
use crate::support::fill;
use crate::support::hooked::Hooked;

/// Deletes the log up to and including the dead letter `index` of group "a".
async fn expire(log: &MemoryLog, index: usize) {
    let (partition, offset) = Letters::new(log.clone()).show("a").await.unwrap()[index].0;
    log.trim(partition, offset.after()).unwrap();
}

#[test]
fn lost_parked_records_stop_every_run_until_the_loss_is_accepted() {
    for policy in [Policy::park as fn(MemoryLog) -> Policy, Policy::cascade] {
        for (lost, rest) in [(0, &["1", "2", "3"][..]), (2, &["3"])] {
            let (shop, log) = (Shop::new(&["a:0"]), MemoryLog::new(2));
            shop.run(policy(log.clone())).unwrap();
            block_on(expire(&log, lost));
            shop.send(3..4);
            for _ in 0..2 {
                let error = shop.run(policy(log.clone())).unwrap_err();
                assert_eq!(error.kind(), ErrorKind::Trimmed);
                assert!(error.to_string().contains("abandon_letters"), "{error}");
                assert_eq!(shop.done_of("a"), [""; 0]);
            }
            shop.run_with(shop.builder(policy(log.clone())).abandon_letters()).unwrap();
            block_on(Letters::new(log.clone()).redrive_all()).unwrap();
            shop.run(policy(log)).unwrap();
            assert_eq!(shop.done_of("a"), rest);
            assert_eq!(shop.warnings_with("were deleted"), 1);
        }
    }
}

#[test]
fn a_redrive_that_finds_parked_records_missing_stops_the_consumer() {
    let (shop, log) = (Shop::new(&["a:0"]), MemoryLog::new(1));
    let consumer = shop.builder(Policy::park(log.clone())).build().unwrap();
    let (handle, own) = (consumer.handle(), shop.clone());
    let run = consumer.run(move |turn| own.clone().handle(turn));
    let operator = async {
        shop.world.sleep(ms(500)).await;
        expire(&log, 0).await;
        Letters::new(log.clone()).redrive("a").await.unwrap();
        shop.world.sleep(ms(500)).await;
        handle.request_shutdown();
    };
    let (result, ()) = shop.world.block_on(async { futures::join!(run, operator) });
    assert_eq!(result.unwrap_err().kind(), ErrorKind::Trimmed);
    assert_eq!(shop.run(Policy::park(log)).unwrap_err().kind(), ErrorKind::Trimmed);
    assert_eq!(shop.done_of("a"), [""; 0]);
}

#[test]
fn lost_dead_letters_that_hold_no_group_are_reported_once() {
    let (shop, log) = (Shop::new(&["a:0"]), MemoryLog::new(1));
    shop.run(Policy::dead_letter(log.clone())).unwrap();
    block_on(expire(&log, 0));
    for _ in 0..2 {
        shop.run(Policy::dead_letter(log.clone())).unwrap();
    }
    assert_eq!(shop.warnings_with("were deleted"), 1);
}

#[test]
fn deleting_finished_dead_letters_is_no_loss() {
    let (shop, log) = (Shop::new(&["a:0", "b:3"]), MemoryLog::new(1));
    let letters = Letters::new(log.clone());
    shop.run(Policy::park(log.clone())).unwrap();
    block_on(letters.discard("a")).unwrap();
    shop.send(3..4);
    shop.run(Policy::park(log.clone())).unwrap();
    let (partition, first) = block_on(letters.show("b")).unwrap()[0].0;
    log.trim(partition, first).unwrap();
    assert_eq!(block_on(letters.discard_all()).unwrap(), 1);
    shop.run(Policy::park(log.clone())).unwrap();
    log.trim(Partition::new(0), Offset::new(u64::MAX)).unwrap();
    shop.run(Policy::park(log)).unwrap();
    assert_eq!(shop.warnings_with("were deleted"), 0);
}

/// A log on the shop's clock, and the same with a time limit of 1,000 s.
fn limited(shop: &Shop) -> (MemoryLog, Hooked<MemoryLog>) {
    let world = shop.world.clone();
    let clock = move || UNIX_EPOCH + world.elapsed();
    let log = MemoryLog::builder().partitions(1).clock(clock).build().unwrap();
    let mut policy = CleanupPolicy::default();
    policy.retain_for = Some(ms(1_000_000));
    policy.park_retention = policy.retain_for;
    (log.clone(), Hooked::new(log).with_cleanup_policy(policy))
}

/// The key and the seconds left of each `ParkRetentionNear`.
fn near_retention(shop: &Shop) -> Vec<(String, u64)> {
    let warnings = shop.warnings.lock().unwrap();
    let near = warnings.iter().filter_map(|warning| match warning {
        Warning::ParkRetentionNear { group: Some(group), expires_in, .. } => {
            Some((group.to_string(), expires_in.as_secs()))
        }
        _ => None,
    });
    near.collect()
}

async fn percent_used(handle: &Handle) -> Option<u8> {
    let partitions = handle.status().await.partitions;
    partitions.iter().filter_map(|partition| partition.park_retention_percent).max()
}

#[test]
fn the_oldest_parked_record_is_reported_once_at_half_of_its_retention() {
    let shop = Shop::new(&["a:0", "b:3"]);
    let (log, limited) = limited(&shop);
    let builder = shop.builder(Policy::park(limited));
    beside(&shop, builder, async |shop, handle| {
        shop.world.sleep(ms(300_000)).await;
        fill(shop.log.clone(), [("b".to_owned(), "3".to_owned())]).await;
        shop.world.sleep(ms(195_000)).await;
        assert!(near_retention(&shop).is_empty());
        assert!((48..50).contains(&percent_used(&handle).await.unwrap()));
        shop.world.sleep(ms(200_000)).await;
        let near = near_retention(&shop);
        assert!(matches!(&near[..], [(key, 489..=500)] if key == "a"), "{near:?}");

        let letters = Letters::new(log);
        letters.discard("a").await.unwrap();
        shop.world.sleep(ms(20_000)).await;
        assert!((40..42).contains(&percent_used(&handle).await.unwrap()));
        shop.world.sleep(ms(100_000)).await;
        let near = near_retention(&shop);
        assert!(matches!(&near[1..], [(key, 489..=500)] if key == "b"), "{near:?}");

        shop.fix_handler();
        letters.redrive("b").await.unwrap();
        shop.world.sleep(ms(20_000)).await;
        assert_eq!(percent_used(&handle).await, None);
        handle.request_shutdown();
    });
}

#[test]
fn a_new_owner_reports_an_old_parked_record_at_once_but_no_dead_letter() {
    for (policy, reports) in [(Policy::park as fn(_) -> _, 1), (Policy::dead_letter, 0)] {
        let shop = Shop::new(&["a:0"]);
        let (_, limited) = limited(&shop);
        shop.run(policy(limited.clone())).unwrap();
        shop.world.block(ms(600_000));
        beside(&shop, shop.builder(policy(limited)), async |shop, handle| {
            shop.world.sleep(ms(100)).await;
            assert_eq!(near_retention(&shop).len(), reports);
            handle.request_shutdown();
        });
    }
}

#[test]
fn a_running_consumer_reports_once_that_a_parked_record_was_deleted() {
    let shop = Shop::new(&["a:0"]);
    let (log, limited) = limited(&shop);
    beside(&shop, shop.builder(Policy::park(limited)), async |shop, handle| {
        let losses = || {
            let warnings = shop.warnings.lock().unwrap();
            warnings.iter().filter(|it| matches!(it, Warning::DeadLettersLost { .. })).count()
        };
        shop.world.sleep(ms(1_100_000)).await;
        assert_eq!((percent_used(&handle).await, losses()), (Some(100), 0));
        log.trim(Partition::new(0), Offset::new(u64::MAX)).unwrap();
        shop.world.sleep(ms(20_000)).await;
        assert_eq!(losses(), 1);
        shop.world.sleep(ms(600_000)).await;
        assert_eq!(losses(), 1);
        handle.request_shutdown();
    });
}

#[test]
fn a_file_log_whose_retention_deletes_unfinished_letters_gets_none() {
    let folder = tempfile::tempdir().unwrap();
    let options = FileLog::open(folder.path()).retain_for(ms(1000)).trim_unfinished(true);
    let (shop, log) = (Shop::new(&["a:0"]), options.open_blocking().unwrap());
    let error = shop.run(Policy::dead_letter(log.clone())).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Config);
    assert_eq!(block_on(Letters::new(log).list()).unwrap(), []);
}

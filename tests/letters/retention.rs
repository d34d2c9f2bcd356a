//! Dead-letter logs that delete records.

use futures::executor::block_on;
use procession::{ErrorKind, Letters, Offset, Partition, Policy};
use procession_memory::MemoryLog;

use crate::shop::{Shop, ms};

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

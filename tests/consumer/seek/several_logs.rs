//! Seeking the second log of a subscription, whose progress is in the store of the first.

use std::sync::Arc;

use procession::{FileLog, Summary};

use super::*;

fn run(builder: ConsumerBuilder) -> u64 {
    let run = builder.until_end().run_local(async |_| Ok::<_, Failure>(()));
    block_on(run).map(|summary: Summary| summary.records_done).unwrap()
}

/// Two logs, of which the second has ten records.
fn files(shared: bool) -> (tempfile::TempDir, FileLog, FileLog) {
    let folder = tempfile::tempdir().unwrap();
    let open = |name| {
        let options = FileLog::open(folder.path().join(name)).partitions(1).segment_bytes(4 << 20);
        match shared {
            #[cfg(unix)]
            true => options.shared().open_blocking().unwrap(),
            _ => options.open_blocking().unwrap(),
        }
    };
    let (orders, payments) = (open("orders"), open("payments"));
    block_on(fill(payments.clone(), round_robin(3, 10)));
    (folder, orders, payments)
}

#[test]
fn the_second_log_of_a_subscription_can_be_listed_moved_and_removed() {
    for shared in [false, cfg!(unix)] {
        let (_folder, orders, payments) = files(shared);
        let billing = || run(orders.subscribe("billing").log(payments.clone()));
        assert_eq!(billing(), 10);
        let listed = block_on(payments.subscriptions()).unwrap();
        assert_eq!(
            listed.iter().map(|it| (&*it.name, it.lag())).collect::<Vec<_>>(),
            [("billing", 0)]
        );

        let offsets = payments.offsets("billing");
        block_on(offsets.seek(SeekTo::Earliest).execute()).unwrap();
        assert_eq!([billing(), billing()], [10, 0]);
        block_on(fill(payments.clone(), round_robin(3, 3)));
        block_on(offsets.skip(FIRST, Offset::new(11)).execute()).unwrap();
        assert_eq!(billing(), 2);
        if !shared {
            // A shared member leaves in the background.
            block_on(payments.remove_subscription("billing")).unwrap();
            assert_eq!(billing(), 13);
        }
    }
}

#[test]
fn progress_that_is_only_in_the_first_store_is_found_and_stays_current_there() {
    let (_folder, orders, payments) = files(false);
    // An explicit store makes no copies, like earlier versions.
    let earlier = || run(orders.subscribe("billing").store(orders.store()).log(payments.clone()));
    let current = || run(orders.subscribe("billing").log(payments.clone()));
    let send = || block_on(fill(payments.clone(), round_robin(3, 3)));
    assert_eq!((earlier(), current()), (10, 0));
    send();
    assert_eq!((current(), earlier()), (3, 0));
    send();
    assert_eq!((earlier(), current()), (3, 0));
    let copy = block_on(payments.offsets("billing").progress(FIRST)).unwrap();
    assert_eq!(copy.map(|it| it.next), Some(Offset::new(16)));
}

#[test]
fn a_seek_of_the_second_log_is_refused_while_the_subscription_runs() {
    let (world, orders, payments) =
        (Virtual::new(), MemoryLog::new(1), log_of(1, round_robin(3, 10)));
    let seek = payments.offsets("test").seek(SeekTo::Earliest);
    let both = || builder(&world, &orders).log(Arc::new(payments.clone()) as Arc<dyn Log>);
    let script = async |_: &Handle| {
        world.sleep(ms(1_000)).await;
        assert_eq!(seek.execute().await.unwrap_err().kind(), ErrorKind::Locked);
    };
    run_during(&world, both(), async |_| Ok(()), script);
    block_on(seek.execute()).unwrap();
    let summary =
        run_during(&world, both(), async |_| Ok(()), async |_| world.sleep(ms(1_000)).await);
    assert_eq!(summary.records_done, 10);
}

#[cfg(unix)]
#[test]
fn a_seek_of_a_shared_second_log_is_refused_while_the_subscription_runs() {
    let (_folder, orders, payments) = files(true);
    let tool = FileLog::open(payments.path()).shared().open_blocking().unwrap();
    let seek = tool.offsets("billing").seek(SeekTo::Earliest);
    let both = || orders.subscribe("billing").log(payments.clone());
    let running = both().until_end().run_local(async |_| {
        assert_eq!(seek.execute().await.unwrap_err().kind(), ErrorKind::Locked);
        Ok::<_, Failure>(())
    });
    assert_eq!(block_on(running).unwrap().records_done, 10);
    block_on(seek.execute()).unwrap();
    assert_eq!(run(both()), 10);
}

//! Logs whose keys have moved between partitions.

use std::num::NonZeroU32;
use std::time::SystemTime;

use procession_core::{EVENT_ID_HEADER, Growth, Log, Policy, Record};
use procession_memory::MemoryLog;
use procession_sql::{DifferenceKind, Reconcile};
use procession_testkit::hooked::Hooked;

use super::fixtures::*;

/// An event of a key that moves when the log goes from one partition to two, or back.
fn moving(log: &MemoryLog, id: &str) -> Record {
    let moves =
        |key: &String| log.info().router.route(key.as_bytes(), NonZeroU32::new(2).unwrap()) == 1;
    let key = (0..).map(|n| format!("k{n}")).find(moves).unwrap();
    Record::new(key, id.to_owned()).with_header(EVENT_ID_HEADER, id)
}

crate::on_each_database! {
    tests {
        async fn reconcile_follows_a_key_through_a_resize() {
            let db = test_db().await;
            let (inbox, log) = (setup(&db.pool).await, MemoryLog::new(2));
            // The first record of 1 is skipped, and its repeat follows 2.
            for (partitions, id) in [(2, "1"), (1, "2"), (1, "1")] {
                log.resize(partitions).await.unwrap();
                send(&log, [moving(&log, id)]).await;
                inbox.run(once(&log).on_exhausted(Policy::Skip), |tx, turn| Box::pin(async move {
                    if turn.record_id().partition.get() == 1 { Err("refused".into()) } else { insert(tx, turn).await }
                })).await.unwrap();
            }
            assert_eq!(effects(&db.pool).await, ["2", "1"]);
            let (store, mut found) = (log.store(), Vec::new());
            let summary = Reconcile::new(&inbox, "s").run(&log, &store, |it| found.push(it)).await.unwrap();
            assert_eq!((summary.applied, summary.duplicates, found.len()), (2, 1, 1));
            assert!(matches!(found[0].kind, DifferenceKind::OutOfOrder { .. }));
            assert!(found[0].to_string().ends_with("partition 0, offset 0: applied before partition 1, offset 0"));
        }

        async fn reconcile_follows_a_key_that_has_moved_in_a_log_without_routing_epochs() {
            // The key moves up or down. If the first record of 1 is skipped, its repeat follows 2.
            for (old, new, skips) in [(1, 2, true), (2, 1, true), (1, 2, false), (2, 1, false)] {
                let db = test_db().await;
                let (inbox, log) = (setup(&db.pool).await, MemoryLog::new(old));
                send(&log, [moving(&log, "1")]).await;
                inbox.run(once(&log).on_exhausted(Policy::Skip), move |tx, turn| Box::pin(async move {
                    if skips { Err("refused".into()) } else { insert(tx, turn).await }
                })).await.unwrap();
                log.resize(new).await.unwrap();
                send(&log, [moving(&log, "2"), moving(&log, "1")]).await;
                drain(&inbox, once(&log)).await;
                // It lists no resizes, like a Kafka topic.
                let topic = Hooked::new(log.clone()).with_growth(Growth::Unordered);
                let (store, mut found) = (log.store(), Vec::new());
                let summary = Reconcile::new(&inbox, "s").run(&topic, &store, |it| found.push(it.to_string())).await.unwrap();
                assert_eq!((summary.applied, summary.duplicates, summary.differences), (2, 1, u64::from(skips)), "{found:?}");
                let overtook = format!("applied before partition {}, offset 0", old - 1);
                assert!(found.iter().all(|it| it.ends_with(&overtook)), "{found:?}");
            }
        }

        async fn pruning_keeps_the_mark_for_a_duplicate_in_the_keys_new_partition() {
            let db = test_db().await;
            let log = MemoryLog::builder().partitions(1).clock(|| SystemTime::now() - 2 * HOUR).build().unwrap();
            let (inbox, store) = (setup(&db.pool).await, log.store());
            let prune = async || inbox.prune("s", &log, &store, HOUR).await.unwrap();
            send(&log, [moving(&log, "1")]).await;
            drain(&inbox, once(&log)).await;
            log.resize(2).await.unwrap();
            send(&log, [moving(&log, "1")]).await;
            execute(&db.pool, AGE_BY_TWO_HOURS).await;
            assert_eq!(prune().await, 0);
            drain(&inbox, once(&log)).await;
            assert_eq!(effects(&db.pool).await, ["1"]);
            assert_eq!(prune().await, 0);
            execute(&db.pool, AGE_BY_TWO_HOURS).await;
            assert_eq!(prune().await, 1);
            let summary = Reconcile::new(&inbox, "s").run(&log, &store, |it| panic!("{it}")).await.unwrap();
            assert_eq!(summary.pruned, 2);
        }
    }
}

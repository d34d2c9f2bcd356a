//! The inbox and reconciliation with `filter`, `keep_newest`, `postpone` and tenants.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use procession_core::{Failure, Record, TenantLimits};
use procession_memory::MemoryLog;
use procession_sql::Reconcile;

use super::fixtures::*;

/// The offsets of the differences, and the applied, filtered and missing records.
async fn compare<DB: App>(reconcile: Reconcile<DB>, log: &MemoryLog) -> (Vec<u64>, [u64; 3]) {
    let (store, mut found) = (log.store(), Vec::new());
    let summary =
        reconcile.run(log, &store, |it| found.push(it.record.offset.get())).await.unwrap();
    found.sort_unstable();
    (found, [summary.applied, summary.filtered, summary.missing])
}

fn noise() -> Record {
    plain("noise").with_header("noise", "1")
}

crate::on_each_database! {
    tests {
        async fn a_rejected_record_has_no_mark_and_is_not_missing() {
            let db = test_db().await;
            let (inbox, log) = (setup(&db.pool).await, log_of([plain("a"), noise(), plain("b"), noise()]).await);
            let keep = |record: &Record| record.headers().get("noise").is_none();
            assert_eq!(drain(&inbox, batches(once(&log)).filter(keep)).await.records_filtered, 2);
            assert_eq!(effects(&db.pool).await, ["a", "b"]);
            assert_eq!(Db::column(&db.pool, "SELECT CAST(count(*) AS TEXT) FROM procession_inbox").await, ["2"]);
            assert_eq!(compare(Reconcile::new(&inbox, "s"), &log).await, (vec![1], [2, 0, 2]));
            assert_eq!(compare(Reconcile::new(&inbox, "s").filter(keep), &log).await, (vec![], [2, 2, 0]));
        }

        async fn keep_newest_is_refused() {
            let db = test_db().await;
            let (inbox, log) = (setup(&db.pool).await, log_of([plain("a")]).await);
            let error = inbox.build(once(&log).keep_newest()).await.err().unwrap();
            assert!(error.to_string().contains("`keep_newest` cannot be used with an inbox"), "{error}");
        }

        async fn a_postponed_turn_is_rolled_back_and_spends_no_attempt() {
            for batch in [1, 100] {
                let db = test_db().await;
                let (inbox, log) = (setup(&db.pool).await, log_of(["a", "b", "c"].map(plain)).await);
                let is_first = AtomicBool::new(true);
                let summary = inbox.run(once(&log).batch(batch, Duration::ZERO), move |tx, turn| {
                    let postpones = is_first.swap(false, SeqCst);
                    Box::pin(async move {
                        assert_eq!(turn.attempt(), 1);
                        insert(tx, turn).await?;
                        if postpones { Err(Failure::postpone(Duration::from_millis(5)).into()) } else { Ok(()) }
                    })
                });
                let summary = in_time(summary).await.unwrap();
                assert_eq!((summary.turns_postponed, summary.turns_failed), (1, 0), "batches of {batch}");
                assert_eq!(effects(&db.pool).await, ["a", "b", "c"]);
            }
        }

        async fn a_tenant_at_its_limit_holds_no_connection() {
            let db = test_db().await;
            let keys = (0..50).map(|number| format!("limited/{number}")).chain(["quiet/0".to_owned()]);
            let (inbox, log) = (setup(&db.pool).await, log_of(keys.map(|key| Record::new(key.clone(), key))).await);
            let builder = log.subscribe("s")
                .tenant("prefix", |key| Some(key.as_str()?.split_once('/')?.0.into()))
                .tenant_limits_of("limited", TenantLimits::new().turns_per_second(1));
            let consumer = inbox.build(builder).await.unwrap();
            let handle = consumer.handle();
            let run = tokio::spawn(consumer.run(insert));
            in_time(async {
                while !effects(&db.pool).await.contains(&"quiet/0".to_owned()) {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
                while db.pool.num_idle() < db.pool.size() as usize {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
            }).await;
            assert!(handle.status().await.tenants[0].groups > 20);
            handle.request_shutdown();
            run.await.unwrap().unwrap();
        }
    }
}

//! Replay, pruning and reconciliation.

use std::time::{Duration, SystemTime};

use procession_core::{
    AbsentKey, Letters, Log, Offset, Partition, Policy, Record, RecordId, SeekTo,
};
use procession_memory::MemoryLog;
use procession_sql::{DifferenceKind, Reconcile, ReconcileSummary};

use super::fixtures::*;

/// The differences by offset, and the counts in the order of their fields.
async fn compare<DB: App>(
    reconcile: &Reconcile<DB>,
    log: &MemoryLog,
) -> (Vec<(u64, DifferenceKind)>, [u64; 5]) {
    let (store, mut found) = (log.store(), Vec::new());
    let summary = reconcile.run(log, &store, |it| found.push((it.record.offset.get(), it.kind)));
    let ReconcileSummary { applied, duplicates, pending, pruned, missing, differences, .. } =
        summary.await.unwrap();
    assert_eq!(differences, found.len() as u64);
    found.sort_by_key(|it| it.0);
    (found, [applied, duplicates, pending, pruned, missing])
}

fn overtook(log: &MemoryLog, partition: u32, offset: u64) -> DifferenceKind {
    let overtook = RecordId::new(log.info().uuid, Partition::new(partition), Offset::new(offset));
    DifferenceKind::OutOfOrder { overtook }
}

crate::on_each_database! {
    tests {
        async fn a_seek_applies_again_only_what_was_forgotten() {
            let db = test_db().await;
            let inbox = setup(&db.pool).await;
            let log = log_of([plain("a"), event("1", "b"), event("1", "x"), plain("c")]).await;
            drain(&inbox, once(&log)).await;
            let seek = log.offsets("s").seek(SeekTo::Offset(Offset::new(1)));
            seek.execute().await.unwrap();
            drain(&inbox, once(&log)).await;
            assert_eq!(effects(&db.pool).await, ["a", "b", "c"]);
            let from = seek.execute().await.unwrap().into_iter().map(|it| (it.partition, it.to));
            assert_eq!(inbox.forget("other", log.info().uuid, from.clone()).await.unwrap(), 0);
            assert_eq!(inbox.forget("s", MemoryLog::new(1).info().uuid, from.clone()).await.unwrap(), 0);
            assert_eq!(inbox.forget("s", log.info().uuid, from).await.unwrap(), 2);
            drain(&inbox, once(&log)).await;
            assert_eq!(effects(&db.pool).await, ["a", "b", "c", "b", "c"]);
        }

        async fn pruning_keeps_recent_and_uncommitted_marks() {
            let db = test_db().await;
            let (inbox, log) = (setup(&db.pool).await, log_of(vec![plain("a"); 2500]).await);
            let prune = async |keep| inbox.prune("s", &log, &log.store(), keep).await.unwrap();
            drain(&inbox, batches(once(&log))).await;
            // Applied, as by a member that crashed before it committed its progress.
            send(&log, [plain("uncommitted")]).await;
            drain(&inbox, batches(separate(&log))).await;
            assert_eq!(prune(HOUR).await, 0);
            execute(&db.pool, AGE_BY_TWO_HOURS).await;
            assert_eq!(prune(Duration::MAX).await, 0);
            assert_eq!(prune(HOUR).await, 2500);
            assert_eq!(prune(Duration::ZERO).await, 0);
            drain(&inbox, once(&log)).await;
            assert_eq!(effects(&db.pool).await.len(), 2501);
            assert_eq!(compare(&Reconcile::new(&inbox, "s"), &log).await, (vec![], [1, 0, 0, 2500, 0]));
        }

        async fn pruning_keeps_the_mark_for_a_duplicate_in_the_backlog() {
            let db = test_db().await;
            let log = MemoryLog::builder().partitions(1).clock(|| SystemTime::now() - 2 * HOUR).build().unwrap();
            let (inbox, store) = (setup(&db.pool).await, log.store());
            let prune = async || inbox.prune("s", &log, &store, HOUR).await.unwrap();
            send(&log, [event("1", "a")]).await;
            drain(&inbox, once(&log)).await;
            send(&log, [event("1", "x")]).await;
            execute(&db.pool, AGE_BY_TWO_HOURS).await;
            assert_eq!(prune().await, 0);
            drain(&inbox, once(&log)).await;
            assert_eq!(effects(&db.pool).await, ["a"]);
            // The duplicate has renewed the mark, and is not reported as missing once that is pruned.
            assert_eq!(prune().await, 0);
            execute(&db.pool, AGE_BY_TWO_HOURS).await;
            assert_eq!(prune().await, 1);
            assert_eq!(compare(&Reconcile::new(&inbox, "s"), &log).await, (vec![], [0, 0, 0, 2, 0]));
        }

        async fn reconcile_reports_the_first_difference_of_each_key() {
            let db = test_db().await;
            let (inbox, dead) = (setup(&db.pool).await, MemoryLog::new(1));
            let records = [
                ("lost", "a"), ("lost", "fails"), ("late", "fails"), ("lost", "fails"), ("late", "b"), ("late", "c"),
            ];
            let log = log_of(records.map(|(key, payload)| Record::new(key, payload))).await;
            send(&log, [event("1", "d"), plain("e"), event("1", "d")]).await;
            let builder = || batches(once(&log)).on_exhausted(Policy::dead_letter(dead.clone()));
            inbox.run(builder(), |tx, turn| Box::pin(async move {
                let fails = turn.records().iter().any(|it| it.payload() == b"fails");
                if fails { Err("refused".into()) } else { insert(tx, turn).await }
            })).await.unwrap();
            Letters::new(dead.clone()).redrive("late").await.unwrap();
            drain(&inbox, builder()).await;
            send(&log, [plain("pending")]).await;

            let expected = (vec![(1, DifferenceKind::Missing), (4, overtook(&log, 0, 2))], [6, 1, 1, 0, 2]);
            let reconcile = Reconcile::new(&inbox, "s");
            assert_eq!(compare(&reconcile, &log).await, expected);
            // One key in each pass.
            let reconcile = reconcile.memory_bytes_max(0);
            assert_eq!(compare(&reconcile, &log).await, expected);
            log.trim(Partition::new(0), Offset::new(3)).unwrap();
            assert_eq!(compare(&reconcile, &log).await, (vec![(3, DifferenceKind::Missing)], [4, 1, 1, 0, 1]));
        }

        async fn reconcile_reports_a_failed_event_whose_repeat_was_applied_after_its_successor() {
            // A relay has sent 1 and 2 twice. The listed offsets fail, and are skipped.
            for (failing, is_reordered) in [(&[][..], false), (&[0], true), (&[1], false), (&[0, 1], false), (&[0, 1, 2], true)] {
                let db = test_db().await;
                let inbox = setup(&db.pool).await;
                let log = log_of(["1", "2", "1", "2", "1", "3"].map(|id| event(id, id))).await;
                inbox.run(once(&log).on_exhausted(Policy::Skip), move |tx, turn| Box::pin(async move {
                    if failing.contains(&turn.offset().get()) { Err("refused".into()) } else { insert(tx, turn).await }
                })).await.unwrap();
                assert_eq!(effects(&db.pool).await != ["1", "2", "3"], is_reordered, "{failing:?}");
                let (found, counts) = compare(&Reconcile::new(&inbox, "s"), &log).await;
                assert_eq!((found.len(), counts), (usize::from(is_reordered), [3, 3, 0, 0, 0]), "{failing:?}");
                if failing == [0] {
                    assert_eq!(found, [(1, overtook(&log, 0, 0))]);
                }
            }
        }

        async fn reconcile_follows_the_ordering_key_and_reports_each_record_without_one() {
            let db = test_db().await;
            let inbox = setup(&db.pool).await;
            let log = log_of([plain("a"), plain("bad"), plain("bad")]).await;
            let builder = once(&log).ordering_key("none", |_| None).absent_key(AbsentKey::Spread);
            drain(&inbox, builder.on_exhausted(Policy::Skip)).await;
            let reconcile = Reconcile::new(&inbox, "s").ordering_key(|_| None).memory_bytes_max(0);
            let missing = vec![(1, DifferenceKind::Missing), (2, DifferenceKind::Missing)];
            assert_eq!(compare(&reconcile, &log).await, (missing, [1, 0, 0, 0, 2]));
        }
    }
}

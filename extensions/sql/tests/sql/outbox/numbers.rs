//! The outbox's numbers as versions, when its counters are restored or pruned.

use procession_core::{Error, ErrorKind, Record};
use procession_memory::MemoryLog;
use procession_sql::{GapBuffer, Inbox, Outbox, Reconcile, Versions};
use sqlx::Pool;

use super::logs::*;

crate::on_each_database! {
    tests {
        async fn a_number_that_a_restored_source_uses_again_is_refused() {
            let (db, log, warnings) = (test_db().await, MemoryLog::new(1), Warnings::default());
            let outbox = orders(&db.pool).await;
            let versions = Versions::new("orders").on_warning(warnings.hook());
            let old = publish(&outbox, &db.pool, &log, numbered(1, 70)).await;
            assert_eq!(accept(&db.pool, &versions, &old).await.unwrap().len(), 70);
            restore(&db.pool, 2).await;
            let new = publish(&outbox, &db.pool, &log, numbered(1, 68)).await;
            for record in [&new[..1], &new[66..], &new[67..]] {
                let error = accept(&db.pool, &versions, record).await.unwrap_err();
                assert_eq!(error.kind(), ErrorKind::Mismatch);
            }
            assert!(warnings.contain("version 3 belongs to another event"));
            assert!(accept(&db.pool, &versions, &old).await.unwrap().is_empty());

            let mut tx = db.pool.begin().await.unwrap();
            versions.rewind(&mut tx, "k0", 2).await.unwrap();
            tx.commit().await.unwrap();
            assert_eq!(accept(&db.pool, &versions, &new).await.unwrap().len(), 68);
            assert!(accept(&db.pool, &versions, &[old, new].concat()).await.unwrap().is_empty());
        }

        async fn a_number_that_is_used_again_while_it_is_buffered_is_refused() {
            let (db, log) = (test_db().await, MemoryLog::new(1));
            let (outbox, versions) = (orders(&db.pool).await, Versions::new("orders").buffer(GapBuffer::default()));
            let old = publish(&outbox, &db.pool, &log, records("a1 a2")).await;
            restore(&db.pool, 1).await;
            let new = publish(&outbox, &db.pool, &log, records("a2'")).await;
            for _ in 0..2 {
                assert!(accept(&db.pool, &versions, &old[1..]).await.unwrap().is_empty());
                assert_eq!(accept(&db.pool, &versions, &new).await.unwrap_err().kind(), ErrorKind::Mismatch);
            }
            assert_eq!(accept(&db.pool, &versions, &old).await.unwrap(), ["a1", "a2"]);
            assert_eq!(accept(&db.pool, &versions, &new).await.unwrap_err().kind(), ErrorKind::Mismatch);
        }

        async fn an_event_with_a_version_of_its_own_may_be_enqueued_twice() {
            let (db, log) = (test_db().await, MemoryLog::new(1));
            let (outbox, versions) = (orders(&db.pool).await, Versions::new("orders"));
            let twice = publish(&outbox, &db.pool, &log, records("a a")).await;
            let mut tx = db.pool.begin().await.unwrap();
            for (record, applied) in twice.into_iter().zip([1, 0]) {
                assert_eq!(versions.accept(&mut tx, 1, record).await.unwrap().len(), applied);
            }
        }

        async fn pruning_deletes_the_counters_of_published_keys_and_no_number_goes_back() {
            let (db, log) = (test_db().await, MemoryLog::new(1));
            let (outbox, versions) = (orders(&db.pool).await, Versions::new("orders"));
            assert_eq!(outbox.prune(&db.pool).await.unwrap(), 0);
            let mut all = publish(&outbox, &db.pool, &log, records("a1 a2 a3 b1 c1")).await;
            publish(&outbox, &db.pool, &log, numbered(5000, 1)).await;
            commit(&outbox, &db.pool, records("c2")).await;
            commit(&Outbox::new("other"), &db.pool, records("a1")).await;
            assert_eq!(outbox.prune(&db.pool).await.unwrap(), 5002);

            for record in records("a4 a5") {
                commit(&outbox, &db.pool, [record]).await;
            }
            all.extend(publish(&outbox, &db.pool, &log, records("b2 c3 b3 c4 d1")).await);
            assert_eq!(all[5..].iter().map(sequence).collect::<Vec<_>>(), [4, 5, 4, 5, 2, 3, 4, 4]);
            let first = all.iter().filter(|it| it.headers().get("procession-outbox-first").is_some());
            assert_eq!(first.map(text).collect::<Vec<_>>(), ["a4", "b2", "d1"]);
            assert_eq!(accept(&db.pool, &versions, &all).await.unwrap(), all.iter().map(text).collect::<Vec<_>>());
            assert!(accept(&db.pool, &versions, &all).await.unwrap().is_empty());

            // A copy of a first record follows the records of its key like any other.
            let copy = publish(&outbox, &db.pool, &log, vec![all[5].clone()]).await.remove(0);
            assert_eq!((sequence(&copy), copy.headers().get("procession-outbox-first")), (6, None));
        }

        async fn no_record_that_arrives_out_of_order_around_a_prune_is_dropped() {
            let (db, log) = (test_db().await, MemoryLog::new(1));
            let (outbox, versions) = (orders(&db.pool).await, Versions::new("orders").buffer(GapBuffer::default()));
            let old = publish(&outbox, &db.pool, &log, [records("a1 a2 b1 b2"), numbered(1, 200)].concat()).await;
            outbox.prune(&db.pool).await.unwrap();
            let new = publish(&outbox, &db.pool, &log, records("a3 a4 b3")).await;
            let accept = async |record: &Record| {
                accept(&db.pool, &versions, std::slice::from_ref(record)).await.map_err(|error| error.kind())
            };
            assert_eq!(accept(&old[0]).await.unwrap(), ["a1"]);
            assert!(accept(&new[1]).await.unwrap().is_empty());
            assert_eq!(accept(&new[0]).await.unwrap(), ["a3", "a4"]);
            assert_eq!(accept(&old[1]).await, Err(ErrorKind::Mismatch));

            assert!(accept(&old[3]).await.unwrap().is_empty());
            assert_eq!(accept(&new[2]).await, Err(ErrorKind::NotYetWritten));
            assert_eq!(accept(&old[2]).await.unwrap(), ["b1", "b2"]);
            assert_eq!(accept(&new[2]).await.unwrap(), ["b3"]);
        }

        async fn every_call_can_run_in_a_spawned_task() {
            let (db, log) = (test_db().await, MemoryLog::new(1));
            let pool = db.pool.clone();
            let task = tokio::spawn(async move {
                let (outbox, versions) = (orders(&pool).await, Versions::new("orders"));
                let mut tx = pool.begin().await.unwrap();
                outbox.enqueue(&mut tx, Record::new("a", "")).await.unwrap();
                versions.apply(&mut tx, 1, Record::new("a", ""), |_, _, _| Box::pin(async { Ok(()) })).await.unwrap();
                versions.rewind(&mut tx, "a", 0).await.unwrap();
                tx.commit().await.unwrap();
                let (reconcile, store) = (Reconcile::new(&Inbox::new(pool.clone()), "s"), log.store());
                let summary = reconcile.run(&log, &store, drop).await.unwrap();
                (summary.differences, outbox.prune(&pool).await.unwrap(), versions.gaps(&pool).await.unwrap())
            });
            assert_eq!(task.await.unwrap(), (0, 0, vec![]));
        }

        async fn reconcile_reports_a_number_that_two_events_have() {
            let (db, log) = (test_db().await, MemoryLog::new(1));
            let outbox = orders(&db.pool).await;
            let old = publish(&outbox, &db.pool, &log, records("a1 a2 a3")).await;
            log.producer().send(old[0].clone()).await.unwrap();
            restore(&db.pool, 1).await;
            publish(&outbox, &db.pool, &log, records("a2' a3' a4' b1")).await;
            let inbox = Inbox::new(db.pool.clone());
            inbox.run(log.subscribe("s").until_end(), |tx, turn| Box::pin(async move {
                let (key, version) = (turn.group().unwrap().clone(), sequence(&turn.record().record));
                let _ = Versions::new("orders").compare_and_set(tx, key, version).await?;
                Ok(())
            })).await.unwrap();
            let mut found = Vec::new();
            Reconcile::new(&inbox, "s").run(&log, &log.store(), |it| found.push(it.to_string())).await.unwrap();
            assert!(matches!(&found[..], [it] if it.contains("offset 4: its outbox number 2")), "{found:?}");
        }
    }

    helpers {
        /// Returns the records as the log has them, by key.
        async fn publish(outbox: &Outbox, pool: &Pool<Db>, log: &MemoryLog, records: Vec<Record>) -> Vec<Record> {
            let before = read_all(log).await.len();
            commit(outbox, pool, records).await;
            outbox.relay(pool.clone(), log.clone()).drain().await.unwrap();
            let mut published = read_all(log).await.split_off(before);
            published.sort_by(|a, b| a.key().cmp(&b.key()));
            published
        }

        /// Sets the counters back, as a restore does.
        async fn restore(pool: &Pool<Db>, sequence: i64) {
            sqlx::query("UPDATE procession_outbox_keys SET sequence = $1").bind(sequence).execute(pool).await.unwrap();
        }

        /// Checks the records in one transaction, and returns the payloads to apply.
        async fn accept(pool: &Pool<Db>, versions: &Versions, records: &[Record]) -> Result<Vec<String>, Error> {
            let (mut tx, mut ready) = (pool.begin().await.unwrap(), Vec::new());
            for record in records {
                ready.extend(versions.accept(&mut tx, sequence(record), record.clone()).await?);
            }
            tx.commit().await.unwrap();
            Ok(ready.iter().map(|(_, record)| text(record).to_owned()).collect())
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn postgres_a_transaction_that_began_before_a_prune_reuses_no_number() {
    let (db, log) = (crate::support::postgres().await, MemoryLog::new(1));
    let outbox = orders(&db.pool).await;
    commit(&outbox, &db.pool, records("a1 a2 b1")).await;
    outbox.relay(db.pool.clone(), log).drain().await.unwrap();
    let mut old = db.pool.begin_with("BEGIN ISOLATION LEVEL REPEATABLE READ").await.unwrap();
    sqlx::query("SELECT 1").execute(&mut *old).await.unwrap();
    let writer = async {
        let waiting = "SELECT FROM pg_stat_activity WHERE datname = current_database() AND query LIKE 'SELECT pid::%'";
        until(|| async { !sqlx::query(waiting).fetch_all(&db.pool).await.unwrap().is_empty() })
            .await;
        assert_eq!(outbox.enqueue(&mut old, Record::new("a", "a3")).await.unwrap(), 3);
        old.commit().await.unwrap();
    };
    assert_eq!(futures::join!(outbox.prune(&db.pool), writer).0.unwrap(), 1);
}

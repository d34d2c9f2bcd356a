//! What is enqueued is what is published, in commit order.

use std::collections::HashSet;
use std::sync::{Arc, Mutex};

use futures::future::join_all;
use procession_core::{EVENT_ID_HEADER, ErrorKind, Headers, Log, Record, Timestamp};
use procession_file::FileLog;
use procession_memory::MemoryLog;
use procession_sql::{Inbox, OUTBOX_SEQUENCE_HEADER, Outbox, OutboxStatus, Reconcile};

use super::logs::*;

crate::on_each_database! {
    tests {
        async fn a_rollback_publishes_nothing_and_leaves_no_gap() {
            let (db, log) = (test_db().await, MemoryLog::new(4));
            let outbox = orders(&db.pool).await;
            commit(&outbox, &db.pool, records("a1 b1")).await;
            let mut tx = db.pool.begin().await.unwrap();
            assert_eq!(outbox.enqueue(&mut tx, Record::new("a", "undone")).await.unwrap(), 2);
            tx.rollback().await.unwrap();
            commit(&outbox, &db.pool, records("a2 b2 a3 c1 a4")).await;
            commit(&Outbox::new("other"), &db.pool, records("a9")).await;
            assert_eq!(outbox.status(&db.pool).await.unwrap().backlog, 7);

            let summary = outbox.relay(db.pool.clone(), log.clone()).drain().await.unwrap();
            assert_eq!((summary.published, summary.refused), (7, 0));
            assert_eq!(payloads(&log).await, "a1 a2 a3 a4 b1 b2 c1");
            assert_eq!(check_order(&log).await, (7, 0));
            assert_eq!(outbox.status(&db.pool).await.unwrap(), OutboxStatus::default());
            assert_eq!(Outbox::new("other").status(&db.pool).await.unwrap().backlog, 1);
        }

        async fn every_part_of_a_record_is_published() {
            let (db, log) = (test_db().await, MemoryLog::new(1));
            let outbox = orders(&db.pool).await;
            let long: Vec<u8> = std::iter::repeat_with(|| fastrand::u8(..)).take(100_000).collect();
            let headers = Headers::EMPTY.with("h", None).with("h", Some(b"\0\xff"));
            let sent = [
                Record::new(long, "long"),
                Record::new(&b"\0\xff'"[..], vec![0, 255]),
                Record::new("", ""),
                Record::new("tombstone", "").with_payload(None),
                Record::from_parts(Some("h".into()), None, headers, Some(Timestamp::from_millis(7))),
            ];
            let mut tx = db.pool.begin().await.unwrap();
            for record in &sent {
                assert_eq!(outbox.enqueue(&mut tx, record.clone()).await.unwrap(), 1);
            }
            outbox.enqueue_all(&mut tx, sent.clone()).await.unwrap();
            tx.commit().await.unwrap();
            outbox.relay(db.pool.clone(), log.clone()).drain().await.unwrap();

            let found = read_all(&log).await;
            assert_eq!(check_order(&log).await, (10, 0));
            for (found, sent) in found.iter().zip(sent.iter().cycle()) {
                assert_eq!((found.key(), found.payload()), (sent.key(), sent.payload()));
                let own = |(name, _): &(&str, _)| ![EVENT_ID_HEADER, "procession-generated-id", OUTBOX_SEQUENCE_HEADER].contains(name);
                assert!(found.headers().iter().filter(own).eq(sent.headers()));
                assert!(sent.timestamp().is_none() || found.timestamp() == sent.timestamp());
            }
            let ids: HashSet<_> = found.iter().map(|it| it.headers().get(EVENT_ID_HEADER).unwrap()).collect();
            assert_eq!(ids.len(), 10);
        }

        async fn an_event_id_is_kept_and_a_key_is_required() {
            let (db, log) = (test_db().await, MemoryLog::new(1));
            let outbox = orders(&db.pool).await;
            let mut tx = db.pool.begin().await.unwrap();
            let keyless = [Record::new("a", "a0"), Record::from_parts(None, None, Headers::EMPTY, None)];
            assert_eq!(outbox.enqueue_all(&mut tx, keyless).await.unwrap_err().kind(), ErrorKind::Unsupported);
            outbox.enqueue_all(&mut tx, []).await.unwrap();
            let record = Record::new("a", "a1").with_header(EVENT_ID_HEADER, "mine");
            let derived = record.clone().with_header(EVENT_ID_HEADER, "derived");
            outbox.enqueue_all(&mut tx, [record, derived]).await.unwrap();
            tx.commit().await.unwrap();
            outbox.relay(db.pool.clone(), log.clone()).drain().await.unwrap();
            let found = read_all(&log).await;
            let ids: Vec<_> = found.iter().map(|it| it.headers().get(EVENT_ID_HEADER).unwrap()).collect();
            assert_eq!(ids, [&b"mine"[..], b"derived"]);
        }

        async fn concurrent_writers_are_published_in_commit_order() {
            let (db, log) = (test_db().await, MemoryLog::new(4));
            let outbox = orders(&db.pool).await;
            let write = async |writer: usize| {
                for round in 0..10 {
                    // Opposite orders deadlock unless the keys are sorted.
                    let keys = if writer.is_multiple_of(2) { "a b c a" } else { "c b a c" };
                    let mut tx = db.pool.begin().await.unwrap();
                    outbox.enqueue_all(&mut tx, records(keys)).await.unwrap();
                    if round == 3 { tx.rollback().await } else { tx.commit().await }.unwrap();
                    commit(&outbox, &db.pool, records("b")).await;
                }
            };
            let writers = Box::pin(async { drop(join_all((0..4).map(write)).await) });
            outbox.relay(db.pool.clone(), log.clone()).run_until(writers).await.unwrap();
            outbox.relay(db.pool.clone(), log.clone()).drain().await.unwrap();
            assert_eq!(check_order(&log).await, (4 * (9 * 4 + 10), 0));
        }

        /// SQLite has one writer, so the row gets the id that PostgreSQL would have given it.
        async fn a_lower_id_that_commits_later_is_published() {
            let (db, log) = (test_db().await, MemoryLog::new(1));
            let outbox = orders(&db.pool).await;
            commit(&outbox, &db.pool, records("a1")).await;
            let late = async {
                until(|| async { outbox.status(&db.pool).await.unwrap().backlog == 0 }).await;
                let mut tx = db.pool.begin().await.unwrap();
                outbox.enqueue(&mut tx, Record::new("b", "b1")).await.unwrap();
                sqlx::query("UPDATE procession_outbox SET id = 0").execute(&mut *tx).await.unwrap();
                outbox.enqueue(&mut tx, Record::new("c", "c1")).await.unwrap();
                tx.commit().await.unwrap();
                until(|| async { payloads(&log).await.contains("c1") }).await;
            };
            outbox.relay(db.pool.clone(), log.clone()).run_until(late).await.unwrap();
            assert_eq!(payloads(&log).await, "a1 b1 c1");
        }

        async fn a_hot_key_reaches_a_file_log_in_order_around_a_refused_record() {
            let db = test_db().await;
            let log = FileLog::open(db.dir.path().join("log")).record_bytes_max(1000).await.unwrap();
            let outbox = orders(&db.pool).await;
            commit(&outbox, &db.pool, numbered(1, 5000)).await;
            let large = Record::new("b", vec![b'x'; 2000]);
            commit(&outbox, &db.pool, [records("a1 b1"), vec![large], records("b3 a2")].concat()).await;
            let summary = outbox.relay(db.pool.clone(), log.clone()).drain().await.unwrap();
            assert_eq!((summary.published, summary.refused), (5003, 1));
            assert_eq!(check_order(&log).await, (5003, 0));
        }

        async fn a_running_relay_follows_the_resizes_of_a_file_log() {
            let db = test_db().await;
            let log = FileLog::open(db.dir.path().join("log")).partitions(2).await.unwrap();
            let outbox = orders(&db.pool).await;
            let resizing = async {
                for partitions in [7, 3, 1, 4] {
                    commit(&outbox, &db.pool, numbered(20, 3)).await;
                    log.resize(partitions).await.unwrap();
                    commit(&outbox, &db.pool, numbered(20, 2)).await;
                    until(|| async { outbox.status(&db.pool).await.unwrap().backlog == 0 }).await;
                }
            };
            outbox.relay(db.pool.clone(), log.clone()).run_until(Box::pin(resizing)).await.unwrap();
            sqlx::query("CREATE TABLE applied (name BYTEA, step BIGINT)").execute(&db.pool).await.unwrap();
            let inbox = Inbox::new(db.pool.clone());
            inbox.run(log.subscribe("s").until_end(), |tx, turn| Box::pin(async move {
                // The step from the number of applied records to this one is 1 if it is in order.
                let insert = "INSERT INTO applied SELECT $1, $2 - count(*) FROM applied WHERE name = $1";
                let (key, sequence) = (turn.group().unwrap().as_ref(), sequence(&turn.record().record));
                sqlx::query(insert).bind(key).bind(sequence as i64).execute(&mut **tx).await?;
                Ok(())
            })).await.unwrap();
            let in_order = sqlx::query_scalar::<_, i64>("SELECT count(*) FROM applied WHERE step = 1");
            assert_eq!((in_order.fetch_one(&db.pool).await.unwrap(), inbox.duplicates()), (400, 0));
            let summary = Reconcile::new(&inbox, "s").run(&log, &log.store(), |it| panic!("{it}")).await.unwrap();
            assert_eq!(summary.applied, 400);
        }

        async fn a_page_is_limited_in_bytes() {
            let (db, log) = (test_db().await, MemoryLog::builder().record_bytes_max(8 << 20).build().unwrap());
            let outbox = orders(&db.pool).await;
            let sizes = [5, 1, 1, 1, 1, 1].into_iter().enumerate();
            commit(&outbox, &db.pool, sizes.map(|(n, mib)| Record::new(n.to_string(), vec![0; mib << 20]))).await;
            let batches = Arc::new(Mutex::new(Vec::new()));
            let seen = Arc::clone(&batches);
            let counting = FaultyLog::new(&log, move |_, batch| {
                seen.lock().unwrap().push(batch.len());
                Fault::None
            });
            outbox.relay(db.pool.clone(), counting).drain().await.unwrap();
            assert_eq!(*batches.lock().unwrap(), [1, 4, 4, 4, 4, 1]);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn postgres_an_open_transaction_delays_only_the_writers_of_its_key() {
    let (db, log) = (crate::support::postgres().await, MemoryLog::new(1));
    let outbox = orders(&db.pool).await;
    let scenario = async {
        let mut open = db.pool.begin().await.unwrap();
        outbox.enqueue(&mut open, Record::new("a", "a1")).await.unwrap();
        let first = async {
            let waiting = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'transactionid'";
            let count = || sqlx::query_scalar::<_, i64>(waiting).fetch_one(&db.pool);
            until(|| async { count().await.unwrap() == 2 }).await;
            commit(&outbox, &db.pool, records("b1 b2")).await;
            until(|| async { payloads(&log).await == "b1 b2" }).await;
            // The waiting writers must not have taken their ids yet.
            outbox.enqueue(&mut open, Record::new("a", "a2")).await.unwrap();
            open.commit().await.unwrap();
        };
        let waiting = [records("a"), records("a c")].map(|it| commit(&outbox, &db.pool, it));
        futures::join!(first, join_all(waiting));
        until(|| async { read_all(&log).await.len() == 7 }).await;
    };
    outbox.relay(db.pool.clone(), log.clone()).run_until(Box::pin(scenario)).await.unwrap();
    assert_eq!(payloads(&log).await, "a1 a2 a a b1 b2 c");
    assert_eq!(check_order(&log).await, (7, 0));
}

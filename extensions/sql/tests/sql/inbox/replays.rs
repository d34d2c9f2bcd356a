//! Seeks and restored logs.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::StreamExt;
use procession_core::{ConsumerBuilder, ErrorKind, Offset, Record, SeekTo};
use procession_file::FileLog;
use procession_sql::Reconcile;

use super::fixtures::*;

/// The warnings of a run that mention the inbox.
async fn warnings<DB: App>(
    inbox: &procession_sql::Inbox<DB>,
    builder: ConsumerBuilder,
) -> Vec<String> {
    let all = Arc::new(Mutex::new(Vec::new()));
    let hook = Arc::clone(&all);
    drain(inbox, builder.on_warning(move |it| hook.lock().unwrap().push(it.to_string()))).await;
    let all = std::mem::take(&mut *all.lock().unwrap());
    all.into_iter().filter(|it| it.contains("inbox")).collect()
}

fn copy_folder(from: &Path, to: &Path) {
    std::fs::create_dir(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        let (kind, to) = (entry.file_type().unwrap(), to.join(entry.file_name()));
        if kind.is_dir() {
            copy_folder(&entry.path(), &to);
        } else if kind.is_file() {
            std::fs::copy(entry.path(), to).unwrap();
        }
    }
}

crate::on_each_database! {
    tests {
        async fn new_records_at_the_reused_offsets_of_a_restored_log_are_applied_once() {
            for batch in [1, 100] {
                let db = test_db().await;
                let (inbox, live, backup) = (setup(&db.pool).await, db.dir.path().join("live"), db.dir.path().join("backup"));
                let run = async |dir: &Path, payloads: &[&str]| {
                    let log = FileLog::open(dir).await.unwrap();
                    for payload in payloads {
                        log.producer().send(plain(payload)).await.unwrap();
                    }
                    log.offsets("s").seek(SeekTo::Earliest).execute().await.unwrap();
                    drain(&inbox, log.subscribe("s").until_end().batch(batch, Duration::ZERO)).await;
                    log.close().await.unwrap();
                };
                run(&live, &["a"]).await;
                copy_folder(&live, &backup);
                run(&live, &["lost", "lost"]).await;
                run(&backup, &["b", "c", "d"]).await;
                run(&backup, &[]).await;
                assert_eq!(effects(&db.pool).await, ["a", "lost", "lost", "b", "c", "d"], "{batch}");
            }
        }

        async fn reconcile_does_not_take_a_record_at_a_reused_offset_for_applied() {
            let db = test_db().await;
            let (inbox, live, backup) = (setup(&db.pool).await, db.dir.path().join("live"), db.dir.path().join("backup"));
            FileLog::open(&live).partitions(1).await.unwrap().close().await.unwrap();
            copy_folder(&live, &backup);
            let log = FileLog::open(&live).await.unwrap();
            log.producer().send(Record::new("lost", "lost")).await.unwrap();
            drain(&inbox, log.subscribe("s").until_end()).await;
            log.close().await.unwrap();

            let log = FileLog::open(&backup).await.unwrap();
            log.producer().send(plain("new")).await.unwrap();
            let counts = async || {
                let it = Reconcile::new(&inbox, "s").run(&log, &log.store(), drop).await.unwrap();
                (it.applied, it.pending, it.missing)
            };
            assert_eq!(counts().await, (0, 1, 0));
            log.offsets("s").seek(SeekTo::Offset(Offset::new(1))).drop_unfinished().execute().await.unwrap();
            assert_eq!(counts().await, (0, 0, 1));
            log.offsets("s").seek(SeekTo::Earliest).execute().await.unwrap();
            drain(&inbox, log.subscribe("s").until_end()).await;
            assert_eq!(counts().await, (1, 0, 0));
        }

        async fn a_mark_without_a_digest_still_counts() {
            let db = test_db().await;
            let (inbox, log) = (setup(&db.pool).await, log_of([plain("a"), event("1", "b")]).await);
            drain(&inbox, once(&log)).await;
            // The columns that earlier releases fill.
            let columns = "subscription, id, log_id, partition_id, applied_offset, last_offset, seen_at_ms";
            execute(&db.pool, &format!(
                "CREATE TABLE marks AS SELECT {columns} FROM procession_inbox; DELETE FROM procession_inbox;
                 INSERT INTO procession_inbox ({columns}) SELECT * FROM marks"
            )).await;
            drain(&inbox, separate(&log)).await;
            assert_eq!((effects(&db.pool).await.len(), inbox.duplicates()), (2, 2));
        }

        async fn a_replay_that_is_skipped_is_reported_once_and_a_repeated_event_is_not() {
            let db = test_db().await;
            let inbox = setup(&db.pool).await;
            let log = log_of([event("1", "a"), event("1", "a"), event("2", "b"), plain("c")]).await;
            assert_eq!(warnings(&inbox, once(&log)).await, [""; 0]);
            log.offsets("s").seek(SeekTo::Earliest).execute().await.unwrap();
            let warnings = warnings(&inbox, once(&log)).await;
            assert!(matches!(&warnings[..], [one] if one.contains("Inbox::seek")), "{warnings:?}");
            assert_eq!(effects(&db.pool).await, ["a", "b", "c"]);
        }

        async fn a_live_seek_applies_records_again_only_if_the_inbox_has_forgotten_them() {
            let db = test_db().await;
            let (inbox, log) = (setup(&db.pool).await, log_of([plain("a"), event("1", "b"), plain("c")]).await);
            let consumer = inbox.build(log.subscribe("s")).await.unwrap();
            let (handle, (applied, mut turns)) = (consumer.handle(), tokio::sync::mpsc::unbounded_channel());
            let running = tokio::spawn(async move {
                let mut deliveries = consumer.stream();
                while let Some(delivery) = deliveries.next().await {
                    delivery.unwrap().apply(insert).await.unwrap();
                    applied.send(()).unwrap();
                }
            });
            let mut after = async |count| {
                for _ in 0..count {
                    in_time(turns.recv()).await.unwrap();
                }
                effects(&db.pool).await.concat()
            };
            assert_eq!(after(3).await, "abc");
            let seek = handle.seek(SeekTo::Offset(Offset::new(1)));
            assert!(in_time(seek.execute()).await.unwrap().inbox_drops_replay);
            assert_eq!(after(2).await, "abc");

            // The position must not move unless every mark is gone.
            let seek = seek.forget();
            execute(&db.pool, "ALTER TABLE procession_inbox RENAME COLUMN id TO hidden").await;
            let failed = in_time(seek.execute()).await.unwrap();
            assert_eq!(failed.partitions[0].not_moved, Some(procession_core::NotMoved::Failed));
            let progress = log.offsets("s").progress(failed.partitions[0].partition).await.unwrap();
            assert_eq!(progress.unwrap().next.get(), 3);
            execute(&db.pool, "ALTER TABLE procession_inbox RENAME COLUMN hidden TO id").await;

            let report = in_time(seek.execute()).await.unwrap();
            assert!(report.is_complete() && !report.inbox_drops_replay, "{report:?}");
            assert_eq!(after(2).await, "abcbc");
            handle.request_shutdown();
            in_time(running).await.unwrap();
        }

        async fn a_seek_through_the_inbox_applies_records_again_and_a_refused_one_forgets_nothing() {
            let db = test_db().await;
            let (inbox, log) = (setup(&db.pool).await, log_of([plain("a"), event("1", "b"), plain("c")]).await);
            let mut running = inbox.build(once(&log)).await.unwrap().stream();
            running.next().await.unwrap().unwrap().apply(insert).await.unwrap();
            let refused = in_time(async { inbox.seek(&log.offsets("s").seek(SeekTo::Earliest)).await }).await;
            assert_eq!(refused.unwrap_err().kind(), ErrorKind::Locked);
            assert_eq!(Db::column(&db.pool, "SELECT subscription FROM procession_inbox").await, ["s"]);
            while let Some(delivery) = running.next().await {
                delivery.unwrap().apply(insert).await.unwrap();
            }
            drop(running);

            let moved = inbox.seek(&log.offsets("s").seek(SeekTo::Offset(Offset::new(1)))).await.unwrap();
            assert_eq!((moved.len(), moved[0].to.get()), (1, 1));
            assert_eq!(warnings(&inbox, once(&log)).await, [""; 0]);
            assert_eq!(effects(&db.pool).await, ["a", "b", "c", "b", "c"]);
            // The future is `Send`, so an application can spawn it.
            in_time(async { inbox.prune("s", &log, &log.store(), HOUR).await }).await.unwrap();
        }
    }
}

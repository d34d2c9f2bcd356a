//! Seeks and restored logs.

use std::sync::{Arc, Mutex};

use futures::StreamExt;
use procession_core::{ConsumerBuilder, ErrorKind, Offset, SeekTo};

use crate::fixtures::*;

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

crate::on_each_database! {
    tests {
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

//! Workers that have lost their lease.

#![cfg(unix)]

use std::sync::Arc;
use std::time::Duration;

use procession_core::{Error, Failure, Policy, Record, Retry, Summary, Turn};
use procession_file::leases::{LeaseServer, LeaseWorker};
use procession_memory::MemoryLog;
use procession_sql::Inbox;
use tokio::task::JoinHandle;

use super::fixtures::*;
use crate::support::{self, TestDb};

fn serve<DB: App>(
    db: &TestDb<DB>,
    inbox: &Inbox<DB>,
    log: &MemoryLog,
    retry: Retry,
) -> JoinHandle<Result<Summary, Error>> {
    let builder = inbox.for_workers(once(log)).retry(retry).on_exhausted(Policy::Skip);
    tokio::spawn(
        LeaseServer::bind(db.dir.path().join("leases"), builder.stream().unwrap()).unwrap().run(),
    )
}

fn worker<DB: App>(db: &TestDb<DB>) -> LeaseWorker {
    LeaseWorker::new(db.dir.path().join("leases")).until_shutdown()
}

/// Leases a turn, and returns it with the task whose abort loses the lease.
async fn lease<DB: App>(db: &TestDb<DB>) -> (Turn, JoinHandle<impl Sized + use<DB>>) {
    let (sender, mut turns) = tokio::sync::mpsc::unbounded_channel();
    let task = tokio::spawn(worker(db).run(move |turn| {
        sender.send(turn).unwrap();
        std::future::pending::<Result<(), Failure>>()
    }));
    (turns.recv().await.unwrap(), task)
}

crate::on_each_database! {
    tests {
        async fn a_worker_whose_lease_was_lost_is_refused_and_other_groups_are_not() {
            let db = test_db().await;
            let inbox = setup(&db.pool).await;
            let log = log_of([Record::new("other", "c"), plain("a"), plain("b")]).await;
            let server = serve(&db, &inbox, &log, Retry::never());
            let mut leases = [lease(&db).await, lease(&db).await];
            leases.sort_by_key(|(turn, _)| turn.offset());
            let [(other, first), (stale, second)] = leases;
            first.abort();
            second.abort();
            // `a` is skipped and has no mark, so only the lease keeps it from being applied after `b`.
            worker(&db).run(inbox.handler("s", insert).await.unwrap()).await.unwrap();
            assert_eq!(server.await.unwrap().unwrap().turns_failed, 2);
            inbox.prune("s", &log, &log.store(), Duration::ZERO).await.unwrap();
            let zombie = inbox.handler("s", insert).await.unwrap();
            let failure = zombie(stale).await.unwrap_err();
            assert!(failure.is_unavailable() && format!("{failure:?}").contains("newer lease"), "{failure:?}");
            // No newer lease of this group has reached the database, so its record is still in order.
            zombie(other).await.unwrap();
            assert_eq!(effects(&db.pool).await, ["b", "c"]);

            execute(&db.pool, "UPDATE procession_inbox_leases SET seen_at_ms = 0").await;
            inbox.prune("s", &log, &log.store(), Duration::ZERO).await.unwrap();
            assert!(Db::column(&db.pool, "SELECT subscription FROM procession_inbox_leases").await.is_empty());
        }
    }
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn postgres_ends_the_open_transaction_of_a_worker_whose_lease_was_lost() {
    let db = support::postgres().await;
    let (inbox, log) = (setup(&db.pool).await, log_of([plain("a"), plain("b")]).await);
    let server = serve(&db, &inbox, &log, Retry::default());
    let ((stale, connection), pause) = (lease(&db).await, Arc::new(Pause::default()));
    let paused = Arc::clone(&pause);
    let zombie = inbox.handler("s", move |tx, turn| paused.insert(tx, turn)).await.unwrap();
    let stopped = tokio::spawn(zombie(stale));
    pause.reached.notified().await;
    connection.abort();

    worker(&db).run(inbox.handler("s", insert).await.unwrap()).await.unwrap();
    assert_eq!(server.await.unwrap().unwrap().turns_failed, 1);
    pause.resume.notify_one();
    assert!(stopped.await.unwrap().unwrap_err().is_unavailable());
    assert_eq!(effects(&db.pool).await, ["a", "b"]);
}

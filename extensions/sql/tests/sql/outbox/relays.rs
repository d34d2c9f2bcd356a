//! Several relays of one outbox.

use std::num::NonZeroU32;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Barrier};
use std::time::Duration;

use async_trait::async_trait;
use procession_core::{
    Appending, Batch, Budget, Chunk, Error, ErrorKind, Growth, Log, LogInfo, Offset, Position,
    Version, Want,
};
use procession_memory::MemoryLog;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;

use super::logs::*;

/// Like a Kafka topic that has grown from one partition, it learns its count when it is asked for its ends.
struct Grown(MemoryLog, AtomicBool);

#[async_trait]
impl Log for Grown {
    fn info(&self) -> Arc<LogInfo> {
        let mut info = self.0.info();
        if !self.1.load(Ordering::SeqCst) {
            Arc::make_mut(&mut info).partitions = NonZeroU32::MIN;
        }
        info
    }

    fn growth(&self) -> Growth {
        Growth::Unordered
    }

    fn append(&self, batch: Batch) -> Appending {
        self.0.append(batch)
    }

    async fn read(&self, wants: &[Want], max: Budget) -> Result<Vec<Chunk>, Error> {
        self.0.read(wants, max).await
    }

    async fn ends(&self, at: Position) -> Result<Vec<Offset>, Error> {
        self.1.store(true, Ordering::SeqCst);
        self.0.ends(at).await
    }

    async fn changed(&self, seen: Version) -> Result<Version, Error> {
        self.0.changed(seen).await
    }
}

crate::on_each_database! {
    tests {
        async fn a_relay_that_takes_over_routes_by_the_current_partition_count() {
            let (db, log) = (test_db().await, MemoryLog::new(4));
            let outbox = orders(&db.pool).await;
            for is_current in [true, false] {
                commit(&outbox, &db.pool, numbered(20, 1)).await;
                outbox.relay(db.pool.clone(), Grown(log.clone(), is_current.into())).drain().await.unwrap();
            }
            assert_eq!(check_order(&log).await, (40, 0));
        }

        async fn one_of_two_relays_publishes_and_hands_over_when_it_stops() {
            let (db, log) = (test_db().await, MemoryLog::new(4));
            let outbox = orders(&db.pool).await;
            // Only a released lease can change hands during the test.
            let relay = || outbox.relay(db.pool.clone(), log.clone()).lease(Duration::from_secs(3600));
            let (stop, stopped) = oneshot::channel::<()>();
            let first = tokio::spawn(relay().run_until(async { stopped.await.unwrap() }));
            commit(&outbox, &db.pool, numbered(10, 5)).await;
            until(|| async { read_all(&log).await.len() == 50 }).await;
            commit(&outbox, &db.pool, numbered(10, 5)).await;
            assert_eq!(relay().drain().await.unwrap().published, 0);

            let handover = async {
                stop.send(()).unwrap();
                assert_eq!(first.await.unwrap().unwrap().published, 100);
                commit(&outbox, &db.pool, numbered(10, 5)).await;
                until(|| async { read_all(&log).await.len() == 150 }).await;
            };
            assert_eq!(relay().run_until(Box::pin(handover)).await.unwrap().published, 50);
            assert_eq!(check_order(&log).await, (150, 0));
        }

        /// The first relay's thread stops inside `append`, after it has checked its lease, as under SIGSTOP.
        async fn a_relay_that_resumes_after_a_takeover_only_repeats() {
            let (db, log, warnings) = (test_db().await, MemoryLog::new(1), Warnings::default());
            let outbox = orders(&db.pool).await;
            commit(&outbox, &db.pool, records("a1 b1 a2 b2 a3")).await;
            let barrier = Arc::new(Barrier::new(2));
            let inside = Arc::clone(&barrier);
            let suspending = FaultyLog::new(&log, move |record, _| match text(record) {
                "a1" => {
                    inside.wait();
                    inside.wait();
                    Fault::None
                }
                "b1" => Fault::Refuse(ErrorKind::TooLarge),
                _ => Fault::None,
            });
            let meet = || {
                let barrier = Arc::clone(&barrier);
                spawn_blocking(move || barrier.wait())
            };
            let relay = outbox.relay(db.pool.clone(), suspending).lease(Duration::from_secs(1));
            let first = relay.on_warning(warnings.hook()).drain();
            let first = spawn_blocking(move || Handle::current().block_on(first));
            meet().await.unwrap();

            let second = outbox.relay(db.pool.clone(), log.clone()).drain().await;
            commit(&outbox, &db.pool, records("a4 b3")).await;
            meet().await.unwrap();
            assert_eq!(second.unwrap().published, 5);
            assert_eq!(first.await.unwrap().unwrap().refused, 0);
            assert!(warnings.contain("records may be repeated"));
            assert_eq!(payloads(&log).await, "a1 a2 a3 a1 a4 b1 b2 b3");
            assert_eq!(check_order(&log).await, (7, 1));
            assert_eq!(outbox.status(&db.pool).await.unwrap(), Default::default());
        }
    }
}

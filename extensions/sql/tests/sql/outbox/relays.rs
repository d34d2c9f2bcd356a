//! Several relays of one outbox.

use std::num::NonZeroU32;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Barrier};
use std::time::Duration;

use procession_core::{BoxFuture, Error, ErrorKind, Growth, Log, Router, RouterId, SipRouter};
use procession_memory::MemoryLog;
use procession_testkit::hooked::{Call, Hooked};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;

use super::logs::*;

/// Like a Kafka topic that has grown from one partition, it learns its count when it is asked for its ends.
fn grown(log: &MemoryLog, is_current: bool) -> Hooked<MemoryLog> {
    let is_current = Arc::new(AtomicBool::new(is_current));
    let was_asked = Arc::clone(&is_current);
    Hooked::new(log.clone())
        .with_growth(Growth::Unordered)
        .on_info(move |log| {
            let mut info = log.info();
            if !is_current.load(Ordering::SeqCst) {
                Arc::make_mut(&mut info).partitions = NonZeroU32::MIN;
            }
            info
        })
        .before(Call::Ends, async move || {
            was_asked.store(true, Ordering::SeqCst);
            Ok(())
        })
}

/// The router of a log that cannot choose one.
struct Undecided(ErrorKind);

impl Router for Undecided {
    fn id(&self) -> RouterId {
        SipRouter::new(0).id()
    }

    fn route(&self, _: &[u8], _: NonZeroU32) -> u32 {
        0
    }

    fn settle(&self) -> BoxFuture<'static, Result<(), Error>> {
        Box::pin(std::future::ready(Err(Error::new(self.0, "find the partitioner"))))
    }
}

crate::on_each_database! {
    tests {
        async fn a_relay_that_takes_over_routes_by_the_current_partition_count() {
            let (db, log) = (test_db().await, MemoryLog::new(4));
            let outbox = orders(&db.pool).await;
            for is_current in [true, false] {
                commit(&outbox, &db.pool, numbered(20, 1)).await;
                outbox.relay(db.pool.clone(), grown(&log, is_current)).drain().await.unwrap();
            }
            assert_eq!(check_order(&log).await, (40, 0));
        }

        async fn a_relay_stops_at_its_start_if_the_log_cannot_choose_a_router() {
            let (db, log) = (test_db().await, MemoryLog::new(4));
            let outbox = orders(&db.pool).await;
            commit(&outbox, &db.pool, numbered(20, 1)).await;
            for kind in [ErrorKind::Mismatch, ErrorKind::Denied] {
                let undecided = MemoryLog::builder().router(Undecided(kind)).build().unwrap();
                let stopped = outbox.relay(db.pool.clone(), undecided).drain().await;
                assert_eq!(stopped.unwrap_err().kind(), kind);
            }
            let summary = outbox.relay(db.pool.clone(), log.clone()).drain().await.unwrap();
            assert_eq!((summary.published, check_order(&log).await), (20, (20, 0)));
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

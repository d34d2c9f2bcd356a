//! One relay with several outboxes.

use futures::FutureExt;
use procession_core::ErrorKind;
use procession_memory::MemoryLog;
use procession_sql::Outbox;
use tokio::sync::oneshot;

use super::logs::*;

crate::on_each_database! {
    tests {
        async fn twelve_outboxes_share_four_connections() {
            let db = test_db().await;
            let (first, pool) = (orders(&db.pool).await, sqlx::Pool::<Db>::connect_lazy(&db.url).unwrap());
            let logs = Vec::from_iter((0..12).map(|_| MemoryLog::new(2)));
            commit(&first, &db.pool, numbered(3, 5)).await;
            let mut relay = first.relay(pool.clone(), logs[0].clone());
            for (n, log) in (0..).zip(&logs).skip(1) {
                let outbox = Outbox::new(format!("outbox-{n}"));
                commit(&outbox, &db.pool, numbered(3, 5 + n)).await;
                relay = relay.outbox(&outbox, log.clone());
            }
            assert_eq!(relay.drain().await.unwrap().published, 3 * (5..17).sum::<u64>());
            assert!(pool.size() <= 4, "{} connections", pool.size());
            for (n, log) in logs.iter().enumerate() {
                assert_eq!(check_order(log).await, (3 * (5 + n), 0));
            }
        }

        async fn outboxes_that_fail_do_not_hold_the_others() {
            let db = test_db().await;
            let (good, log, warnings) = (orders(&db.pool).await, MemoryLog::new(1), Warnings::default());
            let mut relay = good.relay(db.pool.clone(), log.clone()).on_warning(warnings.hook());
            for (name, kind) in [("down", ErrorKind::Unavailable), ("closed", ErrorKind::Closed)] {
                commit(&Outbox::new(name), &db.pool, records("a1")).await;
                let failing = FaultyLog::new(&MemoryLog::new(1), move |_, _| Fault::Refuse(kind));
                relay = relay.outbox(&Outbox::new(name), failing);
            }
            let (stop, stopped) = oneshot::channel::<()>();
            let running = tokio::spawn(relay.run_until(stopped.map(drop)));
            until(|| async { warnings.contain("the other outboxes continue") }).await;
            commit(&good, &db.pool, records("a1 a2")).await;
            until(|| async { payloads(&log).await == "a1 a2" }).await;
            drop(stop);
            assert_eq!(running.await.unwrap().unwrap_err().kind(), ErrorKind::Closed);
        }

        async fn an_outbox_that_is_added_twice_is_refused() {
            let db = test_db().await;
            let outbox = orders(&db.pool).await;
            let relay = outbox.relay(db.pool.clone(), MemoryLog::new(1)).outbox(&outbox, MemoryLog::new(1));
            assert_eq!(relay.drain().await.unwrap_err().kind(), ErrorKind::Config);
        }
    }
}

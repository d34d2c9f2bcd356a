//! PostgreSQL connections that stay open but no longer work.

use futures::future::try_join_all;
use procession_memory::MemoryLog;
use procession_sql::{Inbox, Reconcile, Versions};
use sqlx::PgPool;

use super::logs::*;
use crate::proxy;
use crate::support::{postgres, set_read_only};

/// Leaves five idle connections in the pool.
async fn fill(pool: &PgPool) {
    drop(try_join_all((0..5).map(|_| pool.acquire())).await.unwrap());
    until(|| async { pool.num_idle() >= 5 }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn a_relay_replaces_the_sessions_that_a_failover_has_left_read_only() {
    let (db, log, warnings) = (postgres().await, MemoryLog::new(1), Warnings::default());
    let outbox = orders(&db.pool).await;
    commit(&outbox, &db.pool, records("a1")).await;
    set_read_only(&db, true).await;
    let pool = PgPool::connect_lazy(&db.url).unwrap();
    fill(&pool).await;
    let failover = async {
        until(|| async { warnings.contain("read-only") }).await;
        set_read_only(&db, false).await;
        until(|| async { payloads(&log).await == "a1" }).await;
    };
    let relay = outbox.relay(pool, log.clone()).on_warning(warnings.hook());
    relay.run_until(Box::pin(failover)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn a_relay_a_gap_listing_and_a_reconcile_replace_silent_connections() {
    let (db, log) = (postgres().await, MemoryLog::new(1));
    let outbox = orders(&db.pool).await;
    commit(&outbox, &db.pool, records("a1")).await;
    let (options, proxy) = proxy::start(&db.url).await;
    let pools = [(); 3].map(|()| PgPool::connect_lazy_with(options.clone()));
    for pool in &pools {
        fill(pool).await;
    }
    proxy.lock().unwrap().silence();
    let [relay, gaps, inbox] = pools;
    let (versions, reconcile) = (Versions::new("orders"), Reconcile::new(&Inbox::new(inbox), "s"));
    let store = log.store();
    let (gaps, reconciled, drained) = futures::join!(
        Box::pin(versions.gaps(&gaps)),
        Box::pin(reconcile.run(&log, &store, |difference| panic!("{difference}"))),
        Box::pin(outbox.relay(relay, log.clone()).drain()),
    );
    assert_eq!((gaps.unwrap(), reconciled.unwrap().differences), (vec![], 0));
    assert_eq!(drained.unwrap().published, 1);
}

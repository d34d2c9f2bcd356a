//! An old snapshot keeps PostgreSQL from removing the rows of published records.

use std::time::{Duration, Instant};

use procession_core::Record;
use procession_memory::MemoryLog;

use super::logs::*;

const COUNT_READS: &str = "CREATE SEQUENCE reads;
    ALTER FUNCTION procession_outbox_page(TEXT, BYTEA, BIGINT, BIGINT, BIGINT[]) RENAME TO uncounted;
    CREATE FUNCTION procession_outbox_page(TEXT, BYTEA, BIGINT, BIGINT, BIGINT[]) RETURNS TABLE (
        id BIGINT, sequence BIGINT, enqueued_at_ms BIGINT, timestamp_ms BIGINT, key BYTEA, headers BYTEA,
        payload BYTEA, held BIGINT
    ) LANGUAGE sql AS $$ SELECT nextval('reads'); SELECT * FROM uncounted($1, $2, $3, $4, $5) $$";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn postgres_a_relay_behind_an_old_snapshot_warns_backs_off_and_loses_nothing() {
    let (db, log, warnings) =
        (crate::support::postgres().await, MemoryLog::new(1), Warnings::default());
    let outbox = orders(&db.pool).await;
    sqlx::raw_sql(COUNT_READS).execute(&db.pool).await.unwrap();
    // Four of these rows fill a block.
    let large = (0..3000).map(|n| Record::new(format!("k{n}"), vec![b'x'; 1700]));
    commit(&outbox, &db.pool, large).await;
    let mut old = db.pool.begin_with("BEGIN ISOLATION LEVEL REPEATABLE READ").await.unwrap();
    outbox.enqueue(&mut old, Record::new("a", "a1")).await.unwrap();
    commit(&outbox, &db.pool, records("b1")).await;

    let reads = async || {
        let count = sqlx::query_scalar::<_, i64>("SELECT last_value FROM reads");
        count.fetch_one(&db.pool).await.unwrap()
    };
    let is_published = async |count| read_all(&log).await.len() == count;
    let scenario = async {
        until(|| async { warnings.contain("keeps PostgreSQL from removing") }).await;
        let (started, before) = (Instant::now(), reads().await);
        until(|| async { reads().await >= before + 6 }).await;
        assert!(started.elapsed() > Duration::from_millis(500), "{:?}", started.elapsed());

        commit(&outbox, &db.pool, records("b2")).await;
        until(|| is_published(3002)).await;
        // Its id is below those that the relay has seen.
        old.commit().await.unwrap();
        until(|| is_published(3003)).await;
    };
    let relay = outbox.relay(db.pool.clone(), log.clone()).on_warning(warnings.hook());
    let relay = relay.poll_interval(Duration::from_millis(1)).lease(Duration::from_secs(3600));
    relay.run_until(Box::pin(scenario)).await.unwrap();
    assert_eq!(check_order(&log).await, (3003, 0));
}

//! Fills the tables of migrations 7 to 9 in the database whose URL is the argument. See `../README.md`.
#![allow(clippy::unwrap_used, reason = "a fixture must not be written after an error")]

use procession_core::{EVENT_ID_HEADER, Record, Timestamp};
use procession_memory::MemoryLog;
use procession_sql::{Database, OUTBOX_SEQUENCE_HEADER, Outbox, Versions, migrate};
use sqlx::{PgPool, Pool, SqlitePool};

/// The first day of the year 2200.
const FUTURE_MS: i64 = 7_258_118_400_000;

#[tokio::main]
async fn main() {
    let url = std::env::args().nth(1).unwrap();
    match url.starts_with("sqlite") {
        true => fill(SqlitePool::connect(&url).await.unwrap()).await,
        false => fill(PgPool::connect(&url).await.unwrap()).await,
    }
}

async fn fill<DB: Database>(pool: Pool<DB>) {
    migrate(&pool).await.unwrap();
    let outbox = Outbox::new("reminders");
    let timers = outbox.timers("billing");
    let drain = async || {
        let small = MemoryLog::builder().record_bytes_max(400).build().unwrap();
        let summary = outbox.relay(pool.clone(), small).drain().await.unwrap();
        (summary.published, summary.refused)
    };
    let set = async |key: &'static str, due_ms, payload: String| {
        let (due, record) = (Timestamp::from_millis(due_ms), Record::new(key, payload));
        let mut transaction = pool.begin().await.unwrap();
        timers.set(&mut transaction, "unpaid", due, record.with_header("name", key)).await.unwrap();
        transaction.commit().await.unwrap();
    };

    // The counter of a key has reached 2, and is pruned.
    let mut transaction = pool.begin().await.unwrap();
    for _ in 0..2 {
        outbox.enqueue(&mut transaction, Record::new("pruned", "")).await.unwrap();
    }
    transaction.commit().await.unwrap();
    assert_eq!(drain().await, (2, 0));
    assert_eq!(outbox.prune(&pool).await.unwrap(), 1);

    // Two timers have fired, and the log has refused their records. One is cancelled afterwards.
    for key in ["fired", "cancelled"] {
        set(key, 1_000, format!("{key:400}")).await;
    }
    assert_eq!(drain().await, (0, 2));

    // No relay has seen these.
    set("due", FUTURE_MS, "replaced".into()).await;
    set("due", 2_000, "due".into()).await;
    set("pending", FUTURE_MS, "pending".into()).await;
    let mut transaction = pool.begin().await.unwrap();
    assert!(timers.cancel(&mut transaction, "unpaid", "cancelled").await.unwrap());
    let (due, record) = (Timestamp::from_millis(3_000), Record::new("due", "scheduled"));
    outbox.enqueue_at(&mut transaction, due, record).await.unwrap();

    // The event "first" has the outbox number 1.
    let event = Record::new("v", "").with_header(EVENT_ID_HEADER, "first");
    let event = event.with_header(OUTBOX_SEQUENCE_HEADER, "1");
    Versions::new("reminders").accept(&mut transaction, 1, event).await.unwrap();
    transaction.commit().await.unwrap();
    pool.close().await;
}

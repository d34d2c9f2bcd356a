//! Fills the tables of the empty database whose URL is the argument. See `../README.md`.
#![allow(clippy::unwrap_used, reason = "a fixture must not be written after an error")]

use procession_core::{EVENT_ID_HEADER, Record};
use procession_memory::MemoryLog;
use procession_sql::{Database, GapBuffer, Inbox, Outbox, Versions, migrate};
use sqlx::{PgPool, Pool, SqlitePool};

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

    // The inbox has applied two events.
    let log = MemoryLog::new(1);
    for id in ["e1", "e2"] {
        log.producer().send(Record::new("k", id).with_header(EVENT_ID_HEADER, id)).await.unwrap();
    }
    let inbox = Inbox::new(pool.clone());
    let run = inbox.run(log.subscribe("billing").until_end(), |_, _| Box::pin(async { Ok(()) }));
    run.await.unwrap();

    // Key "a" has a published and a pending record, and key "held" waits for an operator.
    let outbox = Outbox::new("orders");
    let enqueue = async |records: &[(&'static str, String)]| {
        let mut transaction = pool.begin().await.unwrap();
        for (key, payload) in records {
            outbox.enqueue(&mut transaction, Record::new(*key, payload.clone())).await.unwrap();
        }
        transaction.commit().await.unwrap();
    };
    enqueue(&[("a", "a1".into()), ("held", "x".repeat(300)), ("held", "held2".into())]).await;
    let small = MemoryLog::builder().record_bytes_max(300).build().unwrap();
    let summary = outbox.relay(pool.clone(), small).drain().await.unwrap();
    assert_eq!((summary.published, summary.refused), (1, 1));
    enqueue(&[("a", "a2".into())]).await;

    // Version 1 is applied, and version 3 is buffered.
    let versions = Versions::new("orders").buffer(GapBuffer::default());
    let mut transaction = pool.begin().await.unwrap();
    for version in [1, 3] {
        let record = Record::new("v", format!("v{version}")).with_header("name", "value");
        versions.accept(&mut transaction, version, record).await.unwrap();
    }
    transaction.commit().await.unwrap();
    pool.close().await;
}

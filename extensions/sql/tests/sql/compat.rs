//! Opens the tables that `tests/compat/generate/sql_fixture.rs`, in the repository root, filled with release 6162ec9.

use std::sync::mpsc;
use std::time::UNIX_EPOCH;

use procession_core::{BoxError, EVENT_ID_HEADER, Record, Turn};
use procession_memory::MemoryLog;
use procession_sql::{
    Database, GapBuffer, Inbox, OUTBOX_SEQUENCE_HEADER, Outbox, Versions, migrate,
};
use sqlx::{Pool, SqlitePool};

const VERSION: &str = "SELECT max(version) FROM procession_migrations";

#[tokio::test]
async fn released_tables_keep_their_contents_on_sqlite() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("app.db");
    std::fs::write(&path, include_bytes!("../fixtures/6162ec9-sqlite.db")).unwrap();
    let pool = SqlitePool::connect(&format!("sqlite://{}", path.display())).await.unwrap();
    check_contents(&pool).await;
    let version: i64 = sqlx::query_scalar(VERSION).fetch_one(&pool).await.unwrap();
    assert_eq!(version, 6, "the release refuses any other");
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn released_tables_keep_their_contents_on_postgres() {
    let pool = crate::support::postgres().await.pool;
    let restore = concat!(
        "BEGIN; SET LOCAL check_function_bodies = false;",
        include_str!("../fixtures/6162ec9-postgres.sql"),
        "COMMIT"
    );
    sqlx::raw_sql(restore).execute(&pool).await.unwrap();
    check_contents(&pool).await;
    let version: i64 = sqlx::query_scalar(VERSION).fetch_one(&pool).await.unwrap();
    assert_eq!(version, 6, "the release refuses any other");
}

async fn check_contents<DB: Database>(pool: &Pool<DB>) {
    migrate(pool).await.unwrap();
    check_inbox(pool).await;
    check_outbox(pool).await;
    check_versions(pool).await;
    check_timers(pool).await;
}

/// The key `a` has a counter from the release.
async fn check_timers<DB: Database>(pool: &Pool<DB>) {
    let (outbox, log) = (Outbox::new("orders"), MemoryLog::new(1));
    let (timers, mut transaction) = (outbox.timers("billing"), pool.begin().await.unwrap());
    timers.set(&mut transaction, "t", UNIX_EPOCH, Record::new("a", "")).await.unwrap();
    transaction.commit().await.unwrap();
    assert_eq!(outbox.relay(pool.clone(), log).drain().await.unwrap().published, 1);
    let mut transaction = pool.begin().await.unwrap();
    assert_eq!(outbox.enqueue(&mut transaction, Record::new("a", "a4")).await.unwrap(), 4);
}

async fn check_inbox<DB: Database>(pool: &Pool<DB>) {
    let (log, (sender, applied)) = (MemoryLog::new(1), mpsc::channel());
    for id in ["e1", "e2", "e3"] {
        log.producer().send(Record::new("k", id).with_header(EVENT_ID_HEADER, id)).await.unwrap();
    }
    let inbox = Inbox::new(pool.clone());
    let run = inbox.run(log.subscribe("billing").until_end(), move |_, turn: Turn| {
        sender.send(turn.payload().to_vec()).unwrap();
        Box::pin(async { Ok(()) })
    });
    run.await.unwrap();
    assert_eq!(applied.try_iter().collect::<Vec<_>>(), [b"e3"]);
}

async fn check_outbox<DB: Database>(pool: &Pool<DB>) {
    let (outbox, log) = (Outbox::new("orders"), MemoryLog::new(1));
    let mut transaction = pool.begin().await.unwrap();
    assert_eq!(outbox.enqueue(&mut transaction, Record::new("a", "a3")).await.unwrap(), 3);
    transaction.commit().await.unwrap();
    assert_eq!(outbox.relay(pool.clone(), log.clone()).drain().await.unwrap().published, 2);
    let [held] = &outbox.held(pool, 10).await.unwrap()[..] else { panic!("one key is held") };
    assert!(outbox.retry(pool, held.id).await.unwrap());
    outbox.relay(pool.clone(), log.clone()).drain().await.unwrap();

    let (sender, published) = mpsc::channel();
    let run = log.subscribe("check").until_end().run(move |turn: Turn| {
        let sequence = turn.headers().get(OUTBOX_SEQUENCE_HEADER).unwrap();
        let [sequence, payload] = [sequence, turn.payload()].map(String::from_utf8_lossy);
        sender.send((turn.offset(), format!("{sequence}:{payload:.5}"))).unwrap();
        async { Ok::<_, BoxError>(()) }
    });
    run.await.unwrap();
    let mut published: Vec<_> = published.try_iter().collect();
    published.sort();
    let published: Vec<_> = published.iter().map(|(_, text)| text.as_str()).collect();
    assert_eq!(published, ["2:a2", "3:a3", "1:xxxxx", "2:held2"]);
}

async fn check_versions<DB: Database>(pool: &Pool<DB>) {
    let versions = Versions::new("orders").buffer(GapBuffer::default());
    let record = |version| Record::new("v", format!("v{version}")).with_header("name", "value");
    let mut transaction = pool.begin().await.unwrap();
    assert_eq!(versions.accept(&mut transaction, 1, record(1)).await.unwrap(), []);
    let ready = versions.accept(&mut transaction, 2, record(2)).await.unwrap();
    assert_eq!(ready, [(2, record(2)), (3, record(3))]);
}

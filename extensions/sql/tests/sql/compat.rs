//! Opens the tables that each release filled. See `tests/compat/README.md` in the repository root.

use std::sync::mpsc;
use std::time::UNIX_EPOCH;

use procession_core::{BoxError, EVENT_ID_HEADER, ErrorKind, Record, Turn};
use procession_memory::MemoryLog;
use procession_sql::{
    Database, GapBuffer, Inbox, OUTBOX_SEQUENCE_HEADER, Outbox, Versions, migrate, migrations,
};
use sha2::{Digest, Sha256};
use sqlx::{AssertSqlSafe, PgPool, Pool, Postgres, Sqlite, SqlitePool};
use tempfile::TempDir;

const VERSION: &str = "SELECT max(version) FROM procession_migrations";

#[tokio::test]
async fn released_tables_keep_their_contents_on_sqlite() {
    let files: [&[u8]; 3] = [
        include_bytes!("../fixtures/6162ec9-sqlite.db"),
        include_bytes!("../fixtures/1160061-sqlite.db"),
        include_bytes!("../fixtures/92ecc21-sqlite.db"),
    ];
    for file in files {
        let (pool, _folder) = copy(file).await;
        check_contents(&pool).await;
        let version: i64 = sqlx::query_scalar(VERSION).fetch_one(&pool).await.unwrap();
        assert_eq!(version, 6, "the release refuses any other");
    }
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn released_tables_keep_their_contents_on_postgres() {
    let dumps = [
        include_str!("../fixtures/6162ec9-postgres.sql"),
        include_str!("../fixtures/1160061-postgres.sql"),
        include_str!("../fixtures/92ecc21-postgres.sql"),
    ];
    for dump in dumps {
        let pool = restore(dump).await;
        check_contents(&pool).await;
        let version: i64 = sqlx::query_scalar(VERSION).fetch_one(&pool).await.unwrap();
        assert_eq!(version, 6, "the release refuses any other");
    }
}

#[tokio::test]
async fn released_timers_and_outbox_numbers_continue_on_sqlite() {
    let (pool, _folder) = copy(include_bytes!("../fixtures/1160061-sqlite.db")).await;
    check_additions(&pool).await;
    let (pool, _folder) = copy(include_bytes!("../fixtures/92ecc21-sqlite.db")).await;
    check_additions(&pool).await;
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn released_timers_and_outbox_numbers_continue_on_postgres() {
    check_additions(&restore(include_str!("../fixtures/1160061-postgres.sql")).await).await;
    check_additions(&restore(include_str!("../fixtures/92ecc21-postgres.sql")).await).await;
}

#[test]
fn released_migrations_are_unchanged() {
    let mut lines = Vec::new();
    let dialects = [("postgres", migrations::<Postgres>()), ("sqlite", migrations::<Sqlite>())];
    for (folder, migrations) in dialects {
        lines.extend(migrations.iter().map(|it| {
            let digest: String =
                Sha256::digest(it.sql).iter().map(|byte| format!("{byte:02x}")).collect();
            format!("{digest}  migrations/{folder}/{}.sql", it.name)
        }));
    }
    let releases = [
        include_str!("../fixtures/1160061-migrations.sha256"),
        include_str!("../fixtures/92ecc21-migrations.sha256"),
    ];
    for released in releases.into_iter().flat_map(str::lines) {
        assert!(lines.iter().any(|it| it == released), "add a migration instead: {released}");
    }
}

async fn copy(file: &[u8]) -> (SqlitePool, TempDir) {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("app.db");
    std::fs::write(&path, file).unwrap();
    (SqlitePool::connect(&format!("sqlite://{}", path.display())).await.unwrap(), folder)
}

async fn restore(dump: &str) -> PgPool {
    let pool = crate::support::postgres().await.pool;
    let sql = format!("BEGIN; SET LOCAL check_function_bodies = false; {dump} COMMIT");
    sqlx::raw_sql(AssertSqlSafe(sql)).execute(&pool).await.unwrap();
    pool
}

/// What `sql_fixture.rs` wrote.
async fn check_contents<DB: Database>(pool: &Pool<DB>) {
    migrate(pool).await.unwrap();
    check_inbox(pool).await;
    check_outbox(pool).await;
    check_versions(pool).await;
    check_timers(pool).await;
}

/// What `timers_fixture.rs` wrote.
async fn check_additions<DB: Database>(pool: &Pool<DB>) {
    migrate(pool).await.unwrap();
    check_released_timers(pool).await;

    let (outbox, versions) = (Outbox::new("reminders"), Versions::new("reminders"));
    let event = |id| {
        let record = Record::new("v", "").with_header(EVENT_ID_HEADER, id);
        record.with_header(OUTBOX_SEQUENCE_HEADER, "1")
    };
    let mut transaction = pool.begin().await.unwrap();
    assert_eq!(outbox.enqueue(&mut transaction, Record::new("pruned", "")).await.unwrap(), 3);
    assert_eq!(versions.accept(&mut transaction, 1, event("first")).await.unwrap(), []);
    let error = versions.accept(&mut transaction, 1, event("other")).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Mismatch);
}

async fn check_released_timers<DB: Database>(pool: &Pool<DB>) {
    let (outbox, log) = (Outbox::new("reminders"), MemoryLog::new(1));
    let timers = outbox.timers("billing");
    let list = async || {
        let mut all = Vec::new();
        for key in ["cancelled", "fired", "due", "pending"] {
            let listed = timers.list(pool, key).await.unwrap();
            all.extend(listed.iter().map(|it| (key, it.due.as_millis(), it.has_fired)));
        }
        all
    };
    let pending = ("pending", 7_258_118_400_000, false);
    assert_eq!(list().await, [("fired", 1_000, true), ("due", 2_000, false), pending]);

    for held in outbox.held(pool, 10).await.unwrap() {
        assert!(outbox.retry(pool, held.id).await.unwrap());
    }
    assert_eq!(outbox.relay(pool.clone(), log.clone()).drain().await.unwrap().published, 4);
    let (inbox, (sender, delivered)) = (Inbox::new(pool.clone()), mpsc::channel());
    let run = inbox.run(log.subscribe("billing").until_end(), move |_, turn: Turn| {
        let payload = String::from_utf8_lossy(turn.payload());
        sender.send(format!("{}:{}", turn.group().unwrap(), payload.trim())).unwrap();
        Box::pin(async { Ok(()) })
    });
    run.await.unwrap();
    let mut delivered: Vec<_> = delivered.try_iter().collect();
    delivered.sort_by_key(|it| it.starts_with("fired"));
    assert_eq!(delivered, ["due:due", "due:scheduled", "fired:fired"]);
    assert_eq!(list().await, [pending]);

    let mut transaction = pool.begin().await.unwrap();
    assert!(timers.cancel(&mut transaction, "unpaid", "pending").await.unwrap());
    transaction.commit().await.unwrap();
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

//! Retention and housekeeping.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use procession_core::{
    BoxError, Budget, ErrorKind, Failure, Log, Partition, Position, Record, SeekTo, Turn, Warning,
};
use procession_postgres::{PostgresLog, migrate};
use sqlx::PgPool;

use crate::support::{commit, database, eventually, execute, number, numbered, payloads, read_all};

/// Does what the background task does every few seconds.
async fn maintain(pool: &PgPool) {
    for _ in 0..30 {
        execute(
            pool,
            "SELECT procession_log_maintain(id) FROM procession_logs WHERE name = 'orders'",
        )
        .await;
    }
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn retention_by_age_waits_for_every_subscription() {
    let db = database().await;
    let log = PostgresLog::open(&db.pool, "orders").retain_for(Duration::ZERO).await.unwrap();
    for name in ["billing", "retired"] {
        log.offsets(name).seek(SeekTo::Earliest).execute().await.unwrap();
    }
    commit(&db.pool, &log, numbered(0..100)).await;
    let run = log.subscribe("billing").until_end().run(|_| async { Ok::<_, BoxError>(()) });
    assert_eq!(run.await.unwrap().records_done, 100);
    maintain(&db.pool).await;
    assert_eq!(read_all(&log).await.len(), 100);
    log.remove_subscription("retired").await.unwrap();
    assert_eq!(log.subscriptions().await.unwrap(), ["billing".into()]);
    maintain(&db.pool).await;
    assert_eq!(read_all(&log).await.len(), 0);
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn retention_behind_the_moving_cursor_of_a_tenant_repeats_nothing_after_a_restart() {
    let db = database().await;
    let options = PostgresLog::open(&db.pool, "orders").partitions(1).segment_bytes(64 << 10);
    let log = options.retain_for(Duration::ZERO).await.unwrap();
    let offsets = log.offsets("billing");
    offsets.seek(SeekTo::Earliest).execute().await.unwrap();
    let record = |n: u64| Record::new(format!("noisy/{}", n % 500), "");
    // Each of these ends a segment.
    let ends = [1_009, 2_011, 3_001, 30_000];
    for (from, to) in [0].into_iter().chain(ends).zip(ends) {
        commit(&db.pool, &log, (from..to).map(record).collect()).await;
        log.ends(Position::End).await.unwrap();
        maintain(&db.pool).await;
    }
    commit(&db.pool, &log, vec![Record::new("quiet/1", "")]).await;
    let (quiet, discards) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
    for below in [0, 1_009, 2_011, 3_001, 3_002] {
        let (runs, warnings) = (Arc::clone(&quiet), Arc::clone(&discards));
        let consumer = log
            .subscribe("billing")
            .tenant("prefix", |key| Some(key.as_str()?.split_once('/')?.0.into()))
            .budget(Budget::new(400, 1 << 20))
            .on_warning(move |it| {
                warnings.fetch_add(matches!(it, Warning::IsolationDiscarded { .. }).into(), SeqCst);
            });
        let consumer = consumer.build().unwrap();
        let handle = consumer.handle();
        let run = tokio::spawn(consumer.run(move |turn: Turn| {
            let offset = turn.offset().get();
            runs.fetch_add((offset == 30_000).into(), SeqCst);
            let waits = (below..30_000).contains(&offset);
            std::future::ready(match waits {
                true => Err(Failure::postpone(Duration::from_secs(600))),
                false => Ok(()),
            })
        }));
        let has_moved = async || {
            let progress = offsets.progress(Partition::new(0)).await.unwrap().unwrap();
            progress.next.get() == below && progress.end().get() > 30_000
        };
        eventually("the cursor moves", has_moved).await;
        handle.request_shutdown();
        run.await.unwrap().unwrap();
        maintain(&db.pool).await;
    }
    assert!(log.ends(Position::Earliest).await.unwrap()[0].get() >= 2_011);
    assert_eq!((discards.load(SeqCst), quiet.load(SeqCst)), (0, 1));
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn retention_deletes_in_pages_and_the_snapshot_of_a_backup_keeps_its_records() {
    let db = database().await;
    migrate(&db.pool).await.unwrap();
    let sql = "SELECT procession_log_open('orders', 1, NULL, NULL, 0, NULL, NULL);
        SELECT procession_send('orders', 'a', rpad('', CASE WHEN n <= 9 THEN 1000000 ELSE 1 END))
        FROM generate_series(1, 10010) n";
    execute(&db.pool, sql).await;
    execute(&db.pool, "SELECT procession_log_tick(id) FROM procession_logs, generate_series(1, 3)")
        .await;
    let rows = "SELECT count(*) FROM procession_log_records";
    let mut backup = db.pool.begin_with("BEGIN ISOLATION LEVEL REPEATABLE READ").await.unwrap();
    sqlx::query(rows).execute(&mut *backup).await.unwrap();
    let mut left = Vec::new();
    for _ in 0..10 {
        execute(&db.pool, "SELECT procession_log_maintain(id) FROM procession_logs").await;
        left.push(number(&db.pool, rows).await);
    }
    left.dedup();
    assert_eq!(left, [10_010, 10_001, 1, 0]);
    let kept: i64 = sqlx::query_scalar(rows).fetch_one(&mut *backup).await.unwrap();
    assert_eq!(kept, 10_010);
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn retention_by_size_keeps_the_newest_segments_and_times_are_found_across_them() {
    let db = database().await;
    let options = PostgresLog::open(&db.pool, "orders").partitions(1).segment_bytes(64 << 10);
    let log = options.retain_bytes(300_000).await.unwrap();
    for round in 0..8 {
        commit(&db.pool, &log, numbered(round * 1000..round * 1000 + 1000)).await;
        log.ends(Position::End).await.unwrap();
    }
    maintain(&db.pool).await;
    let left = read_all(&log).await;
    assert!((2000..=4000).contains(&left.len()), "{} records are left", left.len());
    assert!(left.iter().map(|(_, it)| it.offset.get()).eq(8000 - left.len() as u64..8000));
    for (_, stored) in left.iter().step_by(500) {
        let (_, first) = left.iter().find(|(_, it)| it.log_time >= stored.log_time).unwrap();
        assert_eq!(log.ends(Position::Time(stored.log_time)).await.unwrap(), [first.offset]);
    }
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn housekeeping_empties_the_working_tables_and_loses_no_record_of_an_unused_log() {
    let db = database().await;
    let log = PostgresLog::open(&db.pool, "orders").await.unwrap();
    // Change data capture refuses updates of a table without a key.
    execute(&db.pool, "CREATE PUBLICATION capture FOR ALL TABLES").await;
    let sql = "SELECT procession_log_create('unused', 1), procession_send('unused', 'a', 'kept');
        INSERT INTO procession_log_keys SELECT id, generate_series(1, 30000) FROM procession_logs WHERE name = 'orders'";
    execute(&db.pool, sql).await;
    commit(&db.pool, &log, numbered(0..100)).await;
    log.ends(Position::End).await.unwrap();
    for _ in 0..3 {
        execute(&db.pool, "UPDATE procession_log_sweeps SET time_ms = 0").await;
        maintain(&db.pool).await;
    }
    let count =
        async |rows| number(&db.pool, &format!("SELECT count(*) FROM procession_log_{rows}")).await;
    let own = |table| format!("{table} JOIN procession_logs l ON l.id = log WHERE name = 'orders'");
    assert_eq!((count(own("staged")).await, count(own("ticks")).await), (0, 1));
    assert_eq!(count(own("keys")).await, 20_001);
    assert_eq!(read_all(&log).await.len(), 100);
    assert_eq!(payloads(&PostgresLog::open(&db.pool, "unused").await.unwrap()).await, ["kept"]);
    assert_eq!(count("staged".to_owned()).await, 0);
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn a_round_of_housekeeping_ends_while_new_keys_keep_arriving() {
    let db = database().await;
    migrate(&db.pool).await.unwrap();
    execute(&db.pool, "SELECT procession_log_create('orders', 1)").await;
    let sql =
        "INSERT INTO procession_log_keys SELECT id, generate_series(1, 20010) FROM procession_logs";
    execute(&db.pool, sql).await;
    let is_busy = "SELECT procession_log_maintain(id)::INT::BIGINT FROM procession_logs";
    assert_eq!(number(&db.pool, is_busy).await, 0);
    assert_eq!(number(&db.pool, "SELECT count(*) FROM procession_log_keys").await, 20_001);
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn a_program_that_only_opens_the_log_applies_retention() {
    let db = database().await;
    let open =
        async || PostgresLog::open(&db.pool, "orders").segment_bytes(64 << 10).await.unwrap();
    let log = open().await;
    for round in 0..3 {
        commit(&db.pool, &log, numbered(round * 1000..round * 1000 + 1000)).await;
        log.ends(Position::End).await.unwrap();
    }
    drop(log);
    execute(&db.pool, "UPDATE procession_logs SET retain_bytes = 0").await;
    // Opening gives up after a second, which a slow machine may need for one segment.
    for _ in 0..2 {
        open().await;
    }
    assert_eq!(read_all(&open().await).await.len(), 1000);
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn retention_waits_for_a_subscription_whose_first_log_is_in_another_database() {
    let (home, db) = (database().await, database().await);
    let first = PostgresLog::open(&home.pool, "refunds").await.unwrap();
    let log = PostgresLog::open(&db.pool, "orders").retain_for(Duration::ZERO).await.unwrap();
    let consume = async || {
        let builder = first.subscribe("billing").log(log.clone()).until_end();
        builder.run(|_| async { Ok::<_, BoxError>(()) }).await.unwrap().records_done
    };
    assert_eq!(consume().await, 0);
    commit(&db.pool, &log, numbered(0..100)).await;
    log.ends(Position::End).await.unwrap();
    maintain(&db.pool).await;
    assert_eq!(read_all(&log).await.len(), 100);
    // The consumer would not see it.
    let seek = log.offsets("billing").seek(SeekTo::Latest).execute().await;
    assert_eq!(seek.unwrap_err().kind(), ErrorKind::Unsupported);
    assert_eq!(consume().await, 100);
    maintain(&db.pool).await;
    assert_eq!(read_all(&log).await.len(), 0);
}

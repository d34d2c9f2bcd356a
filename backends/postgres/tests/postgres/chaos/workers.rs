//! The producer and the consumer. They are not tests by themselves, and run until their standard input is closed.

use std::time::Duration;

use procession_core::{BoxError, Record};
use procession_postgres::PostgresLog;
use procession_sql::{Inbox, classify};
use sqlx::{Connection, PgConnection, PgPool};

use super::verdict::Row;

pub(super) const URL: &str = "PROCESSION_TEST_CHAOS";
pub(super) const SUBSCRIPTION: &str = "billing";

/// `sent` has the committed records and `applied` their effects. A token is random, and identifies a record.
pub(super) const TABLES: &str = "
    CREATE TABLE sent (position BIGSERIAL, key BIGINT, token BIGINT);
    CREATE TABLE applied (position BIGSERIAL, key BIGINT, token BIGINT, partition BIGINT, process BIGINT);
    CREATE SEQUENCE rolled_back";

/// Short, so that the partitions of a killed consumer move before the next kill.
const LEASE: Duration = Duration::from_secs(1);

#[tokio::test]
async fn child_produces() {
    let Some((pool, log)) = open().await else { return };
    let produce = async || {
        loop {
            retry(async || transact(&pool, &log).await).await;
        }
    };
    tokio::join!(produce(), produce(), produce());
}

#[tokio::test]
async fn child_consumes() {
    let Some((pool, log)) = open().await else { return };
    let inbox = Inbox::new(pool);
    let consumer = retry(async || Ok(inbox.build(log.subscribe(SUBSCRIPTION)).await?)).await;
    let run = consumer.run(|transaction, turn| {
        Box::pin(async move {
            let parse = |bytes: &[u8]| String::from_utf8_lossy(bytes).parse::<i64>().unwrap();
            sqlx::query("INSERT INTO applied VALUES (DEFAULT, $1, $2, $3, $4)")
                .bind(parse(turn.group().unwrap().as_ref()))
                .bind(parse(turn.payload()))
                .bind(i64::from(turn.partition().number()))
                .bind(i64::from(std::process::id()))
                .execute(&mut **transaction)
                .await?;
            Ok(())
        })
    });
    run.await.unwrap();
}

async fn open() -> Option<(PgPool, PostgresLog)> {
    let pool = PgPool::connect_lazy(&std::env::var(URL).ok()?).unwrap();
    std::thread::spawn(|| {
        std::io::stdin().lines().for_each(drop);
        std::process::exit(0);
    });
    let log = retry(async || Ok(PostgresLog::open(&pool, "orders").lease(LEASE).await?)).await;
    Some((pool, log))
}

/// Sends one to three keys, some in savepoints. It stays open for a while, so that commits are out of id order.
async fn transact(pool: &PgPool, log: &PostgresLog) -> Result<(), BoxError> {
    let key = || if fastrand::u8(..4) == 0 { fastrand::i64(0..4) } else { fastrand::i64(4..200) };
    let mut keys: Vec<_> = std::iter::repeat_with(key).take(fastrand::usize(1..=3)).collect();
    // Transactions that lock their keys in one order cannot deadlock.
    keys.sort_unstable();
    let (mut transaction, mut kept) = (pool.begin().await?, Vec::new());
    for key in keys {
        if fastrand::bool() {
            kept.extend(send(&mut transaction, log, key).await?);
            continue;
        }
        let mut savepoint = transaction.begin().await?;
        let rows = send(&mut savepoint, log, key).await?;
        if fastrand::u8(..3) == 0 {
            count_rollback(&mut savepoint, &rows).await?;
            savepoint.rollback().await?;
        } else {
            savepoint.commit().await?;
            kept.extend(rows);
        }
    }
    let open_ms = if fastrand::u8(..100) == 0 { 500 } else { 50 };
    tokio::time::sleep(Duration::from_millis(fastrand::u64(..open_ms))).await;
    if fastrand::u8(..6) == 0 {
        count_rollback(&mut transaction, &kept).await?;
        return Ok(transaction.rollback().await?);
    }
    for (key, token) in kept {
        // This lock makes a key's positions ascend in commit order, even if the log's own lock fails to.
        let note = "INSERT INTO sent (key, token) SELECT $1, $2 FROM pg_advisory_xact_lock($1)";
        sqlx::query(note).bind(key).bind(token).execute(&mut *transaction).await?;
    }
    Ok(transaction.commit().await?)
}

/// Sends one or two records, in one of three ways.
async fn send(
    connection: &mut PgConnection,
    log: &PostgresLog,
    key: i64,
) -> Result<Vec<Row>, BoxError> {
    let mut rows = vec![(key, fastrand::i64(..))];
    let record = |(key, token): &Row| Record::new(key.to_string(), token.to_string());
    match fastrand::u8(..3) {
        0 => log.send_in(connection, record(&rows[0])).await?,
        1 => {
            rows.push((key, fastrand::i64(..)));
            log.send_all_in(connection, rows.iter().map(record)).await?;
        }
        _ => {
            let query = sqlx::query("SELECT procession_send('orders', $1::TEXT, $2::TEXT)");
            query.bind(key).bind(rows[0].1).execute(connection).await?;
        }
    }
    Ok(rows)
}

/// A sequence is not rolled back.
async fn count_rollback(connection: &mut PgConnection, rows: &[Row]) -> sqlx::Result<()> {
    let count = sqlx::query("SELECT nextval('rolled_back') FROM generate_series(1, $1)");
    count.bind(rows.len() as i32).execute(connection).await.map(drop)
}

/// Repeats a step while the server is down. Any other error ends the process, which fails the test.
async fn retry<T>(step: impl AsyncFn() -> Result<T, BoxError>) -> T {
    loop {
        match step().await.map_err(classify) {
            Ok(value) => return value,
            Err(failure) => assert!(failure.is_unavailable(), "{failure:?}"),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

//! The buffers that periodic statements read as a log grows.

use procession_postgres::migrate;
use sqlx::{AssertSqlSafe, Connection, PgConnection};

use crate::support::{TestDb, database, execute};

const PERIODIC: [&str; 6] = [
    "holds(id)",
    "maintain(id)",
    "due(ARRAY[id])",
    "changed(ARRAY[id], '{0}')",
    "poll(id, 0)",
    "find(id, NULL)",
];

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn periodic_statements_read_at_most_twice_the_buffers_at_ten_times_the_records() {
    let (small, large) = (log_of(40).await, log_of(400).await);
    // With and without expired segments, and before and after the tables have statistics.
    for change in ["SELECT", "ANALYZE", "UPDATE procession_logs SET retain_bytes = 1e12"] {
        tokio::join!(execute(&small.pool, change), execute(&large.pool, change));
        for call in PERIODIC {
            let (few, many) = (buffers(&small, call).await, buffers(&large, call).await);
            println!("{change}: {call} reads {few} and {many} buffers");
            assert!(many <= 2 * few);
        }
    }
}

/// Segments of 100 records. One subscription has finished none, and another half of them.
async fn log_of(segments: u32) -> TestDb {
    let db = database().await;
    migrate(&db.pool).await.unwrap();
    let fill = format!(
        "SELECT procession_log_open('orders', 1, NULL, 1, NULL, 1, NULL);
        SELECT procession_log_append(id, uuid, n, 1, array_fill(0, '{{100}}'), NULL, NULL, array_fill(''::BYTEA, '{{100}}'), NULL)
        FROM procession_logs, generate_series(1, {segments}) n;
        SELECT procession_log_claim(uuid, 'retired', 0, 1, 0, ''), procession_log_claim(uuid, 'lagging', 0, 1, {segments} * 50, '')
        FROM procession_logs"
    );
    execute(&db.pool, &fill).await;
    db
}

/// The fewest of three calls, because the first also reads the catalog.
async fn buffers(db: &TestDb, call: &str) -> u64 {
    let (mut connection, mut fewest) = (PgConnection::connect(&db.url).await.unwrap(), u64::MAX);
    for _ in 0..3 {
        let sql =
            format!("EXPLAIN (ANALYZE, BUFFERS) SELECT procession_log_{call} FROM procession_logs");
        let plan: Vec<String> =
            sqlx::query_scalar(AssertSqlSafe(sql)).fetch_all(&mut connection).await.unwrap();
        let line = plan.iter().find(|it| it.contains("Buffers:")).unwrap();
        fewest = fewest.min(line.split([' ', '=']).filter_map(|it| it.parse::<u64>().ok()).sum());
    }
    fewest
}

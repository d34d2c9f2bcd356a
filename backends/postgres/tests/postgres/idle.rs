//! What idle logs cost the server.

use procession_postgres::PostgresLog;

use crate::support::{Seen, commit, database, eventually, number, numbered};

const LOGS: i64 = 20;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn idle_members_share_one_write_and_none_waits_on_the_server() {
    let (db, seen) = (database().await, Seen::default());
    let mut logs = Vec::new();
    for n in 0..LOGS {
        let log = PostgresLog::open(&db.pool, format!("log-{n}")).partitions(1).await.unwrap();
        seen.consume(&log);
        logs.push(log);
    }
    let claimed = "SELECT count(*) FROM procession_log_progress";
    eventually("all have claimed", async || number(&db.pool, claimed).await == LOGS).await;

    let renewals = "SELECT sum(sequence)::BIGINT FROM procession_log_members";
    let beat = "SELECT max(renewed_ms) FROM procession_log_heartbeats";
    let sleeping = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'PgSleep'";
    // On a busy machine a beat can be late, and each member then renews by itself once.
    let is_shared = async || {
        let (before, mut beats) = (number(&db.pool, renewals).await, Vec::new());
        eventually("three seconds pass", async || {
            assert_eq!(number(&db.pool, sleeping).await, 0);
            beats.push(number(&db.pool, beat).await);
            beats[beats.len() - 1] - beats[0] >= 3000
        })
        .await;
        beats.dedup();
        number(&db.pool, renewals).await == before && beats.len() <= 12
    };
    eventually("only the heartbeat writes", is_shared).await;
    let living = "SELECT count(*) FROM procession_log_leaseholders('billing')";
    assert_eq!(number(&db.pool, living).await, LOGS);
    commit(&db.pool, &logs[7], numbered(0..10)).await;
    seen.expect(0..10).await;
}

//! What an idle member costs, and how long its partitions wait when it is killed.

use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use procession_core::BoxError;
use procession_postgres::PostgresLog;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::database::Database;
use crate::ledger::{Entry, Ledger};
use crate::ours::{LOG, SUBSCRIPTION, commit, consuming};
use crate::settings::Settings;

/// Idle logs are checked less and less often for 15 s, and a server process may take 10 s to report its statements.
const SETTLE: Duration = Duration::from_secs(25);

/// Each statement of a member is a transaction, so the server's statistics count them.
pub(crate) async fn idle(db: &Database, settings: &Settings) -> Result<String> {
    let sample = async || {
        let sql =
            "SELECT xact_commit + xact_rollback, (pg_current_wal_insert_lsn() - '0/0')::BIGINT,
                ARRAY(SELECT pid FROM pg_stat_activity WHERE datname = $1)
            FROM pg_stat_database WHERE datname = $1";
        let query = sqlx::query_as::<_, (i64, i64, Vec<i32>)>(sql).bind(&db.name);
        let (count, wal, processes) = query.fetch_one(&db.server).await?;
        anyhow::Ok([count as f64, processes.into_iter().filter_map(cpu_ms).sum(), wal as f64])
    };
    let mut consumers = JoinSet::new();
    for number in 0..settings.logs {
        let name = format!("{LOG}-{number}");
        let log =
            PostgresLog::open(&db.pool, &name).retain_for(Duration::from_secs(86_400)).await?;
        consumers.spawn(log.subscribe(name).run(|_| async { Ok::<_, BoxError>(()) }));
    }
    sleep(SETTLE).await;
    let before = sample().await?;
    sleep(settings.duration).await;
    let (after, seconds) = (sample().await?, settings.duration.as_secs_f64());
    ensure!(consumers.try_join_next().is_none(), "a consumer has stopped");
    consumers.shutdown().await;
    let [count, cpu_ms, wal] = std::array::from_fn(|it| (after[it] - before[it]) / seconds);
    let wal_mb = wal * 86_400.0 / 1e6;
    Ok(format!(
        "statements_per_s={count:.1} server_cpu_ms_per_s={cpu_ms:.1} wal_mb_per_day={wal_mb:.0}"
    ))
}

/// From the kill of one of two members until the other has handled a new record of every key.
pub(crate) async fn takeover(db: &Database, settings: &Settings) -> Result<String> {
    let (log, ledger) = (PostgresLog::open(&db.pool, LOG).await?, Arc::new(Ledger::new()));
    let mut other = Command::new(std::env::current_exe()?).args(["member", &db.name]).spawn()?;
    let (noted, started) = (Arc::clone(&ledger), Instant::now());
    let measure = async {
        let owners = async || {
            let members = log.members(SUBSCRIPTION).await?;
            anyhow::Ok(members.iter().filter(|it| !it.owned.is_empty()).count())
        };
        while owners().await? < 2 {
            ensure!(started.elapsed().as_secs() < 30, "the members do not share the partitions");
            sleep(Duration::from_millis(10)).await;
        }
        sleep(settings.duration).await;
        other.kill()?;
        let killed = Instant::now();
        ledger.round(async |entries: &[Entry]| commit(&db.pool, &log, entries).await).await?;
        Ok(format!("takeover_ms={}", killed.elapsed().as_millis()))
    };
    let result = consuming(&db.name, move |entry| noted.handle(entry), measure).await;
    other.kill()?;
    other.wait()?;
    result
}

/// The member that is killed.
pub(crate) async fn serve(database: &str) -> Result<()> {
    consuming(database, drop, std::future::pending()).await
}

/// It needs Linux and a local server.
fn cpu_ms(process: i32) -> Option<f64> {
    let stat = std::fs::read_to_string(format!("/proc/{process}/schedstat")).ok()?;
    Some(stat.split(' ').next()?.parse::<f64>().ok()? / 1e6)
}

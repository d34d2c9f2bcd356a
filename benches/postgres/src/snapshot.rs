//! Steady traffic with retention in several databases, with a snapshot open in the one named `snapshot-held`.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use futures::future::try_join_all;
use procession_postgres::PostgresLog;
use tokio::sync::{Barrier, Mutex};
use tokio::time::sleep;

use crate::database::Database;
use crate::ledger::{Entry, Ledger};
use crate::ours::{LOG, commit, consuming};
use crate::settings::Settings;

/// The bytes of the records, of the staging table and of the log's other tables, with their indexes.
const SIZES: &str = "SELECT coalesce(sum(pg_total_relation_size(c.oid)), 0)::BIGINT
    FROM (VALUES (1), (2), (3)) kinds (kind) LEFT JOIN pg_class c ON relkind = 'r' AND kind = CASE
        WHEN relname = 'procession_log_records' THEN 1 WHEN relname = 'procession_log_staged' THEN 2
        WHEN relname ~ '^procession_log' THEN 3 END
    GROUP BY kind ORDER BY kind";

pub(crate) async fn run(runs: u32, contenders: &[Settings]) -> Result<()> {
    // The lock is fair, so the contenders alternate.
    let (ready, machine) = (Barrier::new(contenders.len()), Mutex::new(()));
    let contender = async |settings| {
        let db = Database::create().await?;
        measure(&db, runs, settings, &ready, &machine).await?;
        db.remove().await
    };
    try_join_all(contenders.iter().map(contender)).await.map(drop)
}

async fn measure(
    db: &Database,
    runs: u32,
    settings: &Settings,
    ready: &Barrier,
    machine: &Mutex<()>,
) -> Result<()> {
    let duration = Duration::from_secs(settings.steady_s as u64);
    let log = PostgresLog::open(&db.pool, LOG).retain_for(duration / 10).await?;
    let ledger = Arc::new(Ledger::new());
    let send = async |entries: &[Entry]| commit(&db.pool, &log, entries).await;
    // In other databases, a snapshot only keeps index pages from being reused.
    let mut held = None;
    if settings.name == "snapshot-held" {
        let tx = held.insert(db.pool.begin_with("BEGIN ISOLATION LEVEL REPEATABLE READ").await?);
        sqlx::query("SELECT 1").execute(&mut **tx).await?;
    }
    let measure = async {
        let steady = Settings { duration, senders: 1, batch: 50, pace: 1000, ..settings.clone() };
        let (_, mut sizes) = tokio::try_join!(ledger.drive(&steady, &send), sizes(db, duration))?;
        ready.wait().await;
        for run in 1..=runs {
            let _turn = machine.lock().await;
            let rate = ledger.drive(settings, &send).await?;
            let sizes = std::mem::take(&mut sizes);
            println!("contender={} run={run} records_per_s={rate:.0} {sizes}", settings.name);
        }
        ready.wait().await;
        Ok(())
    };
    let noted = Arc::clone(&ledger);
    consuming(&db.name, move |entry| noted.handle(entry), measure).await?;
    if let Some(mut tx) = held {
        let sql = "SELECT backend_xmin IS NOT NULL AND xact_start < clock_timestamp() - $1 * INTERVAL '1 s'
            FROM pg_stat_activity WHERE pid = pg_backend_pid()";
        let is_old = sqlx::query_scalar::<_, bool>(sql).bind(duration.as_secs_f64());
        ensure!(is_old.fetch_one(&mut *tx).await?, "the snapshot was not held");
    }
    Ok(())
}

/// The largest sizes in the second quarter of the duration, and in the last.
async fn sizes(db: &Database, duration: Duration) -> Result<String> {
    let mut peaks = [[0; 3]; 4];
    for sample in 0..200 {
        sleep(duration / 200).await;
        let sizes: Vec<i64> = sqlx::query_scalar(SIZES).fetch_all(&db.pool).await?;
        peaks[sample / 50].iter_mut().zip(sizes).for_each(|(peak, it)| *peak = it.max(*peak));
    }
    let figures = [("early", peaks[1]), ("late", peaks[3])].map(|(when, bytes)| {
        let [segments, staging, other] = bytes.map(|it| it as f64 / 1e6);
        format!("segments_{when}_mb={segments:.2} staging_{when}_mb={staging:.2} other_{when}_mb={other:.2}")
    });
    Ok(figures.join(" "))
}

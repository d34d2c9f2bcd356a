//! pgmq and pg-boss from end to end. Their files are in the current folder, where `benches/run` installs them.

use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use futures::future::try_join_all;
use sqlx::{AssertSqlSafe, ConnectOptions, PgPool};
use tokio::time::sleep;

use crate::database::Database;
use crate::ledger::{Entry, Ledger};
use crate::settings::Settings;

/// Calls pgmq's SQL functions, as its clients do.
pub(crate) async fn pgmq(db: &Database, settings: &Settings) -> Result<String> {
    let (pool, ledger) = (&db.pool, Ledger::new());
    let read = match &*settings.name {
        "pgmq-head" => "SELECT msg_id, message::TEXT FROM pgmq.read_grouped_head('q', 3600, $1)",
        "pgmq-rr" => "SELECT msg_id, message::TEXT FROM pgmq.read_grouped_rr('q', 3600, $1)",
        "pgmq-grouped" => "SELECT msg_id, message::TEXT FROM pgmq.read_grouped('q', 3600, $1)",
        name => bail!("there is no contender {name}"),
    };
    let read = |count: usize| sqlx::query_as::<_, (i64, String)>(read).bind(count as i32);
    let install = std::fs::read_to_string("pgmq.sql").context("cannot read pgmq.sql")?;
    sqlx::raw_sql(AssertSqlSafe(install)).execute(pool).await?;
    sqlx::raw_sql("SELECT pgmq.create('q')").execute(pool).await?;

    let send = async |entries: &[Entry]| {
        let header = |it: &Entry| format!(r#"{{"x-pgmq-group":"{}"}}"#, it.key);
        let query = match entries {
            [entry] => sqlx::query("SELECT pgmq.send('q', $1::JSONB, $2::JSONB)")
                .bind(entry.payload())
                .bind(header(entry)),
            _ => sqlx::query("SELECT count(*) FROM pgmq.send_batch('q', $1::JSONB[], $2::JSONB[])")
                .bind(entries.iter().map(|it| it.payload()).collect::<Vec<_>>())
                .bind(entries.iter().map(header).collect::<Vec<_>>()),
        };
        let mut tx = pool.begin().await?;
        query.execute(&mut *tx).await?;
        Ok(tx.commit().await?)
    };
    for (index, entries) in Entry::blocked(settings.blocked).enumerate() {
        send(&entries).await?;
        if index == 0 {
            // It is never deleted.
            read(1).fetch_one(pool).await?;
        }
    }
    let reader = async |_| -> Result<()> {
        loop {
            let mut rows = read(settings.read).fetch_all(pool).await?;
            if rows.is_empty() {
                sleep(Duration::from_millis(5)).await;
                continue;
            }
            rows.sort_unstable();
            rows.iter().for_each(|(_, message)| ledger.handle(Entry::parse(message.as_bytes())));
            let ids: Vec<_> = rows.iter().map(|it| it.0).collect();
            let delete = sqlx::query("SELECT count(*) FROM pgmq.delete('q', $1)");
            delete.bind(ids).execute(pool).await?;
        }
    };
    let measure = async {
        ledger.round(&send).await?;
        ledger.drive(settings, &send).await
    };
    tokio::select! {
        rate = measure => Ok(format!("records_per_s={:.0}", rate?)),
        ended = try_join_all((0..settings.readers).map(reader)) => bail!("cannot read: {ended:?}"),
        ended = vacuum(pool, settings, "pgmq.q_q") => bail!("cannot vacuum: {ended:?}"),
    }
}

/// Runs pg-boss.mjs, which has the same load and check.
pub(crate) async fn pg_boss(db: &Database, settings: &Settings) -> Result<String> {
    let Settings { senders, batch, backlog, blocked, readers, read, .. } = *settings;
    let duration_ms = settings.duration.as_millis() as usize;
    let mut node = Command::new("node");
    node.arg("pg-boss.mjs").arg(db.pool.connect_options().to_url_lossy().as_str());
    node.args(
        [duration_ms, senders, batch, backlog, blocked, readers, read].map(|n| n.to_string()),
    );
    let output = tokio::task::spawn_blocking(move || node.stderr(Stdio::inherit()).output());
    let output = tokio::select! {
        output = output => output?.context("cannot start node")?,
        ended = vacuum(&db.pool, settings, "pgboss.job_common") => bail!("cannot vacuum: {ended:?}"),
    };
    ensure!(output.status.success(), "pg-boss.mjs has failed");
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}

/// Ends only with an error.
async fn vacuum(pool: &PgPool, settings: &Settings, table: &str) -> Result<()> {
    if settings.vacuum_ms == 0 {
        return std::future::pending().await;
    }
    loop {
        sleep(Duration::from_millis(settings.vacuum_ms as u64)).await;
        let exists = sqlx::query_scalar("SELECT to_regclass($1) IS NOT NULL").bind(table);
        if exists.fetch_one(pool).await? {
            let vacuum = format!("VACUUM (ANALYZE, TRUNCATE false) {table}");
            sqlx::raw_sql(AssertSqlSafe(vacuum)).execute(pool).await?;
        }
    }
}

//! The inbox, the outbox and timers. Their tables are in PostgreSQL, and the backend is that of the log.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use futures::FutureExt;
use procession::sql::{Inbox, Outbox};
use procession::{AnyLog, Record};
use sqlx::{AssertSqlSafe, PgConnection, PgTransaction, Row};

use crate::Feature;
use crate::bare::{self, Writer};
use crate::consuming::{see, subscribed};
use crate::input::Item;
use crate::meter::{Meter, Timing};
use crate::site::{Amount, Backend, Case, exceeds};

pub(crate) const FEATURES: &[Feature] = &[
    Feature::new("inbox", inbox, bare_inbox),
    Feature::new("outbox-enqueue", enqueue, bare_insert).on(&[Backend::Postgres]),
    Feature::new("outbox-relay", relay, |case| bare_relay(case, Amount::All)),
    Feature::new("timers-set", set_timers, bare_insert).on(&[Backend::Postgres]),
    Feature::new("timers-due", due_timers, |case| bare_relay(case, Amount::Few)),
    Feature::new("send_in", send_in, bare_insert).on(&[Backend::Postgres]),
];

/// The statement that inserts a payload into a new table.
fn new_insert(case: &Case) -> Result<&'static str> {
    let name = case.new_name();
    Writer::table(case, &name)?;
    Ok(format!("INSERT INTO {name} (payload) VALUES ($1)").leak())
}

async fn insert(
    connection: &mut PgConnection,
    sql: &'static str,
    payload: &[u8],
) -> sqlx::Result<()> {
    sqlx::query(sql).bind(payload).execute(connection).await.map(drop)
}

fn inbox(case: &Case) -> Result<Timing> {
    let sql = new_insert(case)?;
    subscribed(case, Amount::Few, async |builder, meter| {
        let inbox = Inbox::new(case.pool.clone());
        let run = inbox.run(builder, move |tx, turn| {
            Box::pin(async move {
                insert(tx, sql, turn.payload()).await?;
                Ok(see(meter, &turn)?)
            })
        });
        run.await?;
        meter.timing()
    })
}

fn bare_inbox(case: &Case) -> Result<Timing> {
    let (sql, source) = (new_insert(case)?, case.source(Amount::Few)?);
    let meter = Meter::start(source.records);
    bare::for_each(case, source, |_, payload| {
        case.block_on(async {
            let mut tx = case.pool.begin().await?;
            insert(&mut tx, sql, payload).await?;
            meter.see(payload)?;
            Ok(tx.commit().await?)
        })
    })?;
    meter.timing()
}

/// Runs one transaction per record.
fn transactions(
    case: &Case,
    step: impl AsyncFn(&mut PgTransaction<'static>, usize, &Item) -> Result<()>,
) -> Result<Timing> {
    Timing::of(|| {
        case.block_on(async {
            for (number, item) in case.items(Amount::Few).iter().enumerate() {
                let mut tx = case.pool.begin().await?;
                step(&mut tx, number, item).await?;
                tx.commit().await?;
            }
            Ok(())
        })
    })
}

fn bare_insert(case: &Case) -> Result<Timing> {
    let sql = new_insert(case)?;
    transactions(case, async |tx, _, item| Ok(insert(tx, sql, &item.payload).await?))
}

fn enqueue(case: &Case) -> Result<Timing> {
    let outbox = Outbox::new(case.new_name());
    transactions(case, async |tx, _, item| Ok(outbox.enqueue(tx, item.record()).await.map(drop)?))
}

fn send_in(case: &Case) -> Result<Timing> {
    let AnyLog::Postgres(log) = case.warm_target()? else { anyhow::bail!("needs PostgreSQL") };
    transactions(case, async |tx, _, item| Ok(log.send_in(tx, item.record()).await.map(drop)?))
}

fn set_timers(case: &Case) -> Result<Timing> {
    set_all(case, &Outbox::new(case.new_name()))
}

/// They are due at once.
fn set_all(case: &Case, outbox: &Outbox) -> Result<Timing> {
    let timers = outbox.timers("timers");
    transactions(case, async |tx, number, item| {
        timers.set(tx, &number.to_string(), Duration::ZERO, item.record()).await?;
        Ok(())
    })
}

fn due_timers(case: &Case) -> Result<Timing> {
    let (outbox, target) = (Outbox::new(case.new_name()), case.warm_target()?);
    set_all(case, &outbox)?;
    let (began, mut end) = (Instant::now(), None);
    let done = exceeds(&target, case.items(Amount::Few).len()).map(|it| end = Some(it));
    let relay = outbox.relay(case.pool.clone(), target.clone());
    case.block_on(async { Ok(relay.run_until(done).await?) })?;
    let end = end.unwrap_or_else(|| anyhow::bail!("the relay has stopped"))?;
    Ok(Timing { start: Duration::ZERO, work: end - began })
}

fn relay(case: &Case) -> Result<Timing> {
    let (outbox, target) = (Outbox::new(case.new_name()), case.warm_target()?);
    let items = case.items(Amount::All);
    for page in items.chunks(case.size.page()) {
        case.block_on(async {
            let (mut tx, records) = (case.pool.begin().await?, page.iter().map(Item::record));
            outbox.enqueue_all(&mut tx, records.collect::<Vec<Record>>()).await?;
            Ok(tx.commit().await?)
        })?;
    }
    Timing::of(|| {
        let relay = outbox.relay(case.pool.clone(), target.clone());
        let summary = case.block_on(async { Ok(relay.drain().await?) })?;
        ensure!(summary.published == items.len() as u64, "{summary:?}");
        Ok(())
    })
}

fn bare_relay(case: &Case, amount: Amount) -> Result<Timing> {
    let (table, mut writer) = (case.new_name(), Writer::new(case)?);
    bare::write_all(Writer::table(case, &table)?, case.items(amount))?;
    Timing::of(|| {
        while let rows = bare::page_after(case, &table, 0)?
            && !rows.is_empty()
        {
            rows.iter().try_for_each(|row| writer.push(row.get(1), row.get(2)))?;
            writer.flush()?;
            let delete = AssertSqlSafe(format!("DELETE FROM {table} WHERE id = ANY ($1)"));
            let delete =
                sqlx::query(delete).bind(Vec::<i64>::from_iter(rows.iter().map(|it| it.get(0))));
            case.block_on(async { Ok(delete.execute(&case.pool).await?) })?;
        }
        Ok(())
    })
}

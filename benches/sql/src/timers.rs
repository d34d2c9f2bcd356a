//! The cost of setting timers and their lateness with many pending, and a burst of due ones beside ordinary records.

use std::sync::mpsc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use futures::future::{try_join, try_join_all};
use futures::{FutureExt, TryFutureExt};
use procession_core::{
    Budget, EVENT_ID_HEADER, Headers, Log, Offset, Partition, Position, Record, Want,
};
use procession_file::FileLog;
use procession_sql::{Inbox, Outbox, TIMER_HEADER};
use sqlx::PgPool;
use tokio::time::sleep;

const PAYLOAD: &[u8] = &[b'x'; 100];
const DAY: Duration = Duration::from_secs(86_400);
const FEW: i64 = 10_000;
/// The time between the timers whose lateness is measured.
const SPACING: Duration = Duration::from_millis(5);

/// Each run measures the lateness of `count` timers, and sets and cancels five times as many.
pub(crate) async fn run(pool: &PgPool, runs: i64, count: u32) -> Result<()> {
    let many = std::env::var("PROCESSION_BENCH_TIMERS").map_or(Ok(100_000), |it| it.parse())?;
    ensure!(many > FEW, "PROCESSION_BENCH_TIMERS must be above {FEW}");
    for (name, from, to) in [("few-pending", 0, FEW), ("many-pending", FEW, many)] {
        fill(pool, from..to, true).await?;
        for run in 1..=runs {
            let set = change(pool, to + run, 5 * count, true).await?;
            let cancel = change(pool, to + run, 5 * count, false).await?;
            let (late, rss) =
                (percentiles(lateness(pool, to + run, count).await?), peak_rss_mib()?);
            println!(
                "run={run} contender={name} timers={to} set_per_s={set:.0} cancel_per_s={cancel:.0} {late} rss_mb={rss}"
            );
        }
    }
    let due = many / 10;
    for run in 1..=runs {
        fill(pool, many + (run - 1) * due..many + run * due, false).await?;
        burst(pool, run, due).await?;
    }
    Ok(())
}

/// Inserts the rows that `set` would, but faster. They are due from tomorrow on, or else all at the same past time.
async fn fill(pool: &PgPool, numbers: std::ops::Range<i64>, is_pending: bool) -> Result<()> {
    let sql = "WITH scheduled AS (
            INSERT INTO procession_outbox_scheduled (outbox, key_hash, key, headers, payload, due_at_ms)
            SELECT 'timers', sha256(key), key, $3, $4, $5 + n * $6
            FROM (SELECT n, ('order-' || n)::BYTEA AS key FROM generate_series($1, $2 - 1) n) numbers
            RETURNING serial, due_at_ms, outbox, key_hash, key
        )
        INSERT INTO procession_timers SELECT serial, due_at_ms, outbox, key_hash, $7, 'timers', 'unpaid', key FROM scheduled";
    let event_id = [b'0'; 49];
    let headers = Headers::EMPTY.with(EVENT_ID_HEADER, Some(&event_id));
    let headers = headers.with(TIMER_HEADER, Some(b"unpaid"));
    let headers = headers.with("procession-timer-id", Some(&[b'0'; 64]));
    let first_ms = now_ms() as i64 + if is_pending { DAY.as_millis() as i64 } else { 0 };
    for from in numbers.clone().step_by(500_000) {
        let insert = sqlx::query(sql).bind(from).bind(numbers.end.min(from + 500_000));
        let insert = insert.bind(&headers.encoded()[..]).bind(PAYLOAD).bind(first_ms);
        insert.bind(i64::from(is_pending)).bind(&event_id[..]).execute(pool).await?;
    }
    // Otherwise the measurements would compete with the work that the fill leaves behind.
    for sql in ["VACUUM ANALYZE procession_timers, procession_outbox_scheduled", "CHECKPOINT"] {
        sqlx::raw_sql(sql).execute(pool).await?;
    }
    Ok(())
}

/// Sets or cancels one timer per transaction, and returns the rate.
async fn change(pool: &PgPool, round: i64, count: u32, sets: bool) -> Result<f64> {
    let (timers, started) = (&Outbox::new("timers").timers("timers"), Instant::now());
    let worker = |first| async move {
        for n in (first..count).step_by(8) {
            let (key, mut tx) = (format!("new-{round}-{n}"), pool.begin().await?);
            match sets {
                true => _ = timers.set(&mut tx, "unpaid", DAY, Record::new(key, PAYLOAD)).await?,
                false => ensure!(timers.cancel(&mut tx, "unpaid", key).await?),
            }
            tx.commit().await?;
        }
        Ok(())
    };
    try_join_all((0..8).map(worker)).await?;
    Ok(f64::from(count) / started.elapsed().as_secs_f64())
}

/// The milliseconds from the due time of each timer to the start of its handler, with default settings.
async fn lateness(pool: &PgPool, round: i64, count: u32) -> Result<Vec<f64>> {
    let (dir, outbox) = (tempfile::tempdir()?, Outbox::new("timers"));
    let (log, timers) = (FileLog::open(dir.path().join("log")).await?, outbox.timers("timers"));
    let (first, mut tx) =
        (SystemTime::now() + Duration::from_millis(500) + SPACING * count / 2, pool.begin().await?);
    for n in 0..count {
        let record = Record::new(format!("due-{round}-{n}"), PAYLOAD);
        timers.set(&mut tx, "unpaid", first + SPACING * n, record).await?;
    }
    tx.commit().await?;
    ensure!(SystemTime::now() < first, "the first timer was due before all were set");
    let consumer = Inbox::new(pool.clone()).build(log.subscribe("timers")).await?;
    let (handle, (sender, receiver), mut samples) =
        (consumer.handle(), mpsc::channel(), Vec::new());
    let consume = consumer.run(move |_, turn| {
        let due_ms = turn.record().record.timestamp().map_or(0, |it| it.as_millis());
        _ = sender.send(now_ms() - due_ms as f64);
        Box::pin(async { Ok(()) })
    });
    let collected = &mut samples;
    let done = async move {
        while collected.len() < count as usize {
            sleep(Duration::from_millis(100)).await;
            collected.extend(receiver.try_iter());
        }
        handle.request_shutdown();
    };
    try_join(consume, outbox.relay(pool.clone(), log).run_until(done)).await?;
    Ok(samples)
}

/// Publishes the timers that are due, while 50 ordinary records a second are enqueued.
async fn burst(pool: &PgPool, run: i64, due: i64) -> Result<()> {
    let (dir, outbox) = (tempfile::tempdir()?, Outbox::new("timers"));
    let log = FileLog::open(dir.path().join("log")).await?;
    let (mut sent, started) = (0, Instant::now());
    let (stop, stopped) = futures::channel::oneshot::channel::<()>();
    let enqueue = async {
        let _stop = stop;
        loop {
            sleep(Duration::from_millis(20)).await;
            let stored: u64 = log.ends(Position::End).await?.iter().map(|it| it.get()).sum();
            if stored >= due as u64 + sent {
                return anyhow::Ok(started.elapsed());
            }
            // Only while timers remain, so that the last record can arrive.
            if stored < due as u64 {
                let mut tx = pool.begin().await?;
                outbox.enqueue(&mut tx, Record::new("ordinary", PAYLOAD)).await?;
                tx.commit().await?;
                sent += 1;
            }
        }
    };
    let relay = outbox.relay(pool.clone(), log.clone()).run_until(stopped.map(drop));
    let (elapsed, _) = try_join(enqueue, relay.err_into()).await?;
    let (rate, rss) = (due as f64 / elapsed.as_secs_f64(), peak_rss_mib()?);
    let delays = percentiles(ordinary_delays(&log).await?);
    println!(
        "run={run} contender=due-at-once timers={due} records_per_s={rate:.0} {delays} rss_mb={rss}"
    );
    Ok(())
}

/// The milliseconds from each `enqueue` to the log.
async fn ordinary_delays(log: &FileLog) -> Result<Vec<f64>> {
    let (mut delays, max) = (Vec::new(), Budget::new(4096, 4 << 20));
    for (partition, end) in (0..).map(Partition::new).zip(log.ends(Position::End).await?) {
        let mut want = Want { partition, from: Offset::ZERO, max };
        while want.from < end {
            let chunk = log.read(&[want], max).await?.pop().context("no records")?;
            want.from = chunk.next;
            for stored in chunk.records.iter().filter(|it| it.headers().get(TIMER_HEADER).is_none())
            {
                let enqueued = stored.record.timestamp().context("no timestamp")?;
                delays.push((stored.log_time.as_millis() - enqueued.as_millis()) as f64);
            }
        }
    }
    Ok(delays)
}

fn percentiles(mut samples: Vec<f64>) -> String {
    samples.sort_by(f64::total_cmp);
    if samples.is_empty() {
        return String::new();
    }
    let at = |percent: usize| samples[samples.len() * percent / 100];
    format!("delay_p50_ms={:.0} delay_p99_ms={:.0}", at(50), at(99))
}

fn now_ms() -> f64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64() * 1000.
}

/// It needs Linux.
fn peak_rss_mib() -> Result<u64> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    let line = status.lines().find_map(|it| it.strip_prefix("VmHWM:")).context("no VmHWM")?;
    Ok(line.trim_end_matches("kB").trim().parse::<u64>()? / 1024)
}

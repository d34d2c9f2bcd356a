//! The cases with many lagging keys or many tenants.

use std::time::Duration;

use anyhow::Result;

use super::backlog::Service;
use super::cases::{Log, Row, mib, seconds};
use super::live::Traffic;
use super::settings::{Settings, Tenants};
use super::step::{Backend, Stage};
use super::workload::{Layout, Share, Workload};
use crate::site::Environment;

pub(crate) const SERVICE: Duration = Duration::from_millis(10);
const DEFAULT_CONCURRENCY: usize = 256;
const LIVE_SECONDS: u64 = 8;

/// The lagging records, then one record for each of `keys` healthy keys.
pub(crate) const fn behind(lagging: Share, keys: u32) -> Workload {
    let healthy = Share { keys, records: keys as u64 };
    Workload { lagging, healthy, layout: Layout::Front, one_partition: false }
}

pub(crate) fn failing_keys(environment: &Environment, log: Log, lagging: Share) -> Result<Row> {
    let mut stage = Stage::filled(environment, log, behind(lagging, 1_000))?;
    stage.settings.overflow = log.0 == Backend::Kafka;
    let (no_op, report) = (stage.backlog(Service::NoWork)?.all, stage.backlog(Service::Failing)?);
    let (ratio, rss) = (report.healthy.div_duration_f64(no_op), report.process.peak_rss_bytes);
    let targets = [(ratio <= 2.0, "twice the no-op pass"), (rss < 256 << 20, "under 256 MiB")];
    Ok(Row::new(report.figures(lagging.records, no_op), targets))
}

/// Sends `per_second` new keys once the reader has passed a backlog that keeps all workers busy.
pub(crate) fn busy(
    environment: &Environment,
    log: Log,
    (lagging, per_second): (Share, u32),
    settings: Settings,
) -> Result<Row> {
    let run = |lagging: Share| {
        // The records of the first second are in the log already, and show when the reader has passed.
        let workload = behind(lagging, per_second * (1 + LIVE_SECONDS as u32));
        let filled = lagging.records + u64::from(per_second);
        let mut stage = Stage::empty(environment, log, workload)?;
        stage.fill(filled)?;
        stage.settings = settings;
        let duration = Duration::from_secs(LIVE_SECONDS);
        stage.live(Traffic { filled, duration, service: SERVICE })
    };
    let (alone, with) = (run(Share { records: 0, ..lagging })?, run(lagging)?);
    let ratio = with.p99.div_duration_f64(alone.p99);
    let workers = settings.concurrency.unwrap_or(DEFAULT_CONCURRENCY);
    let share = with.hot.busy.div_duration_f64(with.hot.span) / workers as f64;
    let ms = |time: Duration| format!("{:.1}", time.as_secs_f64() * 1e3);
    let figures = vec![
        seconds(with.passed),
        ms(alone.p99),
        ms(with.p99),
        format!("{ratio:.2}"),
        format!("{:.0}", with.hot.count as f64 / with.hot.span.as_secs_f64()),
        format!("{share:.3}"),
    ];
    let delay = match settings.tenants {
        Some(_) => (ratio <= 2.0, "twice the p99"),
        None => (with.p99 < Duration::from_millis(200), "p99 under 200 ms"),
    };
    Ok(Row::new(figures, [delay, (share >= 0.9, "0.9 of the workers")]))
}

pub(crate) fn many_tenants(
    environment: &Environment,
    log: Log,
    records: Share,
    service: Service,
) -> Result<Row> {
    let mut stage = Stage::filled(environment, log, behind(records, 1))?;
    let (mut figures, mut costs) = (Vec::new(), Vec::new());
    for others in [None, Some(100), Some(100_000), Some(1_000_000)] {
        stage.settings.tenants = others.map(|others| Tenants { noisy_keys: 0, others });
        let process = stage.backlog(service)?.process;
        let cpu_us = process.cpu.as_secs_f64() * 1e6 / process.records as f64;
        figures.push(format!("{cpu_us:.2}; {}", mib(process.peak_rss_bytes)));
        costs.push(cpu_us);
    }
    Ok(Row::new(figures, [(costs[2] <= 2.0 * costs[1], "twice the CPU time of 100 tenants")]))
}

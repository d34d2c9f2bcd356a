//! The cases, their targets and the columns of their tables.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::ValueEnum;

use super::backlog::Service;
use super::live::Traffic;
use super::settings::Settings;
use super::step::{Backend, Stage};
use super::wide;
use super::workload::{Layout, Share, Workload};
use crate::site::{Environment, Location};

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Name {
    /// 20,000 records of one key at 10 ms each, then 1,000 other keys of its partition
    Burst,
    /// The same with 2,000,000 records, interleaved
    BurstInterleaved,
    /// 5,000 records, then 100 other keys, in one of 100 partitions
    BurstIdlePartitions,
    /// 150,000 records, then 1,000 other keys, on one partition
    BurstOnePartition,
    /// 2,000,000 records of a hung key, then 100,000 of 1,000 other keys
    HungFront,
    /// The same, interleaved
    HungInterleaved,
    /// 2,000 healthy records per second, with and without a hot key
    Live,
    /// 50 keys with 6,000 records of 2 ms each, interleaved with 300,000 healthy records
    LaggingEqual,
    /// The same with 0.5 to 2.5 ms, depending on the key
    LaggingDifferent,
    /// 2,000,000 records of 50,000 keys that fail, then 1,000 other keys
    FailingKeys,
    /// 500,000 records of 200 keys fill 32 workers; then 100 new keys per second
    BusyKeys,
    /// 5,000,000 records of one tenant's 1,000,000 keys fill the workers; then 1,000 keys of others per second
    NoisyTenant,
    /// 2,000,000 records of 1,000,000 keys, in up to as many tenants
    ManyTenants,
    /// The same with 1,000,000 records of 1 ms each
    ManyTenantsBusy,
    /// Every call fails for 2 minutes; 5,000 keys, the circuit breaker and `Policy::Park`
    Outage,
    /// The same on Kafka; runs only when named
    OutageKafka,
}

/// One measured case on one log.
pub(crate) struct Row {
    pub(crate) figures: Vec<String>,
    /// The targets that it did not meet.
    pub(crate) missed: Vec<String>,
}

/// A backend and its number of partitions.
pub(crate) type Log = (Backend, u32);

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

impl Name {
    pub(crate) const fn logs(self) -> &'static [Log] {
        use Backend::{File, Kafka};
        match self {
            Self::BurstIdlePartitions => &[(File, 100), (Kafka, 100)],
            Self::BurstOnePartition => &[(File, 1), (Kafka, 1)],
            Self::Outage | Self::ManyTenants | Self::ManyTenantsBusy => &[(File, 8)],
            Self::FailingKeys | Self::BusyKeys | Self::NoisyTenant => &[(File, 8), (Kafka, 8)],
            Self::OutageKafka => &[(Kafka, 8)],
            _ => &[(File, 8), (File, 1), (Kafka, 8)],
        }
    }

    /// The titles of [`Row::figures`].
    pub(crate) const fn columns(self) -> &'static [&'static str] {
        match self {
            Self::Live => &[
                "p99 without (ms)",
                "p99 with a no-op key (ms)",
                "p99 with a hot key (ms)",
                "Ratio",
                "p99 once isolated (ms)",
                "Max (ms)",
                "Hot key (records/s)",
                "Of its serial rate",
                "Isolations",
            ],
            Self::LaggingEqual | Self::LaggingDifferent => &[
                "Log (MiB)",
                "Read (MiB)",
                "Times read",
                "Healthy keys (s)",
                "All keys (s)",
                "Peak RSS (MiB)",
                "Isolations",
            ],
            Self::BusyKeys | Self::NoisyTenant => &[
                "Backlog passed (s)",
                "p99 alone (ms)",
                "p99 (ms)",
                "Ratio",
                "Backlog (records/s)",
                "Its share of the workers",
            ],
            Self::ManyTenants | Self::ManyTenantsBusy => &[
                "No tenants (CPU µs/record; peak RSS, MiB)",
                "100 tenants",
                "100,000",
                "1,000,000",
            ],
            Self::Outage | Self::OutageKafka => &[
                "Parked",
                "Warnings",
                "Failed calls",
                "Most probes in a second",
                "Rate before (records/s)",
                "Best rate after (records/s)",
                "Full rate after (s)",
            ],
            _ => &[
                "Backlog",
                "Healthy keys (s)",
                "No-op pass (s)",
                "Ratio",
                "All keys (s)",
                "Peak RSS (MiB)",
                "Isolations",
            ],
        }
    }

    /// `size` multiplies the backlog, or the duration of live traffic or the outage.
    pub(crate) fn run(self, environment: &Environment, log: Log, size: f64) -> Result<Row> {
        use Layout::{Front, Interleaved};
        let scaled = |base: u32| (f64::from(base) * size).ceil() as u64;
        let filled = |workload| Stage::filled(environment, log, workload);
        let burst = |records, keys: u32, layout, within| {
            let workload = hot_key(scaled(records), keys, layout);
            one_key(&filled(workload)?, workload, Service::Slow(10 * MS), within)
        };
        let hung = |layout| {
            let healthy = Share { keys: 1_000, records: 100_000 };
            let workload = hot_key(scaled(2_000_000), healthy.keys, layout);
            let workload = Workload { healthy, one_partition: false, ..workload };
            one_key(&filled(workload)?, workload, Service::Hung, None)
        };
        let lagging = |first, last| {
            let share = |keys| Share { keys, records: scaled(300_000) };
            many_keys(&filled(interleaved(share(50), share(1_000)))?, Service::Spread(first, last))
        };
        let share = |keys, records| Share { keys: scaled(keys) as u32, records: scaled(records) };
        match self {
            Self::Burst => burst(20_000, 1_000, Front, Some(SECOND)),
            Self::BurstInterleaved => burst(2_000_000, 1_000, Interleaved, None),
            Self::BurstIdlePartitions => burst(5_000, 100, Front, Some(SECOND)),
            Self::BurstOnePartition => burst(150_000, 1_000, Front, Some(3 * SECOND)),
            Self::HungFront => hung(Front),
            Self::HungInterleaved => hung(Interleaved),
            Self::Live => live(environment, log, scaled(14).max(2)),
            Self::LaggingEqual => lagging(2 * MS, 2 * MS),
            Self::LaggingDifferent => lagging(MS / 2, 5 * MS / 2),
            Self::FailingKeys => wide::failing_keys(environment, log, share(50_000, 2_000_000)),
            Self::BusyKeys => {
                let backlog = Share { keys: 200, records: scaled(500_000) };
                let settings = Settings { concurrency: Some(32), ..Settings::default() };
                wide::busy(environment, log, (backlog, 100), settings)
            }
            Self::NoisyTenant => {
                let backlog = share(1_000_000, 5_000_000);
                wide::busy(environment, log, (backlog, 1_000), Settings::noisy_tenant(backlog.keys))
            }
            Self::ManyTenants => {
                wide::many_tenants(environment, log, share(1_000_000, 2_000_000), Service::NoWork)
            }
            Self::ManyTenantsBusy => wide::many_tenants(
                environment,
                log,
                share(1_000_000, 1_000_000),
                Service::Spread(MS, MS),
            ),
            Self::Outage | Self::OutageKafka => {
                let healthy = Share { keys: 5_000, records: 150_000 };
                let stage = filled(interleaved(Share { keys: 0, records: 0 }, healthy))?;
                outage(&stage, Duration::from_secs(scaled(120)))
            }
        }
    }
}

/// One key with a backlog, and `keys` others with one record each, all in one partition.
pub(crate) fn hot_key(records: u64, keys: u32, layout: Layout) -> Workload {
    let (lagging, healthy) = (Share { keys: 1, records }, Share { keys, records: keys.into() });
    Workload { lagging, healthy, layout, one_partition: true }
}

const fn interleaved(lagging: Share, healthy: Share) -> Workload {
    Workload { lagging, healthy, layout: Layout::Interleaved, one_partition: false }
}

/// The target for the healthy keys is `within`, or else relative to a no-op pass.
fn one_key(
    stage: &Stage,
    workload: Workload,
    service: Service,
    within: Option<Duration>,
) -> Result<Row> {
    let (no_op, report) = (stage.backlog(Service::NoWork)?.all, stage.backlog(service)?);
    let (ratio, rss) = (report.healthy.div_duration_f64(no_op), report.process.peak_rss_bytes);
    let rss_mib_max = if matches!(stage.location(), Location::File(_)) { 128 } else { 200 };
    let figures = report.figures(workload.lagging.records, no_op);
    let delay = match within {
        Some(within) => (report.healthy < within, format!("under {} s", within.as_secs())),
        None => (ratio <= 1.5, "1.5 times the no-op pass".into()),
    };
    Ok(Row::new(figures, [delay, (rss < rss_mib_max << 20, format!("under {rss_mib_max} MiB"))]))
}

fn many_keys(stage: &Stage, service: Service) -> Result<Row> {
    let log_bytes = match stage.location() {
        Location::File(path) => segment_bytes(path)?,
        Location::Kafka { .. } => stage.backlog(Service::NoWork)?.process.read_bytes,
    };
    let report = stage.backlog(service)?;
    let reads = report.process.read_bytes as f64 / log_bytes as f64;
    let figures = vec![
        mib(log_bytes),
        mib(report.process.read_bytes),
        format!("{reads:.2}"),
        seconds(report.healthy),
        seconds(report.all),
        mib(report.process.peak_rss_bytes),
        report.isolations.to_string(),
    ];
    let isolated = (report.isolations > 0, "no key was isolated");
    Ok(Row::new(figures, [(reads <= 4.0, "at most 4 reads"), isolated]))
}

fn live(environment: &Environment, log: Log, hot_seconds: u64) -> Result<Row> {
    let run = |seconds: u64, hot_per_second: u64, service| {
        let hot = Share { keys: 1, records: seconds * hot_per_second };
        let workload = interleaved(hot, Share { keys: 1_000, records: seconds * 2_000 });
        let traffic = Traffic { filled: 0, duration: Duration::from_secs(seconds), service };
        Stage::empty(environment, log, workload)?.live(traffic)
    };
    let control_seconds = (hot_seconds / 3).max(2);
    let without = run(control_seconds, 0, Duration::ZERO)?;
    let no_op = run(control_seconds, 20_000, Duration::ZERO)?;
    let with = run(hot_seconds, 20_000, MS)?;
    let ratio = with.p99.div_duration_f64(without.p99);
    let of_serial = with.hot.busy.div_duration_f64(with.hot.span);
    let ms = |time: Duration| format!("{:.2}", time.div_duration_f64(MS));
    let figures = vec![
        ms(without.p99),
        ms(no_op.p99),
        ms(with.p99),
        format!("{ratio:.2}"),
        with.p99_isolated.map(ms).unwrap_or_default(),
        ms(with.max),
        format!("{:.0}", with.hot.count as f64 / with.hot.span.as_secs_f64()),
        format!("{of_serial:.3}"),
        with.isolations.to_string(),
    ];
    let targets = [
        (ratio <= 2.0, "twice the p99"),
        (of_serial >= 0.95, "0.95 of the serial rate"),
        (with.isolations > 0, "no key was isolated"),
    ];
    Ok(Row::new(figures, targets))
}

fn outage(stage: &Stage, duration: Duration) -> Result<Row> {
    let report = stage.outage(duration)?;
    let figures = vec![
        report.parked.to_string(),
        report.warnings.to_string(),
        report.failed_calls.to_string(),
        report.probes_per_second_max.to_string(),
        report.records_per_second_before.to_string(),
        report.records_per_second_after.to_string(),
        report.recovery.map_or_else(|| "never".into(), seconds),
    ];
    let targets = [
        (report.parked == 0, "nothing parked"),
        (report.warnings < 10, "under 10 warnings"),
        (report.probes_per_second_max < 10, "under 10 probes per second"),
        (report.recovery.is_some_and(|time| time <= 10 * SECOND), "full rate within 10 s"),
    ];
    Ok(Row::new(figures, targets))
}

impl Row {
    pub(crate) fn new(
        figures: Vec<String>,
        targets: impl IntoIterator<Item = (bool, impl Into<String>)>,
    ) -> Self {
        let missed = targets.into_iter().filter(|(met, _)| !met).map(|(_, target)| target.into());
        Self { figures, missed: missed.collect() }
    }
}

/// The size of a file log's segments, without the zeros that preallocate them.
fn segment_bytes(log: &Path) -> Result<u64> {
    let mut total = 0;
    for entry in fs::read_dir(log)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "seg") {
            total += fs::read(path)?.iter().rposition(|&byte| byte != 0).map_or(0, |last| last + 1);
        }
    }
    ensure!(total > 0, "{} has no segments", log.display());
    Ok(total as u64)
}

pub(crate) fn seconds(time: Duration) -> String {
    format!("{:.3}", time.as_secs_f64())
}

pub(crate) fn mib(bytes: u64) -> String {
    format!("{:.0}", bytes as f64 / f64::from(1 << 20))
}

//! Consumes a filled log in which some keys are slow or hung.

use std::cell::OnceCell;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use procession::{ConsumerBuilder, Failure, Retry};
use serde::{Deserialize, Serialize};

use super::cases::{mib, seconds};
use super::work::work;
use super::workload::{Audit, Workload, key_name};
use crate::child::until;
use crate::meter::{Measurement, Meter};

/// How long a turn of a lagging key takes. Healthy keys do no work.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) enum Service {
    NoWork,
    /// The first turn lasts until the healthy keys have finished.
    Hung,
    /// Every turn fails until the healthy keys have finished, and is retried without a limit.
    Failing,
    /// This long until the healthy keys have finished, then no time.
    Slow(Duration),
    /// Evenly spread from the first lagging key to the last, for the whole backlog.
    Spread(Duration, Duration),
}

#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Report {
    /// From the start of the first turn to the end of the last healthy one.
    pub(crate) healthy: Duration,
    /// The same for the first 99 % of the healthy turns.
    pub(crate) healthy_p99: Duration,
    /// From the start of the first turn to the end of the last one.
    pub(crate) all: Duration,
    pub(crate) isolations: u64,
    pub(crate) process: Measurement,
}

impl Report {
    /// The cells of a case that is compared with a no-op pass.
    pub(crate) fn figures(&self, backlog: u64, no_op: Duration) -> Vec<String> {
        vec![
            backlog.to_string(),
            seconds(self.healthy),
            seconds(no_op),
            format!("{:.2}", self.healthy.div_duration_f64(no_op)),
            seconds(self.all),
            mib(self.process.peak_rss_bytes),
            self.isolations.to_string(),
        ]
    }
}

pub(crate) async fn run(
    mut builder: ConsumerBuilder,
    workload: Workload,
    service: Service,
    meter: &Meter,
) -> Result<Report> {
    if matches!(service, Service::Failing) {
        builder = builder.retry(Retry::unlimited()).circuit_breaker(None);
    }
    let consumer = builder.until_end().build()?;
    let (handle, audit) = (&consumer.handle(), &Audit::new(workload));
    let (first_turn, healthy, all) = (&OnceCell::new(), &OnceCell::new(), &OnceCell::new());
    let (healthy_p99, explained) = (&OnceCell::new(), &OnceCell::new());
    let run = consumer.run_local(|turn| async move {
        let start = first_turn.get_or_init(Instant::now);
        let turn = audit.start(turn.payload()).map_err(Failure::permanent)?;
        match service {
            _ if !turn.is_lagging => {}
            Service::NoWork => {}
            Service::Hung => until(|| audit.healthy_finished()).await,
            Service::Slow(_) | Service::Failing if audit.healthy_finished() => {}
            Service::Failing => {
                audit.fail(&turn);
                return Err(Failure::transient("planned failure"));
            }
            Service::Slow(time) => work(time).await,
            Service::Spread(first, last) => {
                work(first + (last - first) * turn.key / (workload.lagging.keys - 1).max(1)).await;
            }
        }
        audit.end(&turn);
        meter.count_record();
        if audit.healthy_handled() * 100 >= workload.healthy.records * 99 {
            healthy_p99.get_or_init(|| start.elapsed());
        }
        if !turn.is_lagging && audit.healthy_finished() {
            healthy.get_or_init(|| start.elapsed());
            // Only while key 0 is certain to have records left.
            if matches!(service, Service::Hung) {
                explained.get_or_init(|| handle.explain(key_name(0)).is_some());
            }
        }
        if audit.missing() == 0 {
            all.get_or_init(|| start.elapsed());
        }
        Ok::<_, Failure>(())
    });
    let summary = run.await?;
    audit.finish(&summary)?;
    ensure!(explained.get() != Some(&false), "`explain` does not know the hung key");
    let time = |time: &OnceCell<_>| time.get().copied().context("the log has no healthy record");
    Ok(Report {
        healthy: time(healthy)?,
        healthy_p99: time(healthy_p99)?,
        all: time(all)?,
        isolations: summary.isolations,
        process: meter.finish()?,
    })
}

//! Consumes a filled log while the handler's dependency fails for a while.

use std::cell::{OnceCell, RefCell};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::Result;
use procession::{CircuitBreaker, ConsumerBuilder, Failure, Log, Policy};
use serde::{Deserialize, Serialize};

use super::work::work;
use super::workload::{Audit, Workload};

const TURN: Duration = Duration::from_millis(10);
/// The outage starts this long after the first turn.
const BEFORE: Duration = Duration::from_secs(2);
/// The time over which rates are measured.
const WINDOW: Duration = Duration::from_secs(1);

#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Report {
    pub(crate) parked: u64,
    pub(crate) warnings: u64,
    pub(crate) failed_calls: usize,
    /// The most calls in any second of the outage but the first, in which the breaker opens.
    pub(crate) probes_per_second_max: usize,
    pub(crate) records_per_second_before: usize,
    /// In the best second after the outage.
    pub(crate) records_per_second_after: usize,
    /// From the end of the outage to the end of the first second at 90 % of the earlier rate.
    pub(crate) recovery: Option<Duration>,
}

pub(crate) async fn run(
    builder: ConsumerBuilder,
    park_log: Arc<dyn Log>,
    workload: Workload,
    duration: Duration,
) -> Result<Report> {
    let warnings = Arc::new(AtomicU64::new(0));
    let counter = Arc::clone(&warnings);
    let builder = builder
        .circuit_breaker(CircuitBreaker::default())
        .on_exhausted(Policy::park(park_log))
        .on_warning(move |_| _ = counter.fetch_add(1, Relaxed))
        .until_end();
    let (audit, first_turn) = (&Audit::new(workload), &OnceCell::new());
    let (outage, violation) = (&(BEFORE..BEFORE + duration), &RefCell::new(None));
    let (successes, failures) = (&RefCell::new(Vec::new()), &RefCell::new(Vec::new()));
    let run = builder.run_local(|turn| async move {
        let start = first_turn.get_or_init(Instant::now);
        // Returning the error would only park the record.
        let turn = match audit.start(turn.payload()) {
            Ok(turn) => turn,
            Err(error) => {
                violation.borrow_mut().get_or_insert(error);
                return Ok(());
            }
        };
        work(TURN).await;
        let now = start.elapsed();
        if outage.contains(&now) {
            failures.borrow_mut().push(now);
            audit.fail(&turn);
            return Err(Failure::transient("planned outage"));
        }
        successes.borrow_mut().push(now);
        audit.end(&turn);
        Ok(())
    });
    let summary = run.await?;
    violation.take().map_or(Ok(()), Err)?;
    audit.finish(&summary)?;

    let (successes, failures) = (successes.take(), failures.take());
    let before = in_window(&successes, BEFORE);
    let probes = &failures[failures.partition_point(|&at| at < BEFORE + WINDOW)..];
    let after = &successes[successes.partition_point(|&at| at < outage.end)..];
    let recovered = after.iter().find(|&&at| in_window(after, at) * 10 >= before * 9);
    Ok(Report {
        parked: summary.records_parked,
        warnings: warnings.load(Relaxed),
        failed_calls: failures.len(),
        probes_per_second_max: busiest_window(probes),
        records_per_second_before: before,
        records_per_second_after: busiest_window(after),
        recovery: recovered.map(|&at| at - outage.end),
    })
}

fn busiest_window(times: &[Duration]) -> usize {
    times.iter().map(|&at| in_window(times, at)).max().unwrap_or(0)
}

/// How many of the sorted `times` are in the window that ends at `end`.
fn in_window(times: &[Duration], end: Duration) -> usize {
    times.partition_point(|&at| at <= end) - times.partition_point(|&at| at + WINDOW <= end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_includes_its_end_but_not_its_start() {
        let times = [0, 500, 1_000, 1_500, 1_501].map(Duration::from_millis);
        assert_eq!(in_window(&times, times[3]), 2);
    }
}

//! Sends records on a fixed schedule while they are consumed.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::VecDeque;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use futures::FutureExt;
use futures::channel::oneshot;
use futures::executor::block_on;
use futures::future::{Either, select};
use procession::{ConsumerBuilder, Failure, Log, Producer, Warning};
use serde::{Deserialize, Serialize};

use super::work::work;
use super::workload::{Audit, Workload};
use crate::child::until;

/// Records are sent in one burst per tick.
const TICK: Duration = Duration::from_millis(1);
/// Latencies are not counted while connections and buffers are set up.
const WARM_UP: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) struct Traffic {
    /// How many of the workload's records are in the log already. Sending starts when the healthy ones have finished.
    pub(crate) filled: u64,
    /// The other records are spread evenly over this time.
    pub(crate) duration: Duration,
    /// A lagging key's time per turn, until the healthy keys have finished.
    pub(crate) service: Duration,
}

#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Report {
    /// From owning all partitions to the first send.
    pub(crate) passed: Duration,
    /// From the scheduled send to the handler, for healthy records.
    pub(crate) p99: Duration,
    /// The same for those that were sent after the hot key was isolated.
    pub(crate) p99_isolated: Option<Duration>,
    pub(crate) max: Duration,
    pub(crate) hot: HotTurns,
    pub(crate) isolations: u64,
}

/// The turns in which lagging keys did work, since the first send.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
pub(crate) struct HotTurns {
    pub(crate) count: u64,
    /// The time inside the handler.
    pub(crate) busy: Duration,
    /// From the start of the first to the end of the last.
    pub(crate) span: Duration,
}

pub(crate) async fn run(
    log: Arc<dyn Log>,
    builder: ConsumerBuilder,
    workload: Workload,
    traffic: Traffic,
) -> Result<Report> {
    let isolated_at = Arc::new(OnceLock::new());
    let noted = Arc::clone(&isolated_at);
    let builder = builder.on_warning(move |warning| {
        if matches!(warning, Warning::GroupIsolated { .. }) {
            noted.get_or_init(Instant::now);
        }
    });
    let consumer = builder.build()?;
    let (handle, audit) = (consumer.handle(), &Audit::new(workload));
    let (origin, first_hot_turn) = (&OnceCell::<Instant>::new(), &OnceCell::new());
    let (latencies, hot) = (&RefCell::new(Vec::new()), &Cell::new(HotTurns::default()));
    let run = consumer.run_local(|turn| async move {
        let turn = audit.start(turn.payload()).map_err(Failure::permanent)?;
        let now = Instant::now();
        if !turn.is_lagging && turn.due >= WARM_UP {
            let due = *origin.get().expect("set before the first send") + turn.due;
            latencies.borrow_mut().push((now - due, due));
        }
        if turn.is_lagging && !traffic.service.is_zero() && !audit.healthy_finished() {
            let first = origin.get().map(|_| first_hot_turn.get_or_init(|| now));
            work(traffic.service).await;
            if let Some(first) = first {
                let HotTurns { count, busy, .. } = hot.get();
                hot.set(HotTurns {
                    count: count + 1,
                    busy: busy + now.elapsed(),
                    span: first.elapsed(),
                });
            }
        }
        audit.end(&turn);
        Ok::<_, Failure>(())
    });
    let drive = async {
        let partitions = log.info().partitions.get() as usize;
        until(|| handle.partitions().len() == partitions).await;
        let (owned, waiting) =
            (Instant::now(), traffic.filled.saturating_sub(workload.lagging.records));
        until(|| audit.healthy_handled() >= waiting).await;
        let (origin, (result, sent)) = (*origin.get_or_init(Instant::now), oneshot::channel());
        thread::spawn(move || result.send(send(log, workload, origin, traffic)));
        sent.await.context("the producer panicked")??;
        until(|| audit.missing() == 0).await;
        anyhow::Ok(origin - owned)
    };
    let (passed, summary) = match select(pin!(run), pin!(drive)).await {
        Either::Left((summary, _)) => bail!("the consumer ended early: {:?}", summary?),
        Either::Right((driven, run)) => {
            let passed = driven?;
            handle.request_shutdown();
            (passed, run.await?)
        }
    };
    audit.finish(&summary)?;
    let mut latencies = latencies.take();
    latencies.sort_unstable();
    let (max, _) = *latencies.last().context("the run ended during the warm-up")?;
    let percentile = |sorted: &[(Duration, Instant)]| Some(sorted.get(sorted.len() * 99 / 100)?.0);
    let p99 = percentile(&latencies).unwrap_or(max);
    latencies.retain(|(_, due)| isolated_at.get().is_some_and(|at| due >= at));
    let p99_isolated = percentile(&latencies);
    Ok(Report { passed, p99, p99_isolated, max, hot: hot.get(), isolations: summary.isolations })
}

/// Does not wait for receipts between sends, so that a stall does not lower the rate.
fn send(log: Arc<dyn Log>, workload: Workload, origin: Instant, traffic: Traffic) -> Result<()> {
    let Traffic { filled, duration, .. } = traffic;
    let keys = workload.keys(&log.info());
    let (producer, mut pending) = (Producer::new(log), VecDeque::new());
    let ticks = (duration.as_micros() / TICK.as_micros()) as u64;
    for tick in 0..ticks {
        let due = TICK * tick as u32;
        thread::sleep(due.saturating_sub(origin.elapsed()));
        let index = |tick| filled + (workload.records() - filled) * tick / ticks;
        let records = (index(tick)..index(tick + 1)).map(|i| workload.record(&keys, i, due));
        pending.extend(records.map(|record| producer.send(record)));
        while let Some(receipt) = pending.front_mut().and_then(FutureExt::now_or_never) {
            receipt?;
            pending.pop_front();
        }
    }
    pending.into_iter().try_for_each(|sending| Ok(block_on(sending).map(drop)?))
}

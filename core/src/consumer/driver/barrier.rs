//! Asks the logs for the barriers of new records, and watches the partitions that groups wait for.

mod laggards;
mod splits;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join;
use futures::{FutureExt, TryFutureExt};

use self::splits::{SplitCheck, SplitChecks};
use super::dead_letter::{read_earlier, read_view};
use super::each_log::for_each_log;
use super::growth::{confirm_count, look_up_moved};
use super::wait::{retry, run_jobs, sleep};
use crate::consumer::engine::Engine;
use crate::consumer::report::Warning;
use crate::consumer::state::{Applies, View};
use crate::executor::Order;
use crate::log::{Chunk, Position};
use crate::resize::{Barrier, Growth, Predecessor, Resize};
use crate::signal::Seen;
use crate::types::{AbsentKey, Claim, LogId, Offset, Partition, PartitionId};
use crate::{Error, ErrorKind};

/// The interval between reads of an awaited partition's progress: while it changes, and at most.
const POLL_EVERY: (Duration, Duration) = (Duration::from_millis(100), Duration::from_millis(500));
/// A read may scan a large park log, so reads take at most one part in this many of the time.
const POLL_SHARE: u32 = 4;

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Job {
    Admit(Claim),
    Watch(PartitionId),
    Resume(LogId),
}

pub(super) async fn run(engine: &Engine) {
    let laggards =
        for_each_log(engine, |id, log| async move { laggards::run(engine, id, &*log).await });
    join(job_loop(engine), laggards).await;
}

async fn job_loop(engine: &Engine) {
    let mut busy = HashSet::new();
    let mut checks = SplitChecks::default();
    run_jobs(engine, |jobs, finished: Option<Job>| {
        if let Some(job) = finished {
            busy.remove(&job);
        }
        let (queued, awaited) = engine.locked(|state| {
            let barriers = state.barriers();
            let queued = barriers.take_queued(|claim| busy.contains(&Job::Admit(claim)));
            let awaited = barriers.awaited().filter(|it| !busy.contains(&Job::Watch(*it)));
            (queued, awaited.collect::<Vec<_>>())
        });
        for (claim, chunk) in queued {
            busy.insert(Job::Admit(claim));
            let splits = checks.of(engine, claim.partition);
            jobs.push(admit(engine, claim, chunk, splits).map(move |()| Job::Admit(claim)).boxed());
        }
        for source in awaited {
            busy.insert(Job::Watch(source));
            jobs.push(watch(engine, source).map(move |()| Job::Watch(source)).boxed());
        }
        for log in engine.locked(|state| state.dead_letters().postponing_logs()) {
            if busy.insert(Job::Resume(log)) {
                jobs.push(resume(engine, log).map(move |()| Job::Resume(log)).boxed());
            }
        }
    })
    .await;
}

async fn admit(engine: &Engine, claim: Claim, chunk: Chunk, splits: Arc<SplitCheck>) {
    let wanted = || !engine.is_cancelled(claim);
    let warning = |error| Warning::BarrierUnavailable { partition: claim.partition, error };
    let check = || async {
        look_up(engine, claim, &chunk).await?;
        confirm_count(engine, claim.partition, &chunk).await?;
        if engine.options().checks_splits() {
            splits.check(engine, claim, &chunk).await?;
        }
        Ok(())
    };
    match retry(engine, wanted, warning, || check().boxed()).await {
        Ok(()) => admit_surveyed(engine, claim, chunk).await,
        Err(error) if wanted() => {
            let partition = error.partition().unwrap_or(claim.partition);
            engine.fail(engine.config.in_partition(error, partition));
            // Admitting the next chunk would move the progress past this one.
            std::future::pending::<()>().await;
        }
        Err(_) => {}
    }
}

/// Admits a chunk, in parts if the survey of a growing log cannot answer all of it yet. Other partitions may need its
/// first records before the survey can go on.
async fn admit_surveyed(engine: &Engine, claim: Claim, mut chunk: Chunk) {
    let mut seen = Seen::default();
    while let Some(next) = look_up_moved(engine, claim, &chunk) {
        let answered = chunk.records.partition_point(|stored| stored.offset < next);
        if answered > 0 {
            let records = chunk.records.drain(..answered).collect();
            engine.admit_now(claim, Chunk { partition: chunk.partition, records, next });
        }
        engine.surveyed.changed(&mut seen).await;
        if engine.is_cancelled(claim) {
            return;
        }
    }
    engine.admit_now(claim, chunk);
}

/// Adds the barriers of records that are about to be admitted. They must have their own keys.
pub(super) async fn look_up(engine: &Engine, claim: Claim, chunk: &Chunk) -> Result<(), Error> {
    let (log, options) = (engine.log(claim.partition), engine.options());
    let has_barriers = log.has_barriers(chunk);
    let is_resized = has_barriers || log.growth() != Growth::Coordinated;
    if options.global_order && is_resized && log.readable_partitions().get() > 1 {
        return Err(engine.config.error(ErrorKind::Config).with_hint(
            "the log was resized, and `global_order` requires exactly one partition; use \
             `Order::PerGroup` or `Order::PerPartition`",
        ));
    }
    if !has_barriers {
        return Ok(());
    }
    let by_record_key =
        options.extractor.is_none() && engine.locked(|state| state.ordering()) == Order::PerGroup;
    let reported = log.barriers(chunk).await?;
    let mut earlier = EarlierEpochs::default();
    if by_record_key && reported.iter().any(|it| matches!(it.until, Predecessor::Record(_))) {
        earlier = EarlierEpochs::new(log.resizes().await?, chunk.partition, &reported);
    }
    let mut barriers = Vec::new();
    for barrier in reported {
        let applies = match barrier.until {
            // After a resize partitions wait for each other, so their ranges must not be merged.
            Predecessor::Below(_) if chunk.follows_resize() => Applies::Epoch,
            Predecessor::Below(_) => Applies::Reported,
            _ if !by_record_key => continue,
            Predecessor::Record(_) | Predecessor::Removed { .. } => {
                let index =
                    chunk.records.binary_search_by_key(&barrier.records.start, |it| it.offset);
                let Ok(index) = index else { continue };
                Applies::Record(chunk.records[index].key().cloned(), earlier.of(&barrier))
            }
        };
        barriers.push((barrier, applies));
    }
    // The log knows the predecessors only under its own keys.
    let has_keyless_group = || {
        options.absent_key == AbsentKey::Serial && chunk.records.iter().any(|it| it.key().is_none())
    };
    if chunk.follows_resize() && (!by_record_key || has_keyless_group()) {
        let applies = if by_record_key { Applies::Keyless } else { Applies::Epoch };
        let resizes = log.resizes().await?;
        barriers.extend(between_epochs(chunk, &resizes).map(|it| (it, applies.clone())));
    }
    barriers.retain(|(it, _)| it.partition != chunk.partition && it.until.end() > Offset::ZERO);
    engine.locked(|state| state.add_barriers(claim, barriers));
    Ok(())
}

/// Finds the routing epochs that precede a record's predecessor, in which its key may have had a third partition.
#[derive(Default)]
struct EarlierEpochs {
    /// The ends of the partitions at each resize.
    ends: Vec<Arc<[Offset]>>,
    /// The records for which the log has named the partitions that their keys had.
    known: HashSet<Offset>,
}

impl EarlierEpochs {
    fn new(mut resizes: Vec<Resize>, own: Partition, reported: &[Barrier]) -> Self {
        // The executor keeps the order within a partition.
        for end in resizes.iter_mut().filter_map(|it| it.ends.get_mut(own.get() as usize)) {
            *end = Offset::ZERO;
        }
        let removed = reported.iter().filter(|it| matches!(it.until, Predecessor::Removed { .. }));
        let ends = resizes.into_iter().map(|it| it.ends.into()).collect();
        Self { ends, known: removed.map(|it| it.records.start).collect() }
    }

    fn of(&self, barrier: &Barrier) -> Option<Arc<[Offset]>> {
        let Predecessor::Record(offset) = barrier.until else { return None };
        let index = barrier.partition.get() as usize;
        let ends = self.ends.iter().rfind(|ends| ends.get(index).is_none_or(|end| *end <= offset));
        ends.filter(|_| !self.known.contains(&barrier.records.start)).cloned()
    }
}

/// The records of each routing epoch wait for those of all earlier ones.
fn between_epochs(chunk: &Chunk, resizes: &[Resize]) -> impl Iterator<Item = Barrier> {
    chunk.records.chunk_by(|a, b| a.routing == b.routing).flat_map(|run| {
        let records = run[0].offset..run[run.len() - 1].offset.after();
        let resize = resizes.iter().rfind(|resize| resize.routing <= run[0].routing);
        let ends = (0..).map(Partition::new).zip(resize.into_iter().flat_map(|it| &it.ends));
        ends.map(move |(partition, end)| Barrier::after_all(records.clone(), partition, *end))
    })
}

/// Reads the progress of a partition until no group waits for it. Stores do not announce commits.
async fn watch(engine: &Engine, source: PartitionId) {
    let (mut poller, mut cache) = (Poller::new(engine, source), HashMap::new());
    while let Some((generation, removals)) =
        engine.locked(|state| state.barriers().begin_view(source))
    {
        let read = read_view(engine, source, &mut cache).and_then(|view| async move {
            // Only such logs name single predecessors.
            let log = Some(engine.log(source)).filter(|it| it.growth() == Growth::Coordinated);
            let Some(log) = log else { return Ok(view) };
            let earliest = log.end(source.partition, Position::Earliest).await?;
            Ok(view.starting_at(earliest.unwrap_or_default()))
        });
        let read = read.map_err(|it| engine.config.in_partition(it, source));
        let apply = |view: View, now| {
            let view = (view.read_after(removals), generation);
            engine.update(|state, effects| state.set_view(source, view, now, effects))
        };
        poller.poll(read, apply).await;
    }
}

/// Reads a log's held groups until none of its redrives is postponed.
async fn resume(engine: &Engine, log: LogId) {
    let first = PartitionId::new(log, Partition::new(0));
    let (mut poller, mut cache) = (Poller::new(engine, first), HashMap::new());
    while engine.locked(|state| state.dead_letters().postponing_logs().contains(&log)) {
        let read = read_earlier(engine, log, None, &mut cache);
        let apply = |earlier, now| {
            engine.update(|state, effects| state.resume_redrives(log, &earlier, now, effects));
            false
        };
        poller.poll(read, apply).await;
    }
}

/// Paces repeated reads of other partitions, and reports their errors.
struct Poller<'a> {
    engine: &'a Engine,
    /// Named in an error that has no partition.
    partition: PartitionId,
    interval: Duration,
    is_failing: bool,
}

impl<'a> Poller<'a> {
    const fn new(engine: &'a Engine, partition: PartitionId) -> Self {
        Self { engine, partition, interval: POLL_EVERY.0, is_failing: false }
    }

    /// Reads once, and waits until the next read is due. `apply` returns whether anything changed.
    async fn poll<T>(
        &mut self,
        read: impl Future<Output = Result<T, Error>>,
        apply: impl FnOnce(T, Instant) -> bool,
    ) {
        let engine = self.engine;
        let started = engine.runtime.now();
        let result = read.await;
        let now = engine.runtime.now();
        let was_failing = std::mem::replace(&mut self.is_failing, result.is_err());
        let (changed, took) = match result {
            Ok(value) => (apply(value, now), now.saturating_duration_since(started)),
            Err(error) => {
                let partition = error.partition().unwrap_or(self.partition);
                if !error.is_transient() {
                    engine.fail(engine.config.in_partition(error, partition));
                    return std::future::pending().await;
                }
                if !was_failing {
                    let error = error.to_string();
                    engine.warn(&Warning::BarrierUnavailable { partition, error });
                }
                (false, Duration::ZERO)
            }
        };
        self.interval = if changed { POLL_EVERY.0 } else { (2 * self.interval).min(POLL_EVERY.1) };
        sleep(engine, self.interval.max(took * (POLL_SHARE - 1))).await;
    }
}

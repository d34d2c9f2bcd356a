//! Finds the growth mark of a claim: its own, one from the other partitions, or one from a sample of the keys.

use std::collections::HashMap;
use std::num::NonZeroU32;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{join_all, select};

use super::follows;
use crate::Error;
use crate::consumer::driver::wait::{retry, sleep};
use crate::consumer::engine::Engine;
use crate::consumer::report::Warning;
use crate::consumer::state::{Sample, Sibling, inherit};
use crate::dead_letter::{Spans, read_next};
use crate::log::{Log, Position};
use crate::store::Key;
use crate::sync::atomic::{AtomicU64, Ordering};
use crate::sync::{Mutex, lock};
use crate::types::{
    GrowthMark, GrowthPhase, LogId, LogUuid, Offset, Partition, PartitionId, Progress,
};

/// The lowest partitions are sampled, because they are the oldest.
const SAMPLED_PARTITIONS: u32 = 4;
const SAMPLED_RECORDS: u64 = 1024;
const STEPS: u64 = 4;
const ENOUGH_KEYS: usize = 48;
/// A partition that cannot be read must not keep the others from starting.
const SAMPLE_WITHIN: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(in crate::consumer::driver) struct Origins {
    /// The number of partitions that had progress before the member joined, by log.
    with_progress: Mutex<HashMap<LogUuid, u32>>,
    /// How many claims have begun. One search serves all that began before it.
    begun: AtomicU64,
    found: Mutex<HashMap<LogId, Arc<futures::lock::Mutex<Found>>>>,
}

/// The result of the last search in a log, with the number of claims that it serves.
type Found = Option<(u64, GrowthMark)>;

impl Origins {
    pub(super) fn load(&self, keys: &[Key]) {
        let mut counts = lock(&self.with_progress);
        for key in keys {
            let count = counts.entry(key.log).or_default();
            *count = key.partition.get().saturating_add(1).max(*count);
        }
    }

    /// Returns the number of a claim that begins now.
    pub(in crate::consumer::driver) fn begin(&self) -> u64 {
        self.begun.fetch_add(1, Ordering::SeqCst)
    }

    /// `None` if the consumer does not follow the growth of the partition's log.
    pub(in crate::consumer::driver) async fn mark_of(
        &self,
        engine: &Engine,
        (partition, number): (PartitionId, u64),
        progress: &Progress,
        wanted: impl Fn() -> bool + Sync,
    ) -> Result<Option<GrowthMark>, Error> {
        let log = &*engine.log(partition);
        if !follows(engine, log) {
            return Ok(None);
        }
        let waits = |error| Warning::ClaimWaits { partition, error };
        let stored = progress.growth();
        // A member can be assigned a partition before its log has noticed it.
        let least = NonZeroU32::MIN.saturating_add(partition.number());
        let least = stored.map_or(least, |mark| mark.latest_count().max(least));
        if log.readable_partitions() < least {
            retry(engine, &wanted, waits, || log.resizes()).await?;
        }
        let mark = match stored {
            Some(mark) if mark.phase != GrowthPhase::Sought => mark,
            _ => {
                let search =
                    || self.search_once(engine, (partition, number), stored.is_some()).boxed();
                let found = retry(engine, &wanted, waits, search).await?;
                GrowthMark { settled: stored.and_then(|mark| mark.settled), ..found }
            }
        };
        Ok(Some(mark.at_count(log.readable_partitions().max(least), engine.now().1)))
    }

    async fn search_once(
        &self,
        engine: &Engine,
        (partition, number): (PartitionId, u64),
        is_sought: bool,
    ) -> Result<GrowthMark, Error> {
        let found = Arc::clone(lock(&self.found).entry(partition.log).or_default());
        let mut found = found.lock().await;
        if let Some((_, mark)) = found.filter(|(serves, _)| number < *serves) {
            return Ok(mark);
        }
        let serves = self.begun.load(Ordering::SeqCst);
        let mark = self.search(engine, partition, is_sought).await?;
        *found = Some((serves, mark));
        Ok(mark)
    }

    async fn search(
        &self,
        engine: &Engine,
        partition: PartitionId,
        is_sought: bool,
    ) -> Result<GrowthMark, Error> {
        let (id, log) = (partition.log, &*engine.log(partition));
        let present = log.readable_partitions();
        let with_progress = lock(&self.with_progress).get(&log.info().uuid).copied();
        // The other members of a new subscription take the same sample as this one.
        let is_new = with_progress.is_none() && !is_sought && !engine.options().adds_logs;
        let stored = match is_new {
            true => Vec::new(),
            false => read_all(engine, id, present).await?,
        };
        let sibling =
            |progress: &Progress| Some(Sibling { mark: progress.growth()?, next: progress.next });
        let mut siblings: Vec<_> = stored.iter().flatten().filter_map(sibling).collect();
        // These may not be committed yet.
        let owned = engine.locked(|state| state.growths().marks(id).collect::<Vec<_>>());
        siblings.extend(owned.into_iter().map(|(_, mark)| Sibling { mark, next: Offset::ZERO }));
        if let Some(mark) = inherit(&siblings) {
            return Ok(mark);
        }
        let sampled = sample(engine, id, log, &stored).await.earlier_count(present);
        let seen = with_progress.unwrap_or_else(|| engine.original_partitions(id));
        let counts = siblings.iter().map(|sibling| sibling.mark.count);
        let counts = counts.chain(NonZeroU32::new(seen)).chain(sampled.map(|(count, _)| count));
        Ok(GrowthMark::steady(counts.fold(present, Ord::min), sampled.map(|(_, hash)| hash)))
    }
}

/// The stored progress of each partition of a log.
pub(super) async fn read_all(
    engine: &Engine,
    log: LogId,
    count: NonZeroU32,
) -> Result<Vec<Option<Progress>>, Error> {
    let key = |number| engine.config.store_key(PartitionId::new(log, Partition::new(number)));
    engine.store.read_many(&(0..count.get()).map(key).collect::<Vec<_>>()).await
}

/// Reads the first unfinished records, or the last ones if few are unfinished, as far as that succeeds in time. If they
/// have few keys, it also reads at even steps up to the end.
async fn sample(engine: &Engine, id: LogId, log: &dyn Log, stored: &[Option<Progress>]) -> Sample {
    let count = log.readable_partitions().get();
    let mut sample = Sample::default();
    if count == 1 {
        return sample;
    }
    let range = async |partition: Partition| {
        let earliest = log.end(partition, Position::Earliest).await.ok()??;
        let end = log.end(partition, Position::End).await.ok()??;
        let chosen =
            engine.locked(|state| state.assignment().start_of(PartitionId::new(id, partition)));
        let next =
            stored.get(partition.get() as usize).and_then(|progress| Some(progress.as_ref()?.next));
        let last = Offset::new(end.get().saturating_sub(SAMPLED_RECORDS));
        Some((
            partition,
            next.or(chosen).unwrap_or_default().min(last).max(earliest).get()..end.get(),
        ))
    };
    let read = async {
        let partitions = (0..count.min(SAMPLED_PARTITIONS)).map(Partition::new);
        let ranges: Vec<_> = join_all(partitions.map(range)).await.into_iter().flatten().collect();
        for step in 0..=STEPS {
            let span = |(partition, range): &(Partition, Range<u64>)| {
                let further = range.end.saturating_sub(range.start).saturating_sub(SAMPLED_RECORDS);
                let from = range.start + further / STEPS * step;
                let to = range.end.min(from.saturating_add(SAMPLED_RECORDS));
                (step == 0 || further > 0)
                    .then_some((*partition, Offset::new(from)..Offset::new(to)))
            };
            let mut spans: Spans = ranges.iter().filter_map(span).collect();
            while let Ok(Some(chunks)) = read_next(log, &mut spans).await {
                chunks.iter().for_each(|chunk| sample.add(chunk.partition, &chunk.records));
            }
            if sample.keys() >= ENOUGH_KEYS {
                break;
            }
        }
    };
    select(pin!(read), pin!(sleep(engine, SAMPLE_WITHIN))).await;
    sample
}

//! Detects that a topic's other producers choose other partitions than this log does.

use std::collections::HashSet;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::executor::block_on;
use procession_core::{
    Batch, Budget, Error, GroupKey, LETTER_HEADER, LogInfo, Offset, Partition, Position, Record,
    Router, Stored, Want,
};

use super::topic_state::TopicState;
use crate::cluster::{Clients, Isolation};
use crate::config::KafkaOptions;
use crate::read::Reader;
use crate::router::{ConsistentCrc32, Fnv1a, Murmur2};
use crate::support::spawn;

/// The samples are the oldest and the newest records of the first partitions that have any.
const RECORDS: u64 = 32;
const PARTITIONS: usize = 8;
/// A producer warns only if a partitioner places so many keys that chance would do so once in 2^16 topics.
const EVIDENCE_BITS: f64 = 16.0;
const KNOWN: [Known; 3] = [
    Known { property: "murmur2_random", name: "Murmur2", router: &Murmur2 },
    Known { property: "consistent_random", name: "ConsistentCrc32", router: &ConsistentCrc32 },
    Known { property: "fnv1a_random", name: "Fnv1a", router: &Fnv1a },
];

/// The topic has records in other partitions than this log chooses. For the CLI; not a public API.
#[derive(Debug)]
#[non_exhaustive]
pub struct PartitionerMismatch {
    /// How many records of the sample are elsewhere.
    pub misplaced: usize,
    /// The size of the sample.
    pub sampled: usize,
    /// Whether the sample has the newest records, or the oldest.
    pub is_recent: bool,
    /// The value of librdkafka's `partitioner` that fits the topic.
    pub fitting: Option<&'static str>,
    /// Whether the oldest records fit this log's router.
    pub was_own: bool,
    /// The keys that were sampled if the default router is certainly wrong, and otherwise none.
    pub endangered: HashSet<GroupKey>,
}

/// The check that a log makes once, when it first sends a record by its key.
pub(super) struct PartitionerCheck {
    is_due: AtomicBool,
}

impl PartitionerCheck {
    pub(super) fn new(options: &KafkaOptions, partitions: NonZeroU32) -> Self {
        Self { is_due: AtomicBool::new(!options.names_router && partitions.get() > 1) }
    }

    /// Makes the check now, instead of in the background. It also reports what growth could explain.
    pub(super) async fn run(&self, state: &TopicState) -> Option<PartitionerMismatch> {
        self.is_due.store(false, Ordering::Relaxed);
        let info = state.info();
        if info.partitions.get() == 1 {
            return None;
        }
        // A producer need not have the right to read.
        let samples = Samples::read(&state.reader, &info).await.ok()?;
        samples.mismatch(&*info.router, state.options.names_router)
    }

    /// Whether to start the check, because the router has placed a record of this batch. Dead letters, controls and progress go to
    /// partitions that do not depend on their keys.
    pub(super) fn is_due_for(&self, info: &LogInfo, batch: &Batch) -> bool {
        let is_routed = |(partition, record): &(Partition, Record)| {
            routed_key(record).is_some_and(|key| {
                info.router.route(key.as_ref(), info.partitions) == partition.get()
            })
        };
        self.is_due.load(Ordering::Relaxed) && batch.records.as_slice().iter().any(is_routed)
    }

    /// Never blocks. The thread does not hold the log, so that dropping the log still completes its sends.
    pub(super) fn start(&self, state: &Arc<TopicState>, clients: &Arc<Clients>) {
        if !self.is_due.swap(false, Ordering::Relaxed) {
            return;
        }
        let (state, clients) = (Arc::downgrade(state), Arc::clone(clients));
        let check = move || {
            let _alone = clients.await_background_read();
            let Some(state) = state.upgrade() else { return };
            let (info, partitions) = (state.info(), state.info().partitions.get() as usize);
            // Its own reader, so that no read of the log waits for this one.
            let reader = Reader::new(&state.options, &clients, Isolation::Configured, partitions);
            drop(state);
            report(&info, block_on(Samples::read(&reader, &info)));
        };
        if let Err(error) = spawn("check", check) {
            tracing::warn!(target: "procession::kafka",
                "cannot spawn a thread to check the partitioner: {error}");
        }
    }
}

fn report(info: &LogInfo, samples: Result<Samples, Error>) {
    let topic = &info.name;
    match samples.map(|samples| samples.other_partitioner(&*info.router)) {
        Ok(Some(Known { property, name, .. })) => tracing::warn!(
            target: "procession::kafka",
            "topic {topic:?} has records from the partitioner {property}, but this producer chooses partitions as the \
             Java client does, so its records can overtake them; pass `{name}` to `KafkaOptions::router` (in the CLI, \
             `-X partitioner={property}`), or `Murmur2` to keep this choice"
        ),
        Ok(None) => tracing::debug!(
            target: "procession::kafka",
            "topic {topic:?} shows no other partitioner"
        ),
        // A producer need not have the right to read.
        Err(error) => tracing::debug!(
            target: "procession::kafka",
            "cannot check the partitioner of topic {topic:?}: {error}"
        ),
    }
}

/// The key, if it decides the record's partition. librdkafka sends an empty key to any partition.
fn routed_key(record: &Record) -> Option<&GroupKey> {
    record.key().filter(|key| **key != "" && record.headers().get(LETTER_HEADER).is_none())
}

#[derive(Clone, Copy)]
struct Known {
    /// The value of librdkafka's `partitioner`.
    property: &'static str,
    name: &'static str,
    router: &'static dyn Router,
}

struct Samples {
    old: Sample,
    recent: Sample,
}

impl Samples {
    async fn read(reader: &Reader, info: &Arc<LogInfo>) -> Result<Self, Error> {
        // The check must not change the partition count that the log sends with.
        let known = || {
            let info = Arc::clone(info);
            move || Ok(info)
        };
        let starts = reader.ends(known(), Position::Earliest).await?;
        let ends = reader.ends(known(), Position::End).await?;
        let filled = starts.into_iter().zip(ends).zip(0..).filter(|((start, end), _)| start < end);
        let empty = || Sample { keys: Vec::new(), partitions: info.partitions };
        let (mut old, mut recent) = (empty(), empty());
        for ((start, end), number) in filled.take(PARTITIONS) {
            let length = end.get() - start.get();
            let oldest = (start, RECORDS.min(length.div_ceil(4)));
            let newest = (Offset::new(end.get() - RECORDS.min(length)), RECORDS);
            for (sample, (from, records)) in [(&mut old, oldest), (&mut recent, newest)] {
                let (partition, max) = (Partition::new(number), Budget::new(records, 1 << 20));
                for chunk in reader.read(known(), &[Want { partition, from, max }], max).await? {
                    sample.add(partition, &chunk.records);
                }
            }
        }
        Ok(Self { old, recent })
    }

    fn other_partitioner(&self, own: &dyn Router) -> Option<Known> {
        self.old.other_partitioner(own).or_else(|| self.recent.other_partitioner(own))
    }

    fn mismatch(self, own: &dyn Router, is_named: bool) -> Option<PartitionerMismatch> {
        let Self { old, recent } = self;
        let (first, latest) = (old.better_than(own), recent.better_than(own));
        // The recent records may be from an earlier run of this producer.
        let is_recent = recent.misses(own) > 0;
        if !is_recent && (first.is_none() || is_named) {
            return None;
        }
        let sample = if is_recent { &recent } else { &old };
        let (misplaced, sampled) = (sample.misses(own), sample.keys.len());
        let was_own = !old.keys.is_empty() && old.misses(own) == 0;
        let fitting = first.or(latest).filter(|it| !was_own || old.misses(it.router) == 0);
        let is_certain = !is_named && fitting.is_some_and(|it| recent.misses(it.router) == 0);
        let keys = old.keys.into_iter().chain(recent.keys).map(|(key, _)| key);
        Some(PartitionerMismatch {
            misplaced,
            sampled,
            is_recent,
            fitting: fitting.map(|it| it.property),
            was_own,
            endangered: if is_certain { keys.collect() } else { HashSet::new() },
        })
    }
}

struct Sample {
    keys: Vec<(GroupKey, Partition)>,
    partitions: NonZeroU32,
}

impl Sample {
    fn add(&mut self, partition: Partition, records: &[Stored]) {
        let keys = records.iter().filter_map(|stored| routed_key(&stored.record));
        self.keys.extend(keys.map(|key| (key.clone(), partition)));
    }

    fn fits(&self, router: &dyn Router, (key, partition): &(GroupKey, Partition)) -> bool {
        router.route(key.as_ref(), self.partitions) == partition.get()
    }

    fn misses(&self, router: &dyn Router) -> usize {
        self.keys.iter().filter(|it| !self.fits(router, it)).count()
    }

    /// The known partitioner that best explains the sample, if it does so clearly better than `own`.
    fn better_than(&self, own: &dyn Router) -> Option<Known> {
        let best = KNOWN.into_iter().min_by_key(|it| self.misses(it.router));
        best.filter(|it| 2 * self.misses(it.router) < self.misses(own))
    }

    /// The known partitioner that explains nine tenths of the keys that `own` does not. If growth has moved them, or
    /// their producer chose partitions itself, it explains each only by chance.
    fn other_partitioner(&self, own: &dyn Router) -> Option<Known> {
        let misplaced: HashSet<_> = self.keys.iter().filter(|it| !self.fits(own, it)).collect();
        let bits_per_key = f64::from(self.partitions.get()).log2();
        KNOWN.into_iter().find(|known| {
            let explained = misplaced.iter().filter(|it| self.fits(known.router, it));
            // FNV-1a deals out keys that differ only in their last byte in turn, as a producer might. They count once.
            let ignored = usize::from(known.router.id() == Fnv1a.id());
            let stems: HashSet<_> = (explained.clone())
                .map(|(key, _)| &key.as_bytes()[..key.as_bytes().len() - ignored])
                .collect();
            10 * explained.count() >= 9 * misplaced.len()
                && stems.len() as f64 * bits_per_key >= EVIDENCE_BITS
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The partitioner that is blamed if `place` has chosen the partitions of these keys.
    fn blamed(
        partitions: u32,
        keys: impl Iterator<Item = u32>,
        place: impl Fn(u32, &[u8]) -> u32,
    ) -> Option<&'static str> {
        let place = |number| {
            let key = GroupKey::from(format!("case-{number}"));
            let partition = Partition::new(place(number, key.as_ref()));
            (key, partition)
        };
        let sample = Sample { keys: keys.map(place).collect(), partitions: count(partitions) };
        sample.other_partitioner(&Murmur2).map(|it| it.name)
    }

    fn count(partitions: u32) -> NonZeroU32 {
        NonZeroU32::new(partitions).unwrap()
    }

    #[test]
    fn another_partitioner_is_named_also_beside_this_one() {
        for partitions in [2, 3, 4, 12, 100] {
            for Known { name, router, .. } in &KNOWN[1..] {
                let place = |number: u32, key: &[u8]| match number % 3 {
                    0 => Murmur2.route(key, count(partitions)),
                    _ => router.route(key, count(partitions)),
                };
                let keys = (0..96).map(|number| number * 7);
                assert_eq!(blamed(partitions, keys, place), Some(*name), "{partitions}");
            }
        }
    }

    #[test]
    fn neither_growth_nor_chosen_partitions_are_blamed_on_a_partitioner() {
        for (from, to) in [(1, 2), (2, 3), (2, 4), (4, 6), (4, 8), (12, 24)] {
            for (first, keys) in (0..40).flat_map(|n| [1, 3, 8, 20, 64].map(|it| (n * 64, it))) {
                let keys = first..first + keys;
                let before = |_, key: &[u8]| Murmur2.route(key, count(from));
                assert_eq!(blamed(to, keys.clone(), before), None, "{from} to {to}, {keys:?}");
                assert_eq!(blamed(to, keys.clone(), |number, _| number % to), None, "{keys:?}");
            }
        }
    }
}

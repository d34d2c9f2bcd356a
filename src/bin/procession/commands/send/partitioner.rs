//! Refuses or warns if the other producers of a topic choose other partitions than `send` would.

use std::collections::HashSet;
use std::num::NonZeroU32;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use procession::{
    Budget, ConsistentCrc32, Error, Fnv1a, GroupKey, Log, Murmur2, Offset, Partition, Position,
    Record, Router, Want,
};

use super::rows::Records;
use crate::location::names_partitioner;

/// The samples are the oldest and the newest records of the first partitions that have any.
const RECORDS: u64 = 32;
const PARTITIONS: usize = 8;
/// How much of a pipe is checked before its first record is sent.
const AHEAD_FOR: Duration = Duration::from_secs(2);
const AHEAD_MAX: Budget = Budget::new(200_000, 64 << 20);
const KNOWN: [(&str, &dyn Router); 3] = [
    ("murmur2_random", &Murmur2),
    ("consistent_random", &ConsistentCrc32),
    ("fnv1a_random", &Fnv1a),
];

/// The topic has records in other partitions than this command chooses.
pub(super) struct Mismatch {
    pub(super) message: String,
    /// The keys that `send` refuses: those in the sample if the default partitioner is certainly wrong, otherwise none.
    refused: HashSet<GroupKey>,
}

impl Mismatch {
    pub(super) async fn find(log: &impl Log) -> Option<Self> {
        let info = log.info();
        if info.partitions.get() == 1 {
            return None;
        }
        // A producer need not have the right to read.
        let ([old, recent], own) = (Sample::read(log).await.ok()?, &*info.router);
        let (first, latest) = (old.better_than(own), recent.better_than(own));
        // The recent records may be from an earlier run of this command.
        let (sample, age) = match recent.misses(own) {
            0 if first.is_none() || names_partitioner() => return None,
            0 => (&old, "old"),
            _ => (&recent, "recent"),
        };
        let was_own = !old.keys.is_empty() && old.misses(own) == 0;
        let fitting = first.or(latest).filter(|(_, it)| !was_own || old.misses(*it) == 0);
        let advice = match fitting {
            Some((name, _)) => format!("pass `-X partitioner={name}`"),
            None if was_own => {
                "its oldest records fit this partitioner, so find the producer that uses another"
                    .to_owned()
            }
            None => "unless the topic has just grown, set `-X partitioner` as its producers do"
                .to_owned(),
        };
        let message = format!(
            "{} of {} {age} records of topic {:?} are not in the partition that this command chooses for their key, \
             so its records can overtake them; {advice}",
            sample.misses(own),
            sample.keys.len(),
            info.name
        );
        let is_certain =
            !names_partitioner() && fitting.is_some_and(|(_, it)| recent.misses(it) == 0);
        let keys = old.keys.into_iter().chain(recent.keys).map(|(key, _)| key);
        Some(Self { message, refused: if is_certain { keys.collect() } else { HashSet::new() } })
    }

    pub(super) fn can_refuse(&self) -> bool {
        !self.refused.is_empty()
    }

    pub(super) fn check(&self, (line, record): &(u64, Record)) -> Result<(), String> {
        if record.key().is_some_and(|key| self.refused.contains(key)) {
            return Err(format!(
                "cannot send line {line}, whose key is in the topic: {}",
                self.message
            ));
        }
        Ok(())
    }

    /// For input that can be read only once: checks its start now, and the rest as it arrives.
    pub(super) fn guard(self, mut rows: Records) -> Result<Records, String> {
        let (sender, receiver) = mpsc::sync_channel(16);
        let reading =
            thread::Builder::new().spawn(move || rows.all(|row| sender.send(row).is_ok()));
        reading.map_err(|e| format!("cannot start a thread: {e}"))?;
        let (mut ahead, mut left, started) = (Vec::new(), AHEAD_MAX, Instant::now());
        while !left.is_spent()
            && let Ok(row) = receiver.recv_timeout(AHEAD_FOR.saturating_sub(started.elapsed()))
        {
            row.iter().try_for_each(|it| self.check(it))?;
            left = left
                .minus(Budget::new(1, row.as_ref().map_or(0, |(_, it)| it.size_bytes() as u64)));
            ahead.push(row);
        }
        let rest =
            receiver.into_iter().map(move |row| row.and_then(|it| self.check(&it).map(|()| it)));
        Ok(Box::new(ahead.into_iter().chain(rest)))
    }
}

struct Sample {
    keys: Vec<(GroupKey, Partition)>,
    partitions: NonZeroU32,
}

impl Sample {
    /// The oldest and the newest records.
    async fn read(log: &impl Log) -> Result<[Self; 2], Error> {
        let bounds =
            log.ends(Position::Earliest).await?.into_iter().zip(log.ends(Position::End).await?);
        let filled = bounds.zip(0..).filter(|((start, end), _)| start < end);
        let mut samples =
            [(); 2].map(|()| Self { keys: Vec::new(), partitions: log.info().partitions });
        for ((start, end), number) in filled.take(PARTITIONS) {
            let length = end.get() - start.get();
            let oldest = (start, RECORDS.min(length.div_ceil(4)));
            let newest = (Offset::new(end.get() - RECORDS.min(length)), RECORDS);
            for (sample, (from, records)) in samples.iter_mut().zip([oldest, newest]) {
                let (partition, max) = (Partition::new(number), Budget::new(records, 1 << 20));
                for chunk in log.read(&[Want { partition, from, max }], max).await? {
                    // librdkafka sends an empty key to any partition.
                    let keys =
                        chunk.records.iter().filter_map(|it| it.key()).filter(|key| **key != "");
                    sample.keys.extend(keys.map(|key| (key.clone(), partition)));
                }
            }
        }
        Ok(samples)
    }

    fn misses(&self, router: &dyn Router) -> usize {
        self.keys
            .iter()
            .filter(|(key, at)| router.route(key.as_ref(), self.partitions) != at.get())
            .count()
    }

    /// The known partitioner that best explains the sample, if it does so clearly better than `own`.
    fn better_than(&self, own: &dyn Router) -> Option<(&'static str, &'static dyn Router)> {
        let best = KNOWN.into_iter().min_by_key(|(_, it)| self.misses(*it));
        best.filter(|(_, it)| 2 * self.misses(*it) < self.misses(own))
    }
}

//! Notices partitions whose fetches return nothing, although their leaders have records.
//!
//! Before Kafka 3.8, a broker abandons a read from tiered storage after the fetch's wait. librdkafka
//! repeats such fetches forever and reports nothing. Positions are sampled, so records cost nothing.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use procession_core::{Offset, PartitionId};

/// The shortest interval between samples.
const SAMPLE_EVERY: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct Starvation {
    interval: Duration,
    sample_at: Instant,
    /// The partitions that have been fetched without a pause since the last sample.
    samples: BTreeMap<PartitionId, Sample>,
    is_reported: bool,
}

#[derive(Debug)]
struct Sample {
    position: Offset,
    /// The position at which the partition last had no more records.
    end: Option<Offset>,
    /// It has reached its end since the last sample.
    has_ended: bool,
    /// Its leader has records above `position`.
    is_behind: bool,
}

/// The partitions that have not advanced since the last sample.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Stalled {
    /// Their ends must be looked up.
    pub(crate) suspected: Vec<PartitionId>,
    /// Their leaders had more records a whole interval ago.
    pub(crate) starved: Vec<PartitionId>,
}

impl Starvation {
    pub(crate) fn new(fetch_wait: Duration, now: Instant) -> Self {
        let interval = SAMPLE_EVERY.max(2 * fetch_wait);
        Self { interval, sample_at: now, samples: BTreeMap::new(), is_reported: false }
    }

    pub(crate) const fn sample_at(&self) -> Instant {
        self.sample_at
    }

    /// librdkafka has reported the end of a partition.
    pub(crate) fn reached_end(&mut self, partition: PartitionId, end: Offset) {
        if let Some(sample) = self.samples.get_mut(&partition) {
            (sample.end, sample.has_ended) = (Some(end), true);
        }
    }

    /// A lookup has returned the end of a partition.
    pub(crate) fn found_end(&mut self, partition: PartitionId, end: Offset) {
        if let Some(sample) = self.samples.get_mut(&partition) {
            sample.is_behind = end > sample.position;
            sample.end = (!sample.is_behind).then_some(sample.position);
        }
    }

    /// The partition is paused or lost, so it is not expected to advance.
    pub(crate) fn interrupted(&mut self, partition: PartitionId) {
        self.samples.remove(&partition);
    }

    /// Compares the positions of the partitions that are being fetched with the last sample.
    pub(crate) fn sample(
        &mut self,
        positions: impl Iterator<Item = (PartitionId, Offset)>,
        now: Instant,
    ) -> Stalled {
        self.sample_at = now + self.interval;
        let before = std::mem::take(&mut self.samples);
        let (mut stalled, mut is_busy) = (Stalled::default(), false);
        for (partition, position) in positions {
            let mut sample = Sample { position, end: None, has_ended: false, is_behind: false };
            if let Some(last) = before.get(&partition) {
                sample.end = last.end;
                if last.position != position {
                    is_busy |= !last.has_ended;
                } else if last.end != Some(position) {
                    sample.is_behind = last.is_behind;
                    match last.is_behind {
                        true => stalled.starved.push(partition),
                        false => stalled.suspected.push(partition),
                    }
                }
            }
            self.samples.insert(partition, sample);
        }
        self.is_reported &= !stalled.starved.is_empty();
        // The backlog of another partition may fill every response.
        if is_busy { Stalled::default() } else { stalled }
    }

    /// Returns whether the starvation is new.
    pub(crate) const fn report(&mut self) -> bool {
        !std::mem::replace(&mut self.is_reported, true)
    }

    pub(crate) const fn is_reported(&self) -> bool {
        self.is_reported
    }
}

#[cfg(test)]
mod tests {
    use procession_core::{LogId, Partition};

    use super::*;

    const P: PartitionId = PartitionId::new(LogId::new(0), Partition::new(0));
    const Q: PartitionId = PartitionId::new(LogId::new(0), Partition::new(1));

    fn sample(starvation: &mut Starvation, positions: [u64; 2]) -> Stalled {
        starvation.sample([P, Q].into_iter().zip(positions.map(Offset::new)), Instant::now())
    }

    #[test]
    fn a_partition_starves_if_it_stays_behind_its_leader() {
        let mut starvation = Starvation::new(Duration::ZERO, Instant::now());
        sample(&mut starvation, [0, 0]);
        assert_eq!(sample(&mut starvation, [0, 0]).suspected, [P, Q]);
        starvation.found_end(P, Offset::new(9));
        starvation.found_end(Q, Offset::ZERO);
        assert_eq!(
            sample(&mut starvation, [0, 0]),
            Stalled { suspected: vec![], starved: vec![P] }
        );
        assert!(starvation.report() && !starvation.report());
        sample(&mut starvation, [1, 0]);
        assert!(!starvation.is_reported());
    }

    #[test]
    fn a_pause_or_the_backlog_of_another_partition_is_no_starvation() {
        let mut starvation = Starvation::new(Duration::ZERO, Instant::now());
        sample(&mut starvation, [0, 0]);
        starvation.found_end(P, Offset::new(9));
        assert_eq!(sample(&mut starvation, [0, 100]), Stalled::default());
        starvation.reached_end(Q, Offset::new(150));
        assert_eq!(sample(&mut starvation, [0, 200]).starved, [P]);
        starvation.interrupted(P);
        assert!(sample(&mut starvation, [0, 200]).starved.is_empty());
    }
}

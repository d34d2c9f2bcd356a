//! Estimates which groups get the most records, from a sample and in constant memory (Space-Saving).

use std::time::{Duration, Instant};

use crate::executor::Scope;
use crate::log::Chunk;
use crate::types::{GroupKey, PartitionId};

/// A group with more than this fraction of the records is always found.
const COUNTERS: usize = 64;
/// The rates cover the current window and the one before.
const WINDOW: Duration = Duration::from_secs(10);
/// Of each chunk, this many records are sampled, and one more per `SAMPLE_EVERY`.
const SAMPLES_MIN: usize = 4;
const SAMPLE_EVERY: usize = 128;

pub(crate) struct Rates {
    current: Vec<Counter>,
    previous: Option<Vec<Counter>>,
    since: Option<Instant>,
    random: fastrand::Rng,
}

struct Counter {
    scope: Scope,
    records: f64,
    /// The part of `records` that it took over from the counter that it replaced.
    inherited: f64,
}

impl Rates {
    pub(crate) fn new() -> Self {
        Self {
            current: Vec::new(),
            previous: None,
            since: None,
            random: fastrand::Rng::with_seed(1),
        }
    }

    pub(crate) fn sample(&mut self, partition: PartitionId, chunk: &Chunk, now: Instant) {
        self.rotate(now);
        let all = chunk.records.len();
        let samples = all.min(SAMPLES_MIN + all / SAMPLE_EVERY);
        for part in 0..samples {
            // A fixed stride could follow a pattern in the keys.
            let stored =
                &chunk.records[self.random.usize(part * all / samples..(part + 1) * all / samples)];
            self.count(partition, stored.key(), all as f64 / samples as f64);
        }
    }

    fn count(&mut self, partition: PartitionId, key: Option<&GroupKey>, records: f64) {
        let is_same =
            |it: &&mut Counter| it.scope.partition == partition && it.scope.key.as_ref() == key;
        if let Some(counter) = self.current.iter_mut().find(is_same) {
            counter.records += records;
            return;
        }
        let scope = Scope { partition, key: key.map(GroupKey::detached) };
        if self.current.len() < COUNTERS {
            self.current.push(Counter { scope, records, inherited: 0.0 });
        } else if let Some(least) =
            self.current.iter_mut().min_by(|a, b| a.records.total_cmp(&b.records))
        {
            *least = Counter { scope, records: least.records + records, inherited: least.records };
        }
    }

    /// The groups with the highest rates in records per second, highest first.
    pub(crate) fn top(&mut self, count: usize, now: Instant) -> Vec<(Scope, f64)> {
        let elapsed =
            self.rotate(now) + if self.previous.is_some() { WINDOW } else { Duration::ZERO };
        let mut rates: Vec<(Scope, f64)> = Vec::new();
        for counter in self.current.iter().chain(self.previous.iter().flatten()) {
            let rate = (counter.records - counter.inherited) / elapsed.as_secs_f64().max(1.0);
            match rates.iter_mut().find(|(scope, _)| *scope == counter.scope) {
                Some((_, sum)) => *sum += rate,
                None => rates.push((counter.scope.clone(), rate)),
            }
        }
        rates.sort_by(|a, b| b.1.total_cmp(&a.1));
        rates.truncate(count);
        rates
    }

    /// Returns the age of the current window.
    fn rotate(&mut self, now: Instant) -> Duration {
        let since = self.since.get_or_insert(now);
        let elapsed = now.saturating_duration_since(*since);
        if elapsed >= 2 * WINDOW {
            (self.previous, self.current, *since) = (None, Vec::new(), now);
        } else if elapsed >= WINDOW {
            (self.previous, *since) = (Some(std::mem::take(&mut self.current)), *since + WINDOW);
        }
        now.saturating_duration_since(*since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consumer::state::fixtures::{PARTITION, chunk, scope};

    #[test]
    fn a_hot_group_is_found_among_unique_keys_and_forgotten_when_it_stops() {
        let (mut rates, start) = (Rates::new(), Instant::now());
        for tick in 0..1_500_u64 {
            let key =
                |n: u64| if n.is_multiple_of(4) { "hot".to_owned() } else { format!("{tick}-{n}") };
            rates.sample(
                PARTITION,
                &chunk(0, (0..20).map(key)),
                start + Duration::from_millis(10 * tick),
            );
        }
        let top = rates.top(2, start + Duration::from_secs(15));
        assert_eq!(top[0].0, scope("hot"));
        assert!((450.0..550.0).contains(&top[0].1) && top[1].1 < 1.0, "{top:?}");
        assert_eq!(rates.top(2, start + Duration::from_secs(31)), []);
    }
}

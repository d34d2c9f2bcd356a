//! A log-linear histogram that takes a value in a few nanoseconds and without a recorder.

/// The bits of an `f64` that are dropped to get its bucket. That leaves 32 buckets per power of two, each at most
/// 3.2 % wide.
const SHIFT: u32 = 52 - 5;
/// Values outside this range, about 1 µs to 136 years, share its first or last bucket.
const RANGE: (f64, f64) = (1.0 / (1 << 20) as f64, (1_u64 << 32) as f64);

/// Durations in seconds.
#[derive(Debug, Default)]
pub(crate) struct Distribution {
    buckets: Vec<Bucket>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Bucket {
    count: u64,
    sum: f64,
}

impl Distribution {
    /// A negative duration, which clock skew can cause, counts as zero.
    #[inline]
    pub(crate) fn add(&mut self, seconds: f64) {
        let bits = seconds.clamp(RANGE.0, RANGE.1).to_bits();
        let index = ((bits - RANGE.0.to_bits()) >> SHIFT) as usize;
        if index >= self.buckets.len() {
            self.buckets.resize(index + 1, Bucket::default());
        }
        let bucket = &mut self.buckets[index];
        bucket.count += 1;
        bucket.sum += seconds.max(0.0);
    }

    /// The mean and the count of each bucket, slowest first.
    ///
    /// If there are more than `max` values, the counts are scaled to add up to `max`. The number of values above any
    /// threshold is rounded up, so the quantiles stay the same and the slowest value is always kept.
    pub(crate) fn values(&self, max: u64) -> impl Iterator<Item = (f64, usize)> {
        let total: u64 = self.buckets.iter().map(|bucket| bucket.count).sum();
        let (mut seen, mut kept) = (0, 0);
        self.buckets.iter().rev().filter(|bucket| bucket.count > 0).filter_map(move |bucket| {
            seen += bucket.count;
            let count = seen.saturating_mul(max.min(total)).div_ceil(total) - kept;
            kept += count;
            (count > 0).then(|| (bucket.sum / bucket.count as f64, count as usize))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(values: &[(f64, usize)]) -> Distribution {
        let mut distribution = Distribution::default();
        for &(value, count) in values {
            (0..count).for_each(|_| distribution.add(value));
        }
        distribution
    }

    #[test]
    fn below_the_limit_the_count_and_the_sum_are_exact() {
        let distribution = of(&[(-3.0, 1), (1.0, 1), (1.015625, 1), (1.0625, 2), (1e12, 1)]);
        let values: Vec<_> = distribution.values(6).collect();
        assert_eq!(values, [(1e12, 1), (1.0625, 2), (1.0078125, 2), (0.0, 1)]);
        assert_eq!(Distribution::default().values(6).count(), 0);
    }

    #[test]
    fn thinning_keeps_the_quantiles_and_the_slowest_value() {
        let distribution = of(&[(0.125, 90_000), (0.5, 9_999), (60.0, 1)]);
        let values: Vec<_> = distribution.values(1_000).collect();
        assert_eq!(values, [(60.0, 1), (0.5, 99), (0.125, 900)]);
    }
}

//! Sums the ordering keys of a partition's records, so that the next owner can tell whether its extractor agrees.
//!
//! A cursor stands for "the records with this key". Under an extractor that returns another key for one of them, that
//! record would count as finished. The same holds for a tenant's cursor and the tenant function.

use std::collections::VecDeque;

use siphasher::sip::SipHasher13;

use crate::types::{GroupKey, KeyDigest, Offset, Stored, TenantRule};

/// There is a point after each record, because retention may delete everything below the committed offset. Beyond
/// this many points, every second one is dropped.
const POINTS_MAX: usize = 4096;

/// Running sums over consecutive records.
#[derive(Clone, Debug)]
pub(crate) struct KeyHistory {
    /// Offsets at which a digest can start, ascending, each with the sum of the records below it.
    points: VecDeque<(Offset, u32)>,
    end: Offset,
    sum: u32,
    /// The minimum distance between points.
    spacing: u64,
    tenants: Option<TenantRule>,
}

impl KeyHistory {
    pub(crate) fn new(from: Offset) -> Self {
        Self { points: [(from, 0)].into(), end: from, sum: 0, spacing: 1, tenants: None }
    }

    /// Makes the sums depend on the tenant of each key too.
    pub(crate) fn with_tenants(self, rule: Option<&TenantRule>) -> Self {
        Self { tenants: rule.cloned(), ..self }
    }

    pub(crate) const fn end(&self) -> Offset {
        self.end
    }

    /// Adds the records that it does not have yet. They have their ordering keys, and no other is below `next`.
    pub(crate) fn add(&mut self, records: &[Stored], next: Offset) {
        let known = records.partition_point(|it| it.offset < self.end);
        for stored in &records[known..] {
            self.push(stored.offset, stored.key());
        }
        self.advance(next);
    }

    /// Adds a record with this key at every further offset below `next`.
    pub(crate) fn assume(&mut self, key: Option<&GroupKey>, next: Offset) {
        (self.end.get()..next.get()).for_each(|offset| self.push(Offset::new(offset), key));
    }

    #[inline]
    fn push(&mut self, offset: Offset, key: Option<&GroupKey>) {
        let tenant = self.tenants.as_ref().zip(key).map(|(rule, key)| rule.hash_of(key));
        let hasher = SipHasher13::new_with_keys(
            offset.get(),
            tenant.unwrap_or_else(|| key.is_none().into()),
        );
        self.sum = self.sum.wrapping_add(hasher.hash(key.map_or(&[], AsRef::as_ref)) as u32);
        self.advance(offset.after());
    }

    fn advance(&mut self, end: Offset) {
        self.end = self.end.max(end);
        if self.points.back().is_none_or(|(at, _)| self.end.get() - at.get() >= self.spacing) {
            self.points.push_back((self.end, self.sum));
        }
        if self.points.len() > POINTS_MAX {
            self.points = self.points.iter().copied().step_by(2).collect();
            self.update_spacing();
        }
    }

    /// The digest of all records from `next` on, and of a few before.
    pub(crate) fn digest(&self, next: Offset) -> KeyDigest {
        let (from, below) = self.points[self.point_at(next)];
        KeyDigest { from, to: self.end, sum: self.sum.wrapping_sub(below) }
    }

    /// No later digest starts below `next`.
    pub(super) fn forget_below(&mut self, next: Offset) {
        self.points.drain(..self.point_at(next));
        self.update_spacing();
    }

    fn update_spacing(&mut self) {
        self.spacing = ((self.end.get() - self.points[0].0.get()) / POINTS_MAX as u64).max(1);
    }

    fn point_at(&self, offset: Offset) -> usize {
        self.points.partition_point(|(at, _)| *at <= offset).saturating_sub(1)
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;
    use crate::types::{Record, RoutingEpoch, Timestamp};

    fn history(offsets: Range<u64>, chunk: usize, key: fn(u64) -> &'static str) -> KeyHistory {
        let (log_time, routing) = (Timestamp::default(), RoutingEpoch::FIRST);
        let mut history = KeyHistory::new(Offset::new(offsets.start));
        let record = |at| {
            let record = Record::new(key(at), "");
            Stored { offset: Offset::new(at), sequence: None, log_time, routing, record }
        };
        for records in offsets.map(record).collect::<Vec<_>>().chunks(chunk) {
            let next = records[records.len() - 1].offset.after();
            // A new owner reads some records twice.
            (0..2).for_each(|_| history.add(records, next));
        }
        history
    }

    #[test]
    fn a_digest_depends_on_each_key_in_its_range_and_on_nothing_else() {
        let mut long = history(0..5_000, 1, |_| "a");
        assert!(long.points.len() <= POINTS_MAX);
        long.forget_below(Offset::new(3_001));
        let digest = long.digest(Offset::new(3_001));
        assert!((2_980..=3_001).contains(&digest.from.get()), "{digest:?}");
        let again = |key| history(digest.from.get()..5_000, 77, key).digest(digest.from);
        assert_eq!(again(|_| "a"), digest);
        assert_ne!(again(|at| if at == 4_999 { "b" } else { "a" }), digest);
    }
}

//! Sums the ordering keys of a partition's records, so that the next owner can tell whether its extractor agrees.
//!
//! A cursor stands for "the records with this key". Under an extractor that returns another key for one of them, that
//! record would count as finished. The same holds for a tenant's cursor and the tenant function.

use std::collections::VecDeque;

use siphasher::sip::SipHasher13;

use crate::types::{
    GroupKey, IsolatedProgress, KeyDigest, Offset, Progress, Ranges, Stored, TenantRule,
    UnfinishedSum,
};

/// About this many evenly spaced points stay, beside those at which the progress may have a range start or end.
const SPACED_POINTS: usize = 4096;

/// Running sums over consecutive records.
///
/// Retention removes finished records, so a digest must be able to leave out exactly those. Each record therefore gets
/// a point, and the points around the unfinished records of the offset window stay. The budget bounds their number.
#[derive(Clone, Debug)]
pub(crate) struct KeyHistory {
    /// Ascending offsets, each with the sum of the records below it. The last one is the end.
    points: VecDeque<(Offset, u32)>,
    /// The number of points that were left the last time that some were dropped.
    kept: usize,
    /// The `next` of the newest progress, and the ranges that any has had.
    next: Offset,
    finished: Ranges,
    resumed: Option<Resumed>,
    tenants: Option<TenantRule>,
}

/// Finds the records that will enter the offset window, while a claim reads ahead of the executor.
#[derive(Clone, Debug)]
struct Resumed {
    isolated: IsolatedProgress,
    edges: Vec<Offset>,
    edges_max: usize,
}

impl KeyHistory {
    pub(crate) fn new(from: Offset) -> Self {
        let (points, finished) = ([(from, 0)].into(), Ranges::default());
        Self { points, kept: 0, next: from, finished, resumed: None, tenants: None }
    }

    /// Makes the sums depend on the tenant of each key too.
    pub(crate) fn with_tenants(self, rule: Option<&TenantRule>) -> Self {
        Self { tenants: rule.cloned(), ..self }
    }

    /// Prepares it for the records of stored progress, whose digest leaves out the `finished` ones. The window holds at
    /// most `records_max`.
    pub(crate) fn resuming(self, progress: &Progress, finished: Ranges, records_max: u64) -> Self {
        let resumed = progress.isolated_under(self.tenants.as_ref()).map(|isolated| {
            let ranges = progress.done.iter().chain(isolated.others.done.iter());
            let edges: Vec<_> =
                ranges.flat_map(<[Offset; 2]>::from).chain([isolated.others.next]).collect();
            let more = usize::try_from(records_max.saturating_mul(2)).unwrap_or(usize::MAX);
            Resumed { edges_max: edges.len().saturating_add(more), edges, isolated }
        });
        Self { next: progress.next, finished, resumed, ..self }
    }

    /// The executor has the progress now.
    pub(super) fn started(self) -> Self {
        Self { resumed: None, ..self }
    }

    pub(crate) fn end(&self) -> Offset {
        self.last().0
    }

    /// Adds the records that it does not have yet. They have their ordering keys, and no other is below `next`.
    /// `edges` returns the offsets below them at which later progress may have a range start or end.
    pub(crate) fn add(
        &mut self,
        records: &[Stored],
        next: Offset,
        edges: impl FnOnce() -> Vec<Offset>,
    ) {
        let (end, mut sum) = self.last();
        // The window lacks the records of a chunk that is read again, and their points must stay.
        let is_new = records.first().map_or(next > end, |first| first.offset >= end);
        if is_new && self.points.len() > 2 * self.kept.max(SPACED_POINTS) {
            self.thin(edges());
        }
        for stored in &records[records.partition_point(|it| it.offset < end)..] {
            sum = sum.wrapping_add(self.hash(stored.offset, stored.key()));
            self.points.push_back((stored.offset.after(), sum));
            if let Some(resumed) = &mut self.resumed {
                resumed.see(stored);
            }
        }
        if self.end() < next {
            self.points.push_back((next, sum));
        }
    }

    /// Takes each progress that may be committed, in order.
    pub(super) fn note(&mut self, progress: &Progress, has_cursors: bool) {
        self.next = progress.next;
        if !has_cursors {
            self.finished.clone_from(&progress.done);
        } else if self.finished != progress.done {
            // Under a size limit, the progress drops its ranges when groups are isolated.
            self.finished = Progress::default()
                .and_ranges(self.finished.iter().chain(progress.done.iter()))
                .done;
        }
    }

    /// The digest of all records from `next` on, and of a few before if a cursor has moved into a long backlog.
    pub(crate) fn digest(&self, next: Offset) -> KeyDigest {
        let (from, below) = self.point_at(next);
        let (to, mut finished) = (self.end(), Ranges::default());
        let ranges = self.finished.iter().filter(|(_, end)| from < *end);
        ranges.for_each(|(start, end)| finished.push(start, end));
        let sum = self.last().1.wrapping_sub(below);
        let left = sum.wrapping_sub(self.sum_of(&finished, from));
        let unfinished = (!finished.is_empty()).then_some(UnfinishedSum { finished, sum: left });
        KeyDigest { from, to, sum, unfinished }
    }

    /// Whether its records are those of the digest, apart from the finished ones that the digest can leave out.
    pub(crate) fn confirms(&self, digest: &KeyDigest) -> bool {
        self.confirms_with(digest, |_| 0)
    }

    /// The same, if the digest's offsets below its start had records with this key.
    pub(crate) fn confirms_assuming(&self, digest: &KeyDigest, key: Option<&GroupKey>) -> bool {
        self.confirms_with(digest, |finished| {
            let offsets = (digest.from.get()..self.points[0].0.get()).map(Offset::new);
            let hashes = offsets.filter(|at| !finished.contains(*at)).map(|at| self.hash(at, key));
            hashes.fold(0, u32::wrapping_add)
        })
    }

    /// `removed` returns the sum of the records below its start that are not in the given ranges.
    fn confirms_with(&self, digest: &KeyDigest, removed: impl Fn(&Ranges) -> u32) -> bool {
        let without = |finished: &Ranges| {
            let left = self.last().1.wrapping_sub(self.sum_of(finished, self.points[0].0));
            left.wrapping_add(removed(finished))
        };
        without(&Ranges::default()) == digest.sum
            || digest.unfinished.as_ref().is_some_and(|it| without(&it.finished) == it.sum)
    }

    /// No later digest starts below `next`.
    pub(super) fn forget_below(&mut self, next: Offset) {
        self.points.drain(..self.index_at(next));
        self.kept = self.kept.min(self.points.len());
        self.points.shrink_to(4 * self.points.len().max(SPACED_POINTS / 2));
    }

    fn thin(&mut self, mut edges: Vec<Offset>) {
        edges.extend(self.finished.iter().flat_map(<[Offset; 2]>::from).chain([self.next]));
        edges.extend(self.resumed.iter().flat_map(|it| &it.edges));
        edges.sort();
        let (mut edges, mut last) = (edges.into_iter().peekable(), self.points[0].0);
        let spacing = (self.end().get() - last.get()) / SPACED_POINTS as u64;
        let mut points = VecDeque::new();
        for (index, &(at, sum)) in self.points.iter().enumerate() {
            let following = self.points.get(index + 1).map(|it| it.0);
            let mut stays = index == 0 || following.is_none() || at.get() - last.get() >= spacing;
            while edges.next_if(|edge| Some(*edge) < following).is_some() {
                stays = true;
            }
            if stays {
                points.push_back((at, sum));
                last = at;
            }
        }
        (self.kept, self.points) = (points.len(), points);
    }

    #[inline]
    fn hash(&self, offset: Offset, key: Option<&GroupKey>) -> u32 {
        let tenant = self.tenants.as_ref().zip(key).map(|(rule, key)| rule.hash_of(key));
        let hasher = SipHasher13::new_with_keys(
            offset.get(),
            tenant.unwrap_or_else(|| key.is_none().into()),
        );
        hasher.hash(key.map_or(&[], AsRef::as_ref)) as u32
    }

    /// The sum of the records in these ranges, from `from` on.
    fn sum_of(&self, ranges: &Ranges, from: Offset) -> u32 {
        let below = |offset: Offset| self.point_at(offset.max(from)).1;
        ranges
            .iter()
            .map(|(start, end)| below(end).wrapping_sub(below(start)))
            .fold(0, u32::wrapping_add)
    }

    fn last(&self) -> (Offset, u32) {
        self.points[self.points.len() - 1]
    }

    fn point_at(&self, offset: Offset) -> (Offset, u32) {
        self.points[self.index_at(offset)]
    }

    fn index_at(&self, offset: Offset) -> usize {
        self.points.partition_point(|(at, _)| *at <= offset).saturating_sub(1)
    }
}

impl Resumed {
    fn see(&mut self, stored: &Stored) {
        if self.edges.len() < self.edges_max
            && !self.isolated.others.covers(stored.offset)
            && self.isolated.is_among_others(stored.key())
        {
            self.edges.extend([stored.offset, stored.offset.after()]);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;
    use crate::types::{Record, RoutingEpoch, Timestamp};

    /// Offset 20,001 is unfinished.
    fn history(
        offsets: impl Iterator<Item = u64>,
        chunk: usize,
        key: fn(u64) -> &'static str,
    ) -> KeyHistory {
        let (log_time, routing) = (Timestamp::default(), RoutingEpoch::FIRST);
        let record = |at| {
            let record = Record::new(key(at), "");
            Stored { offset: Offset::new(at), sequence: None, log_time, routing, record }
        };
        let all: Vec<_> = offsets.map(record).collect();
        let mut history = KeyHistory::new(all[0].offset);
        for records in all.chunks(chunk) {
            let next = records[records.len() - 1].offset.after();
            let edges = || [1, 20_001, 20_002].map(Offset::new).into();
            // A new owner reads some records twice.
            (0..2).for_each(|_| history.add(records, next, edges));
        }
        history
    }

    #[test]
    fn a_digest_depends_on_each_key_in_its_range_and_on_nothing_else() {
        let mut long = history(0..50_000, 1, |_| "a");
        assert!(long.points.len() <= 4 * SPACED_POINTS);
        long.forget_below(Offset::new(3_001));
        let digest = long.digest(Offset::new(3_001));
        assert!((2_970..=3_001).contains(&digest.from.get()), "{digest:?}");
        let again = |key| history(digest.from.get()..50_000, 77, key).digest(digest.from);
        assert_eq!(again(|_| "a"), digest);
        assert_ne!(again(|at| if at == 49_999 { "b" } else { "a" }), digest);
    }

    #[test]
    fn a_digest_can_leave_out_exactly_the_finished_records() {
        let mut long = history(0..50_000, 100, |_| "a");
        let progress = Progress::default().and((1..20_001).map(Offset::new));
        long.note(&progress, false);
        long.note(&Progress::default(), true);
        let digest = long.digest(Offset::ZERO);
        let confirms = |removed: Range<u64>, key| {
            history((0..50_000).filter(|at| !removed.contains(at)), 77, key).confirms(&digest)
        };
        assert!(confirms(1..20_001, |_| "a") && confirms(500..600, |_| "a"));
        assert!(!confirms(1..20_002, |_| "a"));
        assert!(!confirms(500..600, |at| if at == 20_001 { "b" } else { "a" }));
    }
}

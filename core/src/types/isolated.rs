//! The part of progress that describes isolated groups.
//!
//! It is the first of the [marks](super::Progress::marks), with tag 0:
//!
//! ```text
//! 0: u8 | length: varint | checksum: u32 | ordering: u32 | next: varint | count: varint | count x cursor | others | [covered: varint] | [tenants]
//! cursor: group: u64 | offset - next: varint | witness: varint
//! tenants: count: varint | count x (ranges: varint | ranges x (gap: varint, length: varint))
//! ```
//!
//! Fixed-size numbers are big-endian, and the checksum covers what follows it. `witness` is one more than the
//! distance back from the cursor to a record of the group, or 0 if none is known. `others` is encoded like
//! progress without marks.
//!
//! The last cursors belong to the isolated tenants, if there are any, and `tenants` has the finished ranges above each.
//! `ordering` then identifies the tenant function too. So a reader that does not know tenants uses none of the
//! cursors, and still does not move `next` beyond them.
//!
//! The enclosing progress has the same `next`, which is the lowest unfinished offset of any group. Its finished
//! ranges are none, or those from before the isolation; `covered` is their total length, if there are any. A reader
//! that ignores this mark therefore repeats each group from some record on, in order. Such a reader preserves the
//! mark, so it counts only while the enclosing progress is unchanged.

use bytes::Bytes;
use siphasher::sip::SipHasher13;

use super::progress::{put_varint, take_ranges, take_varint};
use super::{GroupKey, Offset, Progress, Ranges, TenantRule};

pub(super) const TAG: u8 = 0;
/// A witness further back than this is not stored, so that it takes at most three bytes.
const WITNESS_DISTANCE_MAX: u64 = (1 << 21) - 2;

/// What is finished in a partition that has [isolated](crate::ConsumerBuilder::isolated_groups_max) groups; see
/// [`Progress::isolated`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct IsolatedProgress {
    /// The progress of all groups that have no cursor, unless their [tenant](Self::isolated_tenants) has one. It has
    /// no marks.
    pub others: Progress,
    /// One for each isolated group, sorted by [`group`](GroupCursor::group).
    pub cursors: Vec<GroupCursor>,
    /// Identifies the rule that assigned records to groups. The cursors are meaningless under another.
    pub(crate) ordering: u32,
    /// One for each isolated tenant, sorted. The cursor of a group takes precedence.
    pub(crate) tenants: Vec<TenantCursor>,
    /// The reader's tenant function. It is not stored.
    pub(crate) rule: Option<TenantRule>,
}

/// The progress of one isolated tenant. Records without a key are never under it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TenantCursor {
    /// The [hash](TenantRule::hash) of its name.
    pub(crate) tenant: u64,
    /// It has no marks.
    pub(crate) progress: Progress,
}

/// The progress of one isolated group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupCursor {
    /// The [hash](Self::hash) of the group's key.
    pub group: u64,
    /// The group's records below this offset are finished, and the others are not.
    pub next: Offset,
    /// A record of the group at or below `next`. It reveals a key extractor that changed but kept its name.
    pub(crate) witness: Option<Offset>,
}

impl GroupCursor {
    /// The most that a cursor takes, if it is less than 2^42 offsets above the lowest.
    pub(crate) const BYTES_MAX: usize = 8 + 6 + 3;

    /// The stored identity of a group: SipHash-1-3 of its key, with the hash key `(0, 0)`. For the group without
    /// a key, it is the hash of no bytes with `(0, 1)`.
    #[must_use]
    pub fn hash(key: Option<&[u8]>) -> u64 {
        SipHasher13::new_with_keys(0, key.is_none().into()).hash(key.unwrap_or_default())
    }

    pub(crate) fn hash_of(key: Option<&GroupKey>) -> u64 {
        Self::hash(key.map(AsRef::as_ref))
    }
}

impl IsolatedProgress {
    /// The most that the mark and the enclosing progress take beside the cursors and `others`.
    pub(crate) const HEAD_BYTES_MAX: usize = 12 + (1 + 3) + 4 + 4 + 10 + 2;

    /// How much of a progress of `bytes` it may take beside `others`, whose ranges need the rest.
    pub(crate) fn part_of(bytes: usize) -> usize {
        bytes - (bytes / 8).max(512).min(bytes / 2)
    }

    /// The most that it takes beside `others`.
    pub(crate) fn bytes_max(&self) -> usize {
        let ranges: usize = self.tenants.iter().map(|it| it.progress.to_bytes().len()).sum();
        let cursors = self.cursors.len() + self.tenants.len();
        Self::HEAD_BYTES_MAX + cursors * GroupCursor::BYTES_MAX + ranges
    }

    /// Whether the record at `offset`, of the group `key`, is finished. While [tenants](Self::isolated_tenants) are
    /// isolated, some finished records count as unfinished.
    #[must_use]
    pub fn covers(&self, offset: Offset, key: Option<&GroupKey>) -> bool {
        match self.position(key) {
            Some(index) => offset < self.cursors[index].next,
            None => self.shared_by(key).all(|progress| progress.covers(offset)),
        }
    }

    /// Like [`covers`](Self::covers), for a group that is known by its hash and that of its tenant.
    pub(crate) fn covers_hashed(&self, offset: Offset, group: u64, tenant: u64) -> bool {
        if let Ok(index) = self.cursors.binary_search_by_key(&group, |cursor| cursor.group) {
            return offset < self.cursors[index].next;
        }
        match self.tenants.binary_search_by_key(&tenant, |cursor| cursor.tenant) {
            Ok(index) => self.tenants[index].progress.covers(offset),
            Err(_) => self.others.covers(offset),
        }
    }

    /// The number of isolated [tenants](crate::ConsumerBuilder::tenant). Only a consumer with the tenant function can
    /// tell which groups belong to them.
    #[must_use]
    pub const fn isolated_tenants(&self) -> usize {
        self.tenants.len()
    }

    /// The progress that a group without a cursor shares with others. Without the tenant function, each that it may.
    pub(crate) fn shared_by(
        &self,
        key: Option<&GroupKey>,
    ) -> impl Iterator<Item = &Progress> + use<'_> {
        let own = self.tenant_position(key).map(|index| &self.tenants[index].progress);
        let candidates = if key.is_some() && self.rule.is_none() { &self.tenants[..] } else { &[] };
        candidates.iter().map(|it| &it.progress).chain([own.unwrap_or(&self.others)])
    }

    /// Whether neither the group nor its tenant has a cursor.
    pub(crate) fn is_among_others(&self, key: Option<&GroupKey>) -> bool {
        self.position(key).is_none() && self.tenant_position(key).is_none()
    }

    fn tenant_position(&self, key: Option<&GroupKey>) -> Option<usize> {
        let tenant = self.rule.as_ref().filter(|_| !self.tenants.is_empty())?.hash_of(key?);
        self.tenants.binary_search_by_key(&tenant, |cursor| cursor.tenant).ok()
    }

    /// Whether groups are the records' own keys. If not, a [key extractor](crate::ConsumerBuilder::ordering_key)
    /// assigned them, and the cursors have the hashes of its keys. It is also false while tenants are isolated.
    #[must_use]
    pub const fn uses_record_keys(&self) -> bool {
        // The higher bits identify the extractor.
        self.ordering <= 1
    }

    /// The offset below which every record of the group `key` is finished.
    pub(crate) fn next_of(&self, key: Option<&GroupKey>) -> Offset {
        let shared = || self.shared_by(key).map(|it| it.next).min().unwrap_or_default();
        self.position(key).map_or_else(shared, |index| self.cursors[index].next)
    }

    fn position(&self, key: Option<&GroupKey>) -> Option<usize> {
        let group = GroupCursor::hash_of(key);
        self.cursors.binary_search_by_key(&group, |cursor| cursor.group).ok()
    }

    /// Encodes it in front of the other `marks`. The enclosing progress keeps the finished ranges `kept`.
    pub(crate) fn into_progress(self, kept: &Ranges, marks: &Bytes) -> Progress {
        let heads = self.tenants.iter().map(|it| it.progress.next);
        let heads = self.cursors.iter().map(|it| it.next).chain(heads);
        let lowest = heads.fold(self.others.next, Offset::min);
        let Progress { next, done, .. } = Progress::with_done(lowest, kept.clone()).and([]);
        let mut value = self.ordering.to_be_bytes().to_vec();
        put_varint(&mut value, next.get());
        let (mut cursors, mut ranges) = (self.cursors, Vec::new());
        for TenantCursor { tenant, progress } in &self.tenants {
            let progress = progress.and_ranges([(Offset::ZERO, next)].into_iter());
            cursors.push(GroupCursor { group: *tenant, next: progress.next, witness: None });
            progress.put_ranges(&mut ranges);
        }
        put_varint(&mut value, cursors.len() as u64);
        for cursor in &cursors {
            value.extend_from_slice(&cursor.group.to_be_bytes());
            let offset = cursor.next.max(next).get();
            put_varint(&mut value, offset - next.get());
            let distance = cursor.witness.and_then(|at| offset.checked_sub(at.get()));
            let distance = distance.filter(|distance| *distance <= WITNESS_DISTANCE_MAX);
            put_varint(&mut value, distance.map_or(0, |distance| distance + 1));
        }
        value.extend(Progress::with_done(self.others.next, self.others.done).to_bytes());
        if !done.is_empty() || !self.tenants.is_empty() {
            put_varint(&mut value, done.covered());
        }
        if !self.tenants.is_empty() {
            put_varint(&mut value, self.tenants.len() as u64);
            value.extend(ranges);
        }
        let mut out = vec![TAG];
        put_varint(&mut out, 4 + value.len() as u64);
        out.extend([&checksum(&value)[..], &value, marks].concat());
        Progress { next, done, marks: out.into() }
    }

    /// Returns it with the `next` and `covered` of the progress that it was written for.
    fn decode(value: &[u8]) -> Option<(Self, (Offset, u64))> {
        let (ordering, mut rest) = value.split_first_chunk()?;
        let next = take_varint(&mut rest)?;
        let mut cursors = Vec::new();
        for _ in 0..take_varint(&mut rest)? {
            let group;
            (group, rest) = rest.split_first_chunk()?;
            let offset = next.checked_add(take_varint(&mut rest)?)?;
            let distance = take_varint(&mut rest)?.checked_sub(1);
            let witness = distance.and_then(|back| offset.checked_sub(back)).map(Offset::new);
            let group = u64::from_be_bytes(*group);
            cursors.push(GroupCursor { group, next: Offset::new(offset), witness });
        }
        let mut others = Progress::from_bytes(rest).ok()?;
        let marks = std::mem::take(&mut others.marks);
        let mut rest = &marks[..];
        let covered = take_varint(&mut rest).unwrap_or(0);
        let count = if cursors.is_empty() { 0 } else { take_varint(&mut rest).unwrap_or(0) };
        let mut tenants = Vec::new();
        for cursor in cursors.split_off(cursors.len().checked_sub(count.try_into().ok()?)?) {
            let progress = Progress::with_done(cursor.next, take_ranges(cursor.next, &mut rest)?);
            tenants.push(TenantCursor { tenant: cursor.group, progress });
        }
        cursors.sort_by_key(|cursor| cursor.group);
        tenants.sort_by_key(|cursor| cursor.tenant);
        let ordering = u32::from_be_bytes(*ordering);
        Some((
            Self { others, cursors, ordering, tenants, rule: None },
            (Offset::new(next), covered),
        ))
    }
}

impl Progress {
    /// The exact progress, if groups were isolated when it was committed. [`next`](Self::next) is then the lowest
    /// unfinished offset of any group, and [`done`](Self::done) lacks what has finished since the isolation.
    #[must_use]
    pub fn isolated(&self) -> Option<IsolatedProgress> {
        let (isolated, enclosing) = IsolatedProgress::decode(self.split_marks()?.0)?;
        (enclosing == (self.next, self.done.covered())).then_some(isolated)
    }

    /// Like [`isolated`](Self::isolated), for a reader with this tenant function.
    pub(crate) fn isolated_under(&self, rule: Option<&TenantRule>) -> Option<IsolatedProgress> {
        Some(IsolatedProgress { rule: rule.cloned(), ..self.isolated()? })
    }

    /// Returns a test for whether a record that was once the first of its group is finished.
    pub(crate) fn covers_heads(&self) -> impl Fn(Offset) -> bool {
        let isolated = self.isolated();
        move |offset| {
            let is_head = |it: &IsolatedProgress| {
                it.cursors.iter().any(|cursor| cursor.next == offset)
                    || it.tenants.iter().any(|cursor| !cursor.progress.covers(offset))
            };
            self.covers(offset)
                || isolated.as_ref().is_some_and(|it| it.others.covers(offset) && !is_head(it))
        }
    }

    /// The progress of one group, without marks. Without the tenant function, it may lack finished records.
    pub(crate) fn of_group(&self, key: Option<&GroupKey>, rule: Option<&TenantRule>) -> Self {
        let Some(isolated) = self.isolated_under(rule) else {
            return Self::with_done(self.next, self.done.clone());
        };
        let own = match isolated.position(key) {
            Some(index) => Self::at(isolated.cursors[index].next),
            None => isolated.shared_by(key).cloned().reduce(Self::common).unwrap_or_default(),
        };
        own.and_ranges(self.done.iter())
    }

    /// What both cover.
    fn common(self, other: Self) -> Self {
        let all = |it: &Self| [(Offset::ZERO, it.next)].into_iter().chain(it.done.iter()).collect();
        let (first, second): (Vec<_>, Vec<_>) = (all(&self), all(&other));
        let overlaps = first.iter().flat_map(|&(from, to)| {
            let rest = second[second.partition_point(|it| it.1 <= from)..].iter();
            rest.take_while(move |it| it.0 < to).map(move |it| (from.max(it.0), to.min(it.1)))
        });
        Self::default().and_ranges(overlaps.filter(|(from, to)| from < to))
    }

    /// The marks other than that of the isolated groups.
    pub(crate) fn other_marks(&self) -> Bytes {
        self.marks.slice(self.split_marks().map_or(0, |(_, length)| length)..)
    }

    /// A copy without the mark of the isolated groups.
    pub(crate) fn without_cursors(&self) -> Self {
        Self { marks: self.other_marks(), ..self.clone() }
    }

    /// A copy with these [other marks](Self::other_marks).
    pub(crate) fn with_other_marks(&self, marks: &Bytes) -> Self {
        let marks = match self.split_marks() {
            Some((_, length)) => [&self.marks[..length], marks].concat().into(),
            None => marks.clone(),
        };
        Self { next: self.next, done: self.done.clone(), marks }
    }

    /// A copy in which these records are finished too, and so are their predecessors in isolated groups.
    pub(crate) fn and_records<'a>(
        &self,
        finished: impl IntoIterator<Item = (Offset, Option<&'a GroupKey>)>,
        rule: Option<&TenantRule>,
    ) -> Self {
        let Some(mut isolated) = self.isolated_under(rule) else {
            return self.and(finished.into_iter().map(|(offset, _)| offset));
        };
        let (mut others, mut tenants) = (Vec::new(), vec![Vec::new(); isolated.tenants.len()]);
        for (offset, key) in finished {
            let shared = isolated.tenant_position(key).map_or(&mut others, |it| &mut tenants[it]);
            match isolated.position(key).map(|index| &mut isolated.cursors[index]) {
                Some(cursor) if cursor.next <= offset => {
                    (cursor.next, cursor.witness) = (offset.after(), Some(offset));
                }
                Some(_) => {}
                None => shared.push(offset),
            }
        }
        for (cursor, finished) in isolated.tenants.iter_mut().zip(tenants) {
            cursor.progress = cursor.progress.and(finished);
        }
        isolated.others = isolated.others.and(others);
        isolated.into_progress(&self.done, &self.other_marks())
    }

    /// The value of the mark without its checksum, and the length of the whole mark.
    pub(super) fn split_marks(&self) -> Option<(&[u8], usize)> {
        let mut rest = self.marks.strip_prefix(&[TAG])?;
        let length = usize::try_from(take_varint(&mut rest)?).ok()?;
        let (sum, value) = rest.get(..length)?.split_first_chunk()?;
        (*sum == checksum(value)).then(|| (value, self.marks.len() - rest.len() + length))
    }
}

pub(super) fn checksum(bytes: &[u8]) -> [u8; 4] {
    (SipHasher13::new().hash(bytes) as u32).to_be_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Marks;

    const MARKS: Bytes = Bytes::from_static(&[1, 0]);

    /// Group `hot` is finished below 10. The others are finished below 100, and in 101..200.
    fn sample() -> IsolatedProgress {
        let mut done = Ranges::default();
        done.push(Offset::new(101), Offset::new(200));
        let (group, witness) = (GroupCursor::hash(Some(b"hot")), Some(Offset::new(7)));
        let cursors = vec![GroupCursor { group, next: Offset::new(10), witness }];
        IsolatedProgress {
            others: Progress::with_done(Offset::new(100), done),
            cursors,
            ordering: 5,
            tenants: Vec::new(),
            rule: None,
        }
    }

    #[test]
    fn the_encoding_is_stable_and_the_enclosing_progress_covers_no_unfinished_record() {
        let progress = sample().into_progress(&Ranges::default(), &MARKS);
        let hex: String = progress.to_bytes().iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, "010a000019039a14fd000000050a015f9c4872fea2c7a7000401640101630100");
        assert_eq!((progress.next, progress.done.len()), (Offset::new(10), 0));
        assert_eq!((progress.isolated(), progress.other_marks()), (Some(sample()), MARKS));
        assert_eq!(progress.end(), Offset::new(200));
        assert!(Marks::from_bytes(&progress.marks).unwrap().open);
        let bound = IsolatedProgress::HEAD_BYTES_MAX + GroupCursor::BYTES_MAX + MARKS.len();
        assert!(progress.to_bytes().len() <= bound + sample().others.to_bytes().len());
    }

    #[test]
    fn a_cursor_decides_for_its_group_alone() {
        let covers = |offset, key: &str| sample().covers(Offset::new(offset), Some(&key.into()));
        assert_eq!([9, 10, 150].map(|at| covers(at, "hot")), [true, false, false]);
        assert_eq!([10, 100, 150].map(|at| covers(at, "cold")), [true, false, true]);
        assert_ne!(GroupCursor::hash(None), GroupCursor::hash(Some(b"")));
    }

    #[test]
    fn the_head_of_a_group_is_finished_unless_it_is_at_a_cursor_or_in_a_hole() {
        let progress = sample().into_progress(&Ranges::default(), &MARKS);
        assert_eq!(
            [9, 10, 50, 100].map(Offset::new).map(progress.covers_heads()),
            [true, false, true, false]
        );
    }

    #[test]
    fn the_mark_is_void_once_another_writer_has_changed_the_progress() {
        let progress = sample().into_progress(&Ranges::default(), &MARKS);
        for offset in [10, 12] {
            let changed = progress.and([Offset::new(offset)]);
            assert_eq!((changed.isolated(), changed.other_marks()), (None, MARKS));
        }
        assert_eq!(Progress { next: Offset::ZERO, ..progress.clone() }.isolated(), None);
        for cut in 0..progress.marks.len() - MARKS.len() {
            let marks = progress.marks.slice(..cut);
            assert_eq!(Progress { marks, ..progress.clone() }.isolated(), None);
        }
    }

    #[test]
    fn the_enclosing_progress_keeps_ranges_from_before_the_isolation() {
        let mut kept = Ranges::default();
        [(3, 5), (9, 12), (20, 30)]
            .into_iter()
            .for_each(|(from, to)| kept.push(Offset::new(from), Offset::new(to)));
        let progress = sample().into_progress(&kept, &MARKS);
        assert_eq!(format!("{} {:?}", progress.next, progress.done), "12 [20..30]");
        let isolated = progress.isolated().unwrap();
        assert_eq!((isolated.cursors[0].next, isolated.others), (Offset::new(12), sample().others));
        assert_eq!(progress.and([Offset::new(30)]).isolated(), None);
    }

    #[test]
    fn a_finished_record_moves_its_cursor_or_joins_the_others() {
        let (hot, cold) = ("hot".into(), "cold".into());
        let records = [(30, &hot), (20, &hot), (100, &cold)];
        let records = records.map(|(offset, key)| (Offset::new(offset), Some(key)));
        let progress =
            sample().into_progress(&Ranges::default(), &MARKS).and_records(records, None);
        assert_eq!((progress.next, progress.other_marks()), (Offset::new(31), MARKS));
        assert_eq!(progress.isolated().unwrap().others, Progress::at(Offset::new(200)));
    }
}

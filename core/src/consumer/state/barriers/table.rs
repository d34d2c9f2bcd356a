//! The barriers of one partition that are not known to be passed.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use super::moved::MovedGroups;
use super::view::{View, Wait};
use crate::dead_letter::Group;
use crate::resize::{Barrier, Predecessor};
use crate::sorted_map::SortedMap;
use crate::types::{GroupKey, Offset, Partition};

/// Beyond this many reported ranges for one partition, the newest is extended instead.
const REPORTED_MAX: usize = 64;

/// Which records a barrier applies to, and where it comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Applies {
    /// One record, of this group. If its predecessor is deleted, it waits for the group's records below these ends,
    /// by partition: `out_of_range` may have passed the predecessor without waiting at its barrier.
    Record(Group, Option<Arc<[Offset]>>),
    /// A range that the log reported. Partitions do not wait for each other in a cycle, so it is safe to wait for
    /// more than was asked.
    Reported,
    /// The records of a routing epoch.
    Epoch,
    /// The records of a routing epoch that have no key.
    Keyless,
}

#[derive(Default)]
pub(super) struct Table {
    /// By the record's offset, the partition that it waits for, and whether it waits for removed records.
    records: BTreeMap<(Offset, Partition, bool), Link>,
    /// By the partition that they wait for, oldest first.
    ranges: SortedMap<Partition, Vec<Span>>,
    pub(super) moved: MovedGroups,
}

struct Link {
    until: Predecessor,
    group: Group,
    /// See [`Applies::Record`].
    earlier: Option<Arc<[Offset]>>,
}

struct Span {
    records: Range<Offset>,
    end: Offset,
    applies: Applies,
}

impl Table {
    pub(super) fn is_empty(&self) -> bool {
        self.records.is_empty() && self.ranges.is_empty() && self.moved.is_empty()
    }

    /// `view` is that of the partition that the barrier refers to.
    pub(super) fn add(&mut self, barrier: Barrier, applies: Applies, view: &View) {
        let Barrier { records, partition, until } = barrier;
        if let Applies::Record(group, earlier) = applies {
            let is_closed = view.obstacle(until, &group).is_some();
            if is_closed || view.is_deleted(until) {
                // The key shares a buffer with many records.
                let group = group.map(|key| GroupKey::from(key.as_ref()));
                let (link, at) = (Link { until, group, earlier }, records.start);
                if is_closed {
                    let is_removed = matches!(until, Predecessor::Removed { .. });
                    self.records.insert((at, partition, is_removed), link);
                } else {
                    self.records.extend(link.behind(at));
                }
            }
            return;
        }
        if view.passes_all(until) {
            return;
        }
        let (new, spans) = (
            Span { records, end: until.end(), applies },
            self.ranges.get_or_insert_default(partition),
        );
        let is_full = spans.len() >= REPORTED_MAX && new.applies == Applies::Reported;
        let same = |it: &&mut Span| it.applies == new.applies && (it.end == new.end || is_full);
        match spans.iter_mut().rfind(same) {
            Some(span) => span.extend(&new),
            None => spans.push(new),
        }
    }

    /// The first barrier that the record cannot pass.
    pub(super) fn wait<'a>(
        &self,
        (offset, group): (Offset, &Group),
        view: impl Fn(Partition) -> &'a View,
    ) -> Option<Wait> {
        let shared = self.ranges.iter().filter_map(|(partition, spans)| {
            let applies = |it: &&Span| {
                it.records.contains(&offset) && (it.applies != Applies::Keyless || group.is_none())
            };
            let end = spans.iter().filter(applies).map(|it| it.end).max()?;
            Some((*partition, Predecessor::Below(end)))
        });
        let wait = self.links(offset).chain(shared).find_map(|(partition, until)| {
            Some(Wait { partition, until, obstacle: view(partition).obstacle(until, group)? })
        });
        wait.or_else(|| self.moved.wait((offset, group), view))
    }

    /// Whether the record waits only for records of its key, all of which are committed. Never after the growth of a
    /// Kafka topic: nothing would order the redrives of a key that is parked in two partitions.
    pub(super) fn follows_committed<'a>(
        &self,
        (offset, group): (Offset, &Group),
        view: impl Fn(Partition) -> &'a View,
    ) -> bool {
        let mut spans = self.ranges.values().flatten();
        group.is_some()
            && !self.moved.contains(group)
            && !spans.any(|it| it.applies != Applies::Keyless && it.records.contains(&offset))
            && self.links(offset).all(|(of, until)| view(of).is_committed(until, group))
    }

    /// The barriers that apply to this record alone.
    fn links(&self, offset: Offset) -> impl Iterator<Item = (Partition, Predecessor)> {
        let all = (offset, Partition::new(0), false)..=(offset, Partition::new(u32::MAX), true);
        self.records.range(all).map(|((_, partition, _), link)| (*partition, link.until))
    }

    /// Removes the barriers that a new view of `partition` lets pass.
    pub(super) fn prune(&mut self, partition: Partition, view: &View) {
        self.moved.prune(partition, view);
        let mut behind = Vec::new();
        self.records.retain(|(at, of, _), link| {
            let stays = *of != partition || view.obstacle(link.until, &link.group).is_some();
            if !stays && view.is_deleted(link.until) {
                behind.extend(link.behind(*at));
            }
            stays
        });
        self.records.extend(behind);
        let Some(spans) = self.ranges.get_mut(&partition) else { return };
        spans.retain(|it| !view.passes_all(Predecessor::Below(it.end)));
        // One parked or isolated group must not keep a range for every chunk.
        let is_old = |it: &Span| {
            it.applies == Applies::Reported && view.passes_most(Predecessor::Below(it.end))
        };
        spans.dedup_by(|newer, older| {
            let merges = is_old(newer) && is_old(older);
            if merges {
                older.extend(newer);
            }
            merges
        });
        self.ranges.retain(|_, spans| !spans.is_empty());
    }

    /// Every record below `next` is finished.
    pub(super) fn finished(&mut self, next: Offset) {
        self.records = self.records.split_off(&(next, Partition::new(0), false));
        self.ranges.retain(|_, spans| {
            spans.retain(|it| next < it.records.end);
            !spans.is_empty()
        });
    }
}

impl Link {
    /// The entries that replace this one, of the record at `at`, if its predecessor is deleted.
    fn behind(&self, at: Offset) -> impl Iterator<Item = ((Offset, Partition, bool), Self)> {
        let ends = (0..).map(Partition::new).zip(self.earlier.as_deref().unwrap_or_default());
        ends.filter(|(_, end)| **end > Offset::ZERO).map(move |(partition, end)| {
            let (until, group) = (Predecessor::Below(*end), self.group.clone());
            ((at, partition, true), Self { until, group, earlier: None })
        })
    }
}

impl Span {
    fn extend(&mut self, other: &Self) {
        let (own, records) = (&self.records, &other.records);
        self.records = own.start.min(records.start)..own.end.max(records.end);
        self.end = self.end.max(other.end);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;
    use crate::consumer::state::barriers::Obstacle;
    use crate::dead_letter::HeldGroup;
    use crate::types::{LetterKind, Progress};

    const PARENT: Partition = Partition::new(0);

    fn parked_at_3(next: u64) -> View {
        let held =
            HeldGroup { source: Offset::new(3), kind: LetterKind::Parked, is_redriving: false };
        let held = HashMap::from([(Some("parked".into()), held)]);
        View::new(&Progress::at(Offset::new(next)), None, vec![Arc::new(held)])
    }

    /// Record `number` waits for everything below ten times that.
    fn report(table: &mut Table, number: u64, view: &View) {
        let (at, end) = (Offset::new(number), Offset::new(10 * number));
        table.add(Barrier::after_all(at..at.after(), PARENT, end), Applies::Reported, view);
    }

    fn obstacle(table: &Table, number: u64, key: &str, view: &View) -> Option<Obstacle> {
        Some(table.wait((Offset::new(number), &Some(key.into())), |_| view)?.obstacle)
    }

    #[test]
    fn a_parked_group_keeps_one_range_and_holds_only_itself() {
        let mut table = Table::default();
        for number in 1..1_000 {
            report(&mut table, number, &parked_at_3(10 * number - 10));
            table.prune(PARENT, &parked_at_3(10 * number));
        }
        assert_eq!(table.ranges[&PARENT].len(), 1);
        let view = parked_at_3(10_000);
        assert_eq!(obstacle(&table, 7, "parked", &view), Some(Obstacle::Parked));
        assert_eq!(obstacle(&table, 7, "other", &view), None);
    }

    #[test]
    fn removed_records_need_a_view_from_after_their_removal_but_no_progress() {
        let (mut table, old) = (Table::default(), parked_at_3(5).read_after(Some(1)));
        for (number, key) in [(1, "parked"), (2, "other")] {
            let barrier = Barrier::after_removed(Offset::new(number), PARENT, Offset::new(9), 2);
            table.add(barrier, Applies::Record(Some(key.into()), None), &old);
        }
        assert_eq!(obstacle(&table, 2, "other", &old), Some(Obstacle::Unfinished));
        for view in [parked_at_3(5).read_after(Some(2)), parked_at_3(9)] {
            assert_eq!(obstacle(&table, 1, "parked", &view), Some(Obstacle::Parked));
            assert_eq!(obstacle(&table, 2, "other", &view), None);
        }
    }

    #[test]
    fn ranges_behind_a_stuck_partition_are_bounded_and_never_pass_early() {
        let mut table = Table::default();
        (1..1_000).for_each(|number| report(&mut table, number, &View::default()));
        assert_eq!(table.ranges[&PARENT].len(), REPORTED_MAX);
        for number in [1, 50, 64, 65, 999] {
            let view = parked_at_3(10 * number - 1);
            assert_eq!(obstacle(&table, number, "a", &view), Some(Obstacle::Unfinished));
        }
        assert_eq!(obstacle(&table, 50, "a", &parked_at_3(500)), None);
        table.finished(Offset::new(1_000));
        assert!(table.is_empty());
    }
}

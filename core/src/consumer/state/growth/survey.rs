//! Finds the unfinished predecessors of a record in the other partitions, from what a member has read of them all.
//!
//! It works in rounds: new progress, new ends, a read up to those, and [`Survey::finish_round`]. A record can be looked
//! up once a later round than the one that saw it is finished, because its predecessors are then below the ends.

mod cycles;
mod entries;

use std::num::NonZeroU32;
use std::time::Instant;

use self::entries::{Entries, Entry, Rank, Slot};
use super::GivenUp;
use crate::consumer::state::barriers::{Moved, View};
use crate::dead_letter::Spans;
use crate::known_hash::KnownHash;
use crate::resize::Predecessor;
use crate::types::{GroupCursor, GroupKey, GrowthMark, Offset, Partition, Stored};

/// A key in more partitions than this was spread by its producer, unless a known partitioner has placed the keys.
const PLACES_MAX: usize = 3;

/// What is known about the change. Members must agree on it, or they could order equal timestamps differently.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Basis {
    pub(crate) from: NonZeroU32,
    pub(crate) to: NonZeroU32,
    pub(crate) hash: Option<KnownHash>,
    /// False under an ordering key, whose records may have any record keys.
    pub(crate) is_by_record_key: bool,
}

/// Where a partition stood when the survey began.
pub(crate) struct SurveyStart {
    /// Its first record that may be unfinished.
    pub(crate) next: Offset,
    pub(crate) mark: Option<GrowthMark>,
}

/// A record that has a group.
pub(crate) struct Surveyed<'a> {
    pub(crate) stored: &'a Stored,
    pub(crate) group: GroupKey,
}

pub(crate) struct Answer {
    pub(crate) waits: Vec<(GroupKey, Moved)>,
    /// The first record that cannot be looked up yet.
    pub(crate) unanswered: Option<Offset>,
}

/// An ordering key has two records that nothing orders: in different partitions, with different record keys and equal
/// timestamps.
#[derive(Debug)]
pub(crate) struct Split {
    pub(crate) group: GroupKey,
    pub(crate) offset: Offset,
    pub(crate) other: Partition,
}

pub(crate) struct Survey {
    basis: Basis,
    /// By partition number.
    lanes: Vec<Lane>,
    entries: Entries,
    /// The most entries of one partition.
    share: usize,
    /// The ends are those from when all producers used the new count, so later records have no successor elsewhere.
    is_settled: bool,
    /// Each hash and count that the records below a cut were placed by.
    cuts: Vec<(KnownHash, NonZeroU32)>,
    /// The partitions that hold groups.
    holding: Vec<Partition>,
}

struct Lane {
    view: View,
    unchanged_since: Instant,
    /// Its mark, if that has a cut. The records below it are not read.
    cut: Option<GrowthMark>,
    /// The next offset to read.
    position: Offset,
    end: Offset,
    /// The end in the round before.
    previous_end: Offset,
    /// Its records below this offset can be looked up.
    ready_below: Offset,
    entries: usize,
    /// The highest rank that was read.
    newest: Rank,
    /// If it was not read to its end, later records of other partitions cannot be looked up.
    limit: Option<Rank>,
    has_transactions: bool,
}

impl Survey {
    /// It keeps about `records_max` records, in equal shares for the partitions.
    pub(crate) fn new(
        basis: Basis,
        positions: &[SurveyStart],
        records_max: usize,
        now: Instant,
    ) -> Self {
        let lane = |&SurveyStart { next, mark }: &SurveyStart| {
            let cut = mark.filter(|mark| basis.is_by_record_key && next < mark.cut);
            Lane {
                view: View::default(),
                unchanged_since: now,
                cut,
                position: cut.map_or(next, |mark| mark.cut),
                end: Offset::ZERO,
                previous_end: Offset::ZERO,
                ready_below: Offset::ZERO,
                entries: 0,
                newest: Rank::MIN,
                limit: None,
                has_transactions: false,
            }
        };
        let lanes: Vec<_> = positions.iter().map(lane).collect();
        let mut cuts: Vec<_> =
            lanes.iter().filter_map(|lane| Some((lane.cut?.hash?, lane.cut?.count))).collect();
        cuts.sort_unstable();
        cuts.dedup();
        let share = records_max.div_ceil(lanes.len().max(1));
        Self {
            basis,
            lanes,
            entries: Entries::default(),
            share,
            is_settled: false,
            cuts,
            holding: Vec::new(),
        }
    }

    /// Takes the committed progress of all partitions, and forgets what is finished.
    pub(crate) fn set_views(&mut self, views: Vec<View>, now: Instant) {
        for (lane, view) in self.lanes.iter_mut().zip(views) {
            if lane.view != view {
                lane.unchanged_since = now;
            }
            lane.position = lane.position.max(view.next());
            lane.view = view;
        }
        let holds = |(_, lane): &(_, &Lane)| lane.view.held_groups().next().is_some();
        self.holding = self.partitions().filter(holds).map(|(partition, _)| partition).collect();
        let lanes = &self.lanes;
        self.entries.retain(|slot, entry| {
            !lanes[slot.partition as usize].view.covers_hashed(
                slot.offset,
                slot.group,
                entry.tenant,
            )
        });
        self.count_entries();
        if self.lanes.iter().any(|lane| lane.entries >= self.share) {
            self.thin();
        }
    }

    /// Keeps the backlog of a stuck key from filling the share of its partition.
    fn thin(&mut self) {
        let unread = self.lanes.iter().enumerate().filter(|(_, lane)| lane.position < lane.end);
        let mut unread: Vec<_> = unread.map(|(number, lane)| (lane.newest, number)).collect();
        unread.sort_unstable();
        // Whether all earlier records of the other partitions have been read.
        let is_surrounded = |slot: &Slot| {
            let own = slot.partition as usize;
            let least_read = unread.iter().find(|(_, number)| *number != own);
            slot.offset < self.lanes[own].ready_below
                && least_read.is_none_or(|(newest, _)| slot.rank < *newest)
        };
        self.entries.thin(is_surrounded);
        self.count_entries();
    }

    fn count_entries(&mut self) {
        self.lanes.iter_mut().for_each(|lane| lane.entries = 0);
        self.entries.iter().for_each(|(slot, _)| self.lanes[slot.partition as usize].entries += 1);
    }

    pub(crate) const fn is_settled(&self) -> bool {
        self.is_settled
    }

    /// Whether a partition has more unfinished records than were read.
    pub(crate) fn is_behind(&self) -> bool {
        self.lanes.iter().any(|lane| lane.position < lane.end)
    }

    /// Takes the high watermarks. After `is_settled`, no more are needed.
    pub(crate) fn set_ends(&mut self, ends: &[Offset], is_settled: bool) {
        self.is_settled = is_settled;
        self.lanes.iter_mut().zip(ends).for_each(|(lane, end)| lane.end = *end);
    }

    /// Retention has deleted the records below these offsets.
    pub(crate) fn set_starts(&mut self, starts: &[Offset]) {
        for (lane, start) in self.lanes.iter_mut().zip(starts) {
            lane.position = lane.position.max(*start);
        }
    }

    /// What to read next.
    pub(crate) fn unread(&self) -> Spans {
        let span = |(partition, lane): (Partition, &Lane)| {
            let room = self.share.saturating_sub(lane.entries) as u64;
            let end = lane.end.min(Offset::new(lane.position.get().saturating_add(room)));
            (lane.position < end).then_some((partition, lane.position..end))
        };
        self.partitions().filter_map(span).collect()
    }

    /// Takes the records of a partition up to `next`, each with the hash of its tenant. If they are `uncommitted`, their
    /// transaction may be aborted.
    pub(crate) fn add<'a>(
        &mut self,
        (partition, next): (Partition, Offset),
        records: impl IntoIterator<Item = (Surveyed<'a>, u64)>,
        is_uncommitted: bool,
    ) {
        let lane = &mut self.lanes[partition.get() as usize];
        for (record, tenant) in records {
            let slot = self.basis.slot(partition, &record);
            let is_out_of_order = slot.rank < lane.newest;
            lane.newest = lane.newest.max(slot.rank);
            if !lane.view.covers_hashed(slot.offset, slot.group, tenant) {
                let record_key = self.basis.record_key(&record);
                let entry =
                    Entry { rank: slot.rank, tenant, record_key, is_out_of_order, is_uncommitted };
                self.entries.push(slot, entry);
                lane.entries += 1;
            }
        }
        lane.position = lane.position.max(next);
        lane.has_transactions |= is_uncommitted;
    }

    /// All that there is room for has been read. The ends of consecutive rounds must be some time apart.
    pub(crate) fn finish_round(&mut self) {
        let mut ranks = vec![Vec::new(); self.lanes.len()];
        if self.is_behind() {
            self.entries
                .iter()
                .for_each(|(slot, entry)| ranks[slot.partition as usize].push(entry.rank));
        }
        for (lane, mut ranks) in self.lanes.iter_mut().zip(ranks) {
            lane.ready_below =
                if self.is_settled { Offset::new(u64::MAX) } else { lane.previous_end };
            lane.previous_end = lane.end;
            // The median, so that neither a few wrong timestamps nor disorder among the last records matter.
            let middle = ranks.len() / 2;
            lane.limit = (lane.position < lane.end).then(|| match ranks.len() < self.share {
                true => Rank::MIN,
                false => *ranks.select_nth_unstable(middle).1,
            });
        }
    }

    /// Looks up the records of a chunk, which is in partition `own`.
    pub(crate) fn look_up<'a>(
        &self,
        own: Partition,
        records: impl IntoIterator<Item = Surveyed<'a>>,
        given_up: GivenUp,
    ) -> Result<Answer, Split> {
        let others = self.partitions().filter(|(partition, _)| *partition != own);
        let limit = others.filter_map(|(_, lane)| lane.limit).min().filter(|_| !given_up.unread);
        let ready_below =
            self.lanes.get(own.get() as usize).map_or(Offset::ZERO, |lane| lane.ready_below);
        let mut waits = Vec::new();
        for record in records {
            let slot = self.basis.slot(own, &record);
            if slot.offset >= ready_below || limit.is_some_and(|limit| slot.rank > limit) {
                return Ok(Answer { waits, unanswered: Some(slot.offset) });
            }
            let others = self.other_places(slot, record.group == "");
            let is_tied =
                |other: &&u32| self.entries.is_tied(slot, **other, self.basis.record_key(&record));
            if let Some(other) = others.iter().find(is_tied) {
                return Err(Split {
                    group: record.group,
                    offset: slot.offset,
                    other: Partition::new(*other),
                });
            }
            let found = self.waits_of(&record, slot, &others);
            let kept = found.into_iter().filter(|wait| !(wait.is_doubtful && given_up.doubtful));
            waits.extend(kept.map(|wait| (record.group.clone(), wait)));
        }
        Ok(Answer { waits, unanswered: None })
    }

    fn waits_of(&self, record: &Surveyed<'_>, slot: Slot, others: &[u32]) -> Vec<Moved> {
        let own = Partition::new(slot.partition);
        let wait =
            |partition, until| Moved { from: slot.offset, partition, until, is_doubtful: false };
        let mut waits = Vec::new();
        for &other in others {
            if let Some((offset, entry)) = self.entries.last_before(slot, other) {
                // Progress may pass an aborted record while earlier ones of its key are unfinished.
                let until = match entry.is_uncommitted {
                    true => Predecessor::Below(offset.after()),
                    false => Predecessor::Record(offset),
                };
                let is_doubtful = entry.is_out_of_order;
                waits.push(Moved { is_doubtful, ..wait(Partition::new(other), until) });
            }
        }
        let group = Some(record.group.clone());
        for &(hash, count) in &self.cuts {
            let old = Partition::new(hash.route(record.group.as_ref(), count));
            if let Some(Lane { cut: Some(mark), view, .. }) = self.lanes.get(old.get() as usize)
                && old != own
                && !view.is_committed(Predecessor::Below(mark.cut), &group)
            {
                waits.push(wait(old, Predecessor::Below(mark.cut)));
            }
        }
        for &other in self.holding.iter().filter(|other| **other != own) {
            let held = self.lanes[other.get() as usize].view.held_from(&group);
            waits.extend(held.map(|offset| wait(other, Predecessor::Record(offset))));
        }
        waits
    }

    /// The other partitions in which a group has entries, unless it was spread. librdkafka spreads the empty key.
    fn other_places(&self, slot: Slot, is_empty_key: bool) -> Vec<u32> {
        let may_be_spread =
            self.basis.is_by_record_key && (self.basis.hash.is_none() || is_empty_key);
        let others = self.entries.places(slot.group).filter(|other| *other != slot.partition);
        let others: Vec<_> =
            others.take(if may_be_spread { PLACES_MAX } else { usize::MAX }).collect();
        if may_be_spread && others.len() == PLACES_MAX { Vec::new() } else { others }
    }

    /// Whether other partitions may wait for all records below an offset of this one, other than its cut.
    pub(crate) fn has_transactions(&self, partition: Partition) -> bool {
        self.lanes.get(partition.get() as usize).is_some_and(|lane| lane.has_transactions)
    }

    /// The ends at which the change has settled, once no record below them can be overtaken.
    pub(crate) fn finished(&self) -> Option<Vec<Offset>> {
        let is_finished = |(partition, lane): (Partition, &Lane)| {
            let stays = |group: &GroupKey| {
                let hash = self.basis.hash.filter(|_| self.basis.is_by_record_key);
                hash.is_some_and(|hash| {
                    hash.route(group.as_ref(), self.basis.to) == partition.get()
                })
            };
            lane.entries == 0
                && lane.position >= lane.end
                && lane.cut.is_none_or(|mark| mark.cut <= lane.view.next())
                && lane.view.held_groups().all(|(group, from)| from >= lane.end || stays(group))
        };
        (self.is_settled && self.partitions().all(is_finished))
            .then(|| self.lanes.iter().map(|lane| lane.end).collect())
    }

    fn partitions(&self) -> impl Iterator<Item = (Partition, &Lane)> {
        (0..).map(Partition::new).zip(&self.lanes)
    }
}

impl Basis {
    fn record_key(&self, record: &Surveyed<'_>) -> u32 {
        if self.is_by_record_key { 0 } else { GroupCursor::hash_of(record.stored.key()) as u32 }
    }

    /// Of two records with equal timestamps, the one that the old count does not explain is the later. In a replay,
    /// the old count is not known, and it is the one that the new count explains.
    fn slot(&self, partition: Partition, Surveyed { stored, group }: &Surveyed<'_>) -> Slot {
        let is_new = self.hash.zip(stored.key()).is_some_and(|(hash, key)| {
            (hash.route(key.as_ref(), self.from) == partition.get()) == (self.from == self.to)
        });
        Slot {
            group: GroupCursor::hash_of(Some(group)),
            partition: partition.get(),
            rank: stored.log_time.as_millis().saturating_mul(2).saturating_add(is_new.into()),
            offset: stored.offset,
        }
    }
}

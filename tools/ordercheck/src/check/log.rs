//! What the log holds and where its groups are written, whoever reads it.

use std::collections::BTreeSet;

use super::repeats::Repeats;
use super::sends::{Note, Sends};
use crate::hash::Map;
use crate::names::Names;
use crate::packed::{Row, Table};

/// A group as it is judged, as a number: by itself, or within its partition where the scope says so.
pub(super) type Lane = u32;

/// Where a record stands in its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Pos {
    pub(super) rank: i64,
    pub(super) partition: i64,
    pub(super) offset: i64,
}

impl Pos {
    /// By offset inside a partition, by routing epoch between partitions.
    pub(super) fn before(&self, other: &Self) -> bool {
        if self.partition == other.partition {
            self.offset < other.offset
        } else {
            self.rank < other.rank
        }
    }
}

/// One stored record.
#[derive(Clone, Copy, Debug)]
pub(super) struct Record {
    pub(super) group: u32,
    pub(super) seq: Option<i64>,
    pub(super) line: u64,
    pub(super) rank: i64,
    /// The line of its send, where that is noted here.
    pub(super) sent: Option<u64>,
}

impl Record {
    fn row(&self) -> Row<6> {
        let (named, seq) = self.seq.map_or((0, 0), |seq| (1, seq as u64));
        // Near the line of the record itself, before or after it, so that it packs well.
        let sent = self.sent.map_or(0, |sent| {
            let (before, by) = (sent < self.line, sent.abs_diff(self.line));
            by << 1 | u64::from(before)
        });
        [u64::from(self.group), named, seq, self.line, self.rank as u64, sent]
    }

    pub(super) fn from_row([group, named, seq, line, rank, sent]: Row<6>) -> Self {
        let by = sent >> 1;
        let at = if sent & 1 == 1 { line.wrapping_sub(by) } else { line.wrapping_add(by) };
        Self {
            group: group as u32,
            seq: (named == 1).then_some(seq as i64),
            line,
            rank: rank as i64,
            sent: (sent != 0).then_some(at),
        }
    }
}

#[derive(Debug)]
pub(super) struct Partition {
    records: Table<6>,
    /// Everything below is gone on purpose.
    pub(super) trim: i64,
}

impl Default for Partition {
    fn default() -> Self {
        Self { records: Table::default(), trim: i64::MIN }
    }
}

impl Partition {
    pub(super) fn record(&self, offset: i64) -> Option<Record> {
        self.records.get(offset).map(Record::from_row)
    }

    pub(super) fn records(&self) -> impl Iterator<Item = (i64, Record)> + '_ {
        self.records.rows().map(|(offset, row)| (offset, Record::from_row(row)))
    }

    /// The records from an offset on, ascending.
    pub(super) fn records_from(&self, from: i64) -> impl Iterator<Item = (i64, Record)> + '_ {
        self.records.from(from).map(|(offset, row)| (offset, Record::from_row(row)))
    }

    /// The stored offsets, in no order, without those of stretches that may be skipped.
    pub(super) fn offsets<'a>(
        &'a self,
        skip: impl Fn(i64, i64) -> bool + 'a,
    ) -> impl Iterator<Item = i64> + 'a {
        self.records.keys(skip)
    }
}

/// A partition the group is written to from a line on.
#[derive(Clone, Copy, Debug)]
pub(super) struct Route {
    pub(super) partition: i64,
    /// Its routing epoch; the lowest number there is for a first `stored`.
    pub(super) rank: i64,
    pub(super) line: u64,
    /// The line that stored a record of the group in another partition before.
    pub(super) elsewhere: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
struct PartitionUse {
    partition: i64,
    first_line: u64,
    highest: i64,
}

#[derive(Debug, Default)]
pub(super) struct GroupLog {
    pub(super) name: Box<[u8]>,
    pub(super) routes: Vec<Route>,
    uses: Vec<PartitionUse>,
    pub(super) sends: Sends,
    rare: Option<Box<Rare>>,
}

/// What few groups have.
#[derive(Debug, Default)]
struct Rare {
    barriers: BTreeSet<i64>,
    falls: bool,
}

impl GroupLog {
    /// Whether it had more than one route.
    pub(super) fn was_moved(&self) -> bool {
        self.routes.len() > 1
    }

    /// Whether a routing epoch was lower than one before it, so that records of one partition are
    /// not in the order of their ranks.
    pub(super) fn falls(&self) -> bool {
        self.rare.as_ref().is_some_and(|rare| rare.falls)
    }

    pub(super) fn has_barrier(&self, epoch: i64) -> bool {
        self.rare.as_ref().is_some_and(|rare| rare.barriers.contains(&epoch))
    }
}

#[derive(Debug, Default)]
pub(super) struct Log {
    partition_scope: bool,
    names: Names,
    pub(super) groups: Vec<GroupLog>,
    /// With the scope of a partition: the lane of each, and the group of each lane.
    lanes: Map<(i64, u32), Lane>,
    lane_groups: Vec<u32>,
    pub(super) partitions: Map<i64, Partition>,
    pub(super) repeats: Repeats,
}

impl Log {
    pub(super) fn new(partition_scope: bool) -> Self {
        Self { partition_scope, ..Self::default() }
    }

    pub(super) fn group(&mut self, name: &[u8]) -> u32 {
        self.names.number(name).unwrap_or_else(|group| {
            self.groups.push(GroupLog { name: name.into(), ..GroupLog::default() });
            group
        })
    }

    pub(super) fn name(&self, group: u32) -> &[u8] {
        &self.groups[group as usize].name
    }

    pub(super) fn lane(&mut self, partition: i64, group: u32) -> Lane {
        if !self.partition_scope {
            return group;
        }
        let Self { lanes, lane_groups, .. } = self;
        *lanes.entry((partition, group)).or_insert_with(|| {
            lane_groups.push(group);
            lane_groups.len() as u32 - 1
        })
    }

    pub(super) fn group_of(&self, lane: Lane) -> u32 {
        if self.partition_scope { self.lane_groups[lane as usize] } else { lane }
    }

    /// Where the group of a lane was written.
    pub(super) fn routing(&self, lane: Lane) -> &GroupLog {
        &self.groups[self.group_of(lane) as usize]
    }

    pub(super) fn trim(&self, partition: i64) -> i64 {
        self.partitions.get(&partition).map_or(i64::MIN, |part| part.trim)
    }

    pub(super) fn record(&self, partition: i64, offset: i64) -> Option<Record> {
        self.partitions.get(&partition)?.record(offset)
    }

    /// Partitions, ascending.
    pub(super) fn partitions(&self) -> Vec<(i64, &Partition)> {
        let mut parts: Vec<_> = self.partitions.iter().map(|(n, part)| (*n, part)).collect();
        parts.sort_unstable_by_key(|(n, _)| *n);
        parts
    }

    /// Notes the line of a send that went well.
    pub(super) fn sent(&mut self, group: u32, seq: i64, line: u64) {
        let sends = &mut self.groups[group as usize].sends;
        let Note::At(partition, offset) = sends.ok(seq, line) else { return };
        let part = self.partitions.get_mut(&partition);
        match part.and_then(|part| part.records.hot(offset)) {
            Some(row) => *row = Record { sent: Some(line), ..Record::from_row(*row) }.row(),
            None => sends.late(seq, line),
        }
    }

    /// The position of a record: as stored, or as it would be stored now.
    pub(super) fn pos(
        &self,
        partition: i64,
        offset: i64,
        group: u32,
        stored: Option<&Record>,
    ) -> Pos {
        let stored = stored.filter(|record| record.group == group);
        let rank = stored.map_or_else(|| self.rank(partition, offset, group), |record| record.rank);
        Pos { rank, partition, offset }
    }

    /// The epoch of the latest route to the partition, but never above that of a record behind
    /// it there: a record logged late was stored under the route of its neighbours.
    fn rank(&self, partition: i64, offset: i64, group: u32) -> i64 {
        let state = &self.groups[group as usize];
        let Some(last) = state.routes.last().filter(|_| !self.partition_scope) else {
            return i64::MIN;
        };
        let mut routes = state.routes.iter().rev();
        let rank = routes.find(|route| route.partition == partition).unwrap_or(last).rank;
        let used = state.uses.iter().find(|used| used.partition == partition);
        if state.routes.len() < 2 || used.is_none_or(|used| used.highest < offset) {
            return rank;
        }
        let behind = self.partitions.get(&partition).and_then(|part| {
            let mut rows = part.records.from(offset);
            rows.find_map(|(_, row)| Some(Record::from_row(row)).filter(|it| it.group == group))
        });
        behind.map_or(rank, |record| rank.min(record.rank))
    }

    /// Adds a record that is not held yet.
    pub(super) fn insert(
        &mut self,
        partition: i64,
        offset: i64,
        group: u32,
        seq: Option<i64>,
        line: u64,
    ) -> Pos {
        let rank = self.rank(partition, offset, group);
        let pos = Pos { rank, partition, offset };
        let GroupLog { uses, sends, .. } = &mut self.groups[group as usize];
        let used = uses.iter_mut().find(|used| used.partition == partition);
        let is_highest = used.as_ref().is_none_or(|used| used.highest < offset);
        match used {
            Some(used) => used.highest = used.highest.max(offset),
            None => {
                uses.reserve_exact(1);
                uses.push(PartitionUse { partition, first_line: line, highest: offset });
            }
        }
        let sent = sends.stored(pos, seq, is_highest);
        let part = self.partitions.entry(partition).or_default();
        part.records.insert(offset, Record { group, seq, line, rank, sent }.row());
        pos
    }

    pub(super) fn route(&mut self, group: &[u8], partition: i64, epoch: i64, line: u64) {
        let group = self.group(group);
        let state = &mut self.groups[group as usize];
        let mut others = state.uses.iter().filter(|used| used.partition != partition);
        let elsewhere = others.next().map(|used| used.first_line);
        if state.routes.last().is_some_and(|last| epoch < last.rank) {
            state.rare.get_or_insert_default().falls = true;
        }
        state.routes.push(Route { partition, rank: epoch, line, elsewhere });
    }

    pub(super) fn barrier(&mut self, group: &[u8], epoch: i64) {
        let group = self.group(group);
        self.groups[group as usize].rare.get_or_insert_default().barriers.insert(epoch);
    }
}

//! Finds an ordering key that has records in two partitions.
//!
//! A log routes by record key. Records with one ordering key and different record keys may therefore be in different
//! partitions, and nothing orders them there. Records with one record key have the order that they would have without
//! an ordering key, so they are no split.

use std::collections::HashMap;

use crate::sorted_map::SortedMap;
use crate::types::{GroupCursor, GroupKey, Offset, Partition, RoutingEpoch, Stored};

/// At least this many recent groups of a log are remembered, and about twice as many at most.
const GROUPS_KEPT: usize = 1 << 15;
/// In a subscription with many logs, each gets an equal share of this many instead, but not less than the minimum.
const GROUPS_KEPT_IN_ALL: usize = 1 << 18;
const GROUPS_KEPT_MIN: usize = 1 << 10;

type Groups = HashMap<(u64, RoutingEpoch), Vec<Place>>;

/// Where the groups of one log were seen. Records may be shown in any order, and repeatedly.
#[derive(Default)]
pub(crate) struct Splits {
    recent: Groups,
    older: Groups,
    /// Sorted. These groups are remembered however old their records are.
    parked: SortedMap<RoutingEpoch, Vec<Parked>>,
}

/// A record that has an ordering key.
pub(crate) struct Sighting {
    pub(crate) group: GroupKey,
    pub(crate) routing: RoutingEpoch,
    place: Place,
}

/// A group that is parked or cascading.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Parked {
    hash: u64,
    pub(crate) partition: Partition,
    /// The source offset at which it begins.
    pub(crate) offset: Offset,
}

/// The records of a group in one partition.
#[derive(Clone, Copy)]
pub(crate) struct Place {
    pub(crate) partition: Partition,
    pub(crate) last_offset: Offset,
    /// The hash of their record key, if they all have the same.
    record_key: Option<u64>,
}

impl Splits {
    /// Forgets the oldest groups if the table is full. Those may have been parked meanwhile, so the parked groups must
    /// then be set again.
    pub(crate) fn make_room(&mut self, logs: usize) {
        let kept = (GROUPS_KEPT_IN_ALL / logs.max(1)).clamp(GROUPS_KEPT_MIN, GROUPS_KEPT);
        if self.recent.len() >= kept {
            self.older = std::mem::take(&mut self.recent);
            self.parked.clear();
        }
    }

    pub(crate) fn knows_parked(&self, routing: RoutingEpoch) -> bool {
        self.parked.contains_key(&routing)
    }

    /// Sets the parked groups of all partitions that begin in this epoch.
    pub(crate) fn set_parked(&mut self, routing: RoutingEpoch, mut parked: Vec<Parked>) {
        parked.sort_unstable();
        parked.shrink_to_fit();
        self.parked.insert(routing, parked);
    }

    /// The other partitions in which a group is parked, unless the group has been seen. Show their records too.
    pub(crate) fn parked_elsewhere(&self, sighting: &Sighting) -> Vec<Parked> {
        let id @ (hash, routing) = sighting.id();
        let all = self.parked.get(&routing).map_or(&[][..], Vec::as_slice);
        let from = &all[all.partition_point(|parked| parked.hash < hash)..];
        let of_group = from.iter().take_while(|parked| parked.hash == hash);
        let is_new = || !self.recent.contains_key(&id) && !self.older.contains_key(&id);
        let elsewhere =
            of_group.filter(|parked| parked.partition != sighting.place.partition && is_new());
        elsewhere.copied().collect()
    }

    /// Notes a record. Returns whether its group is in several partitions.
    pub(crate) fn see(&mut self, sighting: &Sighting) -> bool {
        let (id, seen) = (sighting.id(), sighting.place);
        let places =
            self.recent.entry(id).or_insert_with(|| self.older.remove(&id).unwrap_or_default());
        if let Some(place) = places.iter_mut().find(|place| place.partition == seen.partition) {
            place.extend(&seen);
        } else {
            places.reserve_exact(1);
            places.push(seen);
        }
        places.len() > 1
    }

    /// Two places of a group that was just seen, if nothing orders them. Either may have finished.
    pub(crate) fn split(&self, sighting: &Sighting) -> Option<[Place; 2]> {
        let places = self.recent.get(&sighting.id())?;
        places.iter().enumerate().find_map(|(index, one)| {
            let is_split =
                |other: &&Place| one.record_key.is_none() || one.record_key != other.record_key;
            Some([*one, *places[index + 1..].iter().find(is_split)?])
        })
    }

    /// The group's records in this partition have finished, so none can be overtaken.
    pub(crate) fn forget(&mut self, sighting: &Sighting, partition: Partition) {
        if let Some(places) = self.recent.get_mut(&sighting.id()) {
            places.retain(|place| place.partition != partition);
        }
    }
}

impl Sighting {
    /// `stored` must have its own key.
    pub(crate) fn new(partition: Partition, stored: &Stored, group: GroupKey) -> Self {
        let place =
            Place { partition, last_offset: stored.offset, record_key: stored.key().map(hash) };
        Self { group, routing: stored.routing, place }
    }

    /// Stands for a parked record of this group that its source log no longer has.
    pub(crate) fn of_deleted(&self, parked: Parked) -> Self {
        let place =
            Place { partition: parked.partition, last_offset: parked.offset, record_key: None };
        Self { group: self.group.clone(), routing: self.routing, place }
    }

    fn id(&self) -> (u64, RoutingEpoch) {
        (hash(&self.group), self.routing)
    }
}

impl Parked {
    pub(crate) fn new(group: &GroupKey, partition: Partition, offset: Offset) -> Self {
        Self { hash: hash(group), partition, offset }
    }
}

impl Place {
    fn extend(&mut self, other: &Self) {
        self.last_offset = self.last_offset.max(other.last_offset);
        self.record_key.take_if(|key| other.record_key != Some(*key));
    }
}

fn hash(key: &GroupKey) -> u64 {
    GroupCursor::hash_of(Some(key))
}

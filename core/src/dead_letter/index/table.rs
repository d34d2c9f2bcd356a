//! The entries of an index, by group.

use std::hash::{BuildHasher, RandomState};

use hashbrown::HashTable;

use super::{Group, GroupEntry};

/// What a group takes besides its entry and the bytes of its key: its slots in the hash table, and the key's allocation.
const OVERHEAD_BYTES: usize = 24;

/// A map whose entries are in one list. A `HashMap` would keep up to two empty entries for each used one, and hold all
/// of them twice while it grows.
#[derive(Clone, Debug, Default)]
pub(super) struct GroupTable {
    entries: Vec<(Group, GroupEntry)>,
    /// The positions in `entries`.
    positions: HashTable<u32>,
    hasher: RandomState,
    key_bytes: usize,
}

impl GroupTable {
    /// The groups must be distinct.
    pub(super) fn from_entries(entries: Vec<(Group, GroupEntry)>) -> Self {
        let key_bytes = entries.iter().map(|(group, _)| key_bytes(group)).sum();
        let positions = HashTable::with_capacity(entries.len());
        let mut table = Self { entries, positions, hasher: RandomState::new(), key_bytes };
        (0..table.len()).for_each(|position| table.link(position));
        table
    }

    pub(super) const fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// An estimate of its memory.
    pub(super) const fn size_bytes(&self) -> usize {
        self.len() * (size_of::<(Group, GroupEntry)>() + OVERHEAD_BYTES) + self.key_bytes
    }

    pub(super) fn contains_key(&self, group: &Group) -> bool {
        self.position(group).is_some()
    }

    pub(super) fn get(&self, group: &Group) -> Option<&GroupEntry> {
        self.position(group).map(|position| &self.entries[position].1)
    }

    pub(super) fn get_mut(&mut self, group: &Group) -> Option<&mut GroupEntry> {
        self.position(group).map(|position| &mut self.entries[position].1)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&Group, &GroupEntry)> {
        self.entries.iter().map(|(group, entry)| (group, entry))
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (&Group, &mut GroupEntry)> {
        self.entries.iter_mut().map(|(group, entry)| (&*group, entry))
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &GroupEntry> {
        self.entries.iter().map(|(_, entry)| entry)
    }

    pub(super) fn as_slice(&self) -> &[(Group, GroupEntry)] {
        &self.entries
    }

    /// Adds a group that it does not have.
    pub(super) fn insert(&mut self, group: Group, entry: GroupEntry) {
        self.key_bytes += key_bytes(&group);
        self.entries.push((group, entry));
        self.link(self.len() - 1);
    }

    pub(super) fn remove(&mut self, group: &Group) -> Option<GroupEntry> {
        let (position, last) = (self.position(group)?, self.len() - 1);
        self.unlink(position);
        if position < last {
            self.unlink(last);
        }
        let (_, entry) = self.entries.swap_remove(position);
        if position < last {
            self.link(position);
        }
        self.key_bytes -= key_bytes(group);
        if self.len() < self.entries.capacity() / 4 {
            self.entries.shrink_to(2 * self.len());
            let Self { entries, positions, hasher, .. } = self;
            positions.shrink_to(2 * entries.len(), |it| hasher.hash_one(&entries[*it as usize].0));
        }
        Some(entry)
    }

    /// Sorts the entries by group.
    pub(super) fn sort(&mut self) {
        self.entries.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        self.positions.clear();
        (0..self.len()).for_each(|position| self.link(position));
    }

    fn position(&self, group: &Group) -> Option<usize> {
        let is_match = |it: &u32| self.entries[*it as usize].0 == *group;
        self.positions.find(self.hasher.hash_one(group), is_match).map(|it| *it as usize)
    }

    fn link(&mut self, position: usize) {
        let hash = |it: &u32| self.hasher.hash_one(&self.entries[*it as usize].0);
        self.positions.insert_unique(hash(&(position as u32)), position as u32, hash);
    }

    fn unlink(&mut self, position: usize) {
        let hash = self.hasher.hash_one(&self.entries[position].0);
        if let Ok(found) = self.positions.find_entry(hash, |it| *it as usize == position) {
            found.remove();
        }
    }
}

fn key_bytes(group: &Group) -> usize {
    group.as_ref().map_or(0, |key| key.as_bytes().len())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::types::Offset;

    #[test]
    fn a_table_finds_what_a_map_finds_and_shrinks_with_it() {
        let mut random = fastrand::Rng::with_seed(7);
        let (mut table, mut plain) = (GroupTable::default(), BTreeMap::new());
        let group = |n: u32| (n > 0).then(|| n.to_string().into());
        for at in (0..2_000).map(Offset::new) {
            let group: Group = group(random.u32(..200));
            match plain.remove(&group) {
                Some(first) => assert_eq!(table.remove(&group).unwrap().first, first),
                None => {
                    assert!(table.remove(&group).is_none());
                    table.insert(group.clone(), GroupEntry::new(at, at));
                    plain.insert(group, at);
                }
            }
            if random.u8(..50) == 0 {
                table.sort();
                assert!(table.iter().map(|(group, _)| group).eq(plain.keys()));
            }
        }
        let mut table = GroupTable::from_entries(table.as_slice().to_vec());
        for (group, first) in plain {
            assert_eq!(table.remove(&group).unwrap().first, first);
        }
        assert!(table.size_bytes() == 0 && table.entries.capacity() < 4);
    }
}

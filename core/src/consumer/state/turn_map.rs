//! A map by turn id that needs no hashing for the ids of the default executor.

use crate::executor::TurnId;
use crate::id_map::IdMap;

/// Bounds the slots, because a custom executor may never reuse an index.
const SLOTS_MAX: usize = 4096;

pub(super) struct TurnMap<V> {
    /// By [`TurnId::index`].
    slots: Vec<Option<(TurnId, V)>>,
    /// The turns whose index is too large, as that of a redrive, or whose slot has another generation.
    others: IdMap<TurnId, V>,
    len: usize,
}

impl<V> Default for TurnMap<V> {
    fn default() -> Self {
        Self { slots: Vec::new(), others: IdMap::default(), len: 0 }
    }
}

impl<V> TurnMap<V> {
    /// The map must not have this id.
    #[inline]
    pub(super) fn insert(&mut self, id: TurnId, value: V) {
        debug_assert!(self.get(id).is_none(), "two open turns have {id:?}");
        let index = id.index as usize;
        if (self.slots.len()..SLOTS_MAX).contains(&index) {
            self.slots.resize_with(index + 1, || None);
        }
        match self.slots.get_mut(index) {
            Some(slot @ None) => *slot = Some((id, value)),
            _ => _ = self.others.insert(id, value),
        }
        self.len += 1;
    }

    #[inline]
    pub(super) fn remove(&mut self, id: TurnId) {
        match self.slots.get_mut(id.index as usize) {
            Some(slot) if slot.as_ref().is_some_and(|it| it.0 == id) => *slot = None,
            _ if self.others.remove(&id).is_some() => {}
            _ => return,
        }
        self.len -= 1;
    }

    pub(super) fn get(&self, id: TurnId) -> Option<&V> {
        match self.slots.get(id.index as usize) {
            Some(Some((found, value))) if *found == id => Some(value),
            _ => self.others.get(&id),
        }
    }

    #[inline]
    pub(super) fn get_mut(&mut self, id: TurnId) -> Option<&mut V> {
        match self.slots.get_mut(id.index as usize) {
            Some(Some((found, value))) if *found == id => Some(value),
            _ => self.others.get_mut(&id),
        }
    }

    pub(super) const fn len(&self) -> usize {
        self.len
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&TurnId, &V)> {
        self.slots.iter().flatten().map(|(id, value)| (id, value)).chain(&self.others)
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (&TurnId, &mut V)> {
        self.slots.iter_mut().flatten().map(|(id, value)| (&*id, value)).chain(&mut self.others)
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn it_agrees_with_a_plain_map_for_shared_and_large_indexes() {
        let (mut map, mut plain) = (TurnMap::default(), BTreeMap::new());
        let mut random = fastrand::Rng::with_seed(1);
        for value in 0..500 {
            let index = [0, 1, 4095, 4096, 1 << 31][random.usize(..5)];
            let id = TurnId { index, generation: random.u32(..3) };
            assert_eq!(map.get(id), plain.get(&id));
            assert_eq!(map.get_mut(id), plain.get_mut(&id));
            if plain.remove(&id).is_some() || random.bool() {
                map.remove(id);
            } else {
                map.insert(id, value);
                plain.insert(id, value);
            }
            assert_eq!(map.len(), plain.len());
            assert!(BTreeMap::from_iter(map.iter()).into_iter().eq(&plain));
        }
        assert_eq!(map.slots.len(), SLOTS_MAX);
    }
}

//! A small map in order, for what comes at one end and goes at the other.

use std::collections::VecDeque;

/// The first entry lies in the map itself: of most groups no more than one record waits, and that one
/// is found without another look at memory.
#[derive(Clone, Debug)]
pub(crate) struct Queue<K, V> {
    /// None only if there is nothing.
    first: Option<(K, V)>,
    rest: VecDeque<(K, V)>,
}

impl<K, V> Default for Queue<K, V> {
    fn default() -> Self {
        Self { first: None, rest: VecDeque::new() }
    }
}

impl<K: Ord + Copy, V: Copy> Queue<K, V> {
    pub(crate) fn insert(&mut self, key: K, value: V) {
        let Some(first) = &mut self.first else {
            self.first = Some((key, value));
            return;
        };
        if key < first.0 {
            let first = std::mem::replace(first, (key, value));
            self.rest.push_front(first);
        } else if key == first.0 {
            first.1 = value;
        } else if self.rest.back().is_none_or(|(last, _)| *last < key) {
            if self.rest.capacity() == 0 {
                self.rest.reserve_exact(1);
            }
            self.rest.push_back((key, value));
        } else {
            match self.find(&key) {
                Ok(at) => self.rest[at].1 = value,
                Err(at) => self.rest.insert(at, (key, value)),
            }
        }
    }

    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        let (first, value) = self.first?;
        if *key == first {
            self.first = self.rest.pop_front();
            self.shrink();
            return Some(value);
        }
        let (_, value) = self.rest.remove(self.find(key).ok()?)?;
        self.shrink();
        Some(value)
    }

    pub(crate) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        if self.first.is_some_and(|(first, _)| first == *key) {
            return self.first.as_mut().map(|(_, value)| value);
        }
        let at = self.find(key).ok()?;
        self.rest.get_mut(at).map(|(_, value)| value)
    }

    pub(crate) fn pop_first(&mut self) -> Option<(K, V)> {
        let first = self.first.take();
        self.first = self.rest.pop_front();
        first
    }

    pub(crate) fn len(&self) -> usize {
        self.rest.len() + usize::from(self.first.is_some())
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &(K, V)> {
        self.first.iter().chain(&self.rest)
    }

    fn find(&self, key: &K) -> Result<usize, usize> {
        self.rest.binary_search_by(|(held, _)| held.cmp(key))
    }

    fn shrink(&mut self) {
        if self.rest.is_empty() && self.rest.capacity() > 8 {
            self.rest = VecDeque::new();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn a_queue_holds_what_a_plain_map_holds_in_its_order() {
        let (mut queue, mut plain) = (Queue::default(), BTreeMap::new());
        let mut state = 11_u64;
        for step in 0..20_000_u64 {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let key = (state >> 40) % 12;
            match (state >> 33) % 8 {
                0..=3 => {
                    queue.insert(key, step);
                    plain.insert(key, step);
                }
                4 => assert_eq!(queue.pop_first(), plain.pop_first()),
                5 => assert_eq!(queue.get_mut(&key), plain.get_mut(&key)),
                _ => assert_eq!(queue.remove(&key), plain.remove(&key)),
            }
            assert_eq!(queue.len(), plain.len());
            assert!(queue.iter().copied().eq(plain.iter().map(|(key, value)| (*key, *value))));
        }
    }
}

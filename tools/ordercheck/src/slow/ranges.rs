//! A set of offsets that costs what its gaps cost: finished offsets grow together.

use std::collections::BTreeMap;

#[derive(Clone, Debug, Default)]
pub(super) struct Ranges(BTreeMap<i64, i64>);

impl Ranges {
    pub(super) fn contains(&self, offset: i64) -> bool {
        self.0.range(..=offset).next_back().is_some_and(|(_, to)| offset < *to)
    }

    pub(super) fn insert(&mut self, offset: i64) {
        if self.contains(offset) {
            return;
        }
        let end = offset.saturating_add(1);
        let to = self.0.remove(&end).unwrap_or(end);
        match self.0.range_mut(..offset).next_back() {
            Some((_, before)) if *before == offset => *before = to,
            _ => {
                self.0.insert(offset, to);
            }
        }
    }

    pub(super) fn remove(&mut self, offset: i64) {
        let Some((&from, &to)) = self.0.range(..=offset).next_back() else { return };
        if offset >= to {
            return;
        }
        self.0.remove(&from);
        if from < offset {
            self.0.insert(from, offset);
        }
        if offset + 1 < to {
            self.0.insert(offset + 1, to);
        }
    }

    /// Takes out every offset that is not below `from`.
    pub(super) fn cut(&mut self, from: i64) {
        self.0.split_off(&from);
        if let Some((_, to)) = self.0.range_mut(..from).next_back() {
            *to = (*to).min(from);
        }
    }
}

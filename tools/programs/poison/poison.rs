//! Chooses the failing events.

use std::sync::Arc;

use crate::data::Data;

/// The events that fail permanently. The same seed chooses the same ones, even after the file has
/// grown. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Poison {
    /// By row.
    bad: Arc<[bool]>,
    /// By row: whether any event of its case is bad.
    near: Arc<[bool]>,
}

impl Poison {
    pub(crate) fn pick(data: &Data, rate: f64, seed: u64) -> Self {
        let mut random = fastrand::Rng::with_seed(seed);
        Self::new(data, data.rows.iter().map(|_| random.f64() < rate).collect())
    }

    pub(crate) fn new(data: &Data, bad: Vec<bool>) -> Self {
        let mut near = vec![false; bad.len()];
        for rows in data.cases.values().filter(|rows| rows.iter().any(|row| bad[*row])) {
            rows.iter().for_each(|row| near[*row] = true);
        }
        Self { bad: bad.into(), near: near.into() }
    }

    pub(crate) fn is_bad(&self, row: usize) -> bool {
        self.bad[row]
    }

    /// Whether this event or another one of its case is bad.
    pub(crate) fn is_near(&self, row: usize) -> bool {
        self.near[row]
    }

    pub(crate) fn events(&self) -> usize {
        self.bad.len()
    }

    pub(crate) fn count(&self) -> usize {
        self.bad.iter().filter(|bad| **bad).count()
    }
}

//! The numbers of the records that producers send, counted in each group.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Mutex, PoisonError};

use crate::event::Group;

/// Groups that share a lock with others.
const SHARDS: usize = 64;

/// Memory: an entry for each group that was ever sent to, for as long as the recorder lives.
#[derive(Debug)]
pub(super) struct Sends {
    first: u64,
    hasher: RandomState,
    shards: Vec<Mutex<HashMap<Group, u64>>>,
}

impl Sends {
    /// Every group starts at `first`.
    pub(super) fn from(first: u64) -> Self {
        let shards = std::iter::repeat_with(Mutex::default).take(SHARDS).collect();
        Self { first, hasher: RandomState::new(), shards }
    }

    /// Appends with the next number of the group; the group is locked meanwhile.
    pub(super) fn number(&self, group: Group, append: impl FnOnce(u64)) {
        let shard = self.hasher.hash_one(&group) as usize % SHARDS;
        let mut numbers = self.shards[shard].lock().unwrap_or_else(PoisonError::into_inner);
        let next = numbers.entry(group).or_insert(self.first);
        let number = *next;
        *next += 1;
        append(number);
    }
}

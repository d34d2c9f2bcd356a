//! Collects the turns for each transaction that still waits for its connection.

use std::collections::HashMap;
use std::hash::Hash;
use std::time::Instant;

/// A transaction with this many records takes no further turn. More would gain little, and PostgreSQL slows down above
/// 64 savepoints.
const RECORDS_MAX: usize = 64;

/// The waiting turns `T` by claim `K`. Each list has one task, which takes the claim's oldest.
pub(super) struct Queue<K, T> {
    lists: HashMap<K, Vec<List<T>>>,
    paused_until: Option<Instant>,
}

struct List<T> {
    turns: Vec<T>,
    records: usize,
}

impl<K: Hash + Eq, T> Queue<K, T> {
    pub(super) fn new() -> Self {
        Self { lists: HashMap::new(), paused_until: None }
    }

    /// Returns whether the turn begins a list, which the caller must have taken later.
    pub(super) fn push(&mut self, claim: K, turn: T, records: usize) -> bool {
        let lists = self.lists.entry(claim).or_default();
        let Some(list) = lists.last_mut().filter(|it| it.records < RECORDS_MAX) else {
            lists.push(List { turns: vec![turn], records });
            return true;
        };
        list.turns.push(turn);
        list.records += records;
        false
    }

    pub(super) fn take(&mut self, claim: &K) -> Vec<T> {
        let lists = self.lists.get_mut(claim).expect("each list is taken once");
        let oldest = lists.remove(0);
        if lists.is_empty() {
            self.lists.remove(claim);
        }
        oldest.turns
    }

    pub(super) fn is_paused(&self, now: Instant) -> bool {
        self.paused_until.is_some_and(|until| now < until)
    }

    pub(super) const fn pause(&mut self, until: Instant) {
        self.paused_until = Some(until);
    }
}

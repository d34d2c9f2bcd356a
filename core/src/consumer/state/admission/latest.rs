//! The results of the latest first attempts, in the order of their starts.
//!
//! The order of their ends misleads if turns are slow: those that began before an outage still succeed during it.

use std::collections::{HashSet, VecDeque};

use crate::executor::TurnId;

pub(super) struct LatestAttempts {
    count: usize,
    attempts: VecDeque<Attempt>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Attempt {
    /// It runs, or its end says nothing about an outage.
    Open(TurnId),
    Succeeded,
    /// With the hash of its group.
    Failed(u64),
}

impl LatestAttempts {
    pub(super) const fn new(count: usize) -> Self {
        Self { count, attempts: VecDeque::new() }
    }

    #[inline]
    pub(super) fn started(&mut self, turn: TurnId) {
        if self.attempts.len() == self.count {
            self.attempts.pop_front();
        }
        self.attempts.push_back(Attempt::Open(turn));
    }

    pub(super) fn succeeded(&mut self, turn: TurnId) {
        self.end(turn, Attempt::Succeeded);
    }

    pub(super) fn failed(&mut self, turn: TurnId, group: u64) {
        self.end(turn, Attempt::Failed(group));
    }

    pub(super) fn clear(&mut self) {
        self.attempts.clear();
    }

    /// Whether each has failed, in another group.
    pub(super) fn have_all_failed(&self) -> bool {
        let mut groups = HashSet::new();
        self.attempts.len() == self.count
            && self
                .attempts
                .iter()
                .all(|it| matches!(it, Attempt::Failed(group) if groups.insert(group)))
    }

    pub(super) fn have_all_succeeded(&self) -> bool {
        self.attempts.len() == self.count
            && self.attempts.iter().all(|it| *it == Attempt::Succeeded)
    }

    fn end(&mut self, turn: TurnId, result: Attempt) {
        if let Some(attempt) = self.attempts.iter_mut().find(|it| **it == Attempt::Open(turn)) {
            *attempt = result;
        }
    }
}

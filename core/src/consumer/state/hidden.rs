//! Remembers the records of open turns that the handler does not get, and translates their verdicts.

use std::collections::HashMap;

use crate::executor::{Rest, TurnId, Verdict};

#[derive(Default)]
pub(super) struct Hidden(HashMap<TurnId, Selection>);

/// Which records of a turn the handler gets.
#[derive(Debug)]
pub(super) struct Selection {
    /// Their positions in the turn, ascending. There is at least one.
    pub(super) visible: Vec<u32>,
    /// The positions of the records that the filter has rejected. The remaining ones are outdated.
    pub(super) filtered: Vec<u32>,
    pub(super) records: u32,
}

impl Hidden {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn insert(&mut self, turn: TurnId, selection: Selection) {
        self.0.insert(turn, selection);
    }

    pub(super) fn take(&mut self, turn: TurnId) -> Option<Selection> {
        self.0.remove(&turn)
    }
}

impl Selection {
    /// The verdict for the whole turn, and how many filtered and outdated records it finishes.
    pub(super) fn translate(&self, verdict: Verdict) -> (Verdict, u32, u32) {
        let terminal = match self.visible.get(verdict.terminal as usize) {
            None => self.records,
            // Outdated records wait for their successor, unless that is about to move to a dead-letter log.
            Some(_) if verdict.terminal == 0 && verdict.rest != Rest::Divert => 0,
            Some(position) => *position,
        };
        let below = |positions: &[u32]| positions.partition_point(|it| *it < terminal) as u32;
        let filtered = below(&self.filtered);
        (Verdict { terminal, ..verdict }, filtered, terminal - filtered - below(&self.visible))
    }
}

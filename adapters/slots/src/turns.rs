//! Turns that are open.

use std::time::Instant;

use procession_core::{Claim, Offset, TurnId};
use slab::Slab;

use crate::row::GroupIndex;

/// Open turns by their ids. Generations count all turns, so the id of one that has ended finds
/// nothing.
#[derive(Debug, Default)]
pub(crate) struct Turns {
    open: Slab<(u32, Open)>,
    generation: u32,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Open {
    pub(crate) group: GroupIndex,
    pub(crate) claim: Claim,
    pub(crate) offset: Offset,
    pub(crate) attempt: u32,
    pub(crate) since: Instant,
    /// Its claim was fenced: it only keeps its group shut.
    pub(crate) zombie: bool,
    /// Its slot is busy. It is not for a zombie, or for a turn that the consumer keeps without running it.
    pub(crate) has_slot: bool,
}

impl Turns {
    pub(crate) fn open(&mut self, turn: Open) -> TurnId {
        self.generation = self.generation.wrapping_add(1);
        let index = self.open.insert((self.generation, turn)) as u32;
        TurnId { index, generation: self.generation }
    }

    /// Closes the turn; `None` if it is not open.
    pub(crate) fn close(&mut self, id: TurnId) -> Option<Open> {
        let index = id.index as usize;
        self.open.get(index).filter(|(generation, _)| *generation == id.generation)?;
        Some(self.open.remove(index).1)
    }

    pub(crate) fn get(&self, index: u32) -> Option<&Open> {
        self.open.get(index as usize).map(|(_, turn)| turn)
    }

    /// The claim of this turn was fenced. Returns whether it had its slot until now.
    pub(crate) fn outlive(&mut self, index: u32) -> bool {
        let Some((_, turn)) = self.open.get_mut(index as usize) else { return false };
        turn.zombie = true;
        std::mem::take(&mut turn.has_slot)
    }

    /// The turn will not run. Returns its group if it had its slot until now.
    pub(crate) fn defer(&mut self, id: TurnId) -> Option<GroupIndex> {
        let (generation, turn) = self.open.get_mut(id.index as usize)?;
        (*generation == id.generation && std::mem::take(&mut turn.has_slot)).then_some(turn.group)
    }

    pub(crate) fn len(&self) -> usize {
        self.open.len()
    }
}

//! The table of open turns.

use std::collections::HashMap;

use crate::executor::TurnId;
use crate::types::{Claim, Offset};

use super::entries::NIL;
use super::timers::Nanos;

/// A generational slab of open turns: the id of an ended turn finds nothing.
#[derive(Debug)]
pub(super) struct Turns {
    slots: Vec<TurnSlot>,
    free: u32,
    open: usize,
    /// Turns of fenced claims, by index. They only block their chains.
    zombies: HashMap<u32, Zombie>,
}

#[derive(Clone, Copy, Debug)]
struct TurnSlot {
    generation: u32,
    /// The turn's chain, or the next free slot.
    link: u32,
    /// The number of records in the turn; 0 if the slot is free.
    records: u32,
    zombie: bool,
}

/// A turn that has ended.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ended {
    pub(super) chain: u32,
    pub(super) records: u32,
    pub(super) zombie: Option<Zombie>,
}

/// What is kept about an open turn after its claim is dropped.
#[derive(Clone, Copy, Debug)]
pub(super) struct Zombie {
    pub(super) claim: Claim,
    pub(super) head: Offset,
    pub(super) attempt: u32,
    /// When the turn began.
    pub(super) started: Nanos,
}

impl Turns {
    pub(super) fn new() -> Self {
        Self { slots: Vec::new(), free: NIL, open: 0, zombies: HashMap::new() }
    }

    /// Opens a turn with at least one record.
    #[inline]
    pub(super) fn open(&mut self, chain: u32, records: u32) -> TurnId {
        self.open += 1;
        let index = self.free;
        let Some(slot) = self.slots.get_mut(index as usize) else {
            self.slots.push(TurnSlot { generation: 0, link: chain, records, zombie: false });
            return TurnId { index: self.slots.len() as u32 - 1, generation: 0 };
        };
        self.free = slot.link;
        (slot.link, slot.records) = (chain, records);
        TurnId { index, generation: slot.generation }
    }

    /// Closes the turn; `None` if it is not open.
    #[inline]
    pub(super) fn close(&mut self, id: TurnId) -> Option<Ended> {
        let slot = self.slots.get_mut(id.index as usize)?;
        if slot.generation != id.generation || slot.records == 0 {
            return None;
        }
        let zombie = if slot.zombie { self.zombies.remove(&id.index) } else { None };
        let ended = Ended { chain: slot.link, records: slot.records, zombie };
        let generation = slot.generation.wrapping_add(1);
        *slot = TurnSlot { generation, link: self.free, records: 0, zombie: false };
        self.free = id.index;
        self.open -= 1;
        Some(ended)
    }

    /// The number of records in an open turn.
    pub(super) fn records(&self, index: u32) -> u32 {
        self.slots[index as usize].records
    }

    /// The chain of an open turn.
    pub(super) fn chain(&self, index: u32) -> u32 {
        self.slots[index as usize].link
    }

    /// Marks an open turn whose claim was fenced.
    pub(super) fn mark_zombie(&mut self, index: u32, zombie: Zombie) {
        self.slots[index as usize].zombie = true;
        self.zombies.insert(index, zombie);
    }

    pub(super) fn zombie(&self, index: u32) -> Option<&Zombie> {
        self.zombies.get(&index)
    }

    /// The chains of the open turns.
    pub(super) fn chains(&self) -> impl Iterator<Item = u32> {
        self.slots.iter().filter(|slot| slot.records > 0).map(|slot| slot.link)
    }

    pub(super) const fn len(&self) -> usize {
        self.open
    }
}

//! One partition: its claim, and its groups.

use std::collections::{HashMap, VecDeque};
use std::time::Instant;

use procession_core::{
    Budget, Claim, GroupKey, Hold, Offset, OffsetWindow, PartitionId, Progress, Stored,
};
use slab::Slab;

use crate::batch::Batch;

/// A partition that was seen once. There are at most as many as the logs have.
#[derive(Debug)]
pub(crate) struct Partition {
    pub(crate) id: PartitionId,
    /// Its slots are those from here on.
    pub(crate) first_slot: usize,
    pub(crate) live: Option<Live>,
    /// Groups with a waiting record or an open turn. They outlive the claim, and so do holds.
    pub(crate) groups: Slab<Group>,
    names: HashMap<Name, usize>,
    pub(crate) holds: HashMap<Name, Hold>,
}

/// What a scope is called inside its partition.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Name {
    /// A key, or the absent one.
    Key(Option<GroupKey>),
    /// A record that is a scope of its own.
    Own(Offset),
}

#[derive(Debug)]
pub(crate) struct Group {
    pub(crate) name: Name,
    pub(crate) slot: usize,
    /// In order; the first is the head, also while it runs.
    pub(crate) records: VecDeque<Waiting>,
    /// Attempts of the head that have ended.
    pub(crate) attempts: u32,
    /// The head is never run again, only moved away.
    pub(crate) diverted: bool,
    /// The open turn.
    pub(crate) turn: Option<u32>,
    /// When the head may run again.
    pub(crate) not_before: Option<Instant>,
    pub(crate) wait: Wait,
    pub(crate) since: Instant,
}

impl Group {
    /// Nothing was done with its head.
    pub(crate) const fn reset_head(&mut self) {
        (self.attempts, self.diverted, self.not_before) = (0, false, None);
    }
}

/// Where a group waits for its turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wait {
    /// Nowhere: it runs, is held, or is behind the end of a batch.
    Aside,
    /// In its slot, by when its head came.
    InSlot(u64),
    /// For its back-off to end.
    Until(Instant),
}

#[derive(Debug)]
pub(crate) struct Waiting {
    pub(crate) stored: Stored,
    /// In the window.
    pub(crate) place: u32,
    /// How many records had come before it, to the executor.
    pub(crate) arrival: u64,
    /// Decides which slot starts next; see [`Row`](crate::row::Row).
    pub(crate) rank: u64,
}

/// A claim that was not fenced.
#[derive(Debug)]
pub(crate) struct Live {
    pub(crate) claim: Claim,
    pub(crate) window: OffsetWindow,
    pub(crate) batch: Batch,
    pub(crate) draining: bool,
    /// Open turns.
    pub(crate) open: usize,
    /// Records that are not terminal.
    pub(crate) held: Budget,
    /// What was delivered since the claim, held or not.
    pub(crate) delivered: Budget,
    /// What was delivered of the batches before this one.
    pub(crate) before: Budget,
    /// The largest window that was announced.
    pub(crate) announced: Budget,
    pub(crate) committed: Progress,
    /// The last rank that was given to a record.
    rank: u64,
}

impl Partition {
    pub(crate) fn new(id: PartitionId, first_slot: usize) -> Self {
        Self {
            id,
            first_slot,
            live: None,
            groups: Slab::new(),
            names: HashMap::new(),
            holds: HashMap::new(),
        }
    }

    pub(crate) fn find(&self, name: &Name) -> Option<usize> {
        self.names.get(name).copied()
    }

    pub(crate) fn add(&mut self, name: Name, slot: usize, now: Instant) -> usize {
        let group = self.groups.insert(Group {
            name: name.clone(),
            slot,
            records: VecDeque::new(),
            attempts: 0,
            diverted: false,
            turn: None,
            not_before: None,
            wait: Wait::Aside,
            since: now,
        });
        self.names.insert(name, group);
        group
    }

    pub(crate) fn remove(&mut self, group: usize) {
        let group = self.groups.remove(group);
        self.names.remove(&group.name);
    }

    pub(crate) fn hold_of(&self, name: &Name) -> Option<Hold> {
        // Most partitions have none, and hashing a key costs more than looking.
        if self.holds.is_empty() { None } else { self.holds.get(name).copied() }
    }

    /// Whether a record that came may start, as far as the claim is concerned.
    pub(crate) fn may_start(&self) -> bool {
        self.live.as_ref().is_some_and(|live| !live.draining && !live.batch.is_finished())
    }
}

impl Live {
    pub(crate) fn new(claim: Claim, progress: &Progress, batch: Batch) -> Self {
        Self {
            claim,
            window: OffsetWindow::new(progress),
            batch,
            draining: false,
            open: 0,
            held: Budget::ZERO,
            delivered: Budget::ZERO,
            before: Budget::ZERO,
            announced: Budget::ZERO,
            committed: progress.clone(),
            rank: 0,
        }
    }

    /// The rank of the next record. It is at most two batches below the highest rank that has `started`,
    /// which limits how long a new or idle partition goes before the others.
    pub(crate) fn next_rank(&mut self, started: u64) -> u64 {
        self.rank = self.rank.max(started.saturating_sub(2 * self.batch.size())) + 1;
        self.rank
    }

    /// A record is held no longer; returns its size.
    pub(crate) fn let_go(&mut self, waiting: &Waiting) -> Budget {
        let size = Budget::new(1, waiting.stored.record.size_bytes() as u64);
        self.held = self.held.minus(size);
        size
    }

    /// The batches before are over: what may be delivered counts from here.
    pub(crate) const fn begin_batch(&mut self) {
        self.before = self.delivered.minus(self.held);
    }
}

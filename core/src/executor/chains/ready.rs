//! Chooses the next ready chain.

use super::chain::ChainTable;
use super::entries::NIL;

/// Ready chains, the longest served first, with ageing.
///
/// There is one FIFO queue per power of two of the chain length, and a bitmap of the non-empty
/// queues. Serving long chains first shortens the tail of the work: on a real event log at
/// concurrency 64, it reaches 0.99 of the ideal speed-up, against 0.91 for FIFO. Every eighth pick
/// takes the oldest chain instead, so short chains do not starve.
#[derive(Debug)]
pub(super) struct Ready {
    queues: [Queue; 32],
    filled: u32,
    records: u64,
    picks: u32,
    stamp: u32,
}

const AGEING: u32 = 8;

/// An intrusive FIFO queue of chains.
#[derive(Clone, Copy, Debug)]
pub(super) struct Queue {
    pub(super) first: u32,
    last: u32,
}

impl Queue {
    pub(super) const EMPTY: Self = Self { first: NIL, last: NIL };

    #[inline]
    pub(super) fn push(&mut self, groups: &mut ChainTable, chain: u32) {
        let last = std::mem::replace(&mut self.last, chain);
        groups.get_mut(chain).link = (last, NIL);
        match last {
            NIL => self.first = chain,
            last => groups.get_mut(last).link.1 = chain,
        }
    }

    pub(super) fn remove(&mut self, groups: &mut ChainTable, chain: u32) {
        let (prev, next) = groups.get(chain).link;
        match prev {
            NIL => self.first = next,
            prev => groups.get_mut(prev).link.1 = next,
        }
        match next {
            NIL => self.last = prev,
            next => groups.get_mut(next).link.0 = prev,
        }
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.first == NIL
    }
}

impl Ready {
    pub(super) const fn new() -> Self {
        Self { queues: [Queue::EMPTY; 32], filled: 0, records: 0, picks: 0, stamp: 0 }
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.filled == 0
    }

    /// A lower bound for the records in the queues. It counts few of a long chain, whose records run one by one.
    pub(super) const fn records(&self) -> u64 {
        self.records
    }

    /// Puts a chain of at least one record at the end of the queue of its length.
    #[inline]
    pub(super) fn push(&mut self, groups: &mut ChainTable, chain: u32) {
        let stamp = self.stamp();
        let queue = queue_of(groups.get(chain).len);
        groups.get_mut(chain).stamp = stamp;
        self.queues[queue].push(groups, chain);
        self.filled |= 1 << queue;
        self.records += records_counted(queue);
    }

    /// Removes a chain. `len` must select the queue that it is in.
    pub(super) fn remove(&mut self, groups: &mut ChainTable, chain: u32, len: u32) {
        let queue = queue_of(len);
        self.queues[queue].remove(groups, chain);
        self.records -= records_counted(queue);
        if self.queues[queue].is_empty() {
            self.filled &= !(1 << queue);
        }
    }

    /// Call after adding a record to a queued chain.
    pub(super) fn grown(&mut self, groups: &mut ChainTable, chain: u32) {
        let len = groups.get(chain).len;
        // A chain moves to the back of another queue once per doubling, so at most 31 times.
        if len.is_power_of_two() {
            self.remove(groups, chain, len - 1);
            self.push(groups, chain);
        }
    }

    /// Takes the next chain out.
    #[inline]
    pub(super) fn pop(&mut self, groups: &mut ChainTable) -> Option<u32> {
        if self.filled == 0 {
            return None;
        }
        self.picks = self.picks.wrapping_add(1);
        let longest = 31 - self.filled.leading_zeros() as usize;
        let queue = if self.picks.is_multiple_of(AGEING) { self.oldest(groups) } else { longest };
        let chain = self.queues[queue].first;
        let next = groups.get(chain).link.1;
        self.queues[queue].first = next;
        self.records -= records_counted(queue);
        match next {
            NIL => {
                self.queues[queue].last = NIL;
                self.filled &= !(1 << queue);
            }
            next => groups.get_mut(next).link.0 = NIL,
        }
        Some(chain)
    }

    /// Returns a stamp that no chain currently has.
    pub(super) const fn stamp(&mut self) -> u32 {
        self.stamp = self.stamp.wrapping_add(1);
        self.stamp
    }

    /// The queue whose head has waited longest.
    fn oldest(&self, groups: &ChainTable) -> usize {
        let mut left = self.filled;
        let mut oldest = (0, 0);
        while left != 0 {
            let queue = left.trailing_zeros() as usize;
            left &= left - 1;
            // Stamps wrap, but ages stay correct for two billion turns.
            let age = self.stamp.wrapping_sub(groups.get(self.queues[queue].first).stamp);
            if age >= oldest.0 {
                oldest = (age, queue);
            }
        }
        oldest.1
    }
}

/// The least length of a chain in this queue, up to 64.
fn records_counted(queue: usize) -> u64 {
    1 << queue.min(6)
}

/// The base-2 logarithm of a non-zero length, rounded down.
const fn queue_of(len: u32) -> usize {
    (31 - len.leading_zeros()) as usize
}

//! One Bloom filter over the groups of all index files, so that a new key costs one probe however
//! many segments there are.
//!
//! It exists only in memory. The maintenance worker builds or extends it once lookups have spent
//! about as much on single indexes as that takes. The amortised cost per append is therefore
//! constant, and a log whose keys stay in memory never builds one.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::{fmt, io, vec};

use crate::segment::lookup::Lookup;

/// About 1 % false positives at capacity. A full filter is rebuilt for twice the retained groups.
const BITS_PER_GROUP: u64 = 12;

/// A blocked Bloom filter: all bits of a group are in one word. Clones share the bits.
#[derive(Clone, Default)]
pub(crate) struct Summary {
    words: Arc<[AtomicU64]>,
    /// How many more groups fit.
    room: u64,
    /// It covers the indexes of all segments up to this one.
    through: u64,
}

impl Summary {
    /// The indexes among `all`, oldest first, that it does not cover.
    pub(crate) fn uncovered<'a>(&self, all: &'a [Indexed]) -> &'a [Indexed] {
        &all[all.partition_point(|(id, _)| *id <= self.through)..]
    }

    /// The indexes among `all` that may hold a group.
    pub(crate) fn candidates<'a>(&self, all: &'a [Indexed], hash: u64) -> &'a [Indexed] {
        let (word, bits) = self.locate(hash);
        let maybe = word.is_none_or(|word| word.load(Ordering::SeqCst) & bits == bits);
        if maybe { all } else { self.uncovered(all) }
    }

    /// The work that makes it cover `all`.
    pub(crate) fn update(&self, all: &[Indexed]) -> Update {
        let fits = groups_in(self.uncovered(all)) < self.room;
        let summary = if fits { self.clone() } else { Self::default() };
        let pending = summary.uncovered(all).to_vec();
        Update { summary, pending: pending.into_iter() }
    }

    fn locate(&self, hash: u64) -> (Option<&AtomicU64>, u64) {
        let word = (u128::from(hash) * self.words.len() as u128) >> 64;
        let bits = (0..5).fold(0, |bits, i| bits | 1 << ((hash >> (6 * i)) & 63));
        (self.words.get(word as usize), bits)
    }
}

/// A segment id and its index.
pub(crate) type Indexed = (u64, Arc<dyn Lookup>);

/// Adds indexes to a summary, one per step, without the append lock.
#[derive(Debug)]
pub(crate) struct Update {
    summary: Summary,
    pending: vec::IntoIter<Indexed>,
}

impl Update {
    /// How many groups are left to add.
    pub(crate) fn groups(&self) -> u64 {
        groups_in(self.pending.as_slice())
    }

    /// Adds the next index, or returns the finished summary. Drop the update after an error.
    pub(crate) fn step(&mut self) -> io::Result<Option<Summary>> {
        if self.summary.words.is_empty() {
            self.summary.room = 2 * self.groups() + 1;
            let words = (self.summary.room * BITS_PER_GROUP).div_ceil(64);
            self.summary.words = (0..words).map(|_| AtomicU64::new(0)).collect();
        }
        let Some((id, index)) = self.pending.next() else { return Ok(Some(self.summary.clone())) };
        index.for_each_hash(&mut |hash| {
            if let (Some(word), bits) = self.summary.locate(hash) {
                word.fetch_or(bits, Ordering::SeqCst);
            }
        })?;
        self.summary.room -= index.count();
        self.summary.through = id;
        Ok(None)
    }
}

fn groups_in(indexes: &[Indexed]) -> u64 {
    indexes.iter().map(|(_, index)| index.count()).sum()
}

impl fmt::Debug for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Summary").field("through", &self.through).finish_non_exhaustive()
    }
}

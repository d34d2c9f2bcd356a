//! What a recorder must know of what it has written, so that an event told twice, or told late, is
//! written once and at its place.

use std::collections::{HashMap, HashSet};

use crate::event::{Event, Owner, Place, Verdict};
use crate::ranges::Ranges;

/// How far apart the numbers of a process and its successor are.
const LIFE: u64 = 1_000_000;

/// Memory: some bytes for each gap in the stored offsets of a partition, 16 for each handoff.
#[derive(Debug, Default)]
pub(super) struct Known {
    stored: HashMap<i64, Ranges>,
    /// By subscription and partition: each epoch above all before it, and the ticket of its `own`.
    owned: HashMap<String, HashMap<i64, Vec<(i64, i64)>>>,
    /// The highest number of a record.
    seq: Option<i64>,
    /// Records that were redriven and are not terminal again.
    redriven: HashSet<Place>,
}

impl Known {
    pub(super) fn note(&mut self, ticket: i64, event: &Event) {
        match event {
            Event::Send { seq, .. } => self.seq = self.seq.max(Some(*seq)),
            Event::Stored { partition, offset, seq, .. } => {
                self.seq = self.seq.max(*seq);
                self.stored.entry(*partition).or_default().insert(*offset);
            }
            Event::Own { sub, partition, owner } => self.own(ticket, sub, *partition, owner),
            Event::Redrive { place } => drop(self.redriven.insert(place.clone())),
            Event::End { place, verdict: Verdict::Ok, .. } | Event::Part { place, .. } => {
                self.redriven.remove(place);
            }
            _ => {}
        }
    }

    /// The later records of the same group whose redrive has begun and not ended, in order.
    #[cfg(feature = "observer")]
    pub(super) fn redriven_after(&self, place: &Place) -> Vec<Place> {
        let is_later = |it: &&Place| {
            (&it.sub, it.partition, &it.group) == (&place.sub, place.partition, &place.group)
                && it.offset > place.offset
        };
        let mut later: Vec<_> = self.redriven.iter().filter(is_later).cloned().collect();
        later.sort_unstable_by_key(|it| it.offset);
        later
    }

    pub(super) fn is_stored(&self, partition: i64, offset: i64) -> bool {
        self.stored.get(&partition).is_some_and(|held| held.contains(offset))
    }

    /// The ticket since which a newer epoch than this one has the partition.
    pub(super) fn newer(&self, sub: &str, partition: i64, epoch: i64) -> Option<i64> {
        let epochs = self.owned.get(sub)?.get(&partition)?;
        let at = epochs.partition_point(|(held, _)| *held <= epoch);
        epochs.get(at).map(|(_, ticket)| *ticket)
    }

    /// Where the numbers of records go on after a history was cut off. Those that were on their way
    /// then may be stored yet, with numbers that no line has: so not where the highest left off.
    pub(super) fn next_life(&self) -> u64 {
        (self.seq.unwrap_or(0).max(0) as u64 / LIFE + 1) * LIFE
    }

    fn own(&mut self, ticket: i64, sub: &str, partition: i64, owner: &Owner) {
        if !self.owned.contains_key(sub) {
            self.owned.insert(sub.to_owned(), HashMap::new());
        }
        let Some(parts) = self.owned.get_mut(sub) else { return };
        let epochs = parts.entry(partition).or_default();
        if epochs.last().is_none_or(|(top, _)| *top < owner.epoch) {
            epochs.push((owner.epoch, ticket));
        }
    }
}

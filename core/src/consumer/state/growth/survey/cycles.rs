//! Finds partitions that wait for each other, which only false timestamps can cause.

use std::time::{Duration, Instant};

use super::entries::Slot;
use super::{Lane, Survey};
use crate::consumer::state::growth::GivenUp;
use crate::types::Partition;

/// A partition looks for a cycle once its progress has not changed for this long.
const PATIENCE: Duration = Duration::from_secs(10);

impl Survey {
    /// What a partition must give up beyond `given_up`, if it is stuck behind a cycle of waits.
    ///
    /// The first unfinished record of a partition was appended after any that it waits for. So if those of some
    /// partitions wait for each other's partitions, the timestamps are wrong.
    pub(crate) fn deadlock(
        &self,
        own: Partition,
        given_up: GivenUp,
        now: Instant,
    ) -> Option<GivenUp> {
        let lane = self.lanes.get(own.get() as usize)?;
        if now.saturating_duration_since(lane.unchanged_since) < PATIENCE || lane.entries == 0 {
            return None;
        }
        if !given_up.doubtful && self.reaches_cycle(own, false) {
            return Some(GivenUp { doubtful: true, ..given_up });
        }
        let needs_limits = !given_up.unread && self.is_behind() && self.reaches_cycle(own, true);
        needs_limits.then_some(GivenUp { unread: true, ..given_up })
    }

    fn reaches_cycle(&self, own: Partition, with_limits: bool) -> bool {
        let mut heads = vec![None::<Slot>; self.lanes.len()];
        for (slot, entry) in self.entries.iter() {
            let head = &mut heads[slot.partition as usize];
            if head.is_none_or(|head| slot.offset < head.offset) {
                *head = Some(Slot { rank: entry.rank, ..*slot });
            }
        }
        let awaited = |head: Slot| {
            let mut awaited = self.other_places(head, false);
            awaited.retain(|other| self.entries.starts_before(head, *other));
            let is_limit = |(other, lane): &(Partition, &Lane)| {
                with_limits
                    && other.get() != head.partition
                    && lane.limit.is_some_and(|limit| head.rank > limit)
            };
            awaited.extend(self.partitions().filter(is_limit).map(|(other, _)| other.get()));
            awaited
        };
        let edges: Vec<_> =
            heads.into_iter().map(|head| head.map(awaited).unwrap_or_default()).collect();
        // A partition is free once all that it waits for are.
        let mut is_free = vec![false; edges.len()];
        let may_run = |is_free: &[bool], number: usize| {
            !is_free[number] && edges[number].iter().all(|other| is_free[*other as usize])
        };
        while let Some(number) = (0..edges.len()).find(|number| may_run(&is_free, *number)) {
            is_free[number] = true;
        }
        !is_free[own.get() as usize]
    }
}

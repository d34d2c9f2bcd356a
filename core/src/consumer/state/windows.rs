//! Tracks how long one group has kept a custom executor from reading its partition.
//!
//! It needs nothing but the credit that the executor has given, so it works with any implementation.

use std::time::{Duration, Instant};

use crate::executor::{Explain, GroupState, Hold, Scope};
use crate::log::Chunk;
use crate::sorted_map::SortedMap;
use crate::types::{Budget, Offset, PartitionId};

pub(crate) const WINDOW_CHECK_EVERY: Duration = Duration::from_secs(1);
/// How long a wait lasts before it is a stall: if only an operator can end it, if it is for a first attempt, and otherwise.
const STOPPED_AFTER: Duration = Duration::from_secs(5);
const HUNG_AFTER: Duration = Duration::from_secs(120);
const STALLED_AFTER: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct Windows(SortedMap<PartitionId, Window>);

#[derive(Default)]
struct Window {
    delivered: Budget,
    awaited: Option<Awaited>,
}

struct Awaited {
    scope: Scope,
    head: Offset,
    since: Instant,
    is_stall: bool,
}

impl Windows {
    pub(super) fn admitted(&mut self, partition: PartitionId, chunk: &Chunk) {
        let window = self.0.get_or_insert_default(partition);
        for stored in &chunk.records {
            window.delivered =
                window.delivered.plus(Budget::new(1, stored.record.size_bytes() as u64));
            window.awaited = None;
        }
    }

    pub(super) fn release(&mut self, partition: PartitionId) {
        self.0.remove(&partition);
    }

    /// Whether the partition has used up its `credit`.
    pub(super) fn is_full(&self, partition: PartitionId, credit: Budget) -> bool {
        self.0.get(&partition).is_some_and(|it| credit.minus(it.delivered).is_spent())
    }

    /// Notes the group that a full window waits for, if any. Returns true when that wait becomes a stall.
    pub(super) fn observe(
        &mut self,
        partition: PartitionId,
        group: Option<&(Scope, Explain)>,
        now: Instant,
    ) -> bool {
        let Some(Window { awaited, .. }) = self.0.get_mut(&partition) else { return false };
        awaited.take_if(|it| group.is_none_or(|(_, explain)| explain.head != it.head));
        let Some((scope, explain)) = group else { return false };
        let new =
            || Awaited { scope: scope.clone(), head: explain.head, since: now, is_stall: false };
        let awaited = awaited.get_or_insert_with(new);
        let limit = match explain.state {
            GroupState::Paused | GroupState::Held(Hold::Blocked) => STOPPED_AFTER,
            GroupState::Running if explain.attempts <= 1 => HUNG_AFTER,
            _ => STALLED_AFTER,
        };
        now.saturating_duration_since(awaited.since) >= limit
            && !std::mem::replace(&mut awaited.is_stall, true)
    }

    pub(super) fn is_stalled(&self, partition: PartitionId) -> bool {
        self.0.get(&partition).and_then(|it| it.awaited.as_ref()).is_some_and(|it| it.is_stall)
    }

    /// The group of each stalled partition.
    pub(super) fn stalled(&self) -> impl Iterator<Item = &Scope> {
        let awaited = self.0.values().filter_map(|window| window.awaited.as_ref());
        awaited.filter(|it| it.is_stall).map(|it| &it.scope)
    }
}

//! Groups that wait, and hold so much that the rest of their partition is not read any more: records,
//! bytes, or room in the progress.

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use super::{After, Engine, State};
use crate::consumer::Warning;
use crate::consumer::config::Action;
use crate::executor::{GroupExecutor, GroupState, Hold, Scope, Turn};
use crate::runtime::later;
use crate::types::{Claim, GroupKey, Offset, PartitionId};

/// Changes within this time share one check.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// When to look again.
#[derive(Debug, Default)]
pub(super) struct Look {
    /// Not before.
    next: Option<Instant>,
    /// Something has changed since the last look.
    due: bool,
    /// Some partition may have waiting groups.
    any: bool,
}

impl Engine {
    /// A record has failed and will be retried.
    pub(crate) fn waits(&self, partition: PartitionId, key: Option<GroupKey>, offset: Offset) {
        self.lock().add_waiting(partition, key, offset);
    }
}

impl State {
    /// A group waits for its failed record at `offset`.
    pub(super) fn add_waiting(
        &mut self,
        partition: PartitionId,
        key: Option<GroupKey>,
        offset: Offset,
    ) {
        if let Some(owned) = self.claims.get_mut(&partition) {
            owned.waiting.insert(key, offset);
            (self.look.any, self.look.due) = (true, true);
        }
    }

    /// A turn starts, which may end the wait of its group.
    #[inline]
    pub(super) fn touch_waiting(&mut self, turn: &Turn) {
        if self.look.any
            && let Some(owned) = self.claims.get_mut(&turn.partition())
        {
            owned.waiting.touch(&turn.group().cloned());
        }
    }

    /// Something was taken in or finished, or has begun to wait: whether those that wait leave room for
    /// the others is to be looked at, once these had their turn.
    #[inline]
    pub(super) fn look_at_held(&mut self) {
        self.look.due |= self.look.any;
    }

    /// The look that is due, if its time has come.
    #[inline]
    pub(super) fn look_again(&mut self, engine: &Engine, now: Instant, after: &mut After) {
        if !self.look.due {
            return;
        }
        match self.look.next.filter(|next| now < *next) {
            Some(next) => self.arm(next, after),
            None => {
                self.look = Look { next: Some(later(now, LOOK_EVERY)), due: false, any: false };
                self.relieve(engine, after);
            }
        }
    }

    /// Warns of partitions that waiting groups fill, and parks some of those groups if there is a log for it.
    #[cold]
    fn relieve(&mut self, engine: &Engine, after: &mut After) {
        let crowded = self.claims.values().filter(|owned| owned.waiting.is_active());
        let mut claims: Vec<_> = crowded.map(|owned| owned.claim).collect();
        claims.sort_unstable();
        self.look.any = !claims.is_empty();
        for claim in claims {
            let (partition, capacity) = (claim.partition, self.capacity(engine, claim));
            self.recount(partition, after);
            let Some(owned) = self.claims.get_mut(&partition) else { continue };
            let (groups, records) = (owned.waiting.len(), owned.waiting.records());
            let full = self.executor.is_full(claim);
            if owned.waiting.note_held_back(records >= capacity.div_ceil(2)) {
                after.warnings.push(Warning::HeldBack { partition, groups, records });
            }
            // A limit of the store is reported earlier, as `ProgressGrows`.
            if owned.waiting.note_full(full && engine.options.progress_bytes_max.is_none()) {
                after.warnings.push(Warning::ProgressFull { partition, groups });
            }
            let Some(Action::Divert(_, log)) = engine.full else { continue };
            // Going down to three quarters spreads the cost of choosing over many records.
            let excess = (records >= capacity - capacity / 8).then(|| records - capacity / 4 * 3);
            if excess.is_some() || full {
                for (scope, offset) in self.choose_to_park(partition, excess) {
                    self.park(engine, &scope, log);
                    after.warnings.push(Warning::GroupParked {
                        partition,
                        offset,
                        group: scope.key,
                    });
                    (self.look.due, after.ring) = (true, true);
                }
            }
        }
    }

    /// How many records of their present average size fit the claim's share of the budget.
    fn capacity(&self, engine: &Engine, claim: Claim) -> u64 {
        let held = self.executor.held(claim).unwrap_or_else(|| self.executor.load().held);
        let bytes_each = (held.bytes / held.records.max(1)).max(1);
        let budget = engine.options.budget;
        (budget.records.min(budget.bytes / bytes_each) / self.claims.len() as u64).max(1)
    }

    fn recount(&mut self, partition: PartitionId, after: &mut After) {
        let Some(owned) = self.claims.get_mut(&partition) else { return };
        owned.waiting.refresh(|key| {
            let scope = Scope { partition, key: key.clone() };
            let explain = self.executor.explain(&scope)?;
            if explain.state == GroupState::Held(Hold::Parked) {
                // It may have been parked during a turn that then failed.
                self.executor.cancel_back_off(&scope);
                after.ring = true;
                return None;
            }
            Some(explain)
        });
    }

    /// The largest groups, until they hold `excess` records; without an excess, those that fill the progress.
    fn choose_to_park(&self, partition: PartitionId, excess: Option<u64>) -> Vec<(Scope, Offset)> {
        let (Some(owned), Some(book)) = (self.claims.get(&partition), &self.book) else {
            return Vec::new();
        };
        let candidates = owned.waiting.keys().filter_map(|key| {
            let scope = Scope { partition, key: key.clone() };
            let explain = self.executor.explain(&scope)?;
            let retries = matches!(
                explain.state,
                GroupState::BackingOff { .. } | GroupState::Paced { .. } | GroupState::Running
            );
            let waits = retries || self.blocked.contains(&scope);
            waits.then_some((scope, explain.head, explain.records as u64))
        });
        let mut groups: Vec<_> = candidates.collect();
        if let Some(mut excess) = excess {
            groups.sort_unstable_by_key(|&(_, head, records)| (Reverse(records), head));
            groups.retain(|(.., records)| {
                let needed = excess > 0;
                excess = excess.saturating_sub(*records);
                needed
            });
        } else {
            groups.sort_unstable_by_key(|(_, head, _)| *head);
            let leaving = groups
                .first()
                .is_some_and(|(_, first, _)| book.leaves_below(&*self.executor, partition, *first));
            // Each has little of the progress, and frees it if those before it go, too. Without half
            // of them it is back where the warning begins.
            groups.truncate(if leaving { 0 } else { groups.len().div_ceil(2) });
        }
        groups.into_iter().map(|(scope, head, _)| (scope, head)).collect()
    }

    fn park(&mut self, engine: &Engine, scope: &Scope, log: usize) {
        if let Some(owned) = self.claims.get_mut(&scope.partition) {
            owned.waiting.remove(&scope.key);
        }
        self.blocked.remove(scope);
        self.park_later(scope.clone(), log);
        self.settle_hold(engine, scope);
        self.executor.cancel_back_off(scope);
        self.count_blocked();
    }
}

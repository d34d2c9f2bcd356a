//! The ledger of why groups wait. Other components decide that a group must wait, and `State` enters it here.
//!
//! Only this module holds groups in the executor. The executor knows no reasons: to it, a held group is blocked and
//! a kept turn is running.

mod reason;

pub(super) use reason::Wait;

use std::collections::{BTreeMap, HashSet};

use self::reason::Means;
use crate::executor::{
    BarrierWait, Explain, GroupExecutor, GroupState, Hold, Order, Scope, Turn, TurnId,
};
use crate::sorted_map::SortedMap;
use crate::types::{Claim, GroupKey, Offset, PartitionId};

#[derive(Default)]
pub(super) struct Waits {
    /// The held groups. No set is empty.
    held: SortedMap<Wait, HashSet<Scope>>,
    /// Failed or oversized records that are a group by themselves, so that no scope identifies them.
    held_records: HashSet<(PartitionId, Offset)>,
    /// The turns that are open in an executor and have not started. Their components own them, and choose their order.
    kept: BTreeMap<(Scope, TurnId), Kept>,
    kept_redrives: usize,
}

struct Kept {
    wait: Wait,
    head: (Claim, Offset),
}

const FIRST_TURN: TurnId = TurnId { index: 0, generation: 0 };

impl Waits {
    /// Enters a hold without passing it to the executor. The verdict [`Rest::Hold`](crate::Rest::Hold) or a call of
    /// [`apply`](Self::apply) must follow.
    pub(super) fn add(&mut self, scope: Scope, wait: Wait) {
        debug_assert!(matches!(wait.rules().means, Means::Hold { .. }), "{wait:?} is no hold");
        // The key must not keep the buffer of an evicted record.
        let scope = Scope { key: scope.key.as_ref().map(GroupKey::detached), ..scope };
        self.held.get_or_insert_default(wait).insert(scope);
    }

    /// Like [`add`](Self::add), for a record that is a group by itself.
    pub(super) fn add_record(&mut self, partition: PartitionId, offset: Offset) {
        self.held_records.insert((partition, offset));
    }

    /// Returns whether the group had this hold. A call of [`apply`](Self::apply) must follow.
    pub(super) fn remove(&mut self, scope: &Scope, wait: Wait) -> bool {
        let Some(groups) = self.held.get_mut(&wait) else { return false };
        let removed = groups.remove(scope);
        if groups.is_empty() {
            self.held.remove(&wait);
        }
        removed
    }

    /// Holds or releases a group in the executor. `letters` is the hold that its dead letters need.
    pub(super) fn apply(
        &mut self,
        executor: &mut dyn GroupExecutor,
        scope: &Scope,
        letters: Option<Hold>,
    ) {
        if letters == Some(Hold::Blocked) {
            self.add(scope.clone(), Wait::Redrive);
        } else {
            self.remove(scope, Wait::Redrive);
        }
        let is_held = self.holds_of(scope).next().is_some();
        executor.hold(scope, is_held.then_some(Hold::Blocked).or(letters));
    }

    /// Forgets the holds of a partition, and releases them and the `diverted` groups in the executor.
    pub(super) fn release(
        &mut self,
        executor: &mut dyn GroupExecutor,
        partition: PartitionId,
        mut diverted: Vec<Scope>,
    ) {
        self.held_records.retain(|(of, _)| *of != partition);
        self.held.retain(|_, groups| {
            diverted.extend(groups.extract_if(|scope| scope.partition == partition));
            !groups.is_empty()
        });
        // The order decides which group slots are reused first, so a simulation needs it fixed.
        diverted.sort_unstable();
        for scope in &diverted {
            executor.hold(scope, None);
        }
    }

    /// A turn leaves the executor, so its record is not held.
    #[inline]
    pub(super) fn turn_taken(&mut self, turn: &Turn) {
        if !self.held_records.is_empty() {
            self.held_records.remove(&(turn.partition(), turn.offset()));
        }
    }

    /// A component keeps this turn instead of starting it.
    pub(super) fn keep(&mut self, turn: &Turn, wait: Wait) {
        debug_assert!(
            matches!(wait.rules().means, Means::KeptTurn { .. }),
            "{wait:?} keeps no turn"
        );
        let kept = Kept { wait, head: (turn.claim(), turn.offset()) };
        let is_new = self.kept.insert((turn.scope(), turn.id()), kept).is_none();
        self.kept_redrives += usize::from(is_new && turn.is_redriven());
    }

    /// The turn starts, or returns to its executor. Returns why it was kept, if it was.
    pub(super) fn end_keep(&mut self, turn: &Turn) -> Option<Wait> {
        let kept = self.kept.remove(&(turn.scope(), turn.id()))?;
        self.kept_redrives -= usize::from(turn.is_redriven());
        Some(kept.wait)
    }

    pub(super) fn kept(&self) -> usize {
        self.kept.len()
    }

    /// The kept turns that are not redrives.
    pub(super) fn kept_live(&self) -> usize {
        self.kept.len() - self.kept_redrives
    }

    /// The groups that are held or have a kept turn. Some may appear twice.
    pub(super) fn scopes(&self) -> impl Iterator<Item = &Scope> {
        self.held.values().flatten().chain(self.kept.keys().map(|(scope, _)| scope))
    }

    /// The holds of a group, and why its turn is kept.
    pub(super) fn of(&self, scope: &Scope) -> impl Iterator<Item = Wait> {
        let kept = self.kept.range((scope.clone(), FIRST_TURN)..);
        let kept = kept.take_while(move |((of, _), _)| of == scope);
        self.holds_of(scope).chain(kept.map(|(_, kept)| kept.wait))
    }

    pub(super) fn has(&self, scope: &Scope, wait: Wait) -> bool {
        self.held.get(&wait).is_some_and(|groups| groups.contains(scope))
    }

    /// The number of groups that have this hold.
    pub(super) fn count(&self, wait: Wait) -> usize {
        self.held.get(&wait).map_or(0, HashSet::len)
    }

    /// The groups that need an operator.
    pub(super) fn blocked(&self) -> impl Iterator<Item = &Scope> {
        self.groups(|wait| matches!(wait, Wait::Failed | Wait::Oversized))
    }

    /// Their number. It runs after each failure, so it does not scan the failed groups.
    pub(super) fn blocked_count(&self) -> usize {
        let oversized = self.held.get(&Wait::Oversized).into_iter().flatten();
        self.count(Wait::Failed) + oversized.filter(|it| !self.has(it, Wait::Failed)).count()
    }

    /// Those of them that have this key.
    pub(super) fn blocked_with(&self, key: &GroupKey) -> Vec<Scope> {
        self.blocked().filter(|scope| scope.key.as_ref() == Some(key)).cloned().collect()
    }

    /// Whether `until_end` has nothing to wait for: every record in the executor has a hold that does not delay it.
    pub(super) fn is_idle(&self, executor: &dyn GroupExecutor) -> bool {
        let load = executor.load();
        if load.held.records == 0 || load.open > 0 {
            return load.held.records == 0;
        }
        // This runs after every change, so the common answer must not take a scan.
        let sets = self.held.iter().filter(|(wait, _)| !wait.delays_end());
        let alone = self.held_records.len();
        if load.groups > alone + sets.map(|(_, groups)| groups.len()).sum::<usize>() {
            return false;
        }
        let explained =
            self.groups(|wait| !wait.delays_end()).filter_map(|it| executor.explain(it));
        (alone + explained.map(|it| it.records).sum::<usize>()) as u64 == load.held.records
    }

    /// Adds the reason to the executor's view of a group. `derived` finds a reason that the ledger does not store.
    pub(super) fn explain(
        &self,
        (scope, order): (&Scope, Order),
        mut explain: Explain,
        derived: impl FnOnce(&Explain) -> Option<Wait>,
        barrier: impl Fn() -> Option<BarrierWait>,
    ) -> Explain {
        let stored = match explain.state {
            GroupState::Running => {
                let kept = self.kept_at(scope, (explain.claim, explain.head));
                explain.attempts -= u32::from(kept.is_some());
                kept
            }
            // Any scope refers to the whole partition.
            GroupState::Held(Hold::Blocked) if order == Order::PerPartition => {
                let is_here = |other: &Scope| other.partition == scope.partition;
                self.held.iter().find(|(_, groups)| groups.iter().any(is_here)).map(|it| *it.0)
            }
            GroupState::Held(Hold::Blocked) => self.holds_of(scope).next(),
            _ => None,
        };
        if let Some(wait) = stored {
            explain.state = wait.state(&barrier);
        }
        // It may be more exact than the stored one.
        if let Some(wait) = derived(&explain) {
            explain.state = wait.state(&barrier);
        }
        explain
    }

    /// Searches the partition, because the turn has another key if the executor orders several keys together.
    fn kept_at(&self, scope: &Scope, head: (Claim, Offset)) -> Option<Wait> {
        let first = Scope { partition: scope.partition, key: None };
        let kept = self.kept.range((first, FIRST_TURN)..);
        let mut kept = kept.take_while(|((of, _), _)| of.partition == scope.partition);
        kept.find(|(_, kept)| kept.head == head).map(|(_, kept)| kept.wait)
    }

    fn holds_of(&self, scope: &Scope) -> impl Iterator<Item = Wait> {
        self.held.iter().filter(|(_, groups)| groups.contains(scope)).map(|(wait, _)| *wait)
    }

    /// The groups that have a hold that `which` selects, each once.
    fn groups(&self, which: fn(Wait) -> bool) -> impl Iterator<Item = &Scope> {
        let sets = move || self.held.iter().filter(move |(wait, _)| which(**wait)).map(|it| it.1);
        sets().enumerate().flat_map(move |(index, groups)| {
            groups.iter().filter(move |scope| !sets().take(index).any(|it| it.contains(*scope)))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;
    use crate::consumer::state::fixtures::{CLAIM, PARTITION, chunk, scope};
    use crate::executor::{Chains, ChainsOptions, Next};
    use crate::types::Progress;

    /// Group `a` has one record, and `b` has three.
    fn held(holds: &[(&'static str, Wait)], now: Instant) -> (Waits, Chains) {
        let (mut waits, mut chains) = (Waits::default(), Chains::new(ChainsOptions::new()));
        chains.assign(CLAIM, &Progress::default(), now);
        chains.admit(CLAIM, chunk(0, ["a", "b", "b", "b"]), now);
        for (group, wait) in holds {
            waits.add(scope(group), *wait);
            waits.apply(&mut chains, &scope(group), None);
        }
        (waits, chains)
    }

    #[test]
    fn a_consumer_is_idle_while_all_its_records_are_blocked() {
        let holds = [("a", Wait::Failed), ("a", Wait::Oversized), ("b", Wait::Failed)];
        let (mut waits, mut chains) = held(&holds, Instant::now());
        assert_eq!((waits.blocked_count(), waits.is_idle(&chains)), (2, true));
        assert_eq!(waits.blocked_with(&"a".into()), [scope("a")]);
        assert!(waits.remove(&scope("b"), Wait::Failed));
        waits.apply(&mut chains, &scope("b"), Some(Hold::Blocked));
        assert_eq!((waits.blocked_count(), waits.is_idle(&chains)), (1, false));
    }

    #[test]
    fn a_group_is_held_until_its_last_reason_or_its_claim_ends() {
        let now = Instant::now();
        let holds = [("a", Wait::Failed), ("a", Wait::Barrier), ("b", Wait::Oversized)];
        let (mut waits, mut chains) = held(&holds, now);
        for (wait, runs) in [(Wait::Failed, false), (Wait::Barrier, true)] {
            waits.remove(&scope("a"), wait);
            waits.apply(&mut chains, &scope("a"), None);
            assert_eq!(matches!(chains.next(now), Next::Run(_)), runs, "without {wait:?}");
        }
        waits.release(&mut chains, PARTITION, Vec::new());
        assert!(matches!(chains.next(now), Next::Run(_)) && waits.held.is_empty());
    }
}

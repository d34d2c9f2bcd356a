//! Tracks groups that wait behind a failed record, and decides when they take too much of a partition's
//! budget or progress.

mod waiting;

use std::cmp::Reverse;
use std::collections::HashMap;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::{Duration, Instant};

use self::waiting::WaitingGroups;
use crate::consumer::report::Warning;
use crate::executor::{Explain, GroupExecutor, GroupState, Scope, Turn};
use crate::failure::truncate;
use crate::log::Chunk;
use crate::runtime::later;
use crate::types::{GroupKey, Offset, PartitionId};

/// Changes within this time share one check.
const CHECK_EVERY: Duration = Duration::from_millis(100);
/// A check may recount every group, which takes about 1 µs each. So checks of many groups are further apart.
const CHECK_GAP_PER_GROUP: Duration = Duration::from_micros(20);
const CHECK_GAP_MAX: Duration = Duration::from_secs(2);

/// The most that is kept of the error of a waiting group.
const ERROR_BYTES_MAX: usize = 256;
/// The most retrying groups of a partition that are compared to find those that failed last.
const RETRYING_SAMPLE: usize = 128;

#[derive(Default)]
pub(super) struct FailedGroups {
    /// The blocked and retrying groups of the owned partitions that have any.
    waiting: HashMap<PartitionId, WaitingGroups>,
    /// Waiting groups may have grown since the last check.
    changed: bool,
    next_check: Option<Instant>,
    /// Groups that fail with the same text in a row share it.
    last_error: Arc<str>,
    failures: u64,
}

/// Whether to check the partitions that have waiting groups.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Check {
    No,
    At(Instant),
    Now(Vec<PartitionId>),
}

/// How much of a partition's resources is available, and whether its progress is full.
pub(super) struct Usage {
    pub(super) capacity: u64,
    pub(super) progress_full: bool,
    /// A store with a size limit reports growth earlier, as [`Warning::ProgressGrows`].
    pub(super) report_full: bool,
}

/// What parking must free in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pressure {
    Records(u64),
    Progress,
}

impl FailedGroups {
    pub(super) fn release(&mut self, partition: PartitionId) {
        self.waiting.remove(&partition);
    }

    /// A group of an owned partition waits for its failed record at `offset`.
    pub(super) fn add_waiting(&mut self, scope: Scope, offset: Offset) {
        self.waiting.entry(scope.partition).or_default().insert(scope.key, offset);
        self.changed = true;
    }

    /// Notes why the record of a waiting group has failed.
    pub(super) fn set_failure(&mut self, scope: &Scope, error: &str, near_retry_limit: bool) {
        let error = truncate(error, ERROR_BYTES_MAX);
        if *self.last_error != *error {
            self.last_error = error.into();
        }
        if let Some(groups) = self.waiting.get_mut(&scope.partition) {
            let number = NonZeroU64::MIN.saturating_add(self.failures);
            self.failures += 1;
            groups.set_failure(&scope.key, number, Arc::clone(&self.last_error), near_retry_limit);
        }
    }

    /// The failure policy has taken the group's record.
    pub(super) fn stop_retrying(&mut self, scope: &Scope) {
        if let Some(groups) = self.waiting.get_mut(&scope.partition) {
            groups.stop_retrying(&scope.key);
        }
    }

    /// The number of groups whose head has failed, and waits for its next attempt or runs it.
    pub(super) fn retrying(&self) -> usize {
        self.waiting.values().map(WaitingGroups::retrying_count).sum()
    }

    /// Up to `max` of those groups, the one that failed last first.
    pub(super) fn newest_retrying(&self, max: usize) -> Vec<Scope> {
        let mut sample = Vec::new();
        for (partition, groups) in &self.waiting {
            let some = groups.retrying().take(RETRYING_SAMPLE);
            sample.extend(some.map(|(number, key)| (number, *partition, key)));
        }
        sample.sort_unstable_by_key(|(number, ..)| Reverse(*number));
        let newest = sample.into_iter().take(max);
        newest.map(|(_, partition, key)| Scope { partition, key: key.clone() }).collect()
    }

    /// The last failure of the group's record at `head`.
    pub(super) fn last_error(&self, scope: &Scope, head: Offset) -> Option<&str> {
        self.waiting.get(&scope.partition)?.error(&scope.key, head)
    }

    /// The number of groups whose head has used three quarters of its attempts.
    pub(super) fn near_retry_limit(&self) -> usize {
        self.waiting.values().map(WaitingGroups::near_retry_limit).sum()
    }

    /// The group holds fewer records.
    pub(super) fn recount_later(&mut self, scope: &Scope) {
        if let Some(groups) = self.waiting.get_mut(&scope.partition) {
            groups.touch(&scope.key);
            self.changed = true;
        }
    }

    /// Any group of the partition may hold fewer records.
    pub(super) fn recount_all_later(&mut self, partition: PartitionId) {
        if let Some(groups) = self.waiting.get_mut(&partition) {
            groups.touch_all();
        }
        self.note_change();
    }

    /// The group does not wait for a retry any more. Its next failure adds it again.
    pub(super) fn remove_waiting(&mut self, scope: &Scope) {
        if let Some(groups) = self.waiting.get_mut(&scope.partition) {
            groups.remove(&scope.key);
        }
    }

    pub(super) fn keys(&self, partition: PartitionId) -> impl Iterator<Item = &Option<GroupKey>> {
        self.waiting.get(&partition).into_iter().flat_map(WaitingGroups::keys)
    }

    /// The records of the partition's waiting groups, as of the last recount.
    pub(super) fn records(&self, partition: PartitionId) -> u64 {
        self.waiting.get(&partition).map_or(0, WaitingGroups::records)
    }

    pub(super) fn is_waiting(&self, scope: &Scope) -> bool {
        self.waiting.get(&scope.partition).is_some_and(|groups| groups.contains(&scope.key))
    }

    pub(super) fn admitted(&mut self, partition: PartitionId, chunk: &Chunk) {
        if let Some(groups) = self.waiting.get_mut(&partition) {
            groups.admitted(chunk);
        }
        self.note_change();
    }

    /// A turn leaves the executor, which may end the wait of its group.
    #[inline]
    pub(super) fn turn_taken(&mut self, turn: &Turn) {
        if !self.waiting.is_empty()
            && let Some(groups) = self.waiting.get_mut(&turn.partition())
        {
            groups.touch(&turn.group().cloned());
        }
    }

    /// Records were admitted or finished, so a check is needed if any group waits.
    #[inline]
    pub(super) fn note_change(&mut self) {
        self.changed |= !self.waiting.is_empty();
    }

    #[inline]
    pub(super) fn poll_check(&mut self, now: Instant) -> Check {
        if !self.changed {
            return Check::No;
        }
        if let Some(next) = self.next_check.filter(|next| now < *next) {
            return Check::At(next);
        }
        self.waiting.retain(|_, groups| groups.is_active());
        let groups: usize = self.waiting.values().map(WaitingGroups::len).sum();
        let gap = CHECK_GAP_PER_GROUP * groups.try_into().unwrap_or(u32::MAX);
        self.changed = false;
        self.next_check = Some(later(now, gap.clamp(CHECK_EVERY, CHECK_GAP_MAX)));
        let mut partitions: Vec<_> = self.waiting.keys().copied().collect();
        partitions.sort_unstable();
        Check::Now(partitions)
    }

    /// Recounts the waiting groups of a partition. `explain` returns `None` for a group that no longer waits.
    pub(super) fn recount(
        &mut self,
        partition: PartitionId,
        mut explain: impl FnMut(&Scope) -> Option<Explain>,
    ) {
        if let Some(groups) = self.waiting.get_mut(&partition) {
            groups.refresh(|key| explain(&Scope { partition, key: key.clone() }));
        }
    }

    /// Warns if waiting groups fill the partition, and returns what parking them would have to free.
    pub(super) fn pressure(
        &mut self,
        partition: PartitionId,
        Usage { capacity, progress_full, report_full }: Usage,
        warnings: &mut Vec<Warning>,
    ) -> Option<Pressure> {
        let waiting = self.waiting.get_mut(&partition)?;
        let (groups, records) = (waiting.len(), waiting.records());
        if waiting.note_held_back(records >= capacity.div_ceil(2)) {
            warnings.push(Warning::HeldBack { partition, groups, records });
        }
        if waiting.note_full(progress_full && report_full) {
            warnings.push(Warning::ProgressFull { partition, groups });
        }
        if records >= capacity - capacity / 8 {
            // Going down to three quarters spreads the cost of choosing over many records.
            return Some(Pressure::Records(records - capacity / 4 * 3));
        }
        progress_full.then_some(Pressure::Progress)
    }

    /// The groups to park, with their heads: the largest to free records, the oldest to free progress.
    pub(super) fn choose_to_park(
        &self,
        partition: PartitionId,
        pressure: Pressure,
        executor: &dyn GroupExecutor,
        is_blocked: impl Fn(&Scope) -> bool,
    ) -> Vec<(Scope, Offset)> {
        let candidates = self.keys(partition).filter_map(|key| {
            let scope = Scope { partition, key: key.clone() };
            let explain = executor.explain(&scope)?;
            let retries = matches!(
                explain.state,
                GroupState::BackingOff { .. } | GroupState::Paced { .. } | GroupState::Running
            );
            let waits = retries || is_blocked(&scope);
            waits.then_some((scope, explain.head, explain.records as u64))
        });
        let mut groups: Vec<_> = candidates.collect();
        if let Pressure::Records(mut excess) = pressure {
            groups.sort_unstable_by_key(|&(_, head, records)| (Reverse(records), head));
            groups.retain(|(.., records)| {
                let needed = excess > 0;
                excess = excess.saturating_sub(*records);
                needed
            });
        } else {
            // A group frees its part of the progress only if all older groups leave too. Parking half of
            // them brings the size back to where the warning begins.
            groups.sort_unstable_by_key(|(_, head, _)| *head);
            groups.truncate(groups.len().div_ceil(2));
        }
        groups.into_iter().map(|(scope, head, _)| (scope, head)).collect()
    }

    /// The group is being parked, so it no longer waits in memory.
    pub(super) fn parked(&mut self, scope: &Scope) {
        self.remove_waiting(scope);
        self.changed = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consumer::state::fixtures::{CLAIM, PARTITION, chunk, scope};
    use crate::executor::{Chains, ChainsOptions, Hold};
    use crate::types::Progress;

    /// Group `a` is blocked with one record, and `b` with three.
    fn two_blocked_groups(now: Instant) -> (FailedGroups, Chains) {
        let (mut failed, mut chains) = (FailedGroups::default(), Chains::new(ChainsOptions::new()));
        chains.assign(CLAIM, &Progress::default(), now);
        for (group, offset) in [("a", 0), ("b", 1)] {
            chains.hold(&scope(group), Some(Hold::Blocked));
            failed.add_waiting(scope(group), Offset::new(offset));
        }
        chains.admit(CLAIM, chunk(0, ["a", "b", "b", "b"]), now);
        (failed, chains)
    }

    #[test]
    fn waiting_groups_are_counted_exactly_whether_few_or_most_of_them_change() {
        let (now, names) = (Instant::now(), (0..200).map(|n| n.to_string()).collect::<Vec<_>>());
        let (mut failed, mut chains) = (FailedGroups::default(), Chains::new(ChainsOptions::new()));
        chains.assign(CLAIM, &Progress::default(), now);
        for (offset, name) in (0..).zip(&names) {
            let scope = Scope::new(PARTITION, name);
            chains.hold(&scope, Some(Hold::Blocked));
            failed.add_waiting(scope, Offset::new(offset));
        }
        let mut records = 0;
        for changed in [200, 3, 150, 3] {
            let chunk = chunk(records, names[..changed].iter().map(String::as_str));
            failed.admitted(PARTITION, &chunk);
            chains.admit(CLAIM, chunk, now);
            failed.recount(PARTITION, |scope| chains.explain(scope));
            records += changed as u64;
            assert_eq!(failed.waiting[&PARTITION].records(), records);
        }
    }

    #[test]
    fn pressure_is_reported_once_and_selects_the_largest_or_oldest_groups() {
        let (mut failed, chains) = two_blocked_groups(Instant::now());
        failed.recount(PARTITION, |scope| chains.explain(scope));
        let mut warnings = Vec::new();
        let pressure = [100, 8, 4].map(|capacity| {
            let usage = Usage { capacity, progress_full: false, report_full: true };
            failed.pressure(PARTITION, usage, &mut warnings)
        });
        assert_eq!(pressure, [None, None, Some(Pressure::Records(1))]);
        assert_eq!(warnings, [Warning::HeldBack { partition: PARTITION, groups: 2, records: 4 }]);
        let choose = |pressure| failed.choose_to_park(PARTITION, pressure, &chains, |_| true);
        assert_eq!(choose(Pressure::Records(1)), [(scope("b"), Offset::new(1))]);
        assert_eq!(choose(Pressure::Progress), [(scope("a"), Offset::ZERO)]);
    }

    #[test]
    fn checks_are_spaced_and_run_only_after_a_change() {
        let now = Instant::now();
        let (mut failed, _) = two_blocked_groups(now);
        assert_eq!(failed.poll_check(now), Check::Now(vec![PARTITION]));
        assert_eq!(failed.poll_check(now), Check::No);
        failed.note_change();
        assert_eq!(failed.poll_check(now), Check::At(now + CHECK_EVERY));
    }

    #[test]
    fn checks_of_many_groups_are_further_apart() {
        let (now, mut failed) = (Instant::now(), FailedGroups::default());
        for number in 0..10_000 {
            failed.add_waiting(Scope::new(PARTITION, number.to_string()), Offset::new(number));
        }
        assert_eq!(failed.poll_check(now), Check::Now(vec![PARTITION]));
        failed.note_change();
        assert_eq!(failed.poll_check(now), Check::At(now + Duration::from_millis(200)));
    }
}

//! Tracks the owner of each partition of a subscription, and the handoffs in progress.

use crate::membership::assignor::{LogPartition, assign};
use crate::sorted_map::SortedMap;
use crate::types::{LogUuid, Partition};

/// Identifies a member. Never reused within a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct MemberId(u64);

/// The members of a subscription and the state of each partition. `H` is a handle to a member.
///
/// ```text
///        start_work by the target                   confirm
///  Free ──────────────────────────> Assigning(m) ───────────> Owned(m)
///   ^                                    ^                       │ start_work by a new target
///   │ finish_moves, target has changed   │ finish_moves          v
///   └────────────────────────────────────┴───────────── Moving { from, to }
///                                                                │ `to` leaves
///                                                                v
///                                         Revoked(from): drained, but not taken over
/// ```
///
/// An `Assigning` partition cannot move. Otherwise its member could receive the revocation before
/// the assignment, release nothing, and then claim a partition that has a new owner.
pub(super) struct AssignmentTable<H> {
    members: SortedMap<MemberId, Member<H>>,
    partitions: SortedMap<LogPartition, Entry>,
    last_id: u64,
}

struct Member<H> {
    /// The logs that it reads, with their partition counts.
    logs: Vec<(LogUuid, u32)>,
    handle: H,
    /// The member has stopped and is assigned nothing.
    resigned: bool,
}

#[derive(Debug)]
struct Entry {
    state: State,
    target: Option<MemberId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Free,
    /// The member has not confirmed the assignment yet.
    Assigning(MemberId),
    Owned(MemberId),
    Moving {
        from: MemberId,
        to: MemberId,
    },
    Revoked(MemberId),
}

/// The next steps of a member.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Work {
    /// Free partitions to claim.
    pub(super) assigned: Vec<LogPartition>,
    /// Partitions to take over, by current owner (which may be the member itself).
    pub(super) moves: SortedMap<MemberId, Vec<LogPartition>>,
}

impl<H> Default for AssignmentTable<H> {
    fn default() -> Self {
        Self { members: SortedMap::new(), partitions: SortedMap::new(), last_id: 0 }
    }
}

impl<H> AssignmentTable<H> {
    pub(super) fn members(&self) -> usize {
        self.members.len()
    }

    pub(super) fn contains(&self, member: MemberId) -> bool {
        self.members.contains_key(&member)
    }

    pub(super) fn handle(&self, member: MemberId) -> Option<&H> {
        self.members.get(&member).map(|member| &member.handle)
    }

    /// Each member, with the partitions in which it may run turns.
    pub(super) fn holders(&self) -> impl Iterator<Item = (&H, Vec<LogPartition>)> {
        let mut held: SortedMap<MemberId, Vec<LogPartition>> = SortedMap::new();
        for (partition, entry) in &self.partitions {
            let holder = match entry.state {
                State::Moving { from, .. } => Some(from),
                _ => entry.owner(),
            };
            if let Some(holder) = holder {
                held.get_or_insert_default(holder).push(*partition);
            }
        }
        self.members.iter().map(move |(id, it)| (&it.handle, held.remove(id).unwrap_or_default()))
    }

    /// Adds a member that reads these logs, given with their partition counts. Also returns whether
    /// any partition is assigned to it.
    pub(super) fn join(&mut self, logs: Vec<(LogUuid, u32)>, handle: H) -> (MemberId, bool) {
        self.last_id += 1;
        let member = MemberId(self.last_id);
        for (log, partitions) in &logs {
            self.add_partitions(*log, *partitions);
        }
        self.members.insert(member, Member { logs, handle, resigned: false });
        self.rebalance();
        (member, self.partitions.values().any(|entry| entry.target == Some(member)))
    }

    /// Makes the member the owner of those of these partitions that are free.
    pub(super) fn adopt(&mut self, member: MemberId, partitions: &[LogPartition]) {
        for partition in partitions {
            let entry = self
                .partitions
                .get_or_insert_with(*partition, || Entry { state: State::Free, target: None });
            if entry.state == State::Free {
                entry.state = State::Owned(member);
            }
        }
        self.rebalance();
    }

    /// Assigns the partitions that a log has gained. Returns whether there were any.
    pub(super) fn grow(&mut self, log: LogUuid, partitions: u32) -> bool {
        let has_grown = self.add_partitions(log, partitions);
        if has_grown {
            self.rebalance();
        }
        has_grown
    }

    fn add_partitions(&mut self, log: LogUuid, partitions: u32) -> bool {
        let before = self.partitions.len();
        for number in 0..partitions {
            let free = Entry { state: State::Free, target: None };
            self.partitions.get_or_insert_with((log, Partition::new(number)), || free);
        }
        self.partitions.len() > before
    }

    /// Reassigns the partitions of a stopped member. Each moves once its turns have ended.
    pub(super) fn resign(&mut self, member: MemberId) {
        if let Some(member) = self.members.get_mut(&member) {
            member.resigned = true;
            self.rebalance();
        }
    }

    /// Removes a member that has no running turns.
    pub(super) fn leave(&mut self, member: MemberId) {
        self.members.remove(&member);
        for entry in self.partitions.values_mut() {
            entry.state = match entry.state {
                State::Assigning(owner) | State::Owned(owner) | State::Revoked(owner)
                    if owner == member =>
                {
                    State::Free
                }
                State::Moving { from, to } if to == member => {
                    if self.members.contains_key(&from) {
                        State::Revoked(from)
                    } else {
                        State::Free
                    }
                }
                // In a move from this member, the recipient notices that it has left and finishes
                // the move.
                state => state,
            };
        }
        let read = |log: &LogUuid| self.members.values().any(|member| member.reads(log));
        self.partitions.retain(|(log, _), _| read(log));
        self.rebalance();
    }

    /// Returns the member's next steps and marks them as started. Assigned partitions cannot move
    /// until [`confirm`](Self::confirm) is called.
    pub(super) fn start_work(&mut self, member: MemberId) -> Work {
        let mut work = Work::default();
        for (partition, entry) in self.partitions.iter_mut() {
            if entry.target != Some(member) {
                continue;
            }
            match entry.state {
                State::Free => {
                    entry.state = State::Assigning(member);
                    work.assigned.push(*partition);
                }
                State::Owned(owner) if owner == member => {}
                State::Owned(from) | State::Revoked(from) => {
                    entry.state = State::Moving { from, to: member };
                    work.moves.get_or_insert_default(from).push(*partition);
                }
                State::Assigning(_) | State::Moving { .. } => {}
            }
        }
        work
    }

    /// Records that the member has seen its assignment. Returns whether one of the partitions has a
    /// new target, which must be woken.
    pub(super) fn confirm(&mut self, member: MemberId, partitions: &[LogPartition]) -> bool {
        let mut awaited = false;
        for partition in partitions {
            let Some(entry) = self.partitions.get_mut(partition) else { continue };
            if entry.state == State::Assigning(member) {
                entry.state = State::Owned(member);
                awaited |= entry.target != Some(member);
            }
        }
        awaited
    }

    /// Records that the previous owners have released these partitions. Returns those to claim and
    /// [`confirm`](Self::confirm); the rest have a new target and become free.
    pub(super) fn finish_moves(
        &mut self,
        member: MemberId,
        partitions: &[LogPartition],
    ) -> Vec<LogPartition> {
        let mut ours = Vec::new();
        for partition in partitions {
            let Some(entry) = self.partitions.get_mut(partition) else { continue };
            if !matches!(entry.state, State::Moving { to, .. } if to == member) {
                continue;
            }
            if entry.target == Some(member) {
                entry.state = State::Assigning(member);
                ours.push(*partition);
            } else {
                entry.state = State::Free;
            }
        }
        ours
    }

    fn rebalance(&mut self) {
        let active = self.members.iter().filter(|(_, member)| !member.resigned);
        let members: Vec<MemberId> = active.map(|(id, _)| *id).collect();
        let owners =
            self.partitions.iter().map(|(partition, entry)| (*partition, entry.owner())).collect();
        let eligible = |member: MemberId, (log, _): LogPartition| {
            self.members.get(&member).is_some_and(|member| member.reads(&log))
        };
        let mut targets = assign(&members, &owners, eligible);
        for (partition, entry) in self.partitions.iter_mut() {
            entry.target = targets.remove(partition);
        }
    }
}

impl<H> Member<H> {
    fn reads(&self, log: &LogUuid) -> bool {
        self.logs.iter().any(|(l, _)| l == log)
    }
}

impl Entry {
    /// The current owner, or the recipient of a move.
    const fn owner(&self) -> Option<MemberId> {
        match self.state {
            State::Free => None,
            State::Assigning(owner)
            | State::Owned(owner)
            | State::Revoked(owner)
            | State::Moving { to: owner, .. } => Some(owner),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log() -> LogUuid {
        LogUuid::from_u128(7)
    }

    /// Claims and confirms the free partitions, and returns their number.
    fn claim_free(table: &mut AssignmentTable<()>, member: MemberId) -> usize {
        let work = table.start_work(member);
        table.confirm(member, &work.assigned);
        work.assigned.len()
    }

    #[test]
    fn a_second_member_takes_half_and_gives_it_back_when_it_leaves() {
        let mut table = AssignmentTable::default();
        let (first, any) = table.join(vec![(log(), 8)], ());
        assert!(any);
        assert_eq!(claim_free(&mut table, first), 8);
        let (second, _) = table.join(vec![(log(), 8)], ());
        assert_eq!(table.start_work(first), Work::default());
        let work = table.start_work(second);
        let moving = work.moves.get(&first).cloned().unwrap_or_default();
        assert_eq!((work.assigned.len(), moving.len()), (0, 4));
        assert_eq!(table.finish_moves(second, &moving).len(), 4);
        table.leave(second);
        assert_eq!(claim_free(&mut table, first), 4);
    }

    #[test]
    fn what_a_member_leaves_half_way_is_taken_from_its_owner_again() {
        let mut table = AssignmentTable::default();
        let (first, _) = table.join(vec![(log(), 2)], ());
        assert_eq!(claim_free(&mut table, first), 2);
        let (second, _) = table.join(vec![(log(), 2)], ());
        let moving = table.start_work(second).moves.remove(&first).unwrap_or_default();
        assert_eq!(moving.len(), 1);
        table.leave(second);
        assert_eq!(table.finish_moves(second, &moving), [], "the member has left");
        // Revoked by the second, so the first takes it over from itself.
        assert_eq!(table.start_work(first).moves.get(&first), Some(&moving));
        assert_eq!(table.finish_moves(first, &moving), moving);
    }

    #[test]
    fn what_arrives_for_another_by_now_is_free_for_that_one() {
        let mut table = AssignmentTable::default();
        let (first, _) = table.join(vec![(log(), 2)], ());
        assert_eq!(claim_free(&mut table, first), 2);
        let (second, _) = table.join(vec![(log(), 2)], ());
        let moving = table.start_work(second).moves.remove(&first).unwrap_or_default();
        table.leave(first);
        let (third, _) = table.join(vec![(log(), 2)], ());
        let third_gets = claim_free(&mut table, third);
        let second_gets =
            table.finish_moves(second, &moving).len() + claim_free(&mut table, second);
        assert_eq!((second_gets, third_gets + claim_free(&mut table, third)), (1, 1));
    }

    /// A member that joins between `start_work` and `confirm` must not revoke a partition whose
    /// owner has not seen the assignment.
    #[test]
    fn what_a_member_was_given_waits_until_it_was_told() {
        let mut table = AssignmentTable::default();
        let (first, _) = table.join(vec![(log(), 2)], ());
        let given = table.start_work(first).assigned;
        let (second, _) = table.join(vec![(log(), 2)], ());
        assert_eq!(table.start_work(second), Work::default());
        assert!(table.confirm(first, &given), "the second waits for one of them");
        let moving = table.start_work(second).moves.remove(&first).unwrap_or_default();
        assert_eq!(moving.len(), 1);
        assert!(!table.confirm(first, &given), "once");
    }

    /// Compares random joins, leaves and moves with a plain map of confirmed owners.
    #[test]
    fn a_partition_never_has_two_owners_and_none_is_forgotten() {
        let seed = fastrand::u64(..);
        println!("seed {seed}");
        let mut random = fastrand::Rng::with_seed(seed);
        for _ in 0..300 {
            let mut table = AssignmentTable::default();
            let mut members: Vec<MemberId> = Vec::new();
            let mut owns: SortedMap<LogPartition, MemberId> = SortedMap::new();
            let mut moves: Vec<(MemberId, MemberId, Vec<LogPartition>)> = Vec::new();
            let mut given: Vec<(MemberId, Vec<LogPartition>)> = Vec::new();
            for _ in 0..60 {
                match random.u32(0..7) {
                    0 => members.push(table.join(vec![(log(), 5)], ()).0),
                    1 if !members.is_empty() => {
                        let gone = members.swap_remove(random.usize(..members.len()));
                        owns.retain(|_, owner| *owner != gone);
                        moves.retain(|(to, ..)| *to != gone);
                        given.retain(|(to, _)| *to != gone);
                        table.leave(gone);
                    }
                    2 if !moves.is_empty() => {
                        let (to, from, partitions) = moves.swap_remove(random.usize(..moves.len()));
                        for partition in &partitions {
                            let owner = owns.remove(partition);
                            assert!(owner.is_none_or(|o| o == from), "{owner:?} was never asked");
                        }
                        given.push((to, table.finish_moves(to, &partitions)));
                    }
                    3 if !given.is_empty() => {
                        let (to, partitions) = given.swap_remove(random.usize(..given.len()));
                        for partition in &partitions {
                            assert_eq!(owns.insert(*partition, to), None, "two owners");
                        }
                        table.confirm(to, &partitions);
                    }
                    _ if !members.is_empty() => {
                        let member = members[random.usize(..members.len())];
                        let work = table.start_work(member);
                        given.push((member, work.assigned));
                        moves.extend(work.moves.into_iter().map(|(f, p)| (member, f, p)));
                    }
                    _ => {}
                }
            }
            // Finish all pending work.
            for _ in 0..20 {
                for (to, _, partitions) in std::mem::take(&mut moves) {
                    owns.retain(|partition, _| !partitions.contains(partition));
                    given.push((to, table.finish_moves(to, &partitions)));
                }
                for member in &members {
                    let work = table.start_work(*member);
                    given.push((*member, work.assigned));
                    moves.extend(work.moves.into_iter().map(|(f, p)| (*member, f, p)));
                }
                for (to, partitions) in std::mem::take(&mut given) {
                    for partition in &partitions {
                        assert_eq!(owns.insert(*partition, to), None, "two owners");
                    }
                    table.confirm(to, &partitions);
                }
            }
            assert_eq!(owns.len(), if members.is_empty() { 0 } else { 5 }, "seed {seed}");
        }
    }
}

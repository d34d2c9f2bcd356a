//! Runs every sequence of a few steps against a model of a cooperative group and librdkafka 2.16. A
//! partition that another member may have owned must be claimed again, and no client may wait
//! forever.

use procession_core::{LogId, Partition};

use super::*;

const LENGTH: usize = 5;
const ALL: [PartitionId; 2] = [partition(0), partition(1)];

const fn partition(number: u32) -> PartitionId {
    PartitionId::new(LogId::new(0), Partition::new(number))
}

/// What may happen next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// A rebalance assigns these of [`ALL`]. librdkafka ignores it during another rebalance.
    Rebalance([bool; 2]),
    /// The same because partitions were added, which librdkafka does not ignore.
    Grows([bool; 2]),
    /// The member is evicted during a rebalance, which librdkafka does not mark as a loss.
    Evicted,
    /// The session expires, and librdkafka notices.
    SessionExpires,
    /// The drain finishes.
    Drained,
}

const STEPS: [Step; 10] = [
    Step::Rebalance([true, true]),
    Step::Rebalance([true, false]),
    Step::Rebalance([false, true]),
    Step::Rebalance([false, false]),
    Step::Grows([true, true]),
    Step::Grows([true, false]),
    Step::Grows([false, true]),
    Step::Evicted,
    Step::SessionExpires,
    Step::Drained,
];

#[derive(Clone)]
struct World {
    assignment: AssignmentState,
    member: MemberInfo,
    /// librdkafka's view of the assignment.
    held: BTreeSet<PartitionId>,
    /// The revocation that librdkafka waits to have answered.
    asked: Option<Vec<PartitionId>>,
    /// The assignment that follows that answer (`rkcg_rebalance_incr_assignment`).
    next: Option<Vec<PartitionId>>,
    /// The revocation has been answered.
    is_answered: bool,
    /// Claimed, and not lost since.
    claimed: BTreeSet<PartitionId>,
    /// Another member may have owned them since they were claimed.
    shared: BTreeSet<PartitionId>,
    member_ids: u32,
    history: Vec<Step>,
}

impl World {
    fn new() -> Self {
        Self {
            assignment: AssignmentState::new(Protocol::Cooperative),
            member: MemberInfo::default(),
            held: BTreeSet::new(),
            asked: None,
            next: None,
            is_answered: false,
            claimed: BTreeSet::new(),
            shared: BTreeSet::from(ALL),
            member_ids: 0,
            history: Vec::new(),
        }
    }

    fn step(&mut self, step: Step) {
        self.history.push(step);
        match step {
            Step::Rebalance(_) if self.next.is_some() => {}
            Step::Rebalance(owned) | Step::Grows(owned) => {
                let owned = ALL.into_iter().zip(owned).filter(|(_, is_ours)| *is_ours);
                self.rebalance(owned.map(|(partition, _)| partition).collect());
            }
            Step::SessionExpires if self.next.is_none() => {
                self.member.is_lost = true;
                self.shared.extend(ALL);
                let held = std::mem::take(&mut self.held).into_iter().collect();
                let actions = self.assignment.on_revoke(&self.member, held);
                self.perform(actions);
            }
            Step::Evicted | Step::SessionExpires => {
                self.member.member_id = None;
                self.shared.extend(ALL);
            }
            Step::Drained => {
                let actions = self.assignment.handed_over();
                self.perform(actions);
            }
        }
        self.between_events();
    }

    fn rebalance(&mut self, owned: BTreeSet<PartitionId>) {
        self.member.generation = Some(self.member.generation.unwrap_or(0) + 1);
        if self.member.member_id.is_none() {
            self.member_ids += 1;
            self.member.member_id = Some(self.member_ids.to_string());
        }
        // The group did not wait for the answer.
        self.shared.extend(self.asked.take().into_iter().flatten());
        let gone: Vec<_> = self.held.difference(&owned).copied().collect();
        let new: Vec<_> = owned.difference(&self.held).copied().collect();
        let others =
            |partition: &PartitionId| !owned.contains(partition) && !gone.contains(partition);
        self.shared.extend(ALL.into_iter().filter(others));
        self.held.retain(|partition| owned.contains(partition));
        if gone.is_empty() {
            self.assign(new);
        } else {
            (self.asked, self.next) = (Some(gone.clone()), Some(new));
            let actions = self.assignment.on_revoke(&self.member, gone);
            self.perform(actions);
        }
    }

    fn assign(&mut self, new: Vec<PartitionId>) {
        self.held.extend(&new);
        let actions = self.assignment.on_assign(&self.member, new);
        self.perform(actions);
    }

    /// What the poll loop does between events.
    fn between_events(&mut self) {
        if !self.assignment.is_lost(&self.member) {
            let actions = self.assignment.check_generation(&self.member);
            self.perform(actions);
        } else if self.assignment.handoff().is_some() {
            let actions = self.assignment.handed_over();
            self.perform(actions);
        }
        let perform = self.assignment.replace_if_stuck();
        self.perform(perform);
        if self.asked.is_none() && self.is_answered {
            self.is_answered = false;
            if let Some(next) = self.next.take() {
                self.assign(next);
                return self.between_events();
            }
        }
        self.check();
    }

    fn perform(&mut self, actions: impl IntoIterator<Item = Action>) {
        for perform in actions {
            match perform {
                Action::Lose(lost) => self.claimed.retain(|partition| !lost.contains(partition)),
                Action::Announce(owned) => {
                    let is_new = owned.iter().all(|partition| self.claimed.insert(*partition));
                    assert!(is_new, "claimed twice: {:?}", self.history);
                    self.shared.retain(|partition| !owned.contains(partition));
                }
                Action::Release => {
                    self.shared.extend(self.asked.take().into_iter().flatten());
                    self.is_answered = true;
                    if std::mem::take(&mut self.member.is_lost) {
                        self.member.member_id = None;
                    }
                }
                Action::Replace => {
                    assert!(self.claimed.is_empty(), "left behind: {:?}", self.history);
                    let (assignment, history) = (self.assignment.clone(), self.history.clone());
                    *self =
                        Self { assignment, history, member_ids: self.member_ids, ..Self::new() };
                }
                Action::Unassign | Action::Accept | Action::HandOver(_) | Action::Idle => {}
            }
        }
    }

    fn check(&self) {
        assert_eq!(&self.claimed, self.assignment.owned(), "{:?}", self.history);
        let waits_for_each_other = self.asked.is_some() && self.assignment.is_joining();
        assert!(!waits_for_each_other, "both wait: {:?}", self.history);
        if !self.assignment.is_lost(&self.member) {
            let mut theirs = self.claimed.intersection(&self.shared);
            assert_eq!(theirs.next(), None, "others have had it: {:?}", self.history);
        }
    }

    /// Explores all continuations, and checks that each state can recover the full assignment.
    fn explore(&self, left: usize) -> usize {
        let mut calm = self.clone();
        for _ in 0..4 {
            calm.step(Step::Rebalance([true, true]));
            calm.step(Step::Drained);
        }
        assert_eq!(calm.claimed, BTreeSet::from(ALL), "it stays without: {:?}", self.history);
        assert!(!calm.assignment.is_lost(&calm.member), "it stays in doubt: {:?}", self.history);
        if left == 0 {
            return 1;
        }
        let next = STEPS.map(|step| {
            let mut next = self.clone();
            next.step(step);
            next.explore(left - 1)
        });
        next.iter().sum()
    }
}

#[test]
fn nothing_that_others_have_had_is_taken_for_ours_in_any_story_of_a_group() {
    assert_eq!(World::new().explore(LENGTH), STEPS.len().pow(LENGTH as u32));
}

/// librdkafka dropped the revocation of the previous assignment.
#[test]
fn an_eager_assignment_replaces_the_previous_one() {
    let mut assignment = AssignmentState::new(Protocol::Eager);
    let member =
        MemberInfo { member_id: Some("m".to_owned()), generation: Some(1), is_lost: false };
    assignment.on_assign(&member, ALL.to_vec());
    let actions = assignment.on_assign(&MemberInfo { generation: Some(2), ..member }, vec![ALL[1]]);
    let expected = [
        Action::Unassign,
        Action::Lose(ALL.to_vec()),
        Action::Accept,
        Action::Announce(vec![ALL[1]]),
    ];
    assert_eq!(actions, expected);
}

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
    Forms([bool; 2]),
    /// The same because partitions were added, which librdkafka does not ignore.
    Grows([bool; 2]),
    /// The member is evicted during a rebalance, which librdkafka does not mark as a loss.
    GivesUp,
    /// The session expires, and librdkafka notices.
    Ends,
    /// The drain finishes.
    Drained,
}

const STEPS: [Step; 10] = [
    Step::Forms([true, true]),
    Step::Forms([true, false]),
    Step::Forms([false, true]),
    Step::Forms([false, false]),
    Step::Grows([true, true]),
    Step::Grows([true, false]),
    Step::Grows([false, true]),
    Step::GivesUp,
    Step::Ends,
    Step::Drained,
];

#[derive(Clone)]
struct World {
    standing: Standing,
    view: View,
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
    strange: BTreeSet<PartitionId>,
    names: u32,
    story: Vec<Step>,
}

impl World {
    fn new() -> Self {
        Self {
            standing: Standing::new(Protocol::Cooperative),
            view: View::default(),
            held: BTreeSet::new(),
            asked: None,
            next: None,
            is_answered: false,
            claimed: BTreeSet::new(),
            strange: BTreeSet::from(ALL),
            names: 0,
            story: Vec::new(),
        }
    }

    fn step(&mut self, step: Step) {
        self.story.push(step);
        match step {
            Step::Forms(_) if self.next.is_some() => {}
            Step::Forms(ours) | Step::Grows(ours) => {
                let ours = ALL.into_iter().zip(ours).filter(|(_, is_ours)| *is_ours);
                self.forms(ours.map(|(partition, _)| partition).collect());
            }
            Step::Ends if self.next.is_none() => {
                self.view.is_lost = true;
                self.strange.extend(ALL);
                let held = std::mem::take(&mut self.held).into_iter().collect();
                let acts = self.standing.taken(&self.view, held);
                self.act(acts);
            }
            Step::GivesUp | Step::Ends => {
                self.view.name = None;
                self.strange.extend(ALL);
            }
            Step::Drained => {
                let acts = self.standing.handed_over();
                self.act(acts);
            }
        }
        self.look();
    }

    fn forms(&mut self, ours: BTreeSet<PartitionId>) {
        self.view.generation = Some(self.view.generation.unwrap_or(0) + 1);
        if self.view.name.is_none() {
            self.names += 1;
            self.view.name = Some(self.names.to_string());
        }
        // The group did not wait for the answer.
        self.strange.extend(self.asked.take().into_iter().flatten());
        let gone: Vec<_> = self.held.difference(&ours).copied().collect();
        let new: Vec<_> = ours.difference(&self.held).copied().collect();
        let others =
            |partition: &PartitionId| !ours.contains(partition) && !gone.contains(partition);
        self.strange.extend(ALL.into_iter().filter(others));
        self.held.retain(|partition| ours.contains(partition));
        if gone.is_empty() {
            self.gives(new);
        } else {
            (self.asked, self.next) = (Some(gone.clone()), Some(new));
            let acts = self.standing.taken(&self.view, gone);
            self.act(acts);
        }
    }

    fn gives(&mut self, new: Vec<PartitionId>) {
        self.held.extend(&new);
        let acts = self.standing.given(&self.view, new);
        self.act(acts);
    }

    /// What the poll loop does between events.
    fn look(&mut self) {
        if !self.standing.is_lost(&self.view) {
            let acts = self.standing.look(&self.view);
            self.act(acts);
        } else if self.standing.handoff().is_some() {
            let acts = self.standing.handed_over();
            self.act(acts);
        }
        let act = self.standing.replaces();
        self.act(act);
        if self.asked.is_none() && self.is_answered {
            self.is_answered = false;
            if let Some(next) = self.next.take() {
                self.gives(next);
                return self.look();
            }
        }
        self.check();
    }

    fn act(&mut self, acts: impl IntoIterator<Item = Act>) {
        for act in acts {
            match act {
                Act::Lose(lost) => self.claimed.retain(|partition| !lost.contains(partition)),
                Act::Own(ours) => {
                    let is_new = ours.iter().all(|partition| self.claimed.insert(*partition));
                    assert!(is_new, "claimed twice: {:?}", self.story);
                    self.strange.retain(|partition| !ours.contains(partition));
                }
                Act::LetGo => {
                    self.strange.extend(self.asked.take().into_iter().flatten());
                    self.is_answered = true;
                    if std::mem::take(&mut self.view.is_lost) {
                        self.view.name = None;
                    }
                }
                Act::Replace => {
                    assert!(self.claimed.is_empty(), "left behind: {:?}", self.story);
                    let (standing, story) = (self.standing.clone(), self.story.clone());
                    *self = Self { standing, story, names: self.names, ..Self::new() };
                }
                Act::Tell | Act::Take | Act::HandOver(_) | Act::Idle => {}
            }
        }
    }

    fn check(&self) {
        assert_eq!(&self.claimed, self.standing.ours(), "{:?}", self.story);
        let waits_for_each_other = self.asked.is_some() && self.standing.is_joining();
        assert!(!waits_for_each_other, "both wait: {:?}", self.story);
        if !self.standing.is_lost(&self.view) {
            let mut theirs = self.claimed.intersection(&self.strange);
            assert_eq!(theirs.next(), None, "others have had it: {:?}", self.story);
        }
    }

    /// Explores all continuations, and checks that each state can recover the full assignment.
    fn go_on(&self, left: usize) -> usize {
        let mut calm = self.clone();
        for _ in 0..4 {
            calm.step(Step::Forms([true, true]));
            calm.step(Step::Drained);
        }
        assert_eq!(calm.claimed, BTreeSet::from(ALL), "it stays without: {:?}", self.story);
        assert!(!calm.standing.is_lost(&calm.view), "it stays in doubt: {:?}", self.story);
        if left == 0 {
            return 1;
        }
        let next = STEPS.map(|step| {
            let mut next = self.clone();
            next.step(step);
            next.go_on(left - 1)
        });
        next.iter().sum()
    }
}

#[test]
fn nothing_that_others_have_had_is_taken_for_ours_in_any_story_of_a_group() {
    assert_eq!(World::new().go_on(LENGTH), STEPS.len().pow(LENGTH as u32));
}

/// librdkafka dropped the revocation of the previous assignment.
#[test]
fn under_the_eager_protocol_an_assignment_replaces_what_was_there() {
    let mut standing = Standing::new(Protocol::Eager);
    let view = View { name: Some("m".to_owned()), generation: Some(1), is_lost: false };
    standing.given(&view, ALL.to_vec());
    let acts = standing.given(&View { generation: Some(2), ..view }, vec![ALL[1]]);
    let expected = [Act::Tell, Act::Lose(ALL.to_vec()), Act::Take, Act::Own(vec![ALL[1]])];
    assert_eq!(acts, expected);
}

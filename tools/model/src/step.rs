//! Which steps can be taken.

use crate::state::{Effect, Flight, Owned, Owner, State, Turn};
use crate::{Guards, Protocol};

/// One step of somebody.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Step {
    /// The coordinator wants the partition to be another member's.
    Plan {
        /// Which partition.
        partition: u8,
        /// Whose it should be.
        to: u8,
    },
    /// Its target takes it up: has it given, or starts the drain of who has it (`AssignmentTable::start_work`).
    TakeUp(u8),
    /// A member is told the first thing in its inbox (`Inlet::event`).
    Told(u8),
    /// A member asks the store for a claim (`Engine::start_claims`).
    Claim(u8, u8),
    /// The store raises the epoch, and the sink its fence (`OffsetStore::claim`, `Fence::raise`).
    Raised(u8, u8),
    /// The member takes the claim in (`Engine::claimed`).
    Claimed(u8, u8),
    /// A turn begins (`GroupExecutor::next`).
    Begin(Turn),
    /// Its effect reaches the sink.
    Effect(Turn),
    /// It ends well (`GroupExecutor::complete`).
    End(Turn),
    /// It fails and will run again.
    Fail(Turn),
    /// It is dropped where it stands, or gives up because its effect was refused.
    Cancel(Turn),
    /// A member sends a commit (`Engine::take_off`).
    Commit(u8),
    /// The store answers a commit (`OffsetStore::commit`); which one on the wire.
    Land(u8),
    /// A commit does not reach the store, and its member does not know.
    Lose(u8),
    /// The drain is over: its member lets go, and who takes over has it (`Desk::give_up`).
    LetGo(u8),
    /// The coordinator takes the partition away without asking.
    Force {
        /// Which partition.
        partition: u8,
        /// Whose it is from now on.
        to: u8,
    },
    /// The member is gone, with all it knew; it comes back at once with nothing.
    Crash(u8),
}

/// Places in [`State::left`].
pub(crate) const PLANS: usize = 0;
pub(crate) const FORCES: usize = 1;
pub(crate) const CRASHES: usize = 2;
pub(crate) const FAILURES: usize = 3;
pub(crate) const LOSSES: usize = 4;

impl Protocol {
    pub(crate) fn steps(&self, state: &State, steps: &mut Vec<Step>) {
        for partition in 0..self.records.len() as u8 {
            self.coordinator(state, partition, steps);
            for member in 0..self.members {
                self.member(state, member, partition, steps);
            }
        }
        for member in 0..self.members {
            if !state.members[usize::from(member)].inbox.is_empty() {
                steps.push(Step::Told(member));
            }
            if self.may_commit(state, member) {
                steps.push(Step::Commit(member));
            }
            if state.left[CRASHES] > 0 {
                steps.push(Step::Crash(member));
            }
        }
        for turn in &state.turns {
            turn_steps(state, *turn, steps);
        }
        for number in 0..state.wire.len() as u8 {
            steps.push(Step::Land(number));
            if state.left[LOSSES] > 0 {
                steps.push(Step::Lose(number));
            }
        }
    }

    fn coordinator(&self, state: &State, partition: u8, steps: &mut Vec<Step>) {
        let place = state.place(partition);
        if can_take_up(self.guards, place.owner, place.target) {
            steps.push(Step::TakeUp(partition));
        }
        if let Owner::Moving { from, .. } = place.owner
            && self.may_let_go(state, from, partition)
        {
            steps.push(Step::LetGo(partition));
        }
        for to in 0..self.members {
            if state.left[PLANS] > 0 && to != place.target {
                steps.push(Step::Plan { partition, to });
            }
            let owner = match place.owner {
                Owner::Held(owner) | Owner::Moving { from: owner, .. } => Some(owner),
                _ => None,
            };
            if state.left[FORCES] > 0 && owner.is_some_and(|owner| owner != to) {
                steps.push(Step::Force { partition, to });
            }
        }
    }

    fn member(&self, state: &State, member: u8, partition: u8, steps: &mut Vec<Step>) {
        let here = state.here(member, partition);
        match here.pending.map(|pending| pending.flight) {
            Some(Flight::Idle) => steps.push(Step::Claim(member, partition)),
            Some(Flight::Out(_)) => steps.push(Step::Raised(member, partition)),
            Some(Flight::Back { .. }) => steps.push(Step::Claimed(member, partition)),
            None => {}
        }
        let Some(claim) = here.claim.filter(|claim| !claim.draining) else { return };
        let groups = &self.records[usize::from(partition)];
        for group in 0..=groups.iter().copied().max().unwrap_or(0) {
            let Some(offset) = self.head(claim, groups, group) else { continue };
            let shut = state.turns.iter().any(|turn| {
                (turn.member, turn.partition) == (member, partition)
                    && groups[usize::from(turn.offset)] == group
                    && (self.guards.chains_wait || turn.epoch == claim.epoch)
            });
            if !shut {
                let epoch = claim.epoch;
                let effect = Effect::Ahead;
                steps.push(Step::Begin(Turn { member, partition, offset, epoch, effect }));
            }
        }
    }

    /// The first record of the group that is not finished.
    fn head(&self, claim: Owned, groups: &[u8], group: u8) -> Option<u8> {
        let of_group = |offset: &u8| groups[usize::from(*offset)] == group;
        let mut open =
            (0..groups.len() as u8).filter(of_group).filter(|at| claim.finished & 1 << at == 0);
        if self.guards.failed_stays_first {
            return open.next();
        }
        let all: Vec<u8> = open.collect();
        let untried = all.iter().find(|at| claim.failed & 1 << **at == 0);
        untried.or_else(|| all.first()).copied()
    }

    fn may_let_go(&self, state: &State, from: u8, partition: u8) -> bool {
        let here = state.here(from, partition);
        if here.pending.is_some() && self.guards.drain_waits_for_claims {
            return false;
        }
        let Some(claim) = here.claim else { return true };
        let runs = state.turns.iter().any(|turn| {
            (turn.member, turn.partition, turn.epoch) == (from, partition, claim.epoch)
        });
        if runs && self.guards.drain_waits {
            return false;
        }
        // A commit that failed keeps nobody from letting go.
        claim.finished == claim.durable || state.repeats || !self.guards.drain_commits
    }

    fn may_commit(&self, state: &State, member: u8) -> bool {
        let mut under_way = state.wire.iter().filter(|m| m.member == member && !m.orphan);
        if self.guards.one_commit && under_way.next().is_some() {
            return false;
        }
        let snapshots = self.snapshots(state, member);
        let last = under_way.next_back();
        let news = |snapshot: &crate::Snapshot| {
            let claim = state.here(member, snapshot.partition).claim;
            claim.is_some_and(|claim| claim.durable != snapshot.progress)
        };
        snapshots.iter().any(news)
            && state.wire.len() < 3
            && last.is_none_or(|last| last.snapshots != snapshots)
    }
}

/// Whether the target can take it up now.
fn can_take_up(guards: Guards, owner: Owner, target: u8) -> bool {
    match owner {
        Owner::Free | Owner::Stirred(_) => true,
        Owner::Held(owner) => owner != target,
        Owner::Given(owner) => owner != target && !guards.asked_once_told,
        Owner::Moving { .. } => false,
    }
}

fn turn_steps(state: &State, turn: Turn, steps: &mut Vec<Step>) {
    let claim = state.here(turn.member, turn.partition).claim;
    let claim = claim.filter(|claim| claim.epoch == turn.epoch);
    match turn.effect {
        Effect::Ahead => steps.push(Step::Effect(turn)),
        Effect::Applied => steps.push(Step::End(turn)),
        Effect::Fenced => {}
    }
    if turn.effect != Effect::Fenced && state.left[FAILURES] > 0 {
        steps.push(Step::Fail(turn));
    }
    if turn.effect == Effect::Fenced || claim.is_none_or(|claim| claim.draining) {
        steps.push(Step::Cancel(turn));
    }
}

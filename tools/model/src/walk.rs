//! What a step does.

use crate::properties::{
    COMMIT_AHEAD, INVERSION, OVERLAP, OVERTAKE, REGRESS, REPEAT, ZOMBIE_BESIDE, ZOMBIE_COUNTS,
};
use crate::state::{Effect, Event, Flight, Message, Owned, Owner, Pending, Snapshot, State, Turn};
use crate::step::{CRASHES, FAILURES, FORCES, LOSSES, PLANS, Step};
use crate::{Here, Member, Protocol};

impl Protocol {
    pub(crate) fn walk(&self, mut state: State, step: Step) -> State {
        match step {
            Step::Plan { partition, to } => {
                state.left[PLANS] -= 1;
                state.place_mut(partition).target = to;
            }
            Step::TakeUp(partition) => self.take_up(&mut state, partition),
            Step::Told(member) => match state.member_mut(member).inbox.remove(0) {
                Event::Assigned(partition) => state.assigned(member, partition),
                Event::Lost(partition) => state.lost(member, partition),
            },
            Step::Claim(member, partition) => {
                let early =
                    (!self.guards.claim_reads_last).then(|| state.place(partition).progress);
                if let Some(pending) = &mut state.here_mut(member, partition).pending {
                    pending.flight = Flight::Out(early);
                }
            }
            Step::Raised(member, partition) => self.raised(&mut state, member, partition),
            Step::Claimed(member, partition) => self.claimed(&mut state, member, partition),
            Step::Begin(turn) => self.begin(&mut state, turn),
            Step::Effect(turn) => self.effect(&mut state, turn),
            Step::End(turn) => {
                state.ends(turn);
                let bit = 1 << turn.offset;
                state.place_mut(turn.partition).terminal |= bit;
                // A verdict under an old epoch is ignored by the executor.
                if let Some(claim) = state.claim_of(turn) {
                    claim.finished |= bit;
                }
            }
            Step::Fail(turn) => {
                state.left[FAILURES] -= 1;
                state.ends(turn);
                if !self.guards.failed_stays_first
                    && let Some(claim) = state.claim_of(turn)
                {
                    claim.failed |= 1 << turn.offset;
                }
            }
            Step::Cancel(turn) => {
                state.ends(turn);
                // Refused although the claim is ours.
                if turn.effect == Effect::Fenced && state.claim_of(turn).is_some() {
                    state.run_ends(turn.member);
                }
            }
            Step::Commit(member) => {
                let snapshots = self.snapshots(&state, member);
                state.wire.push(Message { member, orphan: false, snapshots });
            }
            Step::Land(number) => {
                let message = state.wire.remove(usize::from(number));
                for snapshot in &message.snapshots {
                    self.land(&mut state, &message, *snapshot);
                }
            }
            Step::Lose(number) => {
                state.left[LOSSES] -= 1;
                state.repeats = true;
                state.wire.remove(usize::from(number));
            }
            Step::LetGo(partition) => {
                if let Owner::Moving { from, .. } = state.place(partition).owner {
                    if let Some(claim) = state.here(from, partition).claim {
                        state.place_mut(partition).drained |= 1 << claim.epoch;
                    }
                    state.let_go(from, partition);
                    state.arrived(partition);
                }
            }
            Step::Force { partition, to } => {
                state.left[FORCES] -= 1;
                state.forced = true;
                let place = state.place_mut(partition);
                let owner = place.owner;
                place.target = to;
                if let Owner::Held(owner) | Owner::Moving { from: owner, .. } = owner {
                    state.member_mut(owner).inbox.push(Event::Lost(partition));
                }
                state.give(partition, to);
            }
            Step::Crash(member) => {
                state.left[CRASHES] -= 1;
                state.run_ends(member);
            }
        }
        state
    }

    fn take_up(&self, state: &mut State, partition: u8) {
        let place = state.place_mut(partition);
        let to = place.target;
        match place.owner {
            Owner::Free => state.give(partition, to),
            Owner::Given(from) | Owner::Held(from) | Owner::Stirred(from) => {
                place.owner = Owner::Moving { from, to };
                state.start_drain(from, partition);
            }
            Owner::Moving { .. } => {}
        }
    }

    fn raised(&self, state: &mut State, member: u8, partition: u8) {
        let place = state.place_mut(partition);
        let before = place.epoch;
        let epoch = if self.guards.claim_raises { before + 1 } else { before.max(1) };
        let now = place.progress;
        (place.epoch, place.fence) = (epoch, epoch);
        if epoch <= before {
            state.broken |= ZOMBIE_COUNTS;
        }
        if let Some(pending) = &mut state.here_mut(member, partition).pending {
            let progress = match pending.flight {
                Flight::Out(Some(early)) => early,
                _ => now,
            };
            pending.flight = Flight::Back { epoch, progress };
        }
    }

    fn claimed(&self, state: &mut State, member: u8, partition: u8) {
        let here = state.here_mut(member, partition);
        let Some(pending) = here.pending.take() else { return };
        if !pending.wanted && self.guards.unwanted_is_dropped {
            // The epoch is raised; whoever has an older one will find out.
            here.pending = pending.again.then_some(Pending::NEW);
        } else if let Flight::Back { epoch, progress } = pending.flight {
            let (draining, finished, durable, failed) = (false, progress, progress, 0);
            here.claim = Some(Owned { epoch, draining, finished, durable, failed });
        }
    }

    fn begin(&self, state: &mut State, turn: Turn) {
        let groups = &self.records[usize::from(turn.partition)];
        let group = groups[usize::from(turn.offset)];
        let place = state.place(turn.partition);
        let mut broken = 0;
        for other in state.turns.iter().filter(|other| other.partition == turn.partition) {
            if groups[usize::from(other.offset)] != group {
                continue;
            }
            let zombie = state.is_zombie(other) || state.is_zombie(&turn);
            if other.member == turn.member || !zombie {
                broken |= OVERLAP;
            } else if !state.forced {
                broken |= ZOMBIE_BESIDE;
            }
        }
        let earlier = (0..turn.offset).filter(|at| groups[usize::from(*at)] == group);
        let waits = earlier.fold(0_u8, |bits, at| bits | 1 << at) & !place.terminal;
        if waits != 0 && !state.is_zombie(&turn) {
            broken |= OVERTAKE;
        }
        if place.terminal & 1 << turn.offset != 0 && !state.forced && !state.repeats {
            broken |= REPEAT;
        }
        state.broken |= broken;
        state.turns.push(turn);
        state.turns.sort_unstable();
    }

    fn effect(&self, state: &mut State, turn: Turn) {
        let groups = &self.records[usize::from(turn.partition)];
        let group = groups[usize::from(turn.offset)];
        state.ends(turn);
        let place = state.place_mut(turn.partition);
        let refused = self.guards.sink_fences && turn.epoch < place.fence;
        let mut broken = 0;
        if !refused {
            if turn.epoch < place.epoch {
                broken |= ZOMBIE_COUNTS;
            }
            let later = turn.offset + 1..groups.len() as u8;
            let came = later
                .filter(|at| groups[usize::from(*at)] == group)
                .any(|at| place.applied & 1 << at != 0);
            if came && place.applied & 1 << turn.offset == 0 {
                broken |= INVERSION;
            }
            place.applied |= 1 << turn.offset;
        }
        state.broken |= broken;
        let effect = if refused { Effect::Fenced } else { Effect::Applied };
        state.turns.push(Turn { effect, ..turn });
        state.turns.sort_unstable();
    }

    /// What a commit of this member would say now.
    pub(crate) fn snapshots(&self, state: &State, member: u8) -> Vec<Snapshot> {
        let here = &state.members[usize::from(member)].here;
        let of = |(partition, here): (usize, &Here)| {
            let claim = here.claim?;
            let partition = partition as u8;
            let mut progress = claim.finished;
            if !self.guards.only_ended_counts {
                let began = state.turns.iter().filter(|turn| {
                    (turn.member, turn.partition, turn.epoch) == (member, partition, claim.epoch)
                });
                progress = began.fold(progress, |bits, turn| bits | 1 << turn.offset);
            }
            Some(Snapshot { partition, epoch: claim.epoch, progress })
        };
        here.iter().enumerate().filter_map(of).collect()
    }

    fn land(&self, state: &mut State, message: &Message, snapshot: Snapshot) {
        let Snapshot { partition, epoch, progress } = snapshot;
        let place = state.place_mut(partition);
        let refused = self.guards.store_fences && epoch < place.epoch;
        let mut broken = 0;
        if !refused {
            if epoch < place.epoch {
                broken |= ZOMBIE_COUNTS;
            }
            if progress & !place.terminal != 0 {
                broken |= COMMIT_AHEAD;
            }
            if place.progress & !progress != 0 {
                broken |= REGRESS;
            }
            place.progress = progress;
        }
        state.broken |= broken;
        let claim = &mut state.here_mut(message.member, partition).claim;
        let Some(claim) = claim.as_mut().filter(|claim| !message.orphan && claim.epoch == epoch)
        else {
            return;
        };
        if refused {
            state.run_ends(message.member);
        } else {
            claim.durable = progress;
        }
    }
}

impl Pending {
    const NEW: Self = Self { flight: Flight::Idle, wanted: true, again: false };
}

impl State {
    fn member_mut(&mut self, member: u8) -> &mut Member {
        &mut self.members[usize::from(member)]
    }

    fn here_mut(&mut self, member: u8, partition: u8) -> &mut Here {
        &mut self.member_mut(member).here[usize::from(partition)]
    }

    fn place_mut(&mut self, partition: u8) -> &mut crate::Place {
        &mut self.places[usize::from(partition)]
    }

    /// The claim of a turn, while it stands.
    fn claim_of(&mut self, turn: Turn) -> Option<&mut Owned> {
        let claim = self.here_mut(turn.member, turn.partition).claim.as_mut();
        claim.filter(|claim| claim.epoch == turn.epoch)
    }

    fn ends(&mut self, turn: Turn) {
        if let Some(at) = self.turns.iter().position(|open| *open == turn) {
            self.turns.remove(at);
        }
    }

    fn give(&mut self, partition: u8, to: u8) {
        self.place_mut(partition).owner = Owner::Given(to);
        self.member_mut(to).inbox.push(Event::Assigned(partition));
    }

    /// It has left its owner: whose it should be has it, if that is who took it.
    fn arrived(&mut self, partition: u8) {
        let place = self.place_mut(partition);
        let target = place.target;
        if matches!(place.owner, Owner::Moving { to, .. } if to == target) {
            self.give(partition, target);
        } else {
            place.owner = Owner::Free;
        }
    }

    /// The run of this member is over, by a crash or because another had claimed what it thought was
    /// its own. It comes back with nothing.
    fn run_ends(&mut self, member: u8) {
        self.repeats = true;
        self.turns.retain(|turn| turn.member != member);
        let messages = self.wire.iter_mut().filter(|message| message.member == member);
        messages.for_each(|message| message.orphan = true);
        let partitions = self.places.len();
        *self.member_mut(member) =
            Member { inbox: Vec::new(), here: vec![Here::default(); partitions] };
        for partition in 0..partitions as u8 {
            self.gone(member, partition);
        }
    }

    /// The member has this no longer, and nothing of it runs.
    fn gone(&mut self, member: u8, partition: u8) {
        let place = self.place_mut(partition);
        match place.owner {
            Owner::Given(owner) | Owner::Held(owner) | Owner::Stirred(owner) if owner == member => {
                place.owner = Owner::Free;
            }
            Owner::Moving { from, .. } if from == member => self.arrived(partition),
            Owner::Moving { from, to } if to == member => place.owner = Owner::Stirred(from),
            _ => {}
        }
    }

    fn assigned(&mut self, member: u8, partition: u8) {
        let place = self.place_mut(partition);
        if place.owner == Owner::Given(member) {
            place.owner = Owner::Held(member);
        }
        let pending = self.here_mut(member, partition).pending.get_or_insert(Pending::NEW);
        pending.again = !pending.wanted;
    }

    fn start_drain(&mut self, member: u8, partition: u8) {
        let here = self.here_mut(member, partition);
        here.unwanted();
        if let Some(claim) = &mut here.claim {
            claim.draining = true;
        }
    }

    fn lost(&mut self, member: u8, partition: u8) {
        self.here_mut(member, partition).unwanted();
        self.let_go(member, partition);
    }

    fn let_go(&mut self, member: u8, partition: u8) {
        self.here_mut(member, partition).claim = None;
    }
}

impl Here {
    /// What is pending is not to be ours any more; under way, it is seen through.
    fn unwanted(&mut self) {
        if let Some(pending) = &mut self.pending {
            (pending.wanted, pending.again) = (false, false);
            if pending.flight == Flight::Idle {
                self.pending = None;
            }
        }
    }
}

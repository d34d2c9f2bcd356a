//! A record's lifecycle: admitted, waiting, running, finished, acknowledged with its batch.

use std::hash::Hasher;
use std::num::NonZeroU32;
use std::time::Instant;

use procession_core::{
    AbsentKey, Budget, Chunk, Claim, Completed, GroupKey, Hold, Next, Offset, OneOrMany, Progress,
    Rest, Stored, Turn, Verdict,
};

use crate::Slots;
use crate::partition::{Name, Wait, Waiting};
use crate::row::GroupIndex;
use crate::turns::Open;

impl Slots {
    /// What the scope of a record is called; `None` if nothing names it: a record that is a scope of
    /// its own is known by its offset alone.
    pub(crate) fn name_of(&self, key: Option<&GroupKey>, offset: Option<Offset>) -> Option<Name> {
        match (key, self.options.absent_key) {
            (None, AbsentKey::Spread) => offset.map(Name::Own),
            (key, _) => Some(Name::Key(key.cloned())),
        }
    }

    /// The slot of a scope. The partition is part of what is hashed, and the seed is not the
    /// router's: with one hash for both, a partition would reach only the slots that its own number
    /// leaves over.
    fn slot_of(&self, partition: usize, name: &Name) -> usize {
        let partition = &self.partitions[partition];
        let mut hasher = self.hasher;
        hasher.write_u32(partition.id.log.get());
        hasher.write_u32(partition.id.partition.get());
        match name {
            Name::Key(key) => hasher.write(key.as_ref().map_or(&[], |key| key.as_ref())),
            Name::Own(offset) => hasher.write_u64(offset.get()),
        }
        partition.first_slot + (hasher.finish() % u64::from(self.options.slots)) as usize
    }

    pub(crate) fn take_in(&mut self, partition: usize, chunk: Chunk, now: Instant) {
        if self.partitions[partition].live.as_ref().is_none_or(|live| live.draining) {
            return;
        }
        for stored in chunk.records {
            self.take_one(partition, stored, now);
        }
        let Some(live) = &mut self.partitions[partition].live else { return };
        live.window.advance(chunk.next);
        if live.held.records == 0 && !live.batch.is_finished() && live.before != live.delivered {
            // All of it was finished before the claim: there is nothing to acknowledge.
            live.begin_batch();
            self.begun.push_back(partition);
        }
    }

    fn take_one(&mut self, partition: usize, stored: Stored, now: Instant) {
        let Some(live) = &mut self.partitions[partition].live else { return };
        if stored.offset < live.window.fetch_position() {
            return;
        }
        let size = Budget::new(1, stored.record.size_bytes() as u64);
        live.delivered = live.delivered.plus(size);
        let Some(place) = live.window.deliver(stored.offset) else { return };
        live.held = live.held.plus(size);
        self.held = self.held.plus(size);
        self.arrivals += 1;
        let rank = live.next_rank(self.row.rank());

        let name = self.name_of(stored.record.key(), Some(stored.offset));
        let name = name.unwrap_or(Name::Own(stored.offset));
        let group = match self.partitions[partition].find(&name) {
            Some(group) => group,
            None => {
                let slot = self.slot_of(partition, &name);
                self.groups += 1;
                self.partitions[partition].add(name, slot, now)
            }
        };
        let records = &mut self.partitions[partition].groups[group].records;
        records.push_back(Waiting { stored, place, arrival: self.arrivals, rank });
        if records.len() == 1 {
            self.settle(GroupIndex { partition, group }, now);
        }
    }

    /// Puts a group where it belongs, after anything about it has changed. The only place that
    /// decides whether a head may run.
    pub(crate) fn settle(&mut self, at: GroupIndex, now: Instant) {
        let partition = &mut self.partitions[at.partition];
        let may_start = partition.may_start();
        let group = &mut partition.groups[at.group];
        match std::mem::replace(&mut group.wait, Wait::Aside) {
            Wait::Aside => {}
            Wait::InSlot(arrival) => self.row.leave(group.slot, arrival),
            Wait::Until(until) => drop(self.alarms.remove(&(until, at))),
        }
        if group.turn.is_some() {
            return;
        }
        let Some(&Waiting { arrival, rank, .. }) = group.records.front() else {
            partition.remove(at.group);
            self.groups -= 1;
            return;
        };
        group.since = now;
        let back_off = group.not_before.filter(|until| *until > now);
        let slot = group.slot;
        let wait = match (partition.hold_of(&partition.groups[at.group].name), back_off) {
            (Some(Hold::Blocked), _) => Wait::Aside,
            _ if !may_start => Wait::Aside,
            // Also one that is to be moved away: what takes it in may have failed.
            (_, Some(until)) => Wait::Until(until),
            _ => Wait::InSlot(arrival),
        };
        partition.groups[at.group].wait = wait;
        match wait {
            Wait::Aside => {}
            Wait::InSlot(arrival) => self.row.enter(slot, arrival, rank, at),
            Wait::Until(until) => drop(self.alarms.insert((until, at))),
        }
    }

    pub(crate) fn end_back_offs(&mut self, now: Instant) {
        while let Some((_, group)) = self.alarms.first().copied().filter(|(at, _)| *at <= now) {
            self.settle(group, now);
        }
    }

    /// Runs or diverts the head of a group that its slot has chosen.
    pub(crate) fn start(&mut self, at: GroupIndex, now: Instant) -> Next {
        let partition = &mut self.partitions[at.partition];
        let hold = partition.hold_of(&partition.groups[at.group].name);
        let group = &mut partition.groups[at.group];
        let (Some(live), Some(head)) = (&mut partition.live, group.records.front()) else {
            unreachable!("only a group with a live claim and a record is in a slot")
        };
        let (claim, offset) = (live.claim, head.stored.offset);
        let attempt = NonZeroU32::MIN.saturating_add(group.attempts);
        let open = Open {
            group: at,
            claim,
            offset,
            attempt: attempt.get(),
            since: now,
            zombie: false,
            has_slot: true,
        };
        let id = self.turns.open(open);
        live.open += 1;
        (group.turn, group.wait, group.since) = (Some(id.index), Wait::Aside, now);
        let turn = Turn::new(id, claim, attempt, OneOrMany::One(head.stored.clone()));
        if hold.is_some() || group.diverted { Next::Divert(turn) } else { Next::Run(turn) }
    }

    /// A turn has ended, and is closed.
    pub(crate) fn end(&mut self, turn: &Open, verdict: Verdict, now: Instant) -> Completed {
        let at = turn.group;
        let partition = &mut self.partitions[at.partition];
        let group = &mut partition.groups[at.group];
        group.turn = None;
        let mut completed = Completed::default();
        if !turn.zombie {
            let Some(live) = &mut partition.live else { unreachable!("a zombie has no claim") };
            live.open -= 1;
            if turn.has_slot {
                self.row.free(group.slot);
                let took = now.saturating_duration_since(turn.since);
                live.batch.worked(group.slot - partition.first_slot, took);
            }
            if verdict.terminal > 0 {
                if let Some(head) = group.records.pop_front() {
                    live.window.finish(head.place);
                    live.batch.count();
                    self.held = self.held.minus(live.let_go(&head));
                }
                group.reset_head();
                completed.progressed = true;
            } else {
                let (not_before, counted) = match verdict.rest {
                    Rest::Again { at, counted } => (Some(at), counted),
                    // Left over though the verdict says that nothing is: losing it is worse.
                    Rest::Nothing => (None, false),
                    Rest::Divert => {
                        group.diverted = true;
                        (None, true)
                    }
                    _ => {
                        partition.holds.insert(group.name.clone(), Hold::Blocked);
                        (None, true)
                    }
                };
                // With its old rank, a record that keeps failing would always start first.
                if let Some(head) = group.records.front_mut() {
                    head.rank = live.next_rank(self.row.rank());
                }
                group.not_before = not_before;
                group.attempts = group.attempts.saturating_add(u32::from(counted));
            }
            if live.draining {
                completed.drained = (live.open == 0).then_some(live.claim);
                for waiting in group.records.drain(..) {
                    self.held = self.held.minus(live.let_go(&waiting));
                }
            } else if live.held.records == 0 {
                live.batch.finish(live.window.fetch_position());
                self.finished.push_back(at.partition);
            }
        }
        self.settle(at, now);
        completed.runnable = self.row.can_start();
        completed
    }

    /// The next claim with a finished batch whose commit has not been requested.
    pub(crate) fn next_finished(&mut self) -> Option<Claim> {
        while let Some(partition) = self.finished.pop_front() {
            if let Some(live) = &mut self.partitions[partition].live
                && !live.draining
                && live.batch.ask()
            {
                return Some(live.claim);
            }
        }
        None
    }

    /// This progress is durable. If the batch is with it, the next one begins.
    pub(crate) fn acknowledge(&mut self, at: usize, progress: &Progress, now: Instant) {
        let bounds = self.bounds();
        let partition = &mut self.partitions[at];
        let Some(live) = &mut partition.live else { return };
        live.committed = progress.clone();
        if live.draining || !live.batch.committed(progress.next, bounds) {
            return;
        }
        live.begin_batch();
        self.begun.push_back(at);
        if live.held.records > 0 {
            // What came meanwhile begins it. There is nothing else here.
            let groups: Vec<_> = partition.groups.iter().map(|(group, _)| group).collect();
            for group in groups {
                self.settle(GroupIndex { partition: at, group }, now);
            }
        }
    }

    /// Begins the next batch with the unfinished records of this one, if it is full and its finished ones are durable.
    pub(crate) fn carry_over(&mut self, at: usize) {
        let bounds = self.bounds();
        let Some(live) = &mut self.partitions[at].live else { return };
        if live.held.records == 0 || !live.announced.minus(live.delivered).is_spent() {
            return;
        }
        let finished = live.window.snapshot();
        if finished.next == live.committed.next && finished.done == live.committed.done {
            live.batch.make_room(live.held.records, bounds);
            live.begin_batch();
            self.begun.push_back(at);
        }
    }

    /// The next claim whose window has grown since it was last announced.
    pub(crate) fn next_begun(&mut self) -> Option<(Claim, Budget)> {
        let share = self.options.budget;
        let among = self.sharing.max(1);
        while let Some(partition) = self.begun.pop_front() {
            let Some(live) = &mut self.partitions[partition].live else { continue };
            if live.draining {
                continue;
            }
            let records = live.batch.size().min(share.records / among).max(1);
            let window = live.before.plus(Budget::new(records, (share.bytes / among).max(1)));
            if window.minus(live.announced) != Budget::ZERO {
                // A batch may be smaller than the one before; a window never is.
                live.announced.records = live.announced.records.max(window.records);
                live.announced.bytes = live.announced.bytes.max(window.bytes);
                return Some((live.claim, live.announced));
            }
        }
        None
    }
}

//! Turns and who may take them: overlap (A1), overtake (A3), zombie claims (A7), split routes
//! (A8), replays (A11), dead-letter order (A13) and cascade (A15).

use std::collections::BTreeMap;

use super::claims::Claim;
use super::log::{Lane, Pos, Record};
use super::subscription::{Open, Touch};
use super::{At, Checker, Located, Spot};
use crate::event::{Handover, Owner, Parting, Verdict};
use crate::parse::Malformed;

impl Checker {
    pub(super) fn own(&mut self, sub: &str, partition: i64, owner: &Owner<&str>) {
        let line = self.line;
        let sub = self.sub(sub);
        self.member(owner.member);
        let part = self.subs[sub].part(partition);
        let before = part.top;
        if before.is_some() {
            part.last_handoff = Some(line);
            self.counts.handoffs += 1;
        }
        if let Some((top, since)) = before.filter(|(top, _)| owner.epoch <= *top) {
            let why = format!("claimed with epoch {} after epoch {top}", owner.epoch);
            self.report(7, None, At::Sub(sub, partition, None), vec![since, line], why);
            return;
        }
        part.top = Some((owner.epoch, line));
        part.owned.insert(owner.epoch, line);
        self.counts.zombies += self.subs[sub].take_zombies(partition);
    }

    pub(super) fn drop_ownership(
        &mut self,
        sub: &str,
        partition: i64,
        owner: &Owner<&str>,
        drained: bool,
        handover: Option<Handover>,
    ) {
        let sub = self.sub(sub);
        let member = self.member(owner.member);
        let part = self.subs[sub].part(partition);
        let is_in_time = part.top.is_none_or(|(top, _)| top <= owner.epoch);
        match handover {
            Some(Handover::Expired) => {
                part.expired.insert(owner.epoch, self.line);
                self.counts.zombies += self.subs[sub].take_zombies(partition);
            }
            Some(Handover::Running) if is_in_time => {
                part.handed_over.insert((member, owner.epoch), self.line);
            }
            None if drained && is_in_time => {
                part.drained.insert((member, owner.epoch));
            }
            _ => {}
        }
    }

    pub(super) fn begin(&mut self, place: &Spot<'_>, attempt: i64, owner: &Owner<&str>) {
        let line = self.line;
        let located = self.locate(place);
        let Located { sub, group, lane, pos, ref record } = located;
        let member = self.member(owner.member);
        self.counts.turns += 1;
        self.counts.retries += u64::from(attempt > 1);
        let claim = Claim { group, seq: None, line };
        self.claim(place.partition, place.offset, record.as_ref(), claim);
        self.subs[sub].part(place.partition).note_begin(owner.epoch, line);
        let zombie = self.subs[sub].part(place.partition).is_zombie(member, owner.epoch);
        self.counts.zombies += u64::from(zombie);
        let turn = Open {
            partition: place.partition,
            offset: place.offset,
            attempt,
            member,
            epoch: owner.epoch,
            line,
            counted_zombie: zombie,
        };
        let is_excused = zombie && self.is_excused(sub, &turn);
        self.judge_overlap(sub, lane, &turn, is_excused);
        if zombie && !is_excused {
            self.judge_late_begin(sub, group, &turn);
        }
        if !is_excused {
            self.judge_overtake(sub, lane, pos);
            self.judge_dead_letters(sub, lane, pos);
        }
        self.judge_barrier(sub, group, pos, record.as_ref());
        self.judge_replay(sub, group, pos);
        self.subs[sub].part(place.partition).begun.insert(place.offset);
        self.subs[sub].touch(lane, pos, Touch::Running(line));
        self.subs[sub].open.entry(lane).or_default().push(turn);
    }

    /// Whether the turn is a zombie that may overlap and overtake others.
    fn is_excused(&self, sub: usize, turn: &Open) -> bool {
        let Some(part) = self.subs[sub].parts.get(&turn.partition) else { return false };
        let was_paused =
            || self.pauses.any_within(turn.member, part.tenure(turn.member, turn.epoch));
        part.is_zombie(turn.member, turn.epoch) && (!self.strict_zombies || was_paused())
    }

    fn judge_late_begin(&mut self, sub: usize, group: u32, turn: &Open) {
        let ended = self.subs[sub].part(turn.partition).tenure(turn.member, turn.epoch).end;
        if ended > turn.line {
            return;
        }
        let why = format!("began under the superseded epoch {}, without a pause", turn.epoch);
        let at = At::Sub(sub, turn.partition, Some(turn.offset));
        self.report(7, Some(group), at, vec![ended, turn.line], why);
    }

    fn judge_overlap(&mut self, sub: usize, lane: Lane, turn: &Open, is_excused: bool) {
        let Some(open) = self.subs[sub].open.get(&lane) else { return };
        let overlapped = open.iter().find(|other| {
            turn.member == other.member || !(is_excused || self.is_excused(sub, other))
        });
        if let Some(other) = overlapped {
            let why = format!("began while the turn of offset {} was open", other.offset);
            let lines = vec![other.line, turn.line];
            self.report(
                1,
                Some(self.log.group_of(lane)),
                At::Sub(sub, turn.partition, Some(turn.offset)),
                lines,
                why,
            );
        }
    }

    fn judge_overtake(&mut self, sub: usize, lane: Lane, pos: Pos) {
        let falls = self.log.routing(lane).falls();
        let undone = &self.subs[sub].group(lane).undone;
        let earlier = undone.iter().take_while(|(other, _)| falls || *other < pos);
        let earlier = earlier.filter(|(other, _)| other.before(&pos)).copied().next();
        let Some((earlier, touch)) = earlier else { return };
        let (since, what) = match touch {
            Touch::Stored(since) => (since, "had not begun"),
            Touch::Running(since) => (since, "had not ended"),
            Touch::Ended(since) => (since, "was waiting to retry"),
        };
        let why = format!("began while offset {} {what}", earlier.offset);
        let lines = vec![since, self.line];
        self.report(
            3,
            Some(self.log.group_of(lane)),
            At::Sub(sub, pos.partition, Some(pos.offset)),
            lines,
            why,
        );
    }

    fn judge_dead_letters(&mut self, sub: usize, lane: Lane, pos: Pos) {
        let moved = self.log.routing(lane).was_moved();
        let state = &mut self.subs[sub];
        let itself = state.part(pos.partition).redriven_once.contains(&pos.offset);
        let group = state.group(lane);
        let redriven = first_before(&group.redriven, pos, moved);
        let parked = first_before(&group.parked, pos, moved).filter(|_| !itself);
        let (other, since, what) = match (redriven, parked) {
            (Some((other, since)), _) => (other.offset, since, "was redriven and not done again"),
            (None, Some((other, since))) => (other.offset, since, "was parked with its group"),
            (None, None) => return,
        };
        let why = format!("began while offset {other} {what}");
        let lines = vec![since, self.line];
        self.report(
            13,
            Some(self.log.group_of(lane)),
            At::Sub(sub, pos.partition, Some(pos.offset)),
            lines,
            why,
        );
    }

    fn judge_barrier(&mut self, sub: usize, group: u32, pos: Pos, stored: Option<&Record>) {
        if self.options.partition_scope {
            return;
        }
        let Some(stored) = stored else { return };
        let state = &self.log.groups[group as usize];
        let mut routes = state.routes.iter().rev().filter(|route| route.line <= stored.line);
        let route = routes.find(|route| (route.rank, route.partition) == (pos.rank, pos.partition));
        let Some((route, elsewhere)) = route.and_then(|route| Some((route, route.elsewhere?)))
        else {
            return;
        };
        if stored.group != group || state.has_barrier(route.rank) {
            return;
        }
        let lines = vec![elsewhere, route.line, stored.line, self.line];
        let why = format!("began before the barrier of routing epoch {}", route.rank);
        self.report(8, Some(group), At::Sub(sub, pos.partition, Some(pos.offset)), lines, why);
    }

    fn judge_replay(&mut self, sub: usize, group: u32, pos: Pos) {
        let part = self.subs[sub].part(pos.partition);
        if !part.ended_ok.contains(pos.offset) {
            return;
        }
        self.counts.replays += 1;
        let Some(most) = self.options.max_replay else { return };
        let (lines, why) = match part.last_handoff.max(self.last_crash) {
            None => {
                (vec![self.line], "began again after it had ended ok, with no cause".to_owned())
            }
            Some(cause) => {
                let charged = self.charges.entry(cause).or_default();
                *charged += 1;
                if *charged != most.saturating_add(1) {
                    return;
                }
                (vec![cause, self.line], format!("the replay {charged} of at most {most}"))
            }
        };
        self.report(11, Some(group), At::Sub(sub, pos.partition, Some(pos.offset)), lines, why);
    }

    pub(super) fn end(
        &mut self,
        place: &Spot<'_>,
        attempt: i64,
        owner: &Owner<&str>,
        verdict: Verdict,
    ) -> Result<(), Malformed> {
        let Located { sub, lane, pos, .. } = self.locate(place);
        let member = self.member(owner.member);
        let open = self.subs[sub].open.get_mut(&lane);
        let begun = open.and_then(|open| {
            let found = open.iter().position(|turn| {
                (turn.partition, turn.offset, turn.attempt, turn.member, turn.epoch)
                    == (place.partition, place.offset, attempt, member, owner.epoch)
            })?;
            open.remove(found);
            Some(open.is_empty())
        });
        match begun {
            None => {
                let why = "an end without its open begin".to_owned();
                return Err(Malformed { line: self.line, column: None, why });
            }
            Some(true) => drop(self.subs[sub].open.remove(&lane)),
            Some(false) => {}
        }
        match verdict {
            Verdict::NotOk(_) => self.subs[sub].touch(lane, pos, Touch::Ended(self.line)),
            Verdict::Ok => {
                self.close(sub, pos);
                self.subs[sub].part(pos.partition).ended_ok.insert(pos.offset);
                self.judge_cascade(sub, lane, pos);
            }
        }
        Ok(())
    }

    fn judge_cascade(&mut self, sub: usize, lane: Lane, pos: Pos) {
        if !self.options.cascade {
            return;
        }
        let moved = self.log.routing(lane).was_moved();
        let dead = first_before(&self.subs[sub].group(lane).dead, pos, moved);
        let Some((other, since)) = dead else { return };
        let why = format!("ended ok after offset {} was dead", other.offset);
        let lines = vec![since, self.line];
        self.report(
            15,
            Some(self.log.group_of(lane)),
            At::Sub(sub, pos.partition, Some(pos.offset)),
            lines,
            why,
        );
    }

    pub(super) fn part(&mut self, place: &Spot<'_>, parting: Parting) {
        let line = self.line;
        let Located { sub, lane, pos, .. } = self.locate(place);
        self.close(sub, pos);
        self.subs[sub].part(pos.partition).parted.entry(pos.offset).or_insert(line);
        match parting {
            Parting::Dead => drop(self.subs[sub].group(lane).dead.insert(pos, line)),
            Parting::ParkGroup => {
                self.subs[sub].part(pos.partition).parked.insert(pos.offset, (lane, pos));
                self.subs[sub].group(lane).parked.insert(pos, line);
            }
            Parting::Skip | Parting::ParkRecord => {}
        }
    }

    /// The record is terminal, one way or another. Whatever it was before, it is neither
    /// redriven nor parked any more.
    fn close(&mut self, sub: usize, pos: Pos) {
        let state = &mut self.subs[sub];
        state.release(pos.partition, pos.offset);
        let part = state.part(pos.partition);
        part.closed_once.insert(pos.offset);
        part.standing.closed.insert(pos.offset);
        state.settle(pos.partition, pos.offset);
    }

    pub(super) fn redrive(&mut self, place: &Spot<'_>) {
        let line = self.line;
        let Located { sub, lane, pos, .. } = self.locate(place);
        let state = &mut self.subs[sub];
        state.release(pos.partition, pos.offset);
        let part = state.part(pos.partition);
        part.standing.closed.remove(pos.offset);
        part.standing.redriven.insert(pos.offset, (lane, pos));
        part.redriven_once.insert(pos.offset);
        part.ended_ok.remove(pos.offset);
        let group = state.group(lane);
        group.redriven.insert(pos, line);
        group.dead.remove(&pos);
        state.hand_over(pos.partition, pos.offset);
    }

    pub(super) fn crash(&mut self, member: &str) {
        let member = self.member(member);
        self.counts.crashes += 1;
        self.last_crash = Some(self.line);
        self.pauses.resume(member, self.line);
        for sub in &mut self.subs {
            for open in sub.open.values_mut() {
                open.retain(|turn| turn.member != member);
            }
            sub.open.retain(|_, open| !open.is_empty());
        }
    }
}

/// The first record earlier in the group. One of a group that was moved may lie anywhere: a record
/// that is not stored yet is put under the route of the moment.
fn first_before(of: &BTreeMap<Pos, u64>, pos: Pos, moved: bool) -> Option<(Pos, u64)> {
    let beyond = moved.then(|| of.range(pos..)).into_iter().flatten();
    let mut all = of.range(..pos).chain(beyond);
    all.find(|(other, _)| other.before(&pos)).map(|(other, since)| (*other, *since))
}

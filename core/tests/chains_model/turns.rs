//! Which turn must come next, how it begins, and what its verdict changes.

use std::time::{Duration, Instant};

use procession_core::{Completed, GroupExecutor, Hold, Next, Rest, Turn, TurnId, Verdict};

use super::{DIVERTED_MAX, Name, World, index};

impl World {
    pub(super) fn compare(
        &mut self,
        completed: Completed,
        mut expected: Completed,
        idle_at: Option<Instant>,
    ) {
        if self.progress_bytes_max.is_some() {
            // Who has room now is seen at once.
            expected.runnable = completed.runnable;
            let idle = self.next();
            assert!(!(completed.runnable && idle), "nothing can run: {}", self.at);
            let silent = idle_at == Some(self.now) && !completed.runnable;
            assert!(idle || !silent, "something can run, and nobody was told: {}", self.at);
        }
        assert_eq!(completed, expected, "{}", self.at);
    }

    /// The moments that the head of a group waits for, back-off and interval, then lingering;
    /// `None` if there is none, or it waits for something else.
    pub(super) fn moments(&self, name: &Name) -> Option<(Option<Instant>, Option<Instant>)> {
        let group = &self.groups[name];
        let open = group.running.is_some() || group.zombie.is_some();
        let held = group.hold == Some(Hold::Blocked);
        if group.waiting.is_empty() || open || held || group.loading {
            return None;
        }
        let free = self.free_at.get(name).copied();
        let few = group.waiting.len() < self.turn_max && matches!(name, Name::Key(..));
        let lingers = few && !group.eager && !self.linger.is_zero();
        let end = lingers.then(|| group.since.max(free).unwrap() + self.linger);
        let free = free.filter(|_| !group.waiting[0].diverted);
        Some((group.not_before.max(free), end))
    }

    /// Whether the head of the group must be handed out now.
    pub(super) fn is_due(&self, name: &Name) -> bool {
        self.moments(name).is_some_and(|(first, second)| first.max(second) <= Some(self.now))
    }

    /// Returns whether there was nothing to do.
    pub(super) fn next(&mut self) -> bool {
        self.told = self.now;
        self.idle_at = None;
        match self.chains.next(self.now) {
            Next::Idle { until } => {
                self.idle_at = Some(self.now);
                for name in self.groups.keys() {
                    let waits = !self.is_due(name) || self.may_lack_room(name);
                    assert!(waits, "{name:?} could run: {}", self.at);
                }
                let waits = self.groups.keys().filter(|name| !self.is_due(name));
                let waits = waits.filter_map(|name| self.moments(name));
                let first = waits
                    .filter_map(|(first, second)| first.filter(|at| *at > self.now).or(second));
                assert_eq!(until, first.min(), "{}", self.at);
            }
            Next::Load { claim, offset } => {
                let p = index(claim);
                let owned = self.owned[p].as_ref().unwrap();
                assert!(owned.claim == claim && !owned.draining, "{}", self.at);
                let name = self.name(p, self.record(p, offset.get()));
                assert!(self.is_due(&name), "{name:?} may not load: {}", self.at);
                let group = self.groups.get_mut(&name).unwrap();
                assert_eq!((group.waiting[0].offset, group.waiting[0].body), (offset.get(), false));
                group.loading = true;
                self.loads.push((claim, offset.get()));
            }
            Next::Run(turn) => self.began(turn, false),
            Next::Divert(turn) => self.began(turn, true),
            other => panic!("{other:?}: {}", self.at),
        }
        self.idle_at.is_some()
    }

    pub(super) fn began(&mut self, turn: Turn, diverted: bool) {
        let at = &self.at;
        let p = index(turn.claim());
        let owned = self.owned[p].as_ref().unwrap();
        assert!(owned.claim == turn.claim() && !owned.draining, "a stale claim starts: {at}");
        let name = self.name(p, turn.record());
        assert!(self.is_due(&name), "{name:?} may not run: {at}");
        let group = &self.groups[&name];
        let head = &group.waiting[0];
        let most = match group.hold {
            _ if head.diverted || matches!(name, Name::Loose(..)) => 1,
            // Near the limit of the progress, a divert is halved.
            Some(_) if self.progress_bytes_max.is_some() => {
                let all = group.waiting.len().min(DIVERTED_MAX);
                let halves = std::iter::successors(Some(all), |count| Some(count / 2));
                halves.take_while(|count| *count >= turn.records().len()).last().unwrap_or(all)
            }
            Some(_) => DIVERTED_MAX,
            None => self.turn_max,
        };
        let bodies = group.waiting.iter().take_while(|waiting| waiting.body);
        let short = self.progress_bytes_max.is_some() && turn.records().len() == 1;
        let expected = bodies.take(if short { 1 } else { most });
        let records = turn.records().iter().map(|stored| stored.offset.get());
        assert!(records.eq(expected.map(|waiting| waiting.offset)), "out of order: {at}");
        for stored in turn.records() {
            assert_eq!(stored, self.record(p, stored.offset.get()), "{at}");
        }
        assert_eq!(turn.attempt(), head.attempts + 1, "{at}");
        assert_eq!(diverted, group.hold.is_some() || head.diverted, "{at}");
        let group = self.groups.get_mut(&name).unwrap();
        group.running = Some(turn.id());
        group.not_before = None;
        if !self.interval.is_zero() {
            self.free_at.insert(name.clone(), self.now + self.interval);
        }
        assert!(!self.ended.contains(&turn.id()), "an id is used again: {at}");
        assert!(self.open.insert(turn.id(), (name, turn)).is_none(), "{at}");
    }

    pub(super) fn complete(&mut self) {
        let Some(id) = self.rng.choice(self.open.keys()).copied() else { return };
        let records = self.open[&id].1.records().len() as u32;
        let terminal = self.rng.u32(0..records);
        let verdict = match self.rng.u8(0..13) {
            0 => Verdict { terminal, rest: Rest::Hold },
            1 => Verdict { terminal, rest: Rest::Nothing },
            2..4 => {
                let at = self.now + Duration::from_millis(self.rng.u64(0..60));
                Verdict { terminal, rest: Rest::Again { at, counted: self.rng.bool() } }
            }
            4 => Verdict { terminal, rest: Rest::Divert },
            _ => Verdict::done(records),
        };
        self.end(id, verdict);
    }

    pub(super) fn end(&mut self, id: TurnId, verdict: Verdict) {
        let (name, turn) = self.open.remove(&id).unwrap();
        self.ended.push(id);
        self.told = self.now;
        let completed = self.chains.complete(id, verdict, self.now);
        let idle_at = self.idle_at.take();
        let records = turn.records().len();
        let group = self.groups.get_mut(&name).unwrap();
        let mut expected = Completed::default();
        if group.zombie.as_ref().is_some_and(|zombie| zombie.id == id) {
            group.zombie = None;
            group.begins(self.now);
        } else {
            assert_eq!(group.running.take(), Some(id), "{}", self.at);
            let owned = self.owned[name.partition()].as_mut().unwrap();
            let terminal = verdict.terminal as usize;
            owned.done.extend(group.waiting.drain(..terminal).map(|waiting| waiting.offset));
            expected.progressed = terminal > 0;
            if terminal < records {
                group.eager = true;
                let head = &mut group.waiting[0];
                match verdict.rest {
                    Rest::Again { at, counted } => {
                        head.attempts += u32::from(counted);
                        group.not_before = (at > self.now).then_some(at);
                    }
                    Rest::Nothing => {}
                    Rest::Divert => {
                        head.attempts += 1;
                        head.diverted = true;
                    }
                    _ => {
                        head.attempts += 1;
                        group.hold = Some(Hold::Blocked);
                    }
                }
            } else {
                group.begins(self.now);
            }
            if owned.draining {
                owned.dropped.extend(group.waiting.drain(..).map(|waiting| waiting.offset));
                group.not_before = None;
            }
            let left = self.open.values().any(|(_, other)| other.claim() == turn.claim());
            expected.drained = (owned.draining && !left).then_some(turn.claim());
        }
        expected.runnable = self.is_due(&name);
        self.tidy();
        self.compare(completed, expected, idle_at);
    }
}

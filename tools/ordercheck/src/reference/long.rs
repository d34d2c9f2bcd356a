//! Random histories of hundreds of events, with cursors and with records that are logged late.

use fastrand::Rng;

use crate::{Applied, Committed, Event, Isolated, Owner, Parting, Place, Recorder, Sent, Verdict};

/// The lines of one history.
pub(super) fn history(rng: &mut Rng) -> Vec<String> {
    let mut world = World::new(rng.fork());
    for _ in 0..rng.usize(20..240) {
        world.step();
    }
    if rng.bool() {
        world.events.push(Event::Finish);
    }
    world.record().lines().lines().map(str::to_owned).collect()
}

/// A world that is stepped at random.
struct World {
    rng: Rng,
    events: Vec<Event>,
    open: Vec<(Place, i64, Owner)>,
    /// Next offset by partition; what was stored there.
    stored: Vec<Vec<(Vec<u8>, i64)>>,
    seqs: Vec<i64>,
    epochs: Vec<i64>,
    groups: usize,
    routing: i64,
    /// One step in so many is pure chance.
    chance: u8,
}

const MEMBERS: [&str; 3] = ["x", "y", "z"];
const SUBS: [&str; 2] = ["main", "t"];

impl World {
    fn new(mut rng: Rng) -> Self {
        let (partitions, groups) = (rng.usize(1..4), rng.usize(1..6));
        let chance = [1, 4, 20, 255][rng.usize(..4)];
        Self {
            rng,
            events: Vec::new(),
            open: Vec::new(),
            stored: vec![Vec::new(); partitions],
            seqs: vec![0; groups],
            epochs: vec![1; partitions],
            groups,
            routing: 0,
            chance,
        }
    }

    fn group(&mut self) -> usize {
        self.rng.usize(..self.groups)
    }

    fn name(group: usize) -> Vec<u8> {
        if group == 3 { vec![0xff, 0] } else { vec![b'a' + group as u8] }
    }

    fn sub(&mut self) -> String {
        SUBS[usize::from(self.rng.u8(..5) == 0)].to_owned()
    }

    fn store(&mut self, out_of_order: bool) {
        let group = self.group();
        let home = group % self.stored.len();
        let stray = self.rng.usize(..self.stored.len());
        let partition = if out_of_order { stray } else { home };
        let seq = if out_of_order { self.rng.i64(..=self.seqs[group]) } else { self.seqs[group] };
        self.seqs[group] = self.seqs[group].max(seq + 1);
        let late = out_of_order && self.rng.bool();
        let offset = if late {
            self.rng.usize(..=self.stored[partition].len() + 2)
        } else {
            self.stored[partition].len()
        };
        while self.stored[partition].len() <= offset {
            self.stored[partition].push((Self::name(group), seq));
        }
        let result = match self.rng.u8(..30) {
            0 => Sent::Fail,
            1 => Sent::Unknown,
            _ => Sent::Ok,
        };
        let send = Event::Send { group: Self::name(group), seq, result };
        let stored = Event::Stored {
            partition: partition as i64,
            offset: offset as i64,
            group: Self::name(group),
            seq: (self.rng.u8(..8) > 0).then_some(seq),
        };
        match self.rng.u8(..6) {
            0 | 1 => self.events.extend([send, stored]),
            2 => self.events.push(stored),
            3 => self.events.push(send),
            _ => self.events.extend([stored, send]),
        }
    }

    fn place(&mut self) -> Place {
        let partition = self.rng.usize(..self.stored.len());
        let held = self.stored[partition].len();
        let offset = self.rng.usize(held.saturating_sub(12)..=held);
        let offset = if self.rng.u8(..8) == 0 { self.rng.usize(..=held) } else { offset };
        let strange = Self::name(self.rng.usize(..self.groups));
        let known = self.stored[partition].get(offset).map(|(group, _)| group.clone());
        let group = known.filter(|_| self.rng.u8(..12) > 0).unwrap_or(strange);
        Place { sub: self.sub(), partition: partition as i64, offset: offset as i64, group }
    }

    fn owner(&mut self, partition: usize) -> Owner {
        let epoch = self.epochs[partition];
        let stale = self.rng.u8(..10) == 0;
        let epoch = if stale { self.rng.i64(..=epoch) } else { epoch };
        Owner { member: MEMBERS[epoch as usize % 3].to_owned(), epoch }
    }

    fn step(&mut self) {
        let kind =
            if self.rng.u8(..=self.chance) == 0 { self.rng.u8(..27) } else { self.rng.u8(..8) };
        let place = self.place();
        let (sub, partition, offset) = (place.sub.clone(), place.partition, place.offset);
        let owner = self.owner(partition as usize);
        let event = match kind {
            0..=2 => return self.store(false),
            3 | 4 => {
                let attempt = 1 + self.rng.i64(..2);
                self.open.push((place.clone(), attempt, owner.clone()));
                Event::Begin { place, attempt, owner }
            }
            5 | 6 if !self.open.is_empty() => {
                let at = self.rng.usize(..self.open.len());
                let (place, attempt, owner) = self.open.swap_remove(at);
                let well = self.rng.u8(..4) > 0;
                let verdict = if well { Verdict::Ok } else { Verdict::NotOk("panic") };
                Event::End { place, attempt, owner, verdict }
            }
            7 | 8 => {
                let seq = self.rng.bool().then(|| {
                    let held = self.stored[partition as usize].get(offset as usize);
                    held.map_or(0, |(_, seq)| *seq)
                });
                let fenced = self.rng.u8(..8) == 0;
                let result = if fenced { Applied::Fenced } else { Applied::Applied };
                Event::Effect { place, seq, owner, result }
            }
            9 | 10 => return self.store(true),
            11 => {
                let parting =
                    [Parting::Skip, Parting::Dead, Parting::ParkRecord, Parting::ParkGroup]
                        [self.rng.usize(..4)];
                Event::Part { place, parting, why: String::new() }
            }
            12 => Event::Redrive { place },
            13 | 14 => {
                let done = if self.rng.bool() { vec![(offset + 1, offset + 3)] } else { vec![] };
                let result = [Committed::Ok, Committed::Ok, Committed::Unknown, Committed::Refused]
                    [self.rng.usize(..4)];
                Event::Commit { sub, partition, next: offset, done, owner, result }
            }
            15 => Event::Reset { sub, partition, offset },
            16 => Event::Trim { partition, offset: self.rng.i64(..=offset) },
            17 => {
                self.routing += 1;
                let group = place.group;
                let partition = self.rng.usize(..self.stored.len()) as i64;
                let falls = self.rng.u8(..4) == 0;
                let epoch = if falls { self.rng.i64(..self.routing) } else { self.routing };
                Event::Route { group, partition, epoch }
            }
            18 => {
                let epoch = self.routing - i64::from(self.rng.u8(..3));
                Event::Barrier { group: place.group, epoch }
            }
            19 => {
                self.open.retain(|(_, _, by)| by.member != owner.member);
                Event::Crash { member: owner.member }
            }
            20 => Event::Drop { sub, partition, owner, drained: self.rng.bool() },
            21 => Event::Finish,
            // Once more, with the seq that it had or was to have, or another.
            22 => {
                let known = self.stored[partition as usize].get(offset as usize);
                let known = known.map_or(0, |(_, seq)| *seq);
                let seq = [None, Some(known), Some(known + 1)][self.rng.usize(..3)];
                Event::Stored { partition, offset, group: place.group, seq }
            }
            23 => Event::Pause { member: owner.member },
            24 => Event::Resume { member: owner.member },
            _ => {
                let epoch = self.epochs[partition as usize] + i64::from(self.rng.u8(..5) > 0);
                self.epochs[partition as usize] = epoch;
                let member = MEMBERS[epoch as usize % 3].to_owned();
                Event::Own { sub, partition, owner: Owner { member, epoch } }
            }
        };
        self.events.push(event);
    }

    /// Writes the events. In half of the histories, most commits have cursors.
    fn record(&mut self) -> Recorder {
        let (recorder, isolates) = (Recorder::in_memory(), self.rng.bool());
        for event in std::mem::take(&mut self.events) {
            match event {
                Event::Commit { sub, partition, next, done, owner, result }
                    if isolates && self.rng.u8(..4) > 0 =>
                {
                    let isolated = self.isolated(next, done.clone());
                    // Mostly low, so that the cursors decide.
                    let plain = if self.rng.u8(..4) == 0 { (next, done) } else { (0, vec![]) };
                    let (member, claim) =
                        (recorder.member(owner.member), (&*sub, partition, owner.epoch));
                    member.commit_isolated(claim, plain, Some(&isolated), result, i64::MAX);
                }
                event => _ = recorder.write(&event),
            }
        }
        recorder
    }

    fn isolated(&mut self, next: i64, done: Vec<(i64, i64)>) -> Isolated {
        let mut isolated = Isolated { next, done, ..Isolated::default() };
        for group in 0..self.groups {
            if self.rng.bool() {
                let cursor = (isolated.hash(&Self::name(group)), self.rng.i64(0..next + 4));
                isolated.cursors.push(cursor);
            }
        }
        isolated
    }
}

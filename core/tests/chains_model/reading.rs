//! Models a growing log that is read within the announced credit, and again for loads.

use procession_core::{
    Budget, Chunk, Claim, Completed, GroupExecutor, Headers, Offset, Record, RoutingEpoch,
    Sequence, Stored, Timestamp,
};

use super::{BODIES_MAX, Name, PARTITIONS, Waiting, World, index, partition};

impl World {
    pub(super) fn grow_log(&mut self, p: usize) {
        let gap = match self.rng.u8(0..40) {
            0 => 1 << self.rng.u32(0..30),
            1..20 => self.rng.u64(0..5),
            _ => 0,
        };
        let from = self.logs[p].last().map_or(self.base, |last| last.offset.get() + 1);
        let payload = vec![p as u8; self.rng.usize(0..60)];
        let key = self.random_key();
        self.logs[p].push(Stored {
            offset: Offset::new(from + gap),
            sequence: self.rng.bool().then_some(Sequence::new(from)),
            log_time: Timestamp::from_millis(from as i64),
            routing: RoutingEpoch::new(1),
            record: Record::from_parts(key, Some(payload.into()), Headers::default(), None),
        });
    }

    /// Reads on, mostly within the announced credit.
    pub(super) fn admit(&mut self) {
        let p = self.rng.usize(0..PARTITIONS);
        let Some((read, claim)) = self.owned[p].as_ref().map(|owned| (owned.read, owned.claim))
        else {
            return;
        };
        let overrun = self.rng.u8(0..20) == 0;
        let count = self.rng.usize(0..8);
        while self.logs[p].len() < read + count + 1 {
            self.grow_log(p);
        }
        let owned = self.owned[p].as_mut().unwrap();
        let left = owned.allowed.minus(owned.delivered);
        let mut given = Budget::ZERO;
        let mut records = Vec::new();
        for stored in &self.logs[p][read..read + count] {
            if !overrun && (given.records >= left.records || given.bytes >= left.bytes) {
                break;
            }
            given = given.plus(Budget::new(1, stored.record.size_bytes() as u64));
            records.push(stored.clone());
        }
        // Sometimes the gap that follows is known at once.
        let following = self.logs[p][read + records.len()].offset.get();
        let next = if self.rng.bool() {
            following.max(owned.fetch)
        } else {
            records.last().map_or(owned.fetch, |last| last.offset.get() + 1)
        };
        let chunk = Chunk {
            partition: partition(p).partition,
            records: records.clone(),
            next: Offset::new(next),
        };
        self.told = self.now;
        self.chains.admit(claim, chunk, self.now);
        if owned.draining {
            return;
        }
        owned.read += records.len();
        owned.fetch = next;
        owned.delivered = owned.delivered.plus(given);
        for stored in records {
            let owned = self.owned[p].as_mut().unwrap();
            if owned.start.covers(stored.offset) {
                continue;
            }
            let name = self.name(p, &stored);
            let group = self.groups.entry(name).or_default();
            let body = !self.rereadable || group.waiting.len() < BODIES_MAX;
            if group.waiting.is_empty() {
                group.begins(self.now);
            }
            let offset = stored.offset.get();
            group.waiting.push(Waiting {
                offset,
                attempts: 0,
                body,
                reloaded: false,
                diverted: false,
            });
        }
    }

    pub(super) fn answer_load(&mut self) {
        if self.loads.is_empty() {
            return;
        }
        let (claim, offset) = self.loads.swap_remove(self.rng.usize(0..self.loads.len()));
        let p = index(claim);
        let stored = self.record(p, offset).clone();
        let name = self.name(p, &stored);
        let live = self.owned[p].as_ref().is_some_and(|o| o.claim == claim && !o.draining);
        self.told = self.now;
        if self.rng.u8(0..4) == 0 {
            self.gone(claim, offset, live.then_some(&name));
            return;
        }
        let chunk = Chunk {
            partition: claim.partition.partition,
            next: stored.offset.after(),
            records: vec![stored],
        };
        self.chains.admit(claim, chunk, self.now);
        self.idle_at = None;
        if live {
            let group = self.groups.get_mut(&name).unwrap();
            assert!(group.loading && group.waiting[0].offset == offset, "{}", self.at);
            group.loading = false;
            group.waiting[0].body = true;
            group.waiting[0].reloaded = true;
        }
    }

    /// What was asked for is not in the log any more.
    pub(super) fn gone(&mut self, claim: Claim, offset: u64, name: Option<&Name>) {
        let completed = self.chains.gone(claim, Offset::new(offset), self.now);
        let idle_at = self.idle_at.take();
        let mut expected = Completed::default();
        if let Some(name) = name {
            let group = self.groups.get_mut(name).unwrap();
            assert!(group.loading && group.waiting[0].offset == offset, "{}", self.at);
            group.loading = false;
            group.waiting.remove(0);
            group.begins(self.now);
            self.owned[index(claim)].as_mut().unwrap().done.insert(offset);
            expected.progressed = true;
            expected.runnable = self.is_due(name);
            self.tidy();
        }
        self.compare(completed, expected, idle_at);
    }

    pub(super) fn credit(&mut self) {
        let sharing = self.owned.iter().flatten().filter(|owned| !owned.draining).count() as u64;
        let share = |all: u64| (all / sharing.max(1)).max(1);
        let share = Budget::new(share(self.budget.records), share(self.budget.bytes));
        while let Some((claim, window)) = self.chains.credit() {
            let room = self.returned(index(claim)).plus(share);
            let owned = self.owned[index(claim)].as_mut().unwrap();
            assert!(owned.claim == claim && !owned.draining, "{}", self.at);
            let before = owned.allowed;
            assert!(window.records >= before.records && window.bytes >= before.bytes);
            assert_ne!(window, before, "nothing has moved: {}", self.at);
            assert!(window.records <= room.records.max(before.records), "{}", self.at);
            assert!(window.bytes <= room.bytes.max(before.bytes), "{}", self.at);
            owned.allowed = window;
        }
        // What has nothing to run has all the room there is for it.
        for p in 0..PARTITIONS {
            if self.owned[p].as_ref().is_none_or(|owned| owned.draining) {
                continue;
            }
            let mut groups = self.groups.iter().filter(|(name, _)| name.partition() == p);
            if !groups.any(|(name, _)| self.is_due(name)) {
                let (room, told) = (self.returned(p).plus(share), self.owned[p].as_ref().unwrap());
                assert!(told.allowed.records >= room.records, "{}", self.at);
                assert!(told.allowed.bytes >= room.bytes, "{}", self.at);
            }
        }
    }

    /// What was delivered of a partition and is in memory no longer.
    pub(super) fn returned(&self, p: usize) -> Budget {
        let groups = self.groups.iter().filter(|(name, _)| name.partition() == p);
        let held = groups.flat_map(|(_, group)| &group.waiting).map(|waiting| {
            let bytes = self.record(p, waiting.offset).record.size_bytes() as u64;
            Budget::new(1, if waiting.body && !waiting.reloaded { bytes } else { 0 })
        });
        self.owned[p].as_ref().unwrap().delivered.minus(held.fold(Budget::ZERO, Budget::plus))
    }
}

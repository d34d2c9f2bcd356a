//! Models assigning, revoking and replacing claims, and holding and releasing groups.

use std::collections::BTreeSet;

use procession_core::{
    Budget, Chunk, Claim, Completed, Epoch, GroupExecutor, GroupKey, Hold, Offset, Progress,
    Revoke, Scope, Verdict,
};

use super::{Name, Owned, PARTITIONS, World, Zombie, partition};

impl World {
    pub(super) fn assign(&mut self) {
        let p = self.rng.usize(0..PARTITIONS);
        // The executor takes the new time before it fences the old claim.
        self.told = self.now;
        if self.owned[p].is_some() {
            self.let_go(p, false);
        }
        self.epochs[p] += self.rng.u64(1..3);
        let claim = Claim { partition: partition(p), epoch: Epoch::new(self.epochs[p]).unwrap() };
        let start = self.durable[p].clone();
        self.chains.assign(claim, &start, self.now);
        let fetch = start.next.get();
        while self.logs[p].last().is_none_or(|last| last.offset < start.next) {
            self.grow_log(p);
        }
        self.owned[p] = Some(Owned {
            claim,
            read: self.logs[p].partition_point(|stored| stored.offset < start.next),
            start,
            fetch,
            done: BTreeSet::new(),
            dropped: BTreeSet::new(),
            draining: false,
            delivered: Budget::ZERO,
            allowed: Budget::ZERO,
            committed: 0,
        });
    }

    pub(super) fn revoke(&mut self) {
        let p = self.rng.usize(0..PARTITIONS);
        let Some(owned) = &self.owned[p] else { return };
        let (claim, draining) = (owned.claim, owned.draining);
        let drain = self.rng.bool();
        let how = if drain { Revoke::Drain } else { Revoke::Fence };
        let open = self.chains.revoke(claim, how);
        let expected = self.open.values().filter(|(_, turn)| turn.claim() == claim).count();
        assert_eq!(open, expected, "{}", self.at);
        if !(drain && draining) {
            self.let_go(p, drain);
        }
    }

    /// What a drain or a fence does to the model.
    pub(super) fn let_go(&mut self, p: usize, drain: bool) {
        let owned = self.owned[p].as_mut().unwrap();
        for (name, group) in self.groups.iter_mut().filter(|(name, _)| name.partition() == p) {
            group.loading = false;
            // Of a group in back-off, only that its last turn began before now is known.
            if let Some(at) = group.not_before.take()
                && let Some(free) = self.free_at.get_mut(name)
                && at >= *free
                && at > self.told
            {
                *free = at.min(self.told + self.interval);
            }
            let running = group.running.map_or(0, |id| self.open[&id].1.records().len());
            let diverted = group.waiting.first().is_some_and(|head| head.diverted);
            if running == 0 && diverted && !self.interval.is_zero() {
                self.free_at.insert(name.clone(), self.told + self.interval);
            }
            if drain {
                owned.dropped.extend(group.waiting.drain(running..).map(|w| w.offset));
                continue;
            }
            if let Some(id) = group.running.take() {
                let head = &group.waiting[0];
                let (offset, attempt) = (head.offset, head.attempts + 1);
                let claim = owned.claim;
                group.zombie = Some(Zombie { id, claim, offset, attempt, records: running });
            }
            group.waiting.clear();
        }
        if drain {
            owned.draining = true;
        } else {
            self.owned[p] = None;
        }
        self.tidy();
    }

    pub(super) fn hold(&mut self) {
        let p = self.rng.usize(0..PARTITIONS);
        let how = match self.rng.u8(0..8) {
            0 => Some(Hold::Blocked),
            1 => Some(Hold::Parked),
            2 => Some(Hold::Cascading),
            _ => None,
        };
        let key = self.random_key();
        self.set_hold(p, key, how);
    }

    pub(super) fn set_hold(&mut self, p: usize, key: Option<GroupKey>, how: Option<Hold>) {
        self.chains.hold(&Scope { partition: partition(p), key: key.clone() }, how);
        if let Some(name) = self.lane(p, key.as_ref()) {
            let group = self.groups.entry(name).or_default();
            group.hold = how;
            group.eager |= group.is_diverted();
        } else if how.is_none() {
            let loose = |name: &Name| matches!(name, Name::Loose(of, _) if *of == p);
            self.groups.iter_mut().filter(|(name, _)| loose(name)).for_each(|(_, g)| g.hold = None);
        }
        self.tidy();
    }

    pub(super) fn stale(&mut self) {
        if let Some(id) = self.rng.choice(&self.ended) {
            let completed = self.chains.complete(*id, Verdict::done(1), self.now);
            self.told = self.now;
            assert_eq!(completed, Completed::default(), "{}", self.at);
        }
        let p = self.rng.usize(0..PARTITIONS);
        let Some(epoch) = self.epochs[p].checked_sub(1).and_then(Epoch::new) else { return };
        let claim = Claim { partition: partition(p), epoch };
        if self.owned[p].as_ref().is_some_and(|owned| owned.claim == claim) {
            return;
        }
        self.told = self.now;
        if let Some(owned) = &self.owned[p] {
            // No load is pending for this offset.
            let offset = self.rng.u64(0..owned.fetch + 2);
            if !self.loads.contains(&(owned.claim, offset)) {
                self.gone(owned.claim, offset, None);
            }
        }
        let gone = self.chains.gone(claim, Offset::ZERO, self.now);
        assert_eq!(gone, Completed::default(), "{}", self.at);
        let far = Offset::new(1 << 40);
        let chunk = Chunk { partition: claim.partition.partition, records: vec![], next: far };
        self.chains.admit(claim, chunk, self.now);
        assert_eq!(self.chains.progress(claim), None, "{}", self.at);
        self.chains.committed(claim, &Progress::at(far));
        assert_eq!(self.chains.revoke(claim, Revoke::Fence), 0, "{}", self.at);
    }
}

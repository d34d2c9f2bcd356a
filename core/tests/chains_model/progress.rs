//! Checks that progress covers only finished records and fits its size limit.

use std::collections::BTreeSet;

use procession_core::{GroupExecutor, Offset, Progress, Ranges};

use super::{Name, PARTITIONS, World, index};

impl World {
    /// What a snapshot says once all of `ended` is finished, too.
    pub(super) fn snapshot(&self, p: usize, ended: &BTreeSet<u64>) -> Progress {
        let owned = self.owned[p].as_ref().unwrap();
        let finished = |from: u64, to: u64| {
            let before = owned.start.done.iter().any(|(a, b)| a.get() < to && from < b.get());
            before
                || ended.range(from..to).next().is_some()
                || owned.done.range(from..to).next().is_some()
        };
        let unfinished: Vec<u64> = self.unfinished(p).difference(ended).copied().collect();
        let ahead = owned.start.done.iter().filter(|(_, to)| to.get() > owned.fetch);
        let mut done = Ranges::default();
        for (index, offset) in unfinished.iter().enumerate() {
            let (from, to) = (offset + 1, *unfinished.get(index + 1).unwrap_or(&owned.fetch));
            if from < to && finished(from, to) {
                done.push(Offset::new(from), Offset::new(to));
            }
        }
        let mut next = *unfinished.first().unwrap_or(&owned.fetch);
        for (from, to) in ahead {
            let from = from.get().max(owned.fetch);
            if from == next {
                next = to.get();
            } else {
                done.push(Offset::new(from), to);
            }
        }
        Progress::with_done(Offset::new(next), done)
    }

    /// Whatever ends next, the progress fits.
    pub(super) fn check_progress_bytes(&mut self, bytes_max: usize) {
        for p in 0..PARTITIONS {
            let Some(owned) = &self.owned[p] else { continue };
            let mut ended = BTreeSet::new();
            for (_, turn) in self.open.values().filter(|(_, turn)| turn.claim() == owned.claim) {
                let records = self.rng.usize(0..=turn.records().len());
                ended.extend(turn.records()[..records].iter().map(|stored| stored.offset.get()));
            }
            let snapshot = self.snapshot(p, &ended);
            let bytes = snapshot.to_bytes().len();
            assert!(bytes <= bytes_max, "{bytes} of {bytes_max}, {snapshot:?}: {}", self.at);
        }
    }

    /// Whether a group that is due may have to wait for room: its head could make the progress
    /// longer, and there is next to none left.
    pub(super) fn may_lack_room(&self, name: &Name) -> bool {
        let (Some(bytes_max), p) = (self.progress_bytes_max, name.partition()) else {
            return false;
        };
        let head = self.groups[name].waiting[0].offset;
        let open = self.open.values().filter(|(open, _)| open.partition() == p);
        let open = open.map(|(_, turn)| turn.records().len()).sum::<usize>();
        let before = self.snapshot(p, &BTreeSet::new());
        let after = self.snapshot(p, &BTreeSet::from([head]));
        let span = before.end().max(Offset::new(self.owned[p].as_ref().unwrap().fetch)).get()
            - before.next.get();
        let longer = after.next == before.next && after.done.len() >= before.done.len();
        longer && Progress::bytes_max(before.done.len() + open + 2, span) + 9 > bytes_max
    }

    pub(super) fn progress(&mut self) {
        let p = self.rng.usize(0..PARTITIONS);
        let Some(owned) = &self.owned[p] else { return };
        let Some(snapshot) = self.chains.progress(owned.claim) else {
            assert_eq!(owned.committed, owned.done.len(), "progress is kept back: {}", self.at);
            return;
        };
        match self.unfinished(p).first() {
            Some(lowest) => assert_eq!(snapshot.next.get(), *lowest, "{}", self.at),
            None => assert!(snapshot.next.get() >= owned.fetch, "{}", self.at),
        }
        for stored in &self.logs[p] {
            let offset = stored.offset;
            let done = owned.done.contains(&offset.get()) || owned.start.covers(offset);
            assert_eq!(snapshot.covers(offset), done, "offset {offset}: {}", self.at);
        }
        assert_eq!(snapshot, self.snapshot(p, &BTreeSet::new()), "{}", self.at);
        assert_eq!(Progress::from_bytes(&snapshot.to_bytes()).unwrap(), snapshot, "{}", self.at);
        self.snapshots.push((owned.claim, snapshot, owned.done.len()));
    }

    pub(super) fn unfinished(&self, p: usize) -> BTreeSet<u64> {
        let groups = self.groups.iter().filter(|(name, _)| name.partition() == p);
        let waiting = groups.flat_map(|(_, group)| group.waiting.iter().map(|w| w.offset));
        waiting.chain(self.owned[p].as_ref().unwrap().dropped.iter().copied()).collect()
    }

    /// The store answers, in the order of the commits, perhaps for a claim that is gone.
    pub(super) fn committed(&mut self) {
        if self.snapshots.is_empty() {
            return;
        }
        let (claim, snapshot, done) = self.snapshots.remove(0);
        // Late answers only affect how often the same progress is returned.
        let last = !self.snapshots.iter().any(|(other, ..)| *other == claim);
        self.chains.committed(claim, &snapshot);
        let p = index(claim);
        if let Some(owned) = self.owned[p].as_mut().filter(|owned| owned.claim == claim) {
            self.durable[p] = snapshot.clone();
            owned.committed = owned.committed.max(done);
            if last {
                let again = self.chains.progress(claim);
                assert!(again.is_none_or(|again| again != snapshot), "told again: {}", self.at);
            }
        }
    }
}

//! The latest pause or resume of each key and tenant: a map in which the last writer wins.

use std::collections::BTreeMap;

use procession_core::{Control, Error, GroupKey, Handle};
use serde::{Deserialize, Serialize};

/// Bounds the pauses in memory, and separately the other entries. It holds about 2,000 short keys.
const BYTES_MAX: usize = 256 << 10;
const ENTRY_BYTES: usize = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Kind {
    Key,
    Tenant,
}

impl Kind {
    pub(crate) const fn control(self, name: GroupKey, paused: bool) -> Control {
        match (self, paused) {
            (Self::Key, true) => Control::PauseGroup(name),
            (Self::Key, false) => Control::ResumeGroup(name),
            (Self::Tenant, true) => Control::PauseTenant(name),
            (Self::Tenant, false) => Control::ResumeTenant(name),
        }
    }

    /// Changes the pause in memory. Returns whether anything changed.
    pub(crate) fn set_paused(
        self,
        of: &Handle,
        name: GroupKey,
        paused: bool,
    ) -> Result<bool, Error> {
        match (self, paused) {
            (Self::Key, true) => Ok(of.pause_group(name)),
            (Self::Key, false) => Ok(of.resume_group(name)),
            (Self::Tenant, true) => of.pause_tenant(name),
            (Self::Tenant, false) => of.resume_tenant(name),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Target {
    pub(crate) consumer: String,
    pub(crate) kind: Kind,
    pub(crate) name: Vec<u8>,
}

/// The greater one wins, so of two with the same version the pause does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Stamp {
    pub(crate) version: u64,
    pub(crate) paused: bool,
    /// The stored controls have this pause, and only they may end it. The entry serves replicas that do not read them.
    pub(crate) stored: bool,
}

impl Stamp {
    /// Whether this replica must keep the pause in memory.
    pub(super) const fn holds(self) -> bool {
        self.paused && !self.stored
    }
}

/// A resume is kept too, so that a peer that missed it cannot bring the pause back. Beyond [`BYTES_MAX`], the oldest
/// resumes and stored pauses are forgotten.
#[derive(Debug, Default)]
pub(super) struct PauseTable {
    entries: BTreeMap<Target, Stamp>,
    paused_bytes: usize,
    resumed_bytes: usize,
    latest: u64,
}

impl PauseTable {
    /// A hybrid logical clock: later than every known version, and otherwise the time.
    pub(super) fn next_version(&mut self, now_ms: u64) -> u64 {
        self.latest = self.latest.saturating_add(1).max(now_ms);
        self.latest
    }

    pub(super) fn get(&self, target: &Target) -> Option<Stamp> {
        self.entries.get(target).copied()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&Target, &Stamp)> {
        self.entries.iter()
    }

    /// Whether an operator may pause it.
    pub(super) fn has_room(&self, target: &Target) -> bool {
        self.is_paused(target) || self.paused_bytes + bytes(target) <= BYTES_MAX
    }

    /// Keeps the stamp if it is the latest, and returns whether that paused or resumed the target.
    pub(super) fn merge(&mut self, target: &Target, stamp: Stamp) -> bool {
        let changes = self.is_paused(target) != stamp.holds();
        // Replicas that were cut off from each other may each have used all the room.
        let overflows = changes && stamp.holds() && self.paused_bytes > 4 * BYTES_MAX;
        if overflows || self.get(target) >= Some(stamp) {
            return false;
        }
        self.latest = self.latest.max(stamp.version);
        self.remove(target);
        self.entries.insert(target.clone(), stamp);
        *self.bytes_mut(stamp) += bytes(target);
        while self.resumed_bytes > BYTES_MAX {
            let resumes = self.iter().filter(|(_, it)| !it.holds());
            let Some((oldest, _)) = resumes.min_by_key(|(_, it)| it.version) else { break };
            self.remove(&oldest.clone());
        }
        changes
    }

    fn is_paused(&self, target: &Target) -> bool {
        self.get(target).is_some_and(Stamp::holds)
    }

    fn remove(&mut self, target: &Target) {
        if let Some(stamp) = self.entries.remove(target) {
            *self.bytes_mut(stamp) -= bytes(target);
        }
    }

    const fn bytes_mut(&mut self, stamp: Stamp) -> &mut usize {
        if stamp.holds() { &mut self.paused_bytes } else { &mut self.resumed_bytes }
    }
}

const fn bytes(target: &Target) -> usize {
    ENTRY_BYTES + target.consumer.len() + target.name.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: u64) -> Target {
        Target { consumer: "billing".into(), kind: Kind::Key, name: format!("{number:999}").into() }
    }

    const fn stamp(version: u64, paused: bool) -> Stamp {
        Stamp { version, paused, stored: false }
    }

    #[test]
    fn the_latest_stamp_wins_in_any_order_and_a_pause_wins_a_tie() {
        for (earlier, later) in
            [(stamp(1, true), stamp(2, false)), (stamp(1, false), stamp(1, true))]
        {
            for order in [[earlier, later], [later, earlier]] {
                let mut table = PauseTable::default();
                order.into_iter().for_each(|it| _ = table.merge(&key(0), it));
                assert_eq!(table.get(&key(0)), Some(later));
            }
        }
    }

    #[test]
    fn only_a_change_of_state_is_reported() {
        let mut table = PauseTable::default();
        let stamps =
            [stamp(1, false), stamp(2, true), stamp(3, true), stamp(2, false), stamp(4, false)];
        assert_eq!(stamps.map(|it| table.merge(&key(0), it)), [false, true, false, false, true]);
    }

    #[test]
    fn a_stored_pause_replaces_its_copy_in_memory_and_an_older_peer_cannot_bring_that_back() {
        let (mut table, copy) = (PauseTable::default(), stamp(1, true));
        let stamps = [copy, Stamp { stored: true, ..copy }, copy];
        assert_eq!(stamps.map(|it| table.merge(&key(0), it)), [true, true, false]);
        assert!(!table.is_paused(&key(0)));
    }

    #[test]
    fn a_version_follows_those_of_a_peer_whose_clock_is_ahead() {
        let mut table = PauseTable::default();
        table.merge(&key(0), stamp(900, true));
        assert_eq!([100, 100, 1_000].map(|now| table.next_version(now)), [901, 902, 1_000]);
    }

    #[test]
    fn old_resumes_are_forgotten_and_pauses_are_not() {
        let mut table = PauseTable::default();
        table.merge(&key(0), stamp(0, true));
        (1..1_000).for_each(|number| _ = table.merge(&key(number), stamp(number, false)));
        assert_eq!([0, 1, 999].map(|it| table.get(&key(it)).is_some()), [true, false, true]);
        (1_000..3_000).for_each(|number| _ = table.merge(&key(number), stamp(number, true)));
        assert!(table.has_room(&key(0)) && !table.has_room(&key(1)));
        assert!(table.iter().map(|(it, _)| bytes(it)).sum::<usize>() < 6 * BYTES_MAX);
    }
}

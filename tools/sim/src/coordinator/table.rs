//! Who should own what, who was heard of, and what each is yet to be told.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use procession_core::{LogId, Partition, PartitionId};

/// A member, for its life.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct MemberId(u32);

/// ```text
///        share_out                share_out, meant for another        released
///  Free ───────────> Held(m) ────────────────────────────────> Moving(m) ─────> Free
///   ^                  │ m is not heard of                        │
///   └──────────────────┴──────────────────────────────────────────┘
/// ```
#[derive(Debug, Default)]
pub(super) struct Table {
    members: BTreeMap<MemberId, Row>,
    places: Vec<Ownership>,
    rotation: usize,
    last: u32,
}

#[derive(Debug)]
struct Row {
    name: Arc<str>,
    heard: Duration,
    /// Cut off from the coordinator, both ways.
    mute: bool,
    /// Counts as dead, until it is heard of again.
    expired: bool,
    mail: VecDeque<Mail>,
    waker: Option<Waker>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ownership {
    Free,
    Held(MemberId),
    Moving(MemberId),
}

/// What a member is told when it is heard of next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mail {
    Assigned(PartitionId),
    Revoked(PartitionId),
    Lost(PartitionId),
}

impl Mail {
    const fn partition(self) -> PartitionId {
        match self {
            Self::Assigned(p) | Self::Revoked(p) | Self::Lost(p) => p,
        }
    }
}

fn id(place: usize) -> PartitionId {
    PartitionId::new(LogId::new(0), Partition::new(place as u32))
}

impl Table {
    pub(super) fn new(partitions: u32) -> Self {
        Self { places: vec![Ownership::Free; partitions as usize], ..Self::default() }
    }

    pub(super) fn join(&mut self, name: Arc<str>, now: Duration) -> MemberId {
        self.last += 1;
        let (mail, waker) = (VecDeque::new(), None);
        let row = Row { name, heard: now, mute: false, expired: false, mail, waker };
        self.members.insert(MemberId(self.last), row);
        MemberId(self.last)
    }

    /// The member has given everything up.
    pub(super) fn leave(&mut self, member: MemberId) {
        self.members.remove(&member);
        self.free(member);
    }

    /// The member says that it is there. Whether it got through.
    pub(super) fn hear(&mut self, member: MemberId, now: Duration) -> bool {
        let Some(row) = self.members.get_mut(&member).filter(|row| !row.mute) else { return false };
        (row.heard, row.expired) = (now, false);
        true
    }

    /// What the member is to be told; it must have been heard of.
    pub(super) fn mail(&mut self, member: MemberId, waker: &Waker) -> Vec<Mail> {
        let Some(row) = self.members.get_mut(&member) else { return Vec::new() };
        row.waker = Some(waker.clone());
        row.mail.drain(..).collect()
    }

    /// The member has drained the partition and let go of it.
    pub(super) fn released(&mut self, member: MemberId, partition: PartitionId) {
        let place = &mut self.places[partition.partition.get() as usize];
        if *place == Ownership::Moving(member) {
            *place = Ownership::Free;
        }
    }

    /// Who was silent for longer than a session loses what it has. How many members, and partitions.
    pub(super) fn expire(&mut self, now: Duration, session: Duration) -> (u64, u64) {
        let late = |row: &Row| !row.expired && now.saturating_sub(row.heard) > session;
        let dead: Vec<_> =
            self.members.iter().filter(|(_, row)| late(row)).map(|(member, _)| *member).collect();
        let mut forced = 0;
        for member in &dead {
            let lost = self.free(*member);
            forced += lost.len() as u64;
            if let Some(row) = self.members.get_mut(member) {
                row.expired = true;
                // What it was never told of, it need not be told to give up.
                row.mail.clear();
                row.mail.extend(lost.into_iter().map(Mail::Lost));
            }
        }
        (dead.len() as u64, forced)
    }

    /// Gives every free place to whom it is meant for, and takes back what is meant for another.
    pub(super) fn share_out(&mut self) {
        let live: Vec<_> =
            self.members.iter().filter(|(_, row)| !row.expired).map(|(m, _)| *m).collect();
        if live.is_empty() {
            return;
        }
        for at in 0..self.places.len() {
            let meant = live[(at + self.rotation) % live.len()];
            match self.places[at] {
                Ownership::Free => {
                    self.places[at] = Ownership::Held(meant);
                    self.post(meant, Mail::Assigned(id(at)));
                }
                Ownership::Held(owner) if owner != meant => {
                    self.places[at] = Ownership::Moving(owner);
                    self.post(owner, Mail::Revoked(id(at)));
                }
                _ => {}
            }
        }
    }

    pub(super) fn rotate(&mut self) {
        self.rotation += 1;
    }

    pub(super) fn is_settled(&self) -> bool {
        self.places.iter().all(|place| matches!(place, Ownership::Held(_)))
            && self.members.values().all(|row| row.expired || row.mail.is_empty())
    }

    pub(super) fn mute(&mut self, name: &str, mute: bool) {
        for row in self.members.values_mut().filter(|row| &*row.name == name) {
            row.mute = mute;
        }
    }

    /// Members with mail that wait for it.
    pub(super) fn whom_to_wake(&mut self) -> Vec<Waker> {
        let rows = self.members.values_mut().filter(|row| !row.mail.is_empty() && !row.mute);
        rows.filter_map(|row| row.waker.take()).collect()
    }

    fn post(&mut self, member: MemberId, mail: Mail) {
        if let Some(row) = self.members.get_mut(&member) {
            debug_assert!(row.mail.len() < 10_000, "{:?} is told too much", mail.partition());
            row.mail.push_back(mail);
        }
    }

    fn free(&mut self, member: MemberId) -> Vec<PartitionId> {
        let mut freed = Vec::new();
        for (at, place) in self.places.iter_mut().enumerate() {
            if matches!(*place, Ownership::Held(m) | Ownership::Moving(m) if m == member) {
                *place = Ownership::Free;
                freed.push(id(at));
            }
        }
        freed
    }
}

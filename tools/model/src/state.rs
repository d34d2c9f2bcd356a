//! What there is. Sets of offsets are bits: records of a partition are few.

use crate::Protocol;

/// Everything, at one moment.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    /// By member.
    pub members: Vec<Member>,
    /// By partition.
    pub places: Vec<Place>,
    /// Turns that run, of every member; sorted.
    pub turns: Vec<Turn>,
    /// Commits on their way to the store, oldest first.
    pub wire: Vec<Message>,
    /// What may still happen: plans, forces, crashes, failures, losses.
    pub left: [u8; 5],
    /// A partition was taken away without asking.
    pub forced: bool,
    /// A member crashed, or a commit was lost: what was not durable runs again.
    pub repeats: bool,
    /// Anomalies that a step has shown; see [`crate::Step`].
    pub broken: u16,
}

/// A partition, as the coordinator, the store and the sink see it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Place {
    /// Who has it.
    pub owner: Owner,
    /// Who should have it.
    pub target: u8,
    /// The store: the epoch of the last claim; 0 before the first.
    pub epoch: u8,
    /// The store: what is finished.
    pub progress: u8,
    /// The sink: the epoch below which it refuses.
    pub fence: u8,
    /// The sink: what was applied.
    pub applied: u8,
    /// What has ended well, ever.
    pub terminal: u8,
    /// Epochs that were given up by a drain.
    pub drained: u16,
}

/// As `membership/local/table.rs` has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Owner {
    /// Nobody.
    Free,
    /// This member, which is being told.
    Given(u8),
    /// This member.
    Held(u8),
    /// On its way between these two.
    Moving {
        /// Who gives it up.
        from: u8,
        /// Who waits for it.
        to: u8,
    },
    /// Revoked from this member, and nobody has taken it.
    Stirred(u8),
}

/// What a member knows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Member {
    /// What it will be told, first things first.
    pub inbox: Vec<Event>,
    /// By partition.
    pub here: Vec<Here>,
}

/// What a member is told of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// It is yours.
    Assigned(u8),
    /// It is somebody else's.
    Lost(u8),
}

/// A partition, as a member sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Here {
    /// Assigned and not yet claimed.
    pub pending: Option<Pending>,
    /// Claimed.
    pub claim: Option<Owned>,
}

/// As `consumer/engine/ownership.rs` has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Pending {
    /// How far the claim is.
    pub flight: Flight,
    /// False once it was taken away again.
    pub wanted: bool,
    /// Assigned anew while the unwanted claim was still under way.
    pub again: bool,
}

/// A claim under way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Flight {
    /// Not yet.
    Idle,
    /// On its way to the store; with the progress, if that was read too early.
    Out(Option<u8>),
    /// The store and the sink have answered.
    Back {
        /// The epoch it got.
        epoch: u8,
        /// And what was finished.
        progress: u8,
    },
}

/// A claim, with what the executor knows of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Owned {
    /// Its epoch.
    pub epoch: u8,
    /// Nothing more starts.
    pub draining: bool,
    /// What is finished.
    pub finished: u8,
    /// What the store has acknowledged of it.
    pub durable: u8,
    /// What was tried in vain; empty while a failed record stays first.
    pub failed: u8,
}

/// A turn that runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Turn {
    /// Of which member.
    pub member: u8,
    /// Of which partition.
    pub partition: u8,
    /// Of which record.
    pub offset: u8,
    /// Of which claim.
    pub epoch: u8,
    /// What became of its effect.
    pub effect: Effect,
}

/// What the sink did.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Effect {
    /// Nothing yet.
    Ahead,
    /// It took the effect.
    Applied,
    /// It refused.
    Fenced,
}

/// A commit on its way.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Message {
    /// Whose.
    pub member: u8,
    /// Nobody waits for the answer: its member has crashed.
    pub orphan: bool,
    /// One for each claim.
    pub snapshots: Vec<Snapshot>,
}

/// What is finished under a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Snapshot {
    /// Of which partition.
    pub partition: u8,
    /// Under which epoch.
    pub epoch: u8,
    /// What.
    pub progress: u8,
}

impl State {
    /// Nobody has anything.
    pub(crate) fn first(protocol: &Protocol) -> Self {
        let partitions = protocol.records.len();
        let member = Member { inbox: Vec::new(), here: vec![Here::default(); partitions] };
        let place = |partition: usize| Place {
            owner: Owner::Free,
            target: partition as u8 % protocol.members,
            epoch: 0,
            progress: 0,
            fence: 0,
            applied: 0,
            terminal: 0,
            drained: 0,
        };
        let Protocol { plans, forces, crashes, failures, losses, .. } = *protocol;
        Self {
            members: vec![member; usize::from(protocol.members)],
            places: (0..partitions).map(place).collect(),
            turns: Vec::new(),
            wire: Vec::new(),
            left: [plans, forces, crashes, failures, losses],
            forced: false,
            repeats: false,
            broken: 0,
        }
    }

    /// What a member knows of a partition.
    #[must_use]
    pub fn here(&self, member: u8, partition: u8) -> &Here {
        &self.members[usize::from(member)].here[usize::from(partition)]
    }

    /// The place of a partition.
    #[must_use]
    pub fn place(&self, partition: u8) -> &Place {
        &self.places[usize::from(partition)]
    }

    /// Whether this is a turn of the past: a newer claim is there, and its own was not given up by
    /// a drain.
    #[must_use]
    pub fn is_zombie(&self, turn: &Turn) -> bool {
        let place = self.place(turn.partition);
        turn.epoch < place.epoch && place.drained & 1 << turn.epoch == 0
    }
}

//! The topics, producers and subscriptions of a run.

use std::time::Duration;

use procession_core::OutOfRange;
use procession_kafka::Protocol;

use crate::worker::Kind;

/// What is done to a topic besides being written and read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Topic {
    /// It gets more partitions, and transactions of others that are aborted.
    Plain,
    /// Records are removed before they were handled.
    Trimmed,
    /// Of each key only the latest record stays.
    Compacted,
}

impl Topic {
    pub(super) const ALL: [Self; 3] = [Self::Plain, Self::Trimmed, Self::Compacted];

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Plain => "plain",
            Self::Trimmed => "trimmed",
            Self::Compacted => "compacted",
        }
    }

    /// What it is called in this run.
    pub(super) fn of(self, run: &str) -> String {
        format!("{run}-{}", self.name())
    }

    /// Records a second of a producer.
    pub(super) const fn rate(self) -> f64 {
        match self {
            Self::Plain | Self::Trimmed => 100.0,
            Self::Compacted => 40.0,
        }
    }

    /// Producers at a time.
    pub(super) const fn producers(self) -> usize {
        match self {
            Self::Plain => 2,
            Self::Trimmed | Self::Compacted => 1,
        }
    }

    /// At first.
    pub(super) const fn partitions(self) -> i32 {
        match self {
            Self::Plain => 6,
            Self::Trimmed => 3,
            Self::Compacted => 2,
        }
    }

    /// Properties, by Kafka's names.
    pub(super) const fn properties(self) -> &'static [(&'static str, &'static str)] {
        match self {
            Self::Plain | Self::Trimmed => &[],
            Self::Compacted => &[
                ("cleanup.policy", "compact"),
                ("segment.ms", "1000"),
                ("min.cleanable.dirty.ratio", "0.01"),
            ],
        }
    }
}

/// The topic of what failed permanently, whatever topic and subscription it is of.
pub(super) fn letters_of(run: &str) -> String {
    format!("{run}-letters")
}

/// Its partitions: fewer than any topic may come to have, so that some lie beside each other.
pub(super) const PARTITIONS_OF_LETTERS: i32 = 2;

/// The topic for progress that exceeds its size limit.
pub(super) fn overflow_of(run: &str) -> String {
    format!("{run}-overflow")
}

/// A subscription, and how its members consume.
#[derive(Debug)]
pub(super) struct Role {
    pub(super) name: &'static str,
    pub(super) topic: Topic,
    pub(super) protocol: Protocol,
    pub(super) kind: Kind,
    pub(super) out_of_range: OutOfRange,
    /// How long the metadata of a commit may be.
    pub(super) metadata_max: usize,
    /// Members at a time.
    pub(super) seats: usize,
}

/// What a process does.
#[derive(Clone, Copy, Debug)]
pub(super) enum Participant {
    Member(&'static Role),
    Producer(Topic),
}

impl Participant {
    /// All that are there at a time.
    pub(super) fn all() -> impl Iterator<Item = Self> {
        let members = ROLES.iter().flat_map(|role| vec![Self::Member(role); role.seats]);
        let producers = Topic::ALL.into_iter();
        members.chain(producers.flat_map(|topic| vec![Self::Producer(topic); topic.producers()]))
    }

    pub(super) fn named(name: &str) -> Option<Self> {
        Self::all().find(|participant| participant.name() == name)
    }

    /// That of its subscription, or of the topic that it writes.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Member(role) => role.name,
            Self::Producer(topic) => topic.name(),
        }
    }

    pub(super) const fn topic(self) -> Topic {
        match self {
            Self::Member(role) => role.topic,
            Self::Producer(topic) => topic,
        }
    }
}

impl Role {
    /// The name of its subscription in this run.
    pub(super) fn group(&self, run: &str) -> String {
        format!("{run}-{}", self.name)
    }

    /// Whether its members have a small budget and a lagging group. Scarce metadata has no room for a
    /// cursor, and the history cannot tell when compaction removed a record behind one.
    pub(super) fn isolates(&self) -> bool {
        self.metadata_max != METADATA_SCARCE && self.topic != Topic::Compacted
    }
}

pub(super) const ROLES: [Role; 4] = [
    Role {
        name: "handlers",
        topic: Topic::Plain,
        protocol: Protocol::Cooperative,
        kind: Kind::Handlers,
        out_of_range: OutOfRange::Fail,
        metadata_max: METADATA_SCARCE,
        seats: 3,
    },
    Role {
        name: "batches",
        topic: Topic::Plain,
        protocol: Protocol::Eager,
        kind: Kind::Batches,
        out_of_range: OutOfRange::Fail,
        metadata_max: METADATA_MAX,
        seats: 2,
    },
    Role {
        name: "streams",
        topic: Topic::Trimmed,
        protocol: Protocol::Cooperative,
        kind: Kind::Streams,
        out_of_range: OutOfRange::Earliest,
        metadata_max: METADATA_MAX,
        seats: 2,
    },
    Role {
        name: "blocking",
        topic: Topic::Compacted,
        protocol: Protocol::Eager,
        kind: Kind::Blocking,
        out_of_range: OutOfRange::Fail,
        metadata_max: METADATA_MAX,
        seats: 2,
    },
];

/// What a broker takes unless it is told otherwise.
const METADATA_MAX: usize = 4096;
/// Some five records that are finished behind others find room.
const METADATA_SCARCE: usize = 120;

/// After so long without a word of a member the group gives its partitions to others.
pub(super) const SESSION: Duration = Duration::from_secs(2);
/// Between two words of a member.
pub(super) const HEARTBEAT: Duration = Duration::from_millis(200);

//! The requests of a client and the responses of the primary.

use std::num::NonZeroU32;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use procession_core::{
    CleanupPolicy, Committed, Durability, Enlisted, Epoch, Error, ErrorKind, Key, LogUuid, Offset,
    Partition, PartitionId, Progress, Receipt, Record, Stamp,
};

use super::field::{Field, encode_as};
use crate::retention::report::{SubscriptionState, Trimmed};
use crate::socket::presence::ClientId;

pub(crate) const MAGIC: u64 = u64::from_le_bytes(*b"PROCSOCK");
pub(crate) const VERSION: u32 = 3;
/// A longer list is malformed. This bounds the memory of a decoded frame, and of its response.
pub(crate) const APPEND_RECORDS_MAX: usize = 4096;

/// The lengths that a lease may have.
pub(crate) const LEASE_RANGE: RangeInclusive<Duration> =
    Duration::from_millis(100)..=Duration::from_secs(24 * 60 * 60);

/// A shared handle, and the number of one of its members.
pub(crate) type MemberId = (ClientId, u64);

/// The device and inode numbers of a log's folder. Unlike the UUID, they differ in a copy.
pub(crate) type FolderId = (u64, u64);

/// Defines an enum that is encoded as its tag and then its fields.
macro_rules! tagged {
    ($(#[$doc:meta])* $name:ident {
        $($(#[$variant_doc:meta])* $tag:literal $variant:ident $({ $($field:ident: $ty:ty),* })?,)*
    }) => {
        $(#[$doc])*
        #[derive(Debug)]
        pub(crate) enum $name {
            $($(#[$variant_doc])* $variant $({ $($field: $ty),* })?,)*
        }

        impl Field for $name {
            fn put(&self, out: &mut Vec<u8>) {
                match self {
                    $(Self::$variant $({ $($field),* })? => {
                        out.push($tag);
                        $($($field.put(out);)*)?
                    })*
                }
            }

            fn get(input: &mut &[u8]) -> Option<Self> {
                match u8::get(input)? {
                    $($tag => Some(Self::$variant $({ $($field: Field::get(input)?),* })?),)*
                    _ => None,
                }
            }
        }
    };
}
pub(crate) use tagged;

/// A function that takes a value from one kind of response.
macro_rules! pick {
    ($pattern:pat => $value:expr) => {
        |response| match response {
            $pattern => Some($value),
            _ => None,
        }
    };
}
pub(crate) use pick;

tagged! {
    /// A message from a client.
    Request {
        /// The client gives up if it has requests in flight and receives nothing for `timeout`.
        0 Hello { magic: u64, version: u32, folder: FolderId, timeout: Duration },
        1 Append { append: Append },
        /// Asks how far the segments are synced. From then on, the primary also announces every change.
        2 Synced,
        3 Enlist { name: String },
        4 Claim { key: Key, floor: Epoch, start: Option<Offset>, by: Author },
        5 Commit { commits: Vec<(Key, Epoch, Bytes)>, by: Author },
        6 Progress { key: Key },
        7 Keys,
        8 Forget { key: Key },
        9 Subscriptions,
        10 Remove { name: Arc<str>, force: bool },
        11 Trim,
        12 Producers,
        13 ForgetProducer { name: String },
        14 Resize { partitions: u32 },
        /// Joins a subscription or renews the lease. A member that has resigned is assigned nothing more.
        15 Renew { holder: Holder, has_resigned: bool },
        16 Leave { member: MemberId },
        17 Members,
    }
}

tagged! {
    /// Who changes progress, which decides when the change is refused.
    Author {
        /// Never refused.
        0 Other,
        /// Refused while the subscription has members.
        1 Operator,
        /// Refused unless a member of this client holds the partition under a lease.
        2 Member { client: ClientId },
    }
}

tagged! {
    /// A message from the primary.
    Response {
        /// The last message. Requests without a response were not executed, and never will be.
        0 Goodbye { error: Error },
        1 Welcome { welcome: Welcome },
        /// A heartbeat while requests take long.
        2 Working,
        /// For an append: none of its records is stored.
        3 Failed { error: Error },
        4 Appended { base: Option<u64>, results: Vec<AppendResult> },
        /// With id 0, it announces a new segment or a resize, or any change to a client that has asked before.
        5 Synced { segment: u64, byte: u64 },
        6 Enlisted { enlisted: Enlisted },
        7 Claimed { claim: Option<(Epoch, Progress)> },
        8 Committed { results: Vec<Committed> },
        9 Progress { progress: Option<Progress> },
        10 Done,
        11 Keys { keys: Vec<Key> },
        12 Subscriptions { states: Vec<SubscriptionState> },
        13 Trimmed { trimmed: Trimmed },
        14 Producers { names: Vec<String> },
        15 Forgotten { existed: bool },
        /// The member claims these partitions, and drains and releases all others. It is idle if there are more
        /// members than partitions.
        16 Granted { partitions: Vec<PartitionId>, is_idle: bool },
        /// Has id 0: the client's members should renew now.
        17 Reassigned,
        /// Each member with the rest of its lease, and the primary's own members.
        18 Members { leased: Vec<(Holder, Duration)>, local: Vec<LocalMember> },
    }
}

tagged! {
    /// An [`Outcome`](procession_core::Outcome) without the record, which the client keeps.
    AppendResult {
        0 Stored { receipt: Receipt },
        1 Refused { error: Error },
        2 Unknown { error: Error },
    }
}

impl AppendResult {
    /// Whether later records must not overtake this one. A repeated record is in the log already.
    pub(crate) fn is_failure(&self) -> bool {
        match self {
            Self::Stored { .. } => false,
            Self::Refused { error } => error.kind() != ErrorKind::Repeated,
            Self::Unknown { .. } => true,
        }
    }
}

/// A batch, or a part of a large one.
#[derive(Debug)]
pub(crate) struct Append {
    /// Once an append fails, the primary refuses all later ones of its generation. The client starts the next
    /// generation when all of them are answered.
    pub(crate) generation: u64,
    pub(crate) durability: Option<Durability>,
    pub(crate) stamp: Option<Stamp>,
    pub(crate) records: Vec<(Partition, Record)>,
}

impl Field for Append {
    fn put(&self, out: &mut Vec<u8>) {
        (self.generation, self.durability, self.stamp).put(out);
        self.records.put(out);
    }

    fn get(input: &mut &[u8]) -> Option<Self> {
        let (generation, durability, stamp) = Field::get(input)?;
        u32::get(&mut &**input).filter(|count| *count as usize <= APPEND_RECORDS_MAX)?;
        Some(Self { generation, durability, stamp, records: Field::get(input)? })
    }
}

/// Encodes like [`Request::Append`], while the client keeps the records.
pub(crate) struct AppendRequest<'a>(pub(crate) &'a Append);

impl Field for AppendRequest<'_> {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(1);
        self.0.put(out);
    }

    fn get(_: &mut &[u8]) -> Option<Self> {
        None
    }
}

/// A member and its partitions. The lease file has the same encoding, under its own version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Holder {
    pub(crate) id: MemberId,
    pub(crate) process: u32,
    pub(crate) lease: Duration,
    pub(crate) subscription: String,
    /// With their readable partitions, indexed by `LogId`.
    pub(crate) logs: Vec<(LogUuid, NonZeroU32)>,
    /// Including those that it is draining.
    pub(crate) partitions: Vec<PartitionId>,
}

impl Field for Holder {
    fn put(&self, out: &mut Vec<u8>) {
        (self.id, self.process, self.lease).put(out);
        self.subscription.put(out);
        self.logs.put(out);
        self.partitions.put(out);
    }

    fn get(input: &mut &[u8]) -> Option<Self> {
        let ((id, process, lease), subscription, logs, partitions) = Field::get(input)?;
        let holder = Self { id, process, lease, subscription, logs, partitions };
        (!holder.logs.is_empty()).then_some(holder)
    }
}

/// A member in the primary's process that did not join through the socket, and has no lease.
#[derive(Debug)]
pub(crate) struct LocalMember {
    pub(crate) subscription: String,
    pub(crate) name: String,
    pub(crate) process: u32,
    pub(crate) partitions: Vec<(LogUuid, Partition)>,
}

impl Field for LocalMember {
    fn put(&self, out: &mut Vec<u8>) {
        self.subscription.put(out);
        self.name.put(out);
        self.process.put(out);
        self.partitions.put(out);
    }

    fn get(input: &mut &[u8]) -> Option<Self> {
        let (subscription, name, process, partitions) = Field::get(input)?;
        Some(Self { subscription, name, process, partitions })
    }
}

/// The settings of the primary that are not stored in the folder.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Welcome {
    pub(crate) log: LogUuid,
    pub(crate) record_bytes_max: usize,
    pub(crate) segment_bytes: u64,
    pub(crate) cleanup: CleanupPolicy,
}

impl Welcome {
    /// The limit for the length of a request frame.
    pub(crate) const fn request_bytes_max(&self) -> usize {
        self.record_bytes_max.saturating_add(4 << 20)
    }
}

encode_as! {
    ClientId as u64: |it| it.0, |n| Some(Self(n));
    Welcome as (LogUuid, u64, u64, CleanupPolicy):
        |it| (it.log, it.record_bytes_max as u64, it.segment_bytes, it.cleanup),
        |(log, record_bytes_max, segment_bytes, cleanup)| {
            let record_bytes_max = record_bytes_max.try_into().ok()?;
            Some(Self { log, record_bytes_max, segment_bytes, cleanup })
        };
}

//! The requests of a client and the responses of the primary.

use std::time::Duration;

use procession_core::{
    CleanupPolicy, Committed, Durability, Enlisted, Epoch, Error, ErrorKind, Key, LogUuid, Offset,
    Partition, Progress, Receipt, Record, Stamp,
};

use super::field::{Field, encode_as};

pub(crate) const MAGIC: u64 = u64::from_le_bytes(*b"PROCSOCK");
pub(crate) const VERSION: u32 = 1;
/// A longer list is malformed. This bounds the memory of a decoded frame, and of its response.
pub(crate) const APPEND_RECORDS_MAX: usize = 4096;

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

tagged! {
    /// A message from a client.
    Request {
        /// The client gives up if it has requests in flight and receives nothing for `timeout`.
        0 Hello { magic: u64, version: u32, folder: FolderId, timeout: Duration },
        1 Append { append: Append },
        /// Asks how far the segments are synced.
        2 Synced,
        3 Enlist { name: String },
        /// Refused while the subscription has members, as is `Commit`.
        4 Claim { key: Key, floor: Epoch, start: Option<Offset> },
        5 Commit { commits: Vec<(Key, Epoch, Progress)> },
        6 Progress { key: Key },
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
        5 Synced { segment: u64, byte: u64 },
        6 Enlisted { enlisted: Enlisted },
        7 Claimed { claim: Option<(Epoch, Progress)> },
        8 Committed { results: Vec<Committed> },
        9 Progress { progress: Option<Progress> },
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
    /// generation when its caller has seen the failure.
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

/// The settings of the primary that are not stored in the folder.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Welcome {
    pub(crate) log: LogUuid,
    pub(crate) record_bytes_max: usize,
    pub(crate) segment_bytes: u64,
    pub(crate) cleanup: CleanupPolicy,
    pub(crate) short_lived: bool,
}

impl Welcome {
    /// The limit for the length of a request frame.
    pub(crate) const fn request_bytes_max(&self) -> usize {
        self.record_bytes_max.saturating_add(4 << 20)
    }
}

encode_as! {
    Welcome as (LogUuid, u64, u64, (CleanupPolicy, bool)):
        |it| (it.log, it.record_bytes_max as u64, it.segment_bytes, (it.cleanup, it.short_lived)),
        |(log, record_bytes_max, segment_bytes, (cleanup, short_lived))| {
            let record_bytes_max = record_bytes_max.try_into().ok()?;
            Some(Self { log, record_bytes_max, segment_bytes, cleanup, short_lived })
        };
}

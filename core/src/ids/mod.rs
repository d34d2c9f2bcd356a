//! Identifiers: group keys, offsets, partitions, epochs and record ids.
//!
//! [`Error`](crate::Error) carries them as context, so they import nothing from this crate.

mod fencing_token;
mod key;
mod numbers;
mod record_id;
#[cfg(feature = "serde")]
mod serialize;

pub use fencing_token::FencingToken;
pub use key::GroupKey;
pub use numbers::{
    Claim, Epoch, LogId, LogUuid, Offset, Partition, PartitionId, ProducerId, RoutingEpoch,
    Sequence, Timestamp,
};
pub use record_id::RecordId;

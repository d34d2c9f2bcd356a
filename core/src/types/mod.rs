//! Plain values: what a record is, where it lies, who owns its partition.

mod budget;
mod checkpoint;
mod ids;
mod key;
mod kinds;
mod marks;
mod one_or_many;
mod progress;
mod ranges;
mod record;
mod record_id;

pub use budget::{Budget, Credit, Permit};
pub(crate) use checkpoint::{Checkpoint, LogName, Oldest};
pub use ids::{
    Claim, Epoch, LogId, LogUuid, Offset, Partition, PartitionId, ProducerId, RoutingEpoch,
    Sequence, Timestamp,
};
pub use key::GroupKey;
pub use kinds::{AbsentKey, LetterKind};
pub(crate) use marks::Marks;
pub use one_or_many::{IntoIter as OneOrManyIntoIter, OneOrMany};
pub use progress::Progress;
pub use ranges::Ranges;
pub use record::{Headers, HeadersIter, Record, Stored};
pub use record_id::RecordId;

//! Value types: records, progress and budgets. Also re-exports the identifiers.

mod budget;
mod checkpoint;
mod extractor;
mod filter;
mod fingerprint;
#[cfg(test)]
mod fuzz;
mod growth_mark;
mod isolated;
mod key_digest;
mod kinds;
mod log_names;
mod marked_progress;
mod marks;
mod one_or_many;
mod overflow;
mod progress;
mod raised_epochs;
mod ranges;
mod record;
mod tenant;

pub use budget::{Budget, Credit, Permit};
pub(crate) use checkpoint::{Checkpoint, Continuation, LogName, Oldest, Replay};
pub(crate) use extractor::KeyExtractor;
pub use extractor::UNKEYED_GROUP;
pub(crate) use filter::Filter;
pub(crate) use fingerprint::Fingerprint;
pub(crate) use growth_mark::{GrowthMark, GrowthPhase};
pub(crate) use isolated::TenantCursor;
pub use isolated::{GroupCursor, IsolatedProgress};
pub(crate) use key_digest::{KeyDigest, UnfinishedSum};
pub use kinds::{AbsentKey, LetterKind};
pub(crate) use log_names::KnownName;
pub(crate) use marks::{HandoverMarks, Marks};
pub use one_or_many::{IntoIter as OneOrManyIntoIter, OneOrMany};
pub(crate) use overflow::OverflowPointer;
pub use progress::Progress;
pub(crate) use progress::{put_varint, take_varint};
pub use ranges::Ranges;
pub use record::{EVENT_ID_HEADER, Headers, HeadersIter, LETTER_HEADER, Record, Stored};
pub(crate) use tenant::TenantRule;

pub use crate::ids::{
    Claim, Epoch, GroupKey, LogId, LogUuid, Offset, Partition, PartitionId, ProducerId, RecordId,
    RoutingEpoch, Sequence, Timestamp,
};

//! The traits and the engine of procession: records strictly in order per group, in parallel
//! across groups, on any runtime.
//!
//! Most users want the facade crate, `procession`. This one is for those who write a backend, an
//! executor or a runtime.

mod codec;
mod consumer;
mod dead_letter;
mod error;
mod executor;
mod failure;
mod ids;
#[cfg(all(test, procession_shuttle))]
mod interleavings;
mod log;
mod membership;
mod observe;
mod producer;
mod router;
mod runtime;
mod signal;
mod store;
mod sync;
mod types;

#[cfg(feature = "json")]
pub use codec::Json;
pub use codec::{Codec, SCHEMA_HEADER, Typed, TypedBatch, typed, typed_batch, typed_blocking};
pub use consumer::{
    Consumer, ConsumerBuilder, Deliveries, Delivery, Handle, Policy, Retry, Start, Summary, Warning,
};
pub use dead_letter::{GroupLetters, LETTER_HEADER, Letter, Letters, Placed, Whose};
pub use error::{Error, ErrorKind};
pub use executor::{
    Chains, ChainsOptions, Completed, Explain, GroupExecutor, GroupState, Hold, Load, Next,
    OffsetWindow, Order, Rest, Revoke, Scope, Turn, TurnId, Verdict,
};
pub use failure::{BoxError, Class, Failure};
pub use log::{
    Appending, Batch, Chunk, CleanupPolicy, Durability, Enlisted, Log, LogInfo, Outcome, Position,
    Receipt, Receipts, Stamp, Version, Want,
};
pub use membership::{
    Drain, Drained, Event, Inlet, LocalMembership, Membership, OutOfRange, Seat, Subscription,
};
pub use observe::{
    Asked, CommitEnd, Holding, NUMBER_HEADER, Observed, Observer, SendEnd, Spot, TurnEnd,
};
pub use producer::{IdentityBuilder, Producer, ProducerBuilder, SendError, Sending};
pub use router::{Router, RouterId, SipRouter, router};
pub use runtime::{Bare, BoxFuture, Runtime, Timer};
pub use store::{Commit, Committed, Fence, Key, OffsetStore};
pub use types::{
    AbsentKey, Budget, Claim, Credit, Epoch, GroupKey, Headers, HeadersIter, LetterKind, LogId,
    LogUuid, Offset, OneOrMany, OneOrManyIntoIter, Partition, PartitionId, Permit, ProducerId,
    Progress, Ranges, Record, RecordId, RoutingEpoch, Sequence, Stored, Timestamp,
};

//! The messages between a worker and the server. Frames are those of the log's socket.
//!
//! A frame's id is the number of the lease that it is about, or 0. `Hello` and `Goodbye` are the same in every
//! version, so that a mismatch can be reported.

#[cfg(test)]
mod tests;

use std::error::Error as StdError;
use std::num::{NonZeroU32, NonZeroU64};
use std::time::Duration;

use procession_core::{
    BoxError, Claim, Class, Epoch, Error, Failure, LeaseEnd, LogUuid, Offset, PartitionId, Record,
    RoutingEpoch, Sequence, Stored, Timestamp, Turn, TurnId,
};

use crate::socket::protocol::field::{Field, encode_as};
use crate::socket::protocol::message::tagged;

pub(super) const MAGIC: u64 = u64::from_le_bytes(*b"PROCLEAS");
pub(super) const VERSION: u32 = 2;
/// The limit for a frame from a worker.
pub(super) const REQUEST_BYTES_MAX: usize = 64 << 10;
/// The text of a handler's error is truncated to this.
const ERROR_CHARS_MAX: usize = 4096;
/// A worker's name is truncated to this.
pub(super) const NAME_CHARS_MAX: usize = 100;

tagged! {
    /// A message from a worker.
    FromWorker {
        0 Hello { magic: u64, version: u32, name: String },
        /// Asks for one more turn.
        1 Ask,
        /// Renews all leases of the connection.
        2 Renew,
        3 Finish { outcome: Outcome },
        /// Withdraws all asks. The server says `Goodbye` once the worker holds no lease.
        4 Leave,
    }
}

tagged! {
    /// A message from the server.
    FromServer {
        /// The last message, which ends all leases. The kind is `Closed` after a clean shutdown.
        0 Goodbye { error: Error },
        1 Welcome { lease: Duration },
        2 Grant { turn: LeasedTurn },
        3 Renewed,
        /// The worker must drop the handler and finish the lease, which is no longer renewed.
        4 Cancel,
        /// A result came too late, and does not count.
        5 Refused,
    }
}

tagged! {
    /// How a handler ended.
    Outcome {
        0 Done,
        /// `records_done` is `None` if the failure names no record.
        1 Failed { kind: FailureKind, records_done: Option<u32>, delay: Option<Duration>, error: String },
        2 Panicked { message: String },
        3 Released,
    }
}

tagged! {
    /// The constructors of [`Failure`].
    FailureKind {
        0 Transient,
        1 Unavailable,
        2 Permanent,
        3 Corrupt,
        4 Postponed,
        5 TenantPostponed,
    }
}

impl Outcome {
    pub(super) fn of(result: Result<(), impl Into<BoxError>>) -> Self {
        let Err(error) = result else { return Self::Done };
        // Finds a `Failure` in the error's sources, as the consumer does.
        let failure = Failure::unavailable_if(error, |_| false);
        let kind = match failure.class() {
            Class::Permanent => FailureKind::Permanent,
            Class::Corrupt => FailureKind::Corrupt,
            _ if failure.postpones_tenant() => FailureKind::TenantPostponed,
            _ if failure.is_postponed() => FailureKind::Postponed,
            _ if failure.is_unavailable() => FailureKind::Unavailable,
            _ => FailureKind::Transient,
        };
        let sources = std::iter::successors(failure.source(), |error| (*error).source());
        let error = truncate(&sources.map(ToString::to_string).collect::<Vec<_>>().join(": "));
        let records_done = failure.names_record().then(|| failure.records_done());
        Self::Failed { kind, records_done, delay: failure.delay(), error }
    }

    pub(super) fn panicked(message: &str) -> Self {
        Self::Panicked { message: truncate(message) }
    }
}

fn truncate(text: &str) -> String {
    text.chars().take(ERROR_CHARS_MAX).collect()
}

impl From<Outcome> for LeaseEnd {
    fn from(outcome: Outcome) -> Self {
        match outcome {
            Outcome::Done => Self::Returned(Ok(())),
            Outcome::Released => Self::Released,
            Outcome::Panicked { message } => Self::Panicked(message),
            Outcome::Failed { kind, records_done, delay, error } => {
                let failure = match kind {
                    FailureKind::Transient => Failure::transient(error),
                    FailureKind::Unavailable => Failure::unavailable(error),
                    FailureKind::Permanent => Failure::permanent(error),
                    FailureKind::Corrupt => Failure::corrupt(error),
                    FailureKind::Postponed => Failure::postpone(Duration::ZERO),
                    FailureKind::TenantPostponed => Failure::postpone_tenant(Duration::ZERO),
                };
                let failure = delay.into_iter().fold(failure, Failure::retry_after);
                Self::Returned(Err(records_done.into_iter().fold(failure, Failure::after_first)))
            }
        }
    }
}

#[derive(Debug)]
pub(crate) struct LeasedTurn(pub(super) Box<Turn>);

struct LeasedRecord(Stored);

type TurnHead = ((u32, u32), (PartitionId, Epoch), LogUuid, u32);

encode_as! {
    LeasedRecord as (Offset, Option<Sequence>, (Timestamp, u32), Record):
        |it| (it.0.offset, it.0.sequence, (it.0.log_time, it.0.routing.get()), it.0.record.clone()),
        |(offset, sequence, (log_time, routing), record)| {
            Some(Self(Stored { offset, sequence, log_time, routing: RoutingEpoch::new(routing), record }))
        };
    LeasedTurn as (TurnHead, u64, Vec<LeasedRecord>):
        |it| split_turn(&it.0),
        |(head, serial, records)| join_turn(head, serial, records).map(Box::new).map(Self);
}

fn split_turn(turn: &Turn) -> (TurnHead, u64, Vec<LeasedRecord>) {
    let (id, claim) = ((turn.id().index, turn.id().generation), (turn.partition(), turn.epoch()));
    let serial = turn.fencing_token().map_or(0, |token| token.serial.get());
    let records = turn.records().iter().cloned().map(LeasedRecord).collect();
    ((id, claim, turn.record_id().log, turn.attempt()), serial, records)
}

fn join_turn(head: TurnHead, serial: u64, records: Vec<LeasedRecord>) -> Option<Turn> {
    let ((index, generation), (partition, epoch), log, attempt) = head;
    records.first()?;
    let (id, claim) = (TurnId { index, generation }, Claim { partition, epoch });
    let records = records.into_iter().map(|record| record.0).collect();
    let mut turn = Turn::new(id, claim, NonZeroU32::new(attempt)?, records);
    turn.set_log(log);
    turn.set_lease(NonZeroU64::new(serial));
    Some(turn)
}

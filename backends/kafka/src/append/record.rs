//! An unacknowledged record, and the future that resolves to its outcome.

use std::collections::HashMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker, ready};
use std::time::Instant;

use procession_core::{
    Appending, Error, ErrorKind, GroupKey, LogId, LogInfo, Offset, OneOrMany, Outcome, Partition,
    PartitionId, Permit, Receipt, Receipts, Record, Timestamp,
};
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};

use crate::native::{DeliveryReport, Outgoing};
use crate::support::errors::{explain, kind_of_refusal};
use crate::support::lock;
use crate::support::timestamps::decode_timestamp;

pub(crate) struct InFlightRecord {
    /// Increases in call order.
    number: u64,
    appended_at: Instant,
    /// The most that it adds to an uncompressed batch.
    batch_bytes: usize,
    /// How many Produce requests its client had sent when it took the record.
    requests_before: AtomicU64,
    info: Arc<LogInfo>,
    partition: Partition,
    state: Mutex<State>,
}

/// The most that Kafka's format adds to a record, and to each of its headers.
const RECORD_COST_BYTES: usize = 32;
const HEADER_COST_BYTES: usize = 10;

/// What has become of a record.
pub(super) enum Ending {
    Stored(Offset),
    Refused(Error),
    Unknown(Error),
}

/// A record whose sender has yet to be told, which must not happen under a lock.
pub(super) type Ended = (Arc<InFlightRecord>, Ending);

enum State {
    Pending { record: Record, permit: Option<PermitShare>, waker: Option<Waker> },
    Completed(Outcome),
    Taken,
}

/// A batch's permit, or one record's share of it. The permit is released with its last share.
pub(crate) enum PermitShare {
    Whole(Permit),
    Part(#[expect(dead_code, reason = "held to be dropped")] Arc<Permit>),
}

/// The fatal error of a client.
pub(crate) type Fatal = (Code, String);

impl InFlightRecord {
    pub(super) fn new(
        number: u64,
        appended_at: Instant,
        info: Arc<LogInfo>,
        partition: Partition,
        record: Record,
        permit: Option<PermitShare>,
    ) -> Arc<Self> {
        let header_bytes = HEADER_COST_BYTES * record.headers().iter().count();
        let batch_bytes = record.size_bytes() + RECORD_COST_BYTES + header_bytes;
        let state = Mutex::new(State::Pending { record, permit, waker: None });
        Arc::new(Self {
            number,
            appended_at,
            batch_bytes,
            requests_before: AtomicU64::new(0),
            info,
            partition,
            state,
        })
    }

    pub(super) const fn number(&self) -> u64 {
        self.number
    }

    pub(super) const fn appended_at(&self) -> Instant {
        self.appended_at
    }

    pub(super) const fn batch_bytes(&self) -> usize {
        self.batch_bytes
    }

    pub(super) const fn partition(&self) -> Partition {
        self.partition
    }

    /// The key within which it is ordered. Records without a key share the empty one, unless a producer spreads them.
    pub(super) fn group(&self) -> Option<GroupKey> {
        let State::Pending { record, permit, .. } = &*lock(&self.state) else { return None };
        let is_ordered = record.is_serial() || permit.is_none();
        record.key().cloned().or_else(|| is_ordered.then(|| GroupKey::from("")))
    }

    /// The entry of its group.
    pub(super) fn group_in<'a, T>(&self, groups: &'a HashMap<GroupKey, T>) -> Option<&'a T> {
        if groups.is_empty() { None } else { groups.get(&self.group()?) }
    }

    /// Interprets the last delivery report that the record gets.
    pub(super) fn ending(&self, report: DeliveryReport, fatal: Option<&Fatal>) -> Ending {
        match report {
            DeliveryReport::Stored(offset) => Ending::Stored(offset),
            // Brokers before Kafka 2.4 answer CORRUPT_MESSAGE.
            DeliveryReport::Refused(code @ (Code::InvalidRecord | Code::InvalidMessage))
                if self.inspect(|record| record.key().is_none()) == Some(true) =>
            {
                let hint = "the broker rejected a record without a key; compaction requires a key in \
                     every record, so set a key, or use `cleanup.policy=delete` for a \
                     dead-letter or park topic";
                Ending::Refused(self.delivery_error(code, fatal).with_hint(hint))
            }
            // With a key, the batch was damaged on its way.
            DeliveryReport::Refused(code @ Code::InvalidMessage) => {
                Ending::Refused(self.error(ErrorKind::Unavailable).with_hint(explain(code)))
            }
            DeliveryReport::Refused(code) => Ending::Refused(self.delivery_error(code, fatal)),
            DeliveryReport::Unknown(code) => {
                let reason = match (fatal, code) {
                    (Some((_, reason)), _) => reason.clone(),
                    // See `Producer::report`.
                    (None, Code::OutOfOrderSequenceNumber) => {
                        "Kafka has not confirmed it with an offset".to_owned()
                    }
                    (None, Code::PurgeQueue | Code::PurgeInflight) => {
                        "no broker had acknowledged it when a send timed out (`delivery.timeout.ms`) or the log was \
                         dropped"
                            .to_owned()
                    }
                    (None, code) => code.to_string(),
                };
                let hint = format!("the record may or may not be stored: {reason}");
                let error = self.error(ErrorKind::Unknown).with_hint(hint);
                Ending::Unknown(error.caused_by(KafkaError::MessageProduction(code)))
            }
        }
    }

    /// The record is stored, but an earlier attempt may be too.
    pub(super) fn repeated(&self) -> Ending {
        Ending::Unknown(self.error(ErrorKind::Unknown).with_hint(
            "the record may be stored twice: the producer retried a request while a broker refused another",
        ))
    }

    pub(super) fn timed_out(&self) -> Error {
        self.error(ErrorKind::Timeout)
            .with_hint("its partition has not stored a record within `delivery.timeout.ms`")
            .caused_by(KafkaError::MessageProduction(Code::MessageTimedOut))
    }

    /// The refusal of a record whose predecessor has failed with `cause`. It never blames this record.
    pub(super) fn follows_failure(&self, cause: &Error) -> Error {
        let kind = match cause.kind() {
            kind @ (ErrorKind::Denied | ErrorKind::NotFound | ErrorKind::Timeout) => kind,
            _ => ErrorKind::Unavailable,
        };
        self.error(kind).with_hint(format!(
            "not sent, because an earlier record of its key has failed: {cause}"
        ))
    }

    /// Sets the outcome and wakes the sender. The caller drops the permit.
    fn complete(&self, ending: Ending) -> Option<PermitShare> {
        let mut state = lock(&self.state);
        let State::Pending { record, permit, waker } = std::mem::replace(&mut *state, State::Taken)
        else {
            unreachable!("a record is completed only once");
        };
        *state = State::Completed(match ending {
            Ending::Stored(offset) => {
                Outcome::Stored(Receipt::new(self.partition, offset, None, self.info.delivers))
            }
            Ending::Refused(error) => Outcome::Refused(decode_timestamp(record), error),
            Ending::Unknown(error) => Outcome::Unknown(error),
        });
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
        permit
    }

    pub(super) fn delivery_error(&self, code: Code, fatal: Option<&Fatal>) -> Error {
        let cause = KafkaError::MessageProduction(code);
        match (code, fatal) {
            // Report the cause of the fatal error; a new client may accept the record.
            (Code::Fatal | Code::PurgeQueue, Some((cause, reason))) => self
                .error(kind_of_refusal(*cause))
                .with_hint(format!("the producer failed before it sent the record: {reason}"))
                .caused_by(KafkaError::MessageProduction(*cause)),
            (Code::PurgeQueue, None) => self
                .error(ErrorKind::Closed)
                .with_hint("the log was dropped before a broker accepted the record")
                .caused_by(cause),
            (Code::MessageSizeTooLarge, _) => self.too_large("max.message.bytes").caused_by(cause),
            (Code::MessageBatchTooLarge, _) => self.too_large("segment.bytes").caused_by(cause),
            // A batch with several bad timestamps gets this code too.
            (Code::InvalidRecord, _) => {
                let hint = "the broker rejected the record as invalid; check its timestamp against the topic's \
                     `message.timestamp.before.max.ms` and `message.timestamp.after.max.ms`, and any schema validation";
                self.error(kind_of_refusal(code)).with_hint(hint).caused_by(cause)
            }
            (Code::InvalidTimestamp, _) => {
                let hint = "the record's timestamp is outside the range that the topic allows; \
                     correct it, or raise `message.timestamp.before.max.ms` or \
                     `message.timestamp.after.max.ms`";
                self.error(kind_of_refusal(code)).with_hint(hint).caused_by(cause)
            }
            _ => self.error(kind_of_refusal(code)).with_hint(explain(code)).caused_by(cause),
        }
    }

    /// The topic's limit was unknown, has been lowered, or is exceeded even after compression.
    fn too_large(&self, setting: &str) -> Error {
        self.error(ErrorKind::TooLarge).with_hint(format!(
            "the broker rejected the record's batch as too large; raise `{setting}` of the \
             topic, set the client property `message.max.bytes` to that limit, or store the \
             payload elsewhere"
        ))
    }

    /// Applies `inspect` to the record, unless it has completed.
    pub(super) fn inspect<T>(&self, inspect: impl FnOnce(&Record) -> T) -> Option<T> {
        match &*lock(&self.state) {
            State::Pending { record, .. } => Some(inspect(record)),
            State::Completed(_) | State::Taken => None,
        }
    }

    /// Whether its sender has the outcome.
    pub(super) fn is_taken(&self) -> bool {
        matches!(*lock(&self.state), State::Taken)
    }

    fn error(&self, kind: ErrorKind) -> Error {
        error(kind, &self.info, self.partition)
    }

    fn poll(&self, cx: &Context<'_>) -> Poll<()> {
        match &mut *lock(&self.state) {
            State::Pending { waker, .. } => {
                *waker = Some(cx.waker().clone());
                Poll::Pending
            }
            State::Completed(_) | State::Taken => Poll::Ready(()),
        }
    }

    fn take(&self) -> Outcome {
        match std::mem::replace(&mut *lock(&self.state), State::Taken) {
            State::Completed(outcome) => outcome,
            State::Pending { .. } | State::Taken => {
                Outcome::Unknown(self.error(ErrorKind::Unknown))
            }
        }
    }
}

/// Gives the records their outcomes. Call it without a lock: a waker or a released permit may call `append`.
pub(super) fn complete_all(ended: Vec<Ended>) {
    // Merge permits of the same producer, so that it is woken once for many records.
    let mut merged: Option<Permit> = None;
    for (record, ending) in ended {
        match (record.complete(ending), &mut merged) {
            (Some(PermitShare::Whole(permit)), Some(merged)) => drop(merged.merge(permit)),
            (Some(PermitShare::Whole(permit)), none) => *none = Some(permit),
            (part, _) => drop(part),
        }
    }
}

/// An error for an append to `partition`.
pub(super) fn error(kind: ErrorKind, info: &LogInfo, partition: Partition) -> Error {
    // A log does not know its `LogId` within a subscription, so it uses 0.
    let partition = PartitionId::new(LogId::new(0), partition);
    Error::new(kind, format!("append to log \"{}\"", info.name)).in_partition(partition)
}

// SAFETY: the record leaves `State::Pending` only with its report, or when no client holds it.
#[expect(unsafe_code, reason = "librdkafka borrows the payload")]
unsafe impl Outgoing for InFlightRecord {
    fn requests_before(&self) -> &AtomicU64 {
        &self.requests_before
    }

    fn with_record(
        &self,
        send: impl FnOnce(i32, &Record, i64) -> Result<(), Code>,
    ) -> Result<(), Code> {
        match &*lock(&self.state) {
            State::Pending { record, .. } => {
                let millis = record.timestamp().map_or(0, Timestamp::as_millis);
                // The partition was checked against the partition count, which fits in an `i32`.
                send(self.partition.get() as i32, record, millis)
            }
            State::Completed(_) | State::Taken => Ok(()),
        }
    }

    fn purged(&self, report: DeliveryReport) {
        drop(self.complete(self.ending(report, None)));
    }
}

impl Receipts for InFlightRecord {
    fn poll(&self, _: u32, _: u32, cx: &mut Context<'_>) -> Poll<OneOrMany<Outcome>> {
        Self::poll(self, cx).map(|()| OneOrMany::One(self.take()))
    }
}

/// The records of one batch, in order. Those that were refused already have their outcome.
struct InFlightBatch(Vec<Arc<InFlightRecord>>);

impl Receipts for InFlightBatch {
    fn poll(&self, _: u32, _: u32, cx: &mut Context<'_>) -> Poll<OneOrMany<Outcome>> {
        // The last record usually completes last, so polling in reverse saves wake-ups.
        for in_flight in self.0.iter().rev() {
            ready!(in_flight.poll(cx));
        }
        Poll::Ready(OneOrMany::Many(self.0.iter().map(|in_flight| in_flight.take()).collect()))
    }
}

/// The future of these records' outcomes.
pub(super) fn appending(records: OneOrMany<Arc<InFlightRecord>>) -> Appending {
    match records {
        OneOrMany::One(in_flight) => Appending::waiting(in_flight, 0, 1),
        OneOrMany::Many(records) if records.is_empty() => {
            Appending::ready(OneOrMany::Many(Vec::new()))
        }
        OneOrMany::Many(records) => {
            let count = u32::try_from(records.len()).unwrap_or(u32::MAX);
            Appending::waiting(Arc::new(InFlightBatch(records)), 0, count)
        }
    }
}

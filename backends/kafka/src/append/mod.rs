//! Appending: one client sends all records of a log, in call order.
//!
//! ```text
//!  append ──> Backlog ──> thread ──> Flights ──> Producer (librdkafka) ──> brokers
//!                ^          │ │         ^             │
//!                └─returned─┘ │         └── reports ──┘
//!  Appending <── outcomes ────┘
//! ```
//!
//! librdkafka gets one batch of a partition at a time. The later records wait in the `Backlog`, so none can be stored
//! behind a failed one of its key.
//!
//! The producer thread creates the client for the first record. It replaces the client after a fatal error, failed
//! authentication or a timeout, and when it needs another codec.

mod backlog;
mod flights;
mod limits;
mod producer;
mod record;
mod routes;
mod transaction;
mod tuning;

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Instant;

use procession_core::{
    Appending, Batch, Durability, Error, ErrorKind, LETTER_HEADER, LogInfo, Partition, Permit,
    Record,
};
use rdkafka::error::RDKafkaErrorCode as Code;

pub(crate) use limits::{DEFAULT_BATCH_BYTES, Limits};
pub(crate) use producer::SharedProducer;
use producer::State;
use record::{Ending, InFlightRecord, PermitShare, appending, complete_all, error};
pub(crate) use transaction::{Outputs, Transaction, TransactionFailure, TransactionalProducer};
use tuning::Tuning;

use crate::config::KafkaOptions;
use crate::native::Producer;
use crate::support::timestamps::encode_timestamp;
use crate::support::{errors, lock, spawn};

/// Sends the records of one log.
pub(crate) struct Sender {
    shared: Arc<SharedProducer>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl Sender {
    pub(crate) fn new(shared: Arc<SharedProducer>) -> Self {
        Self { shared, thread: Mutex::default() }
    }

    /// Enqueues a batch in call order. Never blocks on the brokers.
    pub(crate) fn append(&self, info: &Arc<LogInfo>, batch: Batch) -> Appending {
        let Batch { records, durability, stamp, permit } = batch;
        let mut share = shares(permit, records.len());
        // Refuse them after unlocking: a waker or a released permit may call `append` again.
        let mut refused = Vec::new();
        let mut failed_keys = HashMap::new();
        let mut state = self.shared.lock();
        let now = Instant::now();
        let queued = records.into_iter().map(|(partition, record)| {
            // A topic with one dead letter holds nothing else.
            if !state.is_running && record.headers().get(LETTER_HEADER).is_some() {
                state.tune(Tuning::FOR_LETTERS);
            }
            let compressed = self.shared.limits().needs_compression(&record);
            if compressed {
                state.tune(Tuning::COMPRESSING);
            }
            let refusal =
                refusal(info, durability, stamp.is_some(), partition, &record, compressed);
            let in_flight = InFlightRecord::new(
                state.backlog.number(),
                now,
                Arc::clone(info),
                partition,
                encode_timestamp(record),
                share(),
            );
            let refusal = refusal
                .or_else(|| Some(in_flight.follows_failure(in_flight.group_in(&failed_keys)?)))
                .or_else(|| {
                    self.start(&mut state).err().map(|code| in_flight.delivery_error(code, None))
                });
            if let Some(error) = refusal {
                // On every log, a record above `record_bytes_max` stops no other.
                if let Some(group) =
                    in_flight.group().filter(|_| error.kind() != ErrorKind::TooLarge)
                {
                    failed_keys.entry(group).or_insert_with(|| error.clone());
                }
                refused.push((Arc::clone(&in_flight), Ending::Refused(error.of_record())));
                return in_flight;
            }
            let has_moved = in_flight.inspect(|it| state.routes.must_wait(info, partition, it));
            if let Some(due) = state.backlog.push(Arc::clone(&in_flight), has_moved == Some(true)) {
                state.wake_by(due);
            }
            in_flight
        });
        let queued = queued.collect();
        drop(state);
        complete_all(refused);
        drop(share);
        appending(queued)
    }

    /// Creates the client of a park topic before its first record. librdkafka asks for a producer id only after a client
    /// is 500 ms old, and every claim waits for an append.
    pub(crate) fn start_for_letters(&self) {
        let mut state = self.shared.lock();
        state.tune(Tuning::FOR_LETTERS);
        state.wake_by(Instant::now());
        // After a failure, the first append tries again and reports it.
        let _ = self.start(&mut state);
    }

    /// Starts the producer thread, unless it runs.
    fn start(&self, state: &mut State) -> Result<(), Code> {
        if !state.is_running {
            let shared = Arc::clone(&self.shared);
            let started = spawn("append", move || shared.run());
            *lock(&self.thread) = Some(started.map_err(|_| Code::CriticalSystemResource)?);
            state.is_running = true;
        }
        Ok(())
    }
}

impl Drop for Sender {
    /// Waits, up to a deadline, until every accepted record has an outcome.
    fn drop(&mut self) {
        self.shared.close();
        let thread = lock(&self.thread).take();
        // A waker on the producer thread may drop the last handle; that thread cannot join itself.
        if let Some(thread) = thread.filter(|t| t.thread().id() != thread::current().id()) {
            // A panic has already been printed.
            let _ = thread.join();
        }
    }
}

/// Validates the producer's properties with a client that has no brokers. librdkafka checks them
/// only on creation, and the real client is not created until the first record.
pub(crate) fn check_producer(options: &KafkaOptions) -> Result<(), Error> {
    let config = Limits::new(&options.settings, None).config(&options.settings).offline();
    let refused = |cause| errors::error(format!("connect to topic {:?}", options.topic), cause);
    Producer::<InFlightRecord>::new(&config, "none").map(drop).map_err(refused)
}

/// Why the record must be refused, if it must.
fn refusal(
    info: &LogInfo,
    durability: Option<Durability>,
    stamped: bool,
    partition: Partition,
    record: &Record,
    compressed: bool,
) -> Option<Error> {
    let error = |kind| error(kind, info, partition);
    if stamped {
        let hint = "Kafka logs do not deduplicate stamped records (`LogInfo::absorbs` is false); send \
             without a stamp";
        Some(error(ErrorKind::Unsupported).with_hint(hint))
    } else if durability > Some(info.delivers) {
        let hint =
            format!("the requested durability exceeds what the log provides ({:?})", info.delivers);
        Some(error(ErrorKind::Unsupported).with_hint(hint))
    } else if partition.get() >= info.partitions.get() {
        let hint = format!("no such partition; the topic has {}", info.partitions);
        Some(error(ErrorKind::NotFound).with_hint(hint))
    } else if !compressed && record.size_bytes() > info.record_bytes_max {
        let hint = format!(
            "the record has {} bytes, the limit is {}; raise `max.message.bytes` of the topic \
             (and `message.max.bytes` if you set it) and connect again, or store the payload \
             elsewhere",
            record.size_bytes(),
            info.record_bytes_max
        );
        Some(error(ErrorKind::TooLarge).with_hint(hint))
    } else if record.headers().iter().any(|(name, _)| name.contains('\0')) {
        let hint = "a header name contains a zero byte, at which Kafka clients truncate it; rename \
             the header";
        Some(error(ErrorKind::Unsupported).with_hint(hint))
    } else {
        None
    }
}

/// Returns a function that yields one share of the batch's permit per record.
fn shares(permit: Option<Permit>, records: usize) -> impl FnMut() -> Option<PermitShare> {
    let (mut whole, parts) = match permit {
        Some(permit) if records == 1 => (Some(permit), None),
        permit => (None, permit.map(Arc::new)),
    };
    move || whole.take().map(PermitShare::Whole).or_else(|| parts.clone().map(PermitShare::Part))
}

//! Writes a member's progress and its outputs in one transaction. Blocks.
//!
//! ```text
//!  begin ──> offsets ──> outputs ──> commit
//!  └─ a failure here is an abort ─┘  └ here its outcome is unknown
//! ```
//!
//! The offsets go first. The coordinator then refuses a member of an old generation before it has written anything,
//! and a later owner's claim waits for the outcome.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use procession_core::{
    Committed, Emitted, Error, ErrorKind, Log, Partition, PartitionId, Record, Timestamp,
};
use rdkafka::TopicPartitionList;
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};

use super::limits::{BATCH_COST_BYTES, Limits};
use super::producer::SharedProducer;
use super::record::error;
use super::refusal;
use super::tuning::{RefusedBatch, Tuning};
use crate::config::{Config, Settings};
use crate::native::{CallError, DeliveryReport, GroupMetadata, Outgoing, Paused, Producer};
use crate::support::errors::{explain, kind_of, kind_of_refusal};
use crate::support::time_left;
use crate::support::timestamps::encode_timestamp;

/// The default of `transaction.timeout.ms`. A crashed member's transaction holds back readers for this long.
const TIMEOUT_MS: u64 = 10_000;
/// The largest `socket.timeout.ms` of librdkafka. The default timeout grows no further either.
const TIMEOUT_MAX: Duration = Duration::from_secs(300);
/// If an abort takes longer, the next client does it.
const ABORT_WITHIN: Duration = Duration::from_secs(2);
/// A fatal error of the client ends no wait for a delivery report.
const CHECK_EVERY: Duration = Duration::from_millis(100);
/// After a refusal, this many of the largest outputs without a verdict are tested alone.
const UNSTORED_TESTED_MAX: usize = 256;

/// The outputs of each source partition, in the order to write.
pub(crate) type Outputs = BTreeMap<PartitionId, Vec<Emitted>>;

pub(crate) struct Transaction {
    pub(crate) offsets: TopicPartitionList,
    /// From a moment at which the member owned these partitions.
    pub(crate) group: GroupMetadata,
    pub(crate) outputs: Outputs,
}

/// Why a transaction is not known to be committed.
#[derive(Debug)]
pub(crate) struct TransactionFailure {
    pub(crate) code: Code,
    reason: String,
    /// The commit was requested, so it may have taken effect.
    pub(crate) is_in_doubt: bool,
    /// The outputs that can never be written, by their source partition and index.
    refused: Vec<(PartitionId, usize, Error)>,
}

pub(crate) struct TransactionalProducer {
    config: Config,
    timeout: Duration,
    /// The user has not set `transaction.timeout.ms`.
    may_extend: bool,
    /// Indexed by [`Emitted::log`].
    logs: Vec<Arc<dyn Log>>,
    /// The logs' own producers, which may never run, and when each last checked for new partitions.
    watched: Vec<(Arc<SharedProducer>, Instant)>,
    /// The partition counts that the client knows.
    partitions: Vec<NonZeroU32>,
    tuning: Tuning,
    /// `None` after a failure.
    client: Option<Producer<Output>>,
}

struct Output {
    source: PartitionId,
    index: usize,
    emitted: Emitted,
    requests_before: AtomicU64,
}

/// At least one record, each with its error.
type FailedBatch = Vec<(Arc<Output>, Code)>;

/// Not all outputs were stored.
struct Incomplete {
    /// Those that had failed by the deadline.
    batches: Vec<FailedBatch>,
    last_stored: Option<Instant>,
}

/// What failed batches say of their outputs. Those that the broker has called valid are left out.
#[derive(Default)]
struct Verdicts {
    blamed: FailedBatch,
    /// One bad record has given its code to the whole batch.
    ambiguous: Vec<FailedBatch>,
    /// They have failed only because the transaction has.
    untested: FailedBatch,
}

impl Verdicts {
    fn add(&mut self, batches: Vec<FailedBatch>) {
        for batch in batches {
            if batch.len() > 1 && batch.iter().all(|it| blames_a_record(it.1)) {
                self.ambiguous.push(batch);
                continue;
            }
            for failed in batch.into_iter().filter(|it| it.1 != Code::InvalidDifferentRecord) {
                let list =
                    if blames_a_record(failed.1) { &mut self.blamed } else { &mut self.untested };
                list.push(failed);
            }
        }
    }
}

impl TransactionalProducer {
    pub(crate) fn new(
        settings: &Settings,
        id: &str,
        logs: Vec<(Arc<dyn Log>, Arc<SharedProducer>)>,
    ) -> Self {
        let watch = |(log, producer)| (log, (producer, Instant::now()));
        let (logs, watched): (Vec<Arc<dyn Log>>, Vec<_>) = logs.into_iter().map(watch).unzip();
        let timeout = settings.millis("transaction.timeout.ms", TIMEOUT_MS);
        let mut config = Limits::new(settings, None).config(settings);
        config.set("transactional.id", id).set("allow.auto.create.topics", "false");
        set_timeouts(&mut config, timeout);
        // The coordinator refuses a transaction until it has finished the last, a few milliseconds after its reply.
        config.set("retry.backoff.ms", settings.get("retry.backoff.ms").unwrap_or("10"));
        let limits = || logs.iter().map(|log| log.info().record_bytes_max + BATCH_COST_BYTES);
        let batch = config.get("batch.size").and_then(|bytes| bytes.parse().ok());
        config.set("batch.size", limits().chain(batch).min().unwrap_or(1).to_string());
        config.set("message.max.bytes", limits().fold(1000, usize::max).to_string());
        Self {
            config,
            timeout,
            may_extend: settings.get("transaction.timeout.ms").is_none(),
            logs,
            watched,
            partitions: Vec::new(),
            tuning: Tuning::NONE,
            client: None,
        }
    }

    /// Creates a client if there is none or a topic has grown. That ends a transaction that the last one left open.
    pub(crate) fn connect(&mut self) -> Result<(), CallError> {
        let partitions: Vec<_> = self.logs.iter().map(|log| log.info().partitions).collect();
        if partitions == self.partitions
            && self.client.as_ref().is_some_and(|it| it.fatal().is_none())
        {
            return Ok(());
        }
        (self.client, self.partitions) = (None, partitions);
        self.client = Some(self.open(&self.tuning.apply(&self.config))?);
        Ok(())
    }

    fn open(&self, config: &Config) -> Result<Producer<Output>, CallError> {
        let infos: Vec<_> = self.logs.iter().map(|log| log.info()).collect();
        let topics: Vec<_> = infos.iter().map(|info| info.name.as_str()).collect();
        let client = Producer::with_topics(config, &topics).map_err(|cause| match cause {
            KafkaError::ClientConfig(_, why, ..) | KafkaError::ClientCreation(why) => {
                CallError::new(Code::InvalidArgument, why)
            }
            cause => CallError::new(Code::Fail, cause.to_string()),
        })?;
        client.init_transactions(self.timeout).map_err(|mut cause| {
            if cause.is_retriable {
                cause.reason += "; if this lasts, check that the cluster has as many brokers as its \
                                 `transaction.state.log.replication.factor` and `transaction.state.log.min.isr` need";
            }
            cause
        })?;
        self.check_topics(&client, self.timeout)?;
        Ok(client)
    }

    /// Records for a missing topic would only time out.
    fn check_topics(&self, client: &Producer<Output>, within: Duration) -> Result<(), CallError> {
        self.logs.iter().map(|log| log.info()).try_for_each(|info| {
            let reason = |code| format!("topic \"{}\": {}", info.name, explain(code));
            client.check_topic(&info.name, within).map_err(|it| CallError::new(it, reason(it)))
        })
    }

    /// Serves the events of an idle client, which would otherwise pile up, and checks for new partitions.
    pub(crate) fn poll(&mut self) {
        self.watched.iter_mut().for_each(|(producer, last)| producer.refresh_if_due(last));
        self.client.iter().for_each(|client| client.poll(Duration::ZERO, |_, _| ()));
    }

    pub(crate) fn commit(&mut self, transaction: Transaction) -> Result<(), TransactionFailure> {
        self.check(&transaction.outputs)?;
        self.connect()?;
        let Some(client) = self.client.take() else { unreachable!("it has just connected") };
        let deadline = Instant::now() + self.timeout;
        if let Err(failure) = self.write(&client, transaction, deadline) {
            // After any other failure a request may be under way. A new producer epoch keeps it out of the next
            // transaction.
            let is_rebalancing = kind_of(failure.code) == ErrorKind::Fenced;
            if client.abort_transaction(ABORT_WITHIN).is_ok() && is_rebalancing {
                self.reuse(client);
            }
            return Err(failure);
        }
        let deadline = Instant::now() + self.timeout;
        repeat(deadline, |left| client.commit_transaction(left))
            .map_err(|cause| TransactionFailure { is_in_doubt: true, ..cause.into() })?;
        self.reuse(client);
        Ok(())
    }

    /// Keeps the client for the next transaction, unless one of its requests may still be under way. Brokers cannot
    /// tell which transaction of a producer epoch such a request belongs to (KIP-890).
    fn reuse(&mut self, client: Producer<Output>) {
        if !client.responses().has_unanswered_write() {
            self.client = Some(client);
        }
    }

    /// Refuses the outputs that `append` would.
    fn check(&self, outputs: &Outputs) -> Result<(), TransactionFailure> {
        let infos: Vec<_> = self.logs.iter().map(|log| log.info()).collect();
        let refuse = |(source, index, it): (PartitionId, usize, &Emitted)| {
            let error = refusal(&infos[it.log], None, false, it.partition, &it.record, false)?;
            Some((source, index, error))
        };
        let all = outputs.iter().flat_map(|(source, all)| {
            all.iter().enumerate().map(|(index, emitted)| (*source, index, emitted))
        });
        let refused: Vec<_> = all.filter_map(refuse).collect();
        if refused.is_empty() { Ok(()) } else { Err(TransactionFailure::refusing(refused)) }
    }

    fn write(
        &mut self,
        client: &Producer<Output>,
        Transaction { offsets, group, outputs }: Transaction,
        deadline: Instant,
    ) -> Result<(), TransactionFailure> {
        client.begin_transaction()?;
        repeat(deadline, |left| client.send_offsets(&offsets, &group, left))?;
        if client.responses().has_unfenced_offsets() {
            let reason = "`exactly_once` needs Kafka 2.5 or later, because older brokers accept the transaction of a \
                          member that has lost its partitions; upgrade the brokers, or remove `exactly_once`";
            return Err(CallError::new(Code::UnsupportedVersion, reason).into());
        }
        let outputs = outputs.into_iter().flat_map(|(source, outputs)| {
            outputs.into_iter().enumerate().map(move |(index, mut emitted)| {
                emitted.record = encode_timestamp(emitted.record);
                Arc::new(Output { source, index, emitted, requests_before: AtomicU64::new(0) })
            })
        });
        let Err(Incomplete { batches, last_stored }) = send(client, outputs, Vec::new(), deadline)
        else {
            return Ok(());
        };
        // The broker was still storing outputs when the time ran out, so this is no outage.
        if Instant::now() >= deadline
            && last_stored.is_some_and(|at| at + self.timeout / 2 > deadline)
        {
            return Err(self.extend_timeout().into());
        }
        // The reports may only say that the records were purged.
        let cause = client.begin_transaction().err().filter(|cause| cause.code != Code::State);
        let code = batches.first().map_or(Code::MessageTimedOut, |batch| batch[0].1);
        let refused = self.blame(client, batches);
        if !refused.is_empty() {
            return Err(TransactionFailure::refusing(refused));
        }
        let missing = self.check_topics(client, ABORT_WITHIN).err();
        let cause = missing.filter(|it| kind_of(it.code) == ErrorKind::NotFound).or(cause);
        Err(cause.unwrap_or_else(|| CallError::new(code, explain(code))).into())
    }

    /// The next transaction has at least the same outputs, so behind a quota or a slow link it would time out too.
    fn extend_timeout(&mut self) -> CallError {
        let cause = format!("the broker did not store all outputs within {:?}", self.timeout);
        let remedy = if self.may_extend && self.timeout < TIMEOUT_MAX {
            self.timeout = (self.timeout * 2).min(TIMEOUT_MAX);
            set_timeouts(&mut self.config, self.timeout);
            format!("transactions now get {:?}", self.timeout)
        } else {
            "raise `transaction.timeout.ms` or lower `budget`".to_owned()
        };
        CallError::new(Code::MessageTimedOut, format!("{cause}; {remedy}"))
    }

    /// Finds outputs that the broker will never accept. If only their batch was too large, the next ones are smaller.
    fn blame(
        &mut self,
        client: &Producer<Output>,
        batches: Vec<FailedBatch>,
    ) -> Vec<(PartitionId, usize, Error)> {
        let mut verdicts = Verdicts::default();
        verdicts.add(batches);
        // The first refusal ends a transaction, and each round of refusals repeats turns. So look for more now.
        let first_ambiguous = verdicts.ambiguous.len();
        self.send_together(client, &mut verdicts);
        let Verdicts { mut blamed, mut ambiguous, mut untested } = verdicts;
        untested.extend(ambiguous.drain(first_ambiguous..).flatten());
        if !ambiguous.is_empty() || !blamed.is_empty() {
            untested.sort_by_key(|(output, _)| Reverse(output.emitted.record.size_bytes()));
            untested.truncate(UNSTORED_TESTED_MAX);
            let suspects = ambiguous.iter().flatten().cloned().chain(untested);
            blamed.extend(self.send_singly(suspects.collect()));
        }
        let refuse = |(output, code): (Arc<Output>, Code)| {
            let Output { source, index, emitted, .. } = &*output;
            let error =
                error(kind_of_refusal(code), &self.logs[emitted.log].info(), emitted.partition);
            (*source, *index, error.with_hint(format!("the broker refused this output: {code}")))
        };
        let refused: Vec<_> = blamed.into_iter().map(refuse).collect();
        if let Some(batch) = ambiguous.first().filter(|_| refused.is_empty()) {
            let bytes = batch.iter().map(|(output, _)| output.emitted.record.size_bytes()).sum();
            let (code, records) = (batch[0].1, batch.len());
            let batch = RefusedBatch { code, records, bytes, needs_compression: false };
            self.tuning = self.tuning.after(batch).unwrap_or(self.tuning);
        }
        refused
    }

    /// Sends the untested outputs in transactions that are never committed, while the broker names invalid ones.
    fn send_together(&self, client: &Producer<Output>, verdicts: &mut Verdicts) {
        let (deadline, mut blamed) = (Instant::now() + self.timeout, 0);
        while verdicts.blamed.len() > std::mem::replace(&mut blamed, verdicts.blamed.len())
            && !verdicts.untested.is_empty()
            && Instant::now() < deadline
            && client.abort_transaction(ABORT_WITHIN).is_ok()
            && client.begin_transaction().is_ok()
        {
            let pause = |log: &Arc<dyn Log>| {
                let info = log.info();
                client.pause(&info.name, (0..info.partitions.get()).map(Partition::new))
            };
            let outputs = verdicts.untested.drain(..).map(|(output, _)| output);
            let sent = send(client, outputs, self.logs.iter().map(pause).collect(), deadline);
            verdicts.add(sent.err().map_or_else(Vec::new, |it| it.batches));
        }
    }

    /// Sends each record in a batch of its own, in transactions that are never committed. Returns those that are
    /// refused.
    fn send_singly(&self, mut suspects: FailedBatch) -> FailedBatch {
        let mut refused = Vec::new();
        if suspects.is_empty() {
            return refused;
        }
        let Ok(client) = self.open(self.config.clone().set("batch.num.messages", "1")) else {
            return refused;
        };
        let deadline = Instant::now() + self.timeout;
        while !suspects.is_empty()
            && Instant::now() < deadline
            && client.begin_transaction().is_ok()
        {
            let failed =
                send(&client, suspects.drain(..).map(|(output, _)| output), Vec::new(), deadline)
                    .err();
            // If this fails, the next client aborts it.
            let _ = client.abort_transaction(ABORT_WITHIN);
            let failed = failed.into_iter().flat_map(|it| it.batches).flatten();
            let blamed: FailedBatch;
            (blamed, suspects) = failed.partition(|(_, code)| blames_a_record(*code));
            if blamed.is_empty() {
                break;
            }
            refused.extend(blamed);
        }
        refused
    }
}

/// librdkafka refuses any timeout that exceeds that of the transaction.
fn set_timeouts(config: &mut Config, timeout: Duration) {
    for name in ["transaction", "message", "delivery"] {
        config.set(&format!("{name}.timeout.ms"), timeout.as_millis().to_string());
    }
    config.set("socket.timeout.ms", timeout.min(TIMEOUT_MAX).as_millis().to_string());
}

/// Waits until all outputs are stored. The `paused` partitions get them in full batches.
fn send(
    client: &Producer<Output>,
    outputs: impl Iterator<Item = Arc<Output>>,
    paused: Vec<Paused<'_>>,
    deadline: Instant,
) -> Result<(), Incomplete> {
    let (mut unreported, mut batches, mut last_stored) = (0_usize, Vec::new(), None);
    for output in outputs {
        match client.send(&output) {
            Ok(()) => unreported += 1,
            Err(code) => batches.push(vec![(output, code)]),
        }
    }
    drop(paused);
    while unreported > 0 && client.fatal().is_none() && Instant::now() < deadline {
        if !batches.is_empty() {
            // Batches that were in flight behind a failed one return to the queue, and would wait for their timeout.
            client.purge_queued();
        }
        // One poll reports on one batch.
        let (mut failed, before) = (Vec::new(), unreported);
        client.poll(time_left(deadline).min(CHECK_EVERY), |output, report| {
            unreported -= 1;
            if let DeliveryReport::Refused(code) | DeliveryReport::Unknown(code) = report {
                failed.push((output, code));
            }
        });
        if !failed.is_empty() {
            batches.push(failed);
        } else if unreported < before {
            last_stored = Some(Instant::now());
        }
    }
    if unreported == 0 && batches.is_empty() {
        Ok(())
    } else {
        Err(Incomplete { batches, last_stored })
    }
}

const fn blames_a_record(code: Code) -> bool {
    matches!(kind_of_refusal(code), ErrorKind::TooLarge | ErrorKind::Config)
}

/// Repeats a call that can be continued, until the deadline.
fn repeat(
    deadline: Instant,
    call: impl Fn(Duration) -> Result<(), CallError>,
) -> Result<(), CallError> {
    loop {
        match call(time_left(deadline)) {
            Err(error) if error.is_retriable && Instant::now() + CHECK_EVERY < deadline => {
                std::thread::sleep(CHECK_EVERY);
            }
            result => return result,
        }
    }
}

impl TransactionFailure {
    fn refusing(refused: Vec<(PartitionId, usize, Error)>) -> Self {
        Self { refused, ..CallError::new(Code::Fail, "an output was refused").into() }
    }

    pub(crate) fn error(&self, is_retryable: bool) -> Error {
        let kind = if is_retryable { ErrorKind::Unavailable } else { kind_of(self.code) };
        let remedy = match self.code {
            Code::TransactionalIdAuthorizationFailed => {
                "; grant Write on the transactional ids that begin with the subscription's name"
            }
            Code::OffsetMetadataTooLarge | Code::InvalidCommitOffsetSize => {
                "; lower `KafkaOptions::progress_bytes_max`"
            }
            _ => "",
        };
        Error::new(kind, "commit a Kafka transaction").with_hint(format!("{}{remedy}", self.reason))
    }

    /// What the failure means for the commit of a partition.
    pub(crate) fn result(&self, partition: PartitionId, is_retryable: bool) -> Committed {
        let own = self.refused.iter().filter(|(source, ..)| *source == partition);
        let refused: Vec<_> = own.map(|(_, index, error)| (*index, error.clone())).collect();
        if !refused.is_empty() {
            Committed::Refused(refused)
        } else if self.is_in_doubt {
            Committed::Unknown(self.error(is_retryable))
        } else {
            Committed::Aborted(self.error(is_retryable))
        }
    }
}

impl From<CallError> for TransactionFailure {
    fn from(CallError { code, reason, .. }: CallError) -> Self {
        // A new client resolves these, or the next attempt finds the record that causes them.
        let code = match code {
            Code::InvalidTransactionalState
            | Code::InvalidMessage
            | Code::InvalidRecord
            | Code::InvalidTimestamp
            | Code::MessageSizeTooLarge
            | Code::MessageBatchTooLarge => Code::Fail,
            code => code,
        };
        Self { code, reason, is_in_doubt: false, refused: Vec::new() }
    }
}

// SAFETY: an `Output` owns its record, and never changes it.
#[expect(unsafe_code, reason = "librdkafka borrows the payload")]
unsafe impl Outgoing for Output {
    fn topic(&self) -> usize {
        self.emitted.log
    }

    fn requests_before(&self) -> &AtomicU64 {
        &self.requests_before
    }

    fn with_record(
        &self,
        send: impl FnOnce(i32, &Record, i64) -> Result<(), Code>,
    ) -> Result<(), Code> {
        let Emitted { partition, record, .. } = &self.emitted;
        send(
            partition.get().cast_signed(),
            record,
            record.timestamp().map_or(0, Timestamp::as_millis),
        )
    }

    /// Its transaction has failed already.
    fn purged(&self, _: DeliveryReport) {}
}

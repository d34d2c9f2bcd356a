//! Appends in call order. One task writes all waiting batches in one statement.

use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};

use futures::FutureExt;
use futures::channel::oneshot;
use procession_core::{
    Appending, Batch, Durability, Error, ErrorKind, LogId, LogInfo, Offset, OneOrMany, Outcome,
    Partition, PartitionId, Receipt, Receipts, Record,
};
use procession_sql::backend::sleep;
use tokio::sync::mpsc;

use super::columns;
use super::shared::Shared;
use crate::db::{Backoff, Failed, Statement, column, one, runtime_gone};
use crate::history::{Expected, Fence};

/// A statement takes no more records once it has reached one of these limits.
const RECORDS_MAX: usize = 8192;
const BYTES_MAX: usize = 4 << 20;

/// The queue is bounded by the permits of the producers.
pub(crate) struct Writer(mpsc::UnboundedSender<Job>);

struct Job {
    batch: Batch,
    condition: Option<Condition>,
    reply: oneshot::Sender<OneOrMany<Outcome>>,
}

/// The history in which a batch may be stored, and the error in any other.
#[derive(PartialEq)]
struct Condition {
    expected: Expected,
    refusal: ErrorKind,
}

struct Reply(Mutex<oneshot::Receiver<OneOrMany<Outcome>>>);

struct Task {
    shared: Arc<Shared>,
    /// With `number`, it lets the server recognise a repeated statement.
    id: String,
    number: i64,
}

impl Writer {
    /// The task ends when the writer is dropped and its queue is written.
    pub(crate) fn start(shared: Arc<Shared>, id: String) -> Self {
        let (jobs, queue) = mpsc::unbounded_channel();
        let db = shared.db.clone();
        db.spawn(Task { shared, id, number: 0 }.run(queue));
        Self(jobs)
    }

    pub(crate) fn append(&self, batch: Batch, fence: Option<&Fence>) -> Appending {
        let condition = fence.map(|fence| Condition {
            expected: fence.expected(),
            refusal: match fence {
                Fence::Claims(_) => ErrorKind::Unavailable,
                Fence::Pinned(_) => ErrorKind::Fenced,
            },
        });
        let (count, (reply, receiver)) = (batch.records.len() as u32, oneshot::channel());
        match self.0.send(Job { batch, condition, reply }) {
            Ok(()) => Appending::waiting(Arc::new(Reply(Mutex::new(receiver))), 0, count),
            Err(mpsc::error::SendError(job)) => {
                let refuse = |(_, record)| Outcome::Refused(record, runtime_gone());
                Appending::ready(
                    job.batch.records.into_iter().map(refuse).collect::<OneOrMany<_>>(),
                )
            }
        }
    }
}

impl Receipts for Reply {
    fn poll(&self, _: u32, count: u32, cx: &mut Context<'_>) -> Poll<OneOrMany<Outcome>> {
        let unknown = |_| (0..count).map(|_| Outcome::Unknown(runtime_gone())).collect();
        let mut receiver = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        receiver.poll_unpin(cx).map(|result| result.unwrap_or_else(unknown))
    }
}

impl Task {
    async fn run(mut self, mut queue: mpsc::UnboundedReceiver<Job>) {
        let mut jobs = Vec::new();
        while queue.recv_many(&mut jobs, usize::MAX).await > 0 {
            let mut results = Vec::new();
            for run in jobs.chunk_by(|a, b| a.condition == b.condition) {
                results.extend(self.write_all(run).await);
            }
            let mut results = results.into_iter();
            for Job { batch, reply, .. } in jobs.drain(..) {
                let outcomes = batch.records.into_iter().zip(&mut results);
                let outcomes = outcomes.map(|((_, record), result)| match result {
                    Ok(receipt) => Outcome::Stored(receipt),
                    Err(Failed { error, is_uncertain: true, .. }) => {
                        Outcome::Unknown(unknown(error))
                    }
                    Err(Failed { error, .. }) => Outcome::Refused(record, error),
                });
                let outcomes = outcomes.collect();
                drop(batch.permit);
                _ = reply.send(outcomes);
            }
        }
    }

    /// Returns a result for each record. The jobs have the same condition.
    async fn write_all(&mut self, jobs: &[Job]) -> Vec<Result<Receipt, Failed>> {
        let (_, readable) = self.shared.layout();
        let has_unknown =
            |job: &Job| job.batch.records.iter().any(|it| it.0.get() >= readable.get());
        let is_unknown = jobs.iter().any(has_unknown);
        // Another process may have added the partition.
        let mut outage = if is_unknown { self.shared.refresh().await.err() } else { None };

        let (mut checks, mut valid) = (Vec::new(), Vec::new());
        let (info, readable) = self.shared.layout();
        for Job { batch, .. } in jobs {
            for entry in &batch.records {
                let check = match &outage {
                    Some(error) => Err(error.clone()),
                    None => check(&info, readable.get(), batch, entry),
                };
                if check.is_ok() {
                    valid.push(entry);
                }
                checks.push(check);
            }
        }

        let (mut written, mut rest) = (Vec::with_capacity(valid.len()), &valid[..]);
        while !rest.is_empty() {
            let (records, later) = rest.split_at(statement_length(rest));
            rest = later;
            // Later records must not overtake those that have failed.
            let result = match outage.clone() {
                Some(error) => Err(Failed::certain(error)),
                None => self.write(records, jobs[0].condition.as_ref()).await,
            };
            match result {
                Ok(receipts) => written.extend(receipts.into_iter().map(Ok)),
                Err(failed) => {
                    outage = Some(failed.error.clone());
                    written.extend(records.iter().map(|_| Err(failed.clone())));
                }
            }
        }
        let mut written = written.into_iter();
        let result = |check: Result<(), Error>| match check {
            Ok(()) => written.next(),
            Err(error) => Some(Err(Failed::certain(error))),
        };
        checks.into_iter().filter_map(result).collect()
    }

    async fn write(
        &mut self,
        records: &[&(Partition, Record)],
        condition: Option<&Condition>,
    ) -> Result<Vec<Receipt>, Failed> {
        self.number += 1;
        let (shared, mut backoff, mut is_uncertain) = (&*self.shared, Backoff::new(), false);
        loop {
            let (partitions, statement) = self.statement(records, condition);
            let ends = match shared.db.attempt(&shared.operation("append to"), statement).await {
                Ok(rows) => one(&rows).and_then(|row| column::<Option<Vec<i64>>>(row, 0)),
                Err(Failed { error, is_outdated: true, .. }) => {
                    let kind = condition.map_or_else(|| error.kind(), |it| it.refusal);
                    let error = Error::new(kind, shared.operation("append to"))
                        .with_hint("the database has restarted or failed over since the source of these records was read");
                    return Err(Failed { error, is_uncertain, is_outdated: true });
                }
                Err(failed) => {
                    is_uncertain |= failed.is_uncertain;
                    Err(failed.error)
                }
            };
            let error = match ends {
                Ok(Some(ends)) => {
                    shared.announce();
                    return Ok(receipts(&partitions, ends));
                }
                // The log was resized, or committed records must be copied first.
                Ok(None) => match shared.refresh().await {
                    Ok(_) => continue,
                    Err(error) => error,
                },
                Err(error) => error,
            };
            if !error.is_retryable() || backoff.is_exhausted() {
                return Err(Failed {
                    is_uncertain,
                    ..Failed::certain(not_the_records_fault(error))
                });
            }
            sleep(backoff.next_delay()).await;
        }
    }

    fn statement(
        &self,
        records: &[&(Partition, Record)],
        condition: Option<&Condition>,
    ) -> (Vec<i32>, Statement) {
        let (info, readable) = self.shared.layout();
        let mut partitions = Vec::with_capacity(records.len());
        for (partition, record) in records {
            partitions.push(info.reroute(*partition, record, readable).get() as i32);
        }
        let sql = "SELECT procession_log_append(
                $1, $2::TEXT::UUID, $3, procession_log_routing($1, $4, $15), $5, $6, $7, $8, $9)
            WHERE NOT $10 OR procession_log_expect($11, $12, $13, $14)";
        let statement = Statement::new(sql)
            .bind(self.shared.id)
            .bind(self.id.as_str())
            .bind(self.number)
            .bind(info.routing.get() as i32)
            .bind(&partitions[..]);
        let statement = columns::bind(statement, records.iter().map(|(_, record)| record));
        let expected = condition.map(|it| it.expected.clone());
        let statement = statement.bind(expected.is_some());
        let statement = expected.unwrap_or_default().bind(statement);
        (partitions, statement.bind(info.partitions.get() as i32))
    }
}

fn check(
    info: &LogInfo,
    readable: u32,
    batch: &Batch,
    (partition, record): &(Partition, Record),
) -> Result<(), Error> {
    let error = |kind| Error::new(kind, format!("append to log {:?}", info.name));
    if batch.stamp.is_some() {
        Err(error(ErrorKind::Unsupported)
            .with_hint("this log has no idempotent producers; omit `id`"))
    } else if batch.durability.is_some_and(|it| it > info.delivers) {
        Err(error(ErrorKind::Unsupported).with_hint(
            "the highest level is `Synced`; the server's settings decide about replication",
        ))
    } else if partition.get() >= readable {
        Err(error(ErrorKind::NotFound).in_partition(PartitionId::new(LogId::new(0), *partition)))
    } else {
        columns::check_size(info, record)
    }
}

/// The number of records for the next statement; at least one.
fn statement_length(records: &[&(Partition, Record)]) -> usize {
    let mut bytes = 0;
    for (count, (_, record)) in records.iter().enumerate() {
        if count == RECORDS_MAX || bytes >= BYTES_MAX {
            return count;
        }
        bytes += record.size_bytes();
    }
    records.len()
}

/// Counts back from the ends after the append.
fn receipts(partitions: &[i32], mut ends: Vec<i64>) -> Vec<Receipt> {
    let receipt = |partition: &i32| {
        let end = &mut ends[*partition as usize];
        *end -= 1;
        let (partition, offset) = (Partition::new(*partition as u32), Offset::new(*end as u64));
        Receipt::new(partition, offset, None, Durability::Synced)
    };
    let mut receipts: Vec<_> = partitions.iter().rev().map(receipt).collect();
    receipts.reverse();
    receipts
}

/// Callers set a record aside after these kinds, but the records have passed their checks.
fn not_the_records_fault(error: Error) -> Error {
    match error.kind() {
        ErrorKind::TooLarge | ErrorKind::Corrupt | ErrorKind::Config | ErrorKind::Unsupported => {
            Error::new(ErrorKind::Unavailable, "append to a PostgreSQL log").caused_by(error)
        }
        _ => error,
    }
}

fn unknown(error: Error) -> Error {
    Error::new(ErrorKind::Unknown, "append to a PostgreSQL log").caused_by(error)
}

//! Reads ranges of a log and writes single records.

use std::collections::BTreeSet;
use std::ops::Range;

use futures::future::join;

use crate::log::{Batch, Chunk, Log, Outcome, Position, Want};
use crate::sorted_map::SortedMap;
use crate::types::{Budget, Offset, Partition, Record, Stored};
use crate::{Error, ErrorKind};

/// The budget of one read. A scan holds two at a time.
const READ_MAX: Budget = Budget::new(4096, 2 << 20);
/// The most records of one append.
const APPEND_RECORDS_MAX: usize = 1024;
/// Up to this many partitions are queried one by one, so that an unavailable partition delays no other.
const SINGLE_QUERIES_MAX: usize = 8;

/// The offsets to read in each partition.
pub(crate) type Spans = SortedMap<Partition, Range<Offset>>;

/// The offset at `position` in each of `partitions`.
pub(crate) async fn offsets_of(
    log: &dyn Log,
    partitions: BTreeSet<Partition>,
    position: Position,
) -> Result<SortedMap<Partition, Offset>, Error> {
    // An error may concern another partition. If not, the single query below returns it.
    let all = match partitions.len() > SINGLE_QUERIES_MAX {
        true => log.ends(position).await.unwrap_or_default(),
        false => Vec::new(),
    };
    let mut offsets = SortedMap::new();
    for partition in partitions {
        let offset = match all.get(partition.get() as usize) {
            Some(offset) => *offset,
            None => end_of(log, partition, position).await?,
        };
        offsets.insert(partition, offset);
    }
    Ok(offsets)
}

pub(crate) async fn end_of(
    log: &dyn Log,
    partition: Partition,
    position: Position,
) -> Result<Offset, Error> {
    log.end(partition, position).await?.ok_or_else(|| {
        let hint = format!("partition {partition} has no offsets; check that the log still exists");
        failed(log, ErrorKind::NotFound, "read").with_hint(hint)
    })
}

/// Every record from `from` up to `to`, in order.
pub(crate) async fn for_each(
    log: &dyn Log,
    partition: Partition,
    from: Offset,
    to: Offset,
    mut seen: impl FnMut(Stored),
) -> Result<(), Error> {
    each_in(log, [(partition, from..to)].into(), |_, stored| seen(stored)).await
}

/// Every record in `spans`, in order within each partition.
pub(super) async fn each_in(
    log: &dyn Log,
    mut spans: Spans,
    mut seen: impl FnMut(Partition, Stored),
) -> Result<(), Error> {
    let mut next = read_next(log, &mut spans).await?;
    while let Some(chunks) = next {
        // The log serves the next read while these records are processed.
        let process = async {
            for Chunk { partition, records, .. } in chunks {
                records.into_iter().for_each(|stored| seen(partition, stored));
            }
        };
        next = join(read_next(log, &mut spans), process).await.0?;
    }
    Ok(())
}

/// Reads from all `spans` in one request and advances their starts. `None` when nothing is left.
pub(crate) async fn read_next(
    log: &dyn Log,
    spans: &mut Spans,
) -> Result<Option<Vec<Chunk>>, Error> {
    let wants = spans.iter().filter(|(_, span)| !span.is_empty()).map(|(partition, span)| {
        let records = READ_MAX.records.min(span.end.get() - span.start.get());
        Want { partition: *partition, from: span.start, max: Budget::new(records, READ_MAX.bytes) }
    });
    let wants: Vec<_> = wants.collect();
    if wants.is_empty() {
        return Ok(None);
    }
    let mut chunks = log.read(&wants, READ_MAX).await?;
    chunks.retain_mut(|chunk| {
        let span = spans.get_mut(&chunk.partition).filter(|span| span.start < chunk.next);
        let Some(span) = span else { return false };
        chunk.records.retain(|stored| stored.offset < span.end);
        chunk.next = chunk.next.min(span.end);
        span.start = chunk.next;
        true
    });
    Ok((!chunks.is_empty()).then_some(chunks))
}

/// Writes one record, and waits until it is durable.
pub(crate) async fn append_one(
    log: &dyn Log,
    partition: Partition,
    record: Record,
) -> Result<Offset, Error> {
    match log.append(Batch::one(partition, record)).await.into_iter().next() {
        Some(Outcome::Stored(receipt)) => Ok(receipt.offset),
        Some(Outcome::Refused(_, error) | Outcome::Unknown(error)) => Err(error),
        None => Err(failed(log, ErrorKind::Unknown, "append to")
            .with_hint("the backend returned no outcome, so the record may have been stored")),
    }
}

/// Writes records in order, and waits until all are durable. After an error, any of them may be stored.
pub(super) async fn append_all(
    log: &dyn Log,
    records: Vec<(Partition, Record)>,
) -> Result<(), Error> {
    for batch in records.chunks(APPEND_RECORDS_MAX) {
        for outcome in log.append(Batch::many(batch.iter().cloned())).await {
            match outcome {
                Outcome::Stored(_) => {}
                Outcome::Refused(_, error) | Outcome::Unknown(error) => return Err(error),
            }
        }
    }
    Ok(())
}

fn failed(log: &dyn Log, kind: ErrorKind, action: &str) -> Error {
    Error::new(kind, format!("{action} dead-letter log \"{}\"", log.info().name))
}

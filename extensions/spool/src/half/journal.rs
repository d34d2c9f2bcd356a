//! Stores entries in a file log of one partition, and bounds its size with snapshots.
//!
//! The progress of one subscription is the offset from which the state is rebuilt. Retention deletes the segments
//! below it.

use procession_core::{
    Appending, Batch, Budget, Commit, Committed, Epoch, Error, ErrorKind, Key, Log, Offset,
    OffsetStore, Outcome, Partition, Position, Progress, Want,
};
use procession_file::FileLog;

use super::entry::{Entry, OVERHEAD_BYTES};
use crate::spool::claim_from_start;

const PARTITION: Partition = Partition::new(0);

#[derive(Debug)]
pub(super) struct Journal {
    log: FileLog,
    key: Key,
    epoch: Epoch,
    segment_bytes: u64,
    /// Appended since the start of the last attempt at a snapshot, including the log's framing.
    written_bytes: u64,
}

impl Journal {
    /// Passes the stored entries to `apply`, in order.
    pub(super) async fn replay(
        log: FileLog,
        segment_bytes: u64,
        mut apply: impl FnMut(Entry),
    ) -> Result<Self, Error> {
        let (key, epoch, mut from) = claim_from_start(&log, "state", PARTITION).await?;
        let (end, max, mut written_bytes) = (end(&log).await?, Budget::new(10_000, 1 << 20), 0);
        while from < end {
            let chunks = log.read(&[Want { partition: PARTITION, from, max }], max).await?;
            let Some(chunk) = chunks.into_iter().next() else { break };
            for stored in &chunk.records {
                let entry = Entry::decode(stored.payload());
                apply(entry.map_err(|error| error.at_path(log.path()).at_offset(stored.offset))?);
                written_bytes += (stored.payload().len() + OVERHEAD_BYTES) as u64;
            }
            from = chunk.next;
        }
        Ok(Self { log, key, epoch, segment_bytes, written_bytes })
    }

    /// Starts to append the entries. Entries of later calls are stored after them.
    pub(super) fn start(&mut self, entries: &[Entry]) -> Appending {
        let batch = Batch::many(entries.iter().map(|entry| (PARTITION, entry.encode())));
        let sizes = batch.records.iter().map(|(_, record)| record.size_bytes() + OVERHEAD_BYTES);
        self.written_bytes += sizes.sum::<usize>() as u64;
        self.log.append(batch)
    }

    /// Appends and syncs the entries, and returns one result for each.
    pub(super) async fn append(&mut self, entries: &[Entry]) -> Vec<Result<(), Error>> {
        if entries.is_empty() {
            return Vec::new();
        }
        let result = |outcome| match outcome {
            Outcome::Stored(_) => Ok(()),
            Outcome::Refused(_, error) | Outcome::Unknown(error) => Err(error),
            _ => Err(Error::new(ErrorKind::Unknown, "append to the journal of half messages")),
        };
        self.start(entries).await.into_iter().map(result).collect()
    }

    /// Whether a snapshot of this size would make at least as much obsolete, plus a segment.
    pub(super) const fn needs_snapshot(&self, snapshot_bytes: u64) -> bool {
        self.written_bytes > 2 * snapshot_bytes + self.segment_bytes
    }

    /// Appends a snapshot, then releases everything before it. After a failure or crash in between, the state is
    /// rebuilt from the previous snapshot.
    pub(super) async fn write_snapshot(&mut self, entries: &[Entry]) -> Result<(), Error> {
        self.written_bytes = 0;
        let progress = Progress::at(end(&self.log).await?);
        for chunk in entries.chunks(1024) {
            self.append(chunk).await.into_iter().collect::<Result<(), _>>()?;
        }
        let commit = Commit { key: &self.key, epoch: self.epoch, progress: &progress };
        match self.log.store().commit(&[commit]).await?.pop() {
            Some(Committed::Done) => Ok(()),
            Some(Committed::Unknown(error)) => Err(error),
            _ => Err(Error::new(ErrorKind::Fenced, format!("commit {}", self.key))),
        }
    }

    pub(super) async fn close(self) -> Result<(), Error> {
        self.log.close().await
    }
}

async fn end(log: &FileLog) -> Result<Offset, Error> {
    Ok(log.end(PARTITION, Position::End).await?.unwrap_or(Offset::ZERO))
}

//! Requests to the reader, and the client that sends them.

use std::sync::Arc;

use procession_core::{
    Budget, Chunk, Error, ErrorKind, GroupKey, Offset, Partition, Position, Stored, Timestamp, Want,
};

use super::mailbox::{Mailbox, Reply};
use crate::segment::stream::SegmentStream;

#[derive(Debug)]
pub(crate) enum ReadRequest {
    Read(Vec<Want>, Budget, Reply<Vec<Chunk>>),
    OffsetsAt(Timestamp, Reply<Vec<Offset>>),
    History(PageRequest, Reply<Page>),
}

/// The read operations of a log, whether it is open for writing or read-only.
#[derive(Clone, Debug)]
pub(crate) struct ReadClient {
    stream: Arc<SegmentStream>,
    mailbox: Arc<Mailbox<ReadRequest>>,
}

impl ReadClient {
    pub(crate) fn new(stream: Arc<SegmentStream>) -> Self {
        Self { stream, mailbox: Arc::default() }
    }

    pub(crate) const fn stream(&self) -> &Arc<SegmentStream> {
        &self.stream
    }

    pub(crate) const fn mailbox(&self) -> &Arc<Mailbox<ReadRequest>> {
        &self.mailbox
    }

    pub(crate) async fn read(&self, wants: &[Want], max: Budget) -> Result<Vec<Chunk>, Error> {
        if wants.is_empty() {
            return Ok(Vec::new());
        }
        self.mailbox
            .request(|reply| ReadRequest::Read(wants.to_vec(), max, reply), || self.closed())
            .await
    }

    pub(crate) async fn ends(&self, at: Position) -> Result<Vec<Offset>, Error> {
        let offsets = |list: &[u64]| list.iter().copied().map(Offset::new).collect();
        match at {
            Position::Earliest => Ok(offsets(self.stream.watermarks().earliest())),
            Position::End => Ok(offsets(self.stream.watermarks().ends())),
            Position::Time(time) => {
                self.mailbox
                    .request(|reply| ReadRequest::OffsetsAt(time, reply), || self.closed())
                    .await
            }
            _ => Err(Error::new(ErrorKind::Unsupported, "look up a position in a file log")
                .with_hint("this position is not supported; use `Earliest`, `End` or `Time`")),
        }
    }

    fn closed(&self) -> Error {
        Error::new(ErrorKind::Closed, format!("read log \"{}\"", self.stream.info.name))
    }
}

/// Why a [`History`](crate::History) has no older records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum HistoryEnd {
    /// The group's first record was reached: the history is complete.
    First,
    /// Retention removed the preceding part of the log: older records may have existed.
    Trimmed,
}

/// The next record of a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HistoryCursor {
    /// At the group's newest record.
    Newest,
    At(u64),
    End(HistoryEnd),
}

impl HistoryCursor {
    /// From a record to the one before it.
    pub(crate) const fn before(previous: Option<Offset>, restarted: bool) -> Self {
        match previous {
            Some(offset) => Self::At(offset.get()),
            None if restarted => Self::End(HistoryEnd::Trimmed),
            None => Self::End(HistoryEnd::First),
        }
    }
}

/// A request for one page of a history.
#[derive(Debug)]
pub(crate) struct PageRequest {
    pub(crate) partition: Partition,
    pub(crate) key: GroupKey,
    pub(crate) cursor: HistoryCursor,
    pub(crate) page: Budget,
}

/// Records, newest first, and the cursor for the next page.
pub(crate) type Page = (Vec<Stored>, HistoryCursor);

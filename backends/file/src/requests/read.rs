//! Requests to the reader, and the client that sends them.

use std::ops::Range;
use std::sync::{Arc, Mutex};

use procession_core::{
    Barrier, Budget, Chunk, Error, ErrorKind, GroupKey, Offset, Partition, Position, RoutingEpoch,
    Stored, Timestamp, Want,
};

use super::links::Links;
use super::mailbox::{Mailbox, Reply};
use crate::format::frame::{NO_PREVIOUS, RecordPosition};
use crate::segment::stream::SegmentStream;
use crate::sync::IgnorePoison;

#[derive(Debug)]
pub(crate) enum ReadRequest {
    Read(Vec<Want>, Budget, Reply<Vec<Chunk>>),
    OffsetsAt(Timestamp, Reply<Vec<Offset>>),
    History(PageRequest, Reply<Page>),
    /// The links to other partitions among the records at these offsets.
    Links(Partition, Range<u64>, Reply<Vec<Barrier>>),
}

/// The read operations of a log, whether it is open for writing or read-only.
#[derive(Clone, Debug)]
pub(crate) struct ReadClient {
    stream: Arc<SegmentStream>,
    mailbox: Arc<Mailbox<ReadRequest>>,
    /// Filled by the reader.
    links: Arc<Mutex<Links>>,
}

impl ReadClient {
    pub(crate) fn new(stream: Arc<SegmentStream>) -> Self {
        Self { stream, mailbox: Arc::default(), links: Arc::default() }
    }

    pub(crate) const fn stream(&self) -> &Arc<SegmentStream> {
        &self.stream
    }

    pub(crate) const fn mailbox(&self) -> &Arc<Mailbox<ReadRequest>> {
        &self.mailbox
    }

    pub(crate) const fn links(&self) -> &Arc<Mutex<Links>> {
        &self.links
    }

    /// The barriers of the records in `chunk` whose predecessor is in another partition.
    pub(crate) async fn barriers(&self, chunk: &Chunk) -> Result<Vec<Barrier>, Error> {
        let Some((first, last)) = chunk.records.first().zip(chunk.records.last()) else {
            return Ok(Vec::new());
        };
        if last.routing <= RoutingEpoch::FIRST || last.offset < first.offset {
            return Ok(Vec::new());
        }
        let (partition, offsets) =
            (chunk.partition, first.offset.get()..last.offset.get().saturating_add(1));
        let cached = self.links.lock().ignore_poison().get(partition, offsets.clone());
        let mut links = match cached {
            Some(links) => links,
            None => {
                let request = |reply| ReadRequest::Links(partition, offsets, reply);
                self.mailbox.request(request, || self.closed()).await?
            }
        };
        // The caller may have kept only some of the records.
        links.retain(|link| {
            chunk.records.binary_search_by_key(&link.records.start, |it| it.offset).is_ok()
        });
        Ok(links)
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
    /// At a partition and offset.
    At(u32, u64),
    End(HistoryEnd),
}

impl HistoryCursor {
    /// From a record to the one before it.
    pub(crate) fn before(place: RecordPosition) -> Self {
        match place.previous {
            NO_PREVIOUS if place.restarted => Self::End(HistoryEnd::Trimmed),
            NO_PREVIOUS => Self::End(HistoryEnd::First),
            offset => Self::At(place.moved_from.unwrap_or(place.partition), offset),
        }
    }
}

/// A request for one page of a history.
#[derive(Clone, Debug)]
pub(crate) struct PageRequest {
    /// Where the newest record is looked for; `None` for wherever the key has been routed.
    pub(crate) partition: Option<Partition>,
    pub(crate) key: GroupKey,
    pub(crate) cursor: HistoryCursor,
    pub(crate) page: Budget,
}

/// Records, newest first, and the cursor for the next page.
pub(crate) type Page = (Vec<Stored>, HistoryCursor);

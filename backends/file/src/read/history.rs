//! Follows the links between a group's records, newest first.

use std::ops::Range;
use std::sync::Arc;

use procession_core::{Budget, Error, ErrorKind, Offset, PartitionId, RoutingEpoch};
use procession_core::{Stored, Timestamp};

use super::blocks::Blocks;
use super::copier::Copier;
use super::scan::{Scan, ScanError};
use super::source::{ReadError, Source};
use crate::errors::{no_such_partition, system};
use crate::format::frame::{Frame, NO_PREVIOUS};
use crate::requests::read::{HistoryCursor, HistoryEnd, Page, PageRequest};
use crate::segment::file::Segment;
use crate::segment::index;
use crate::segment::lookup::Lookup;
use crate::segment::stream::SegmentStream;

/// A record on its own, and the offset of its group's record before it.
struct Link {
    stored: Stored,
    previous: Option<Offset>,
    restarted: bool,
}

/// What was found where a record should be.
enum Found {
    Link(Link),
    /// Its segment is gone.
    Trimmed,
}

/// Returns the offset of a group's last appended record, synced or not. Takes the group's hash,
/// partition and key.
pub(crate) type LastOffset = Box<dyn Fn(u64, u32, &[u8]) -> std::io::Result<Option<u64>> + Send>;

pub(super) struct HistoryReader<'a> {
    stream: &'a SegmentStream,
    source: &'a Source,
    last_offset: Option<&'a LastOffset>,
}

impl<'a> HistoryReader<'a> {
    pub(super) const fn new(
        stream: &'a SegmentStream,
        source: &'a Source,
        last_offset: Option<&'a LastOffset>,
    ) -> Self {
        Self { stream, source, last_offset }
    }

    pub(super) fn page(&self, wanted: &PageRequest, cache: &mut Blocks) -> Result<Page, Error> {
        let mut cursor = match wanted.cursor {
            HistoryCursor::Newest => self.newest(wanted)?,
            cursor => cursor,
        };
        let (mut records, mut left) = (Vec::new(), wanted.page);
        while let HistoryCursor::At(offset) = cursor {
            let link = match self.link(wanted, offset, cache)? {
                Found::Link(link) => link,
                Found::Trimmed => {
                    cursor = HistoryCursor::End(HistoryEnd::Trimmed);
                    break;
                }
            };
            let size = Budget::new(1, link.stored.record.size_bytes() as u64);
            let fits = left.records >= 1 && left.bytes >= size.bytes;
            if !(fits || records.is_empty()) {
                break;
            }
            left = left.minus(size);
            cursor = HistoryCursor::before(link.previous, link.restarted);
            records.push(link.stored);
            if left.is_spent() {
                break;
            }
        }
        Ok((records, cursor))
    }

    /// The group's newest record that is synced.
    fn newest(&self, wanted: &PageRequest) -> Result<HistoryCursor, Error> {
        let (partition, key) = (wanted.partition.get(), wanted.key.as_ref());
        let Some(end) = self.stream.watermarks().ends().get(partition as usize).copied() else {
            return Err(self.not_found(wanted, ErrorKind::NotFound, None));
        };
        let hash = self.stream.hash.hash(partition, key);
        let known = match self.last_offset {
            // Only the writer has the group table.
            None => Ok(Some(u64::MAX)),
            Some(last_offset) => last_offset(hash, partition, key),
        };
        let known = known.map_err(|e| system(self.operation(), &self.stream.folder.path, e))?;
        match known {
            Some(offset) if offset < end => return Ok(HistoryCursor::At(offset)),
            // The newest record is not synced yet: search the segments for the one before it.
            Some(_) => {}
            None => return self.unknown(hash, wanted),
        }
        let segments = self.stream.segments();
        for (number, segment) in segments.iter().enumerate().rev() {
            let above = segments.get(number + 1).map(|above| above.id());
            // A record before a gap is the newest only if the gap had none of the group.
            let id = segment.id();
            if self.may_be_in(id + 1..above.unwrap_or(0), hash, wanted)? {
                return Ok(HistoryCursor::End(HistoryEnd::Trimmed));
            }
            let found = match self.indexed(segment, above.is_some(), hash, wanted)? {
                Some(found) => found,
                None => match self.scanned(segment, wanted) {
                    Ok(found) => found,
                    // It became a gap, or the beginning.
                    Err(ReadError::Removed) if self.may_be_in(id..id + 1, hash, wanted)? => {
                        return Ok(HistoryCursor::End(HistoryEnd::Trimmed));
                    }
                    Err(ReadError::Removed) => None,
                    Err(ReadError::Error(error)) => return Err(error),
                },
            };
            if let Some(offset) = found {
                return Ok(HistoryCursor::At(offset));
            }
        }
        Ok(HistoryCursor::End(self.without_records()))
    }

    /// The end of a group that the group table does not know. Gaps are checked through their
    /// indexes.
    fn unknown(&self, hash: u64, wanted: &PageRequest) -> Result<HistoryCursor, Error> {
        for pair in self.stream.segments().windows(2) {
            if self.may_be_in(pair[0].id() + 1..pair[1].id(), hash, wanted)? {
                return Ok(HistoryCursor::End(HistoryEnd::Trimmed));
            }
        }
        Ok(HistoryCursor::End(self.without_records()))
    }

    /// Whether removed segments may have held the group: false only if the index of each of them is
    /// there and says so.
    fn may_be_in(&self, ids: Range<u64>, hash: u64, wanted: &PageRequest) -> Result<bool, Error> {
        let (folder, log) = (&self.stream.folder, self.stream.log);
        let partitions = self.stream.info.partitions.get() as usize;
        for id in ids {
            let path = folder.index(id);
            let fail = |e| system(self.operation(), &path, e);
            let read = index::read_orphan(&folder.disk, &path, log, id, partitions);
            let Some(groups) = read.map_err(fail)? else { return Ok(true) };
            let found = groups.find(hash, wanted.partition.get(), wanted.key.as_ref());
            if found.map_err(fail)?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The end of a group that has no record here.
    fn without_records(&self) -> HistoryEnd {
        let segments = self.stream.segments();
        let whole = segments.first().is_none_or(|first| first.header.log_number == 0);
        if whole { HistoryEnd::First } else { HistoryEnd::Trimmed }
    }

    /// The group's last record in a sealed segment, by its index; `None` if there is no index.
    fn indexed(
        &self,
        segment: &Segment,
        sealed: bool,
        hash: u64,
        wanted: &PageRequest,
    ) -> Result<Option<Option<u64>>, Error> {
        if !sealed {
            return Ok(None);
        }
        let (folder, id) = (&self.stream.folder, segment.id());
        let (path, partitions) = (folder.index(id), segment.header.base.len());
        let fail = |e| system(self.operation(), &path, e);
        let read = index::read(&folder.disk, &path, self.stream.log, id, segment.end(), partitions);
        let Some((_, groups)) = read.map_err(fail)? else { return Ok(None) };
        let found = groups.find(hash, wanted.partition.get(), wanted.key.as_ref()).map_err(fail)?;
        Ok(Some(found.map(|(_, offset)| offset)))
    }

    /// The group's last record in a segment, by reading all of it.
    fn scanned(
        &self,
        segment: &Arc<Segment>,
        wanted: &PageRequest,
    ) -> Result<Option<u64>, ReadError> {
        let file = self.source.open(segment)?;
        let mut blocks = Blocks::default();
        let mut scan = Scan::new(segment, &*file, &mut blocks, segment.start());
        let mut last = None;
        let walked = scan.walk(|_, frame, bytes| {
            if is_in_group(frame, bytes, wanted) {
                last = Some(frame.place.offset);
            }
            true
        });
        match walked {
            Err(_) if self.source.is_gone(segment) => Err(ReadError::Removed),
            Err(stop) => Err(self.scan_error(stop, segment).into()),
            Ok(_) => Ok(last),
        }
    }

    /// The record at an offset that the chain names.
    fn link(&self, wanted: &PageRequest, offset: u64, cache: &mut Blocks) -> Result<Found, Error> {
        let partition = wanted.partition.get() as usize;
        let segments = self.stream.segments();
        let first = segments.first().map_or(u64::MAX, |first| first.header.base[partition]);
        if offset < first {
            return Ok(Found::Trimmed);
        }
        let start = match self.source.start(&segments, wanted.partition, offset) {
            Ok(start) => start,
            Err(ReadError::Removed) => return Ok(Found::Trimmed),
            Err(ReadError::Error(e)) => return Err(e),
        };
        let segment = &segments[start.segment];
        let file = match self.source.open(segment) {
            Ok(file) => file,
            // Removed since the list was made.
            Err(ReadError::Removed) => return Ok(Found::Trimmed),
            Err(ReadError::Error(e)) => return Err(e),
        };
        let mut blocks = std::mem::take(cache);
        let mut scan = Scan::new(segment, &*file, &mut blocks, start.batch);
        let found = find(&mut scan, wanted, offset, start.frame.max(start.batch));
        if found.is_ok() {
            *cache = blocks;
        }
        if found.is_err() && self.source.is_gone(segment) {
            return Ok(Found::Trimmed);
        }
        match found.map_err(|stop| self.scan_error(stop, segment))? {
            Some(link) => Ok(Found::Link(link)),
            // A segment in the middle was removed.
            None if segments.get(start.segment + 1).is_some_and(|n| n.id() > segment.id() + 1) => {
                Ok(Found::Trimmed)
            }
            None => Err(self.not_found(wanted, ErrorKind::Corrupt, Some(offset))),
        }
    }

    fn scan_error(&self, stop: ScanError, segment: &Segment) -> Error {
        match stop {
            ScanError::System(e) => system(self.operation(), &segment.path, e),
            ScanError::Damaged(at) => {
                let hint = format!("the file is damaged at byte {at}; restore it from a backup");
                Error::new(ErrorKind::Corrupt, self.operation())
                    .at_path(&segment.path)
                    .with_hint(hint)
            }
        }
    }

    fn not_found(&self, wanted: &PageRequest, kind: ErrorKind, offset: Option<u64>) -> Error {
        let id = PartitionId { partition: wanted.partition, ..PartitionId::default() };
        let error = Error::new(kind, self.operation()).in_group(wanted.key.clone());
        let error = error.in_partition(id);
        match offset {
            Some(offset) => error.at_offset(Offset::new(offset)).with_hint(
                "the group's previous record is missing; it may have been quarantined as damaged \
                 (see `FileLog::recovery`)",
            ),
            None => error.with_hint(no_such_partition(self.stream.info.partitions.get() as usize)),
        }
    }

    fn operation(&self) -> String {
        format!("read the history of a group in log \"{}\"", self.stream.info.name)
    }
}

fn is_in_group(frame: &Frame, bytes: &[u8], wanted: &PageRequest) -> bool {
    frame.place.partition == wanted.partition.get()
        && frame.has_key()
        && bytes[frame.key()] == *wanted.key.as_ref()
}

/// The record with this offset, at or behind `frame_at` in the batch where `scan` stands, or in a
/// later one.
fn find(
    scan: &mut Scan<'_>,
    wanted: &PageRequest,
    offset: u64,
    frame_at: u64,
) -> Result<Option<Link>, ScanError> {
    let mut frame_at = (frame_at > scan.at).then_some(frame_at);
    while let Some(header) = scan.header()? {
        let (from, end) = scan.frames(&header)?;
        let mut at = frame_at.take().unwrap_or(from);
        while at < end {
            let frame = scan.frame(at, end)?;
            let place = frame.place;
            if place.partition == wanted.partition.get() && place.offset >= offset {
                let bytes = scan.bytes(at, frame.length)?;
                if place.offset > offset || !is_in_group(&frame, bytes, wanted) {
                    return Ok(None);
                }
                let record = scan.record(&frame, at, &mut Copier::default())?;
                let stored = Stored {
                    offset: frame.offset(),
                    sequence: frame.sequence(),
                    log_time: Timestamp::from_millis(header.log_time),
                    routing: RoutingEpoch::new(header.routing),
                    record,
                };
                let previous = (place.previous != NO_PREVIOUS).then(|| Offset::new(place.previous));
                return Ok(Some(Link { stored, previous, restarted: place.restarted }));
            }
            at += frame.length as u64;
        }
        scan.leave(&header);
    }
    Ok(None)
}

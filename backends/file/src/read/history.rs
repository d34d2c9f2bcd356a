//! Follows the links between a group's records, newest first.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use procession_core::{
    Barrier, Budget, Error, ErrorKind, GroupKey, Offset, Partition, PartitionId, RoutingEpoch,
};
use procession_core::{Stored, Timestamp};

use super::blocks::Blocks;
use super::copier::Copier;
use super::pass::{Orphan, Track};
use super::scan::{Scan, ScanError};
use super::source::{ReadError, Source};
use crate::errors::{no_such_partition, system};
use crate::format::frame::{Frame, RecordPosition};
use crate::requests::read::{HistoryCursor, HistoryEnd, Page, PageRequest};
use crate::segment::file::Segment;
use crate::segment::index::{self, GroupsFile};
use crate::segment::lookup::{GroupHash, Lookup};
use crate::segment::routes::Routes;
use crate::segment::stream::SegmentStream;

/// A record on its own, and its position, which names its group's record before it.
struct Link {
    stored: Stored,
    place: RecordPosition,
}

/// A partition and an offset.
type Place = (u32, u64);

/// The search for a group's newest record in the partitions that may hold it.
struct Search<'a> {
    routes: &'a Routes,
    hash: GroupHash,
    key: &'a [u8],
    partitions: Vec<u32>,
}

impl Search<'_> {
    /// `last` takes the group's hash in a partition, and that partition.
    fn newest(
        &self,
        last: impl Fn(u64, u32) -> io::Result<Option<u64>>,
    ) -> io::Result<Option<Place>> {
        let mut found = Vec::new();
        for &partition in &self.partitions {
            let offset = last(self.hash.hash(partition, self.key), partition)?;
            found.extend(offset.map(|offset| (partition, offset)));
        }
        Ok(self.routes.newest(found))
    }

    fn newest_in(&self, index: &dyn Lookup) -> io::Result<Option<Place>> {
        self.newest(|hash, partition| {
            Ok(index.find(hash, partition, self.key)?.map(|(_, offset)| offset))
        })
    }
}

/// What was found where a record should be.
enum Found {
    Link(Link),
    /// Its segment is gone.
    Trimmed,
}

/// Returns the offset of a group's last appended record, synced or not. Takes the group's hash,
/// partition and key.
pub(crate) type LastOffset = Box<dyn Fn(u64, u32, &[u8]) -> io::Result<Option<u64>> + Send>;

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
        while let HistoryCursor::At(partition, offset) = cursor {
            let link = match self.link(wanted.key.as_ref(), (partition, offset), cache)? {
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
            cursor = HistoryCursor::before(link.place);
            records.push(link.stored);
            if left.is_spent() {
                break;
            }
        }
        Ok((records, cursor))
    }

    /// Adds a link for each orphan whose group's last kept record is in another partition.
    pub(super) fn link_orphans(
        &self,
        segments: &[Arc<Segment>],
        mut orphans: Vec<Orphan>,
        tracks: &mut [Track],
    ) -> Result<(), ReadError> {
        let (routes, hash) = (self.stream.routes(), self.stream.hash);
        while let Some(number) = orphans.iter().map(|orphan| orphan.segment).max() {
            let segment = &segments[number];
            let index = self.index_of(segment)?;
            let mut unresolved = Vec::new();
            for mut orphan in orphans {
                let (key, track) = (orphan.key.as_ref(), &mut tracks[orphan.track]);
                if orphan.segment == number {
                    let search = Search {
                        routes: &routes,
                        hash,
                        key,
                        partitions: routes.partitions_of(key),
                    };
                    let found = match &index {
                        Some(index) => search.newest_in(index).map_err(|e| {
                            match self.source.is_gone(segment) {
                                true => self.source.removed(segment),
                                false => self.source.system(e, &segment.path).into(),
                            }
                        })?,
                        None => self.scanned(segment, &search)?,
                    };
                    if let Some((partition, offset)) =
                        found.filter(|(it, _)| *it != track.partition.get())
                    {
                        let (partition, offset) = (Partition::new(partition), Offset::new(offset));
                        let at = track.links.partition_point(|it| it.records.start < orphan.offset);
                        track
                            .links
                            .insert(at, Barrier::after_record(orphan.offset, partition, offset));
                    }
                    if found.is_some() || number == 0 {
                        continue;
                    }
                    orphan.segment -= 1;
                }
                unresolved.push(orphan);
            }
            orphans = unresolved;
        }
        Ok(())
    }

    /// The group's newest record that is synced.
    fn newest(&self, wanted: &PageRequest) -> Result<HistoryCursor, Error> {
        let (routes, key) = (self.stream.routes(), wanted.key.as_ref());
        let partitions =
            wanted.partition.map_or_else(|| routes.partitions_of(key), |it| vec![it.get()]);
        let ends = self.stream.watermarks().ends().to_vec();
        if let Some(unknown) = partitions.iter().find(|it| **it as usize >= ends.len()) {
            return Err(self.not_found(key, *unknown, ErrorKind::NotFound, None));
        }
        let search = Search { routes: &routes, hash: self.stream.hash, key, partitions };
        // Only the writer has the group table.
        if let Some(last_offset) = self.last_offset {
            let known = search.newest(|hash, partition| last_offset(hash, partition, key));
            match known.map_err(|e| system(self.operation(), &self.stream.folder.path, e))? {
                Some((partition, offset)) if offset < ends[partition as usize] => {
                    return Ok(HistoryCursor::At(partition, offset));
                }
                // The newest record is not synced yet: search the segments for the one before it.
                Some(_) => {}
                None => return self.unknown(&search),
            }
        }
        let segments = self.stream.segments();
        for (number, segment) in segments.iter().enumerate().rev() {
            let above = segments.get(number + 1).map(|above| above.id());
            // A record before a gap is the newest only if the gap had none of the group.
            let id = segment.id();
            if self.may_be_in(id + 1..above.unwrap_or(0), &search)? {
                return Ok(HistoryCursor::End(HistoryEnd::Trimmed));
            }
            let index = if above.is_some() { self.index_of(segment)? } else { None };
            let found = match index {
                Some(index) => {
                    let path = self.stream.folder.index(id);
                    search.newest_in(&index).map_err(|e| system(self.operation(), &path, e))?
                }
                None => match self.scanned(segment, &search) {
                    Ok(found) => found,
                    // It became a gap, or the beginning.
                    Err(ReadError::Removed) if self.may_be_in(id..id + 1, &search)? => {
                        return Ok(HistoryCursor::End(HistoryEnd::Trimmed));
                    }
                    Err(ReadError::Removed) => None,
                    Err(ReadError::Error(error)) => return Err(error),
                },
            };
            if let Some((partition, offset)) = found {
                return Ok(HistoryCursor::At(partition, offset));
            }
        }
        Ok(HistoryCursor::End(self.without_records()))
    }

    /// The end of a group that the group table does not know. Gaps are checked through their
    /// indexes.
    fn unknown(&self, search: &Search<'_>) -> Result<HistoryCursor, Error> {
        for pair in self.stream.segments().windows(2) {
            if self.may_be_in(pair[0].id() + 1..pair[1].id(), search)? {
                return Ok(HistoryCursor::End(HistoryEnd::Trimmed));
            }
        }
        Ok(HistoryCursor::End(self.without_records()))
    }

    /// Whether removed segments may have held the group: false only if the index of each of them is
    /// there and says so.
    fn may_be_in(&self, ids: Range<u64>, search: &Search<'_>) -> Result<bool, Error> {
        let (folder, log) = (&self.stream.folder, self.stream.log);
        for id in ids {
            let path = folder.index(id);
            let fail = |e| system(self.operation(), &path, e);
            let read = index::read_orphan(&folder.disk, &path, log, id, self.stream.width());
            let Some(groups) = read.map_err(fail)? else { return Ok(true) };
            if search.newest_in(&groups).map_err(fail)?.is_some() {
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

    /// The groups of a sealed segment; `None` if it has no index.
    fn index_of(&self, segment: &Segment) -> Result<Option<GroupsFile>, Error> {
        let SegmentStream { folder, log, .. } = self.stream;
        let (id, path) = (segment.id(), folder.index(segment.id()));
        let read = index::read(&folder.disk, &path, *log, id, segment.end(), self.stream.width());
        Ok(read.map_err(|e| system(self.operation(), &path, e))?.map(|(_, groups)| groups))
    }

    /// The group's last record in a segment, by reading all of it.
    fn scanned(
        &self,
        segment: &Arc<Segment>,
        search: &Search<'_>,
    ) -> Result<Option<Place>, ReadError> {
        let file = self.source.open(segment)?;
        let mut blocks = Blocks::default();
        let mut scan = Scan::new(segment, &*file, &mut blocks, segment.start());
        let mut last = None;
        let walked = scan.walk(|_, frame, bytes| {
            if has_key(frame, bytes, search.key)
                && search.partitions.contains(&frame.place.partition)
            {
                last = Some((frame.place.partition, frame.place.offset));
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
    fn link(&self, key: &[u8], place: Place, cache: &mut Blocks) -> Result<Found, Error> {
        let (partition, offset) = place;
        let segments = self.stream.segments();
        let first = segments.first().map_or(u64::MAX, |first| first.header.base_of(partition));
        if offset < first {
            return Ok(Found::Trimmed);
        }
        let start = match self.source.start(&segments, Partition::new(partition), offset) {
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
        let found = find(&mut scan, key, place, start.frame.max(start.batch));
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
            None => Err(self.not_found(key, partition, ErrorKind::Corrupt, Some(offset))),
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

    fn not_found(&self, key: &[u8], partition: u32, kind: ErrorKind, offset: Option<u64>) -> Error {
        let id = PartitionId { partition: Partition::new(partition), ..PartitionId::default() };
        let error = Error::new(kind, self.operation()).in_group(GroupKey::from(key.to_vec()));
        let error = error.in_partition(id);
        match offset {
            Some(offset) => error.at_offset(Offset::new(offset)).with_hint(
                "the group's previous record is missing; it may have been quarantined as damaged \
                 (see `FileLog::recovery`)",
            ),
            None => error.with_hint(no_such_partition(self.stream.width())),
        }
    }

    fn operation(&self) -> String {
        format!("read the history of a group in log \"{}\"", self.stream.info.name)
    }
}

fn has_key(frame: &Frame, bytes: &[u8], key: &[u8]) -> bool {
    frame.has_key() && bytes[frame.key()] == *key
}

/// The record with this offset, at or behind `frame_at` in the batch where `scan` stands, or in a
/// later one.
fn find(
    scan: &mut Scan<'_>,
    key: &[u8],
    (partition, offset): Place,
    frame_at: u64,
) -> Result<Option<Link>, ScanError> {
    let mut frame_at = (frame_at > scan.at).then_some(frame_at);
    while let Some(header) = scan.header()? {
        let (from, end) = scan.frames(&header)?;
        let mut at = frame_at.take().unwrap_or(from);
        while at < end {
            let frame = scan.frame(at, end)?;
            let place = frame.place;
            if place.partition == partition && place.offset >= offset {
                let bytes = scan.bytes(at, frame.length)?;
                if place.offset > offset || !has_key(&frame, bytes, key) {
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
                return Ok(Some(Link { stored, place }));
            }
            at += frame.length as u64;
        }
        scan.leave(&header);
    }
    Ok(None)
}

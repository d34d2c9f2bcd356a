//! Follows a log that another process writes, and publishes only synced records.
//!
//! ```text
//!  segment n                                     segment n+1
//!  [batch][batch][batch][batch]                  [ header: n ended at byte e ]
//!  ^ at          ^ proven: a later header says "synced through here"
//! ```
//!
//! The writer syncs before it writes a header's synced position, so the position is valid as soon
//! as it is readable. Proven data is scanned once and then published. A next segment proves all of
//! the previous one, and stores where it ends.
//!
//! A resize replaces the metadata before any record of the new epoch is written. The metadata is
//! therefore checked after the proven position is known, and before the data is scanned.

use std::cell::RefCell;
use std::io;
use std::sync::Arc;

use procession_core::{Error, ErrorKind, Remedy};

use super::blocks::Blocks;
use super::scan::{Scan, ScanError};
use crate::disk::{DiskFile, read_full, read_whole};
use crate::errors::system;
use crate::format::batch::{BATCH_HEADER, BatchHeader};
use crate::format::segment::SegmentHeader;
use crate::progress::removed_segments;
use crate::recovery::inspect::Inspector;
use crate::segment::checkpoint::Extent;
use crate::segment::file::{Cached, Segment};
use crate::segment::folder::{Folder, META};
use crate::segment::index::{IndexEntry, SparseIndex};
use crate::segment::routes::Routes;
use crate::segment::stream::SegmentStream;
use crate::segment::trims::Trims;

#[derive(Debug)]
pub(crate) struct Follower {
    stream: Arc<SegmentStream>,
    /// Everything before, in the last segment of the list, is published.
    at: u64,
    /// The next offsets there.
    ends: Vec<u64>,
    /// The sparse index of that segment. Readers get a copy, which may be evicted.
    sparse_index: SparseIndex,
    /// The segment files at the last check, and its result. Reading the progress files costs
    /// megabytes, so the check is repeated only when the files change.
    checked: RefCell<Option<(Vec<u64>, Listing)>>,
    /// What the writer reported as synced through its socket, before a header proves it.
    synced: Extent,
    /// The highest routing epoch of a batch so far.
    routing: u32,
}

/// How often a folder is listed again if it changes during the listing.
const ATTEMPTS_MAX: usize = 1000;
const OPERATION: &str = "follow the log";

impl Follower {
    /// Reads the log of `stream`, which has no segments yet.
    pub(crate) fn open(stream: Arc<SegmentStream>) -> Result<Self, Error> {
        let sparse_index = SparseIndex::default();
        let (checked, synced) = (RefCell::default(), Extent::default());
        let mut this =
            Self { stream, at: 0, ends: Vec::new(), sparse_index, checked, synced, routing: 0 };
        // Before the segments are listed: a writer only adds to what these say.
        let reached = this.inspector().reached()?;
        let durable = this.inspector().checkpoint().read().unwrap_or_default();
        if reached > 0 && this.ids()?.is_empty() {
            return Err(this.inspector().end_missing(reached));
        }
        let mut attempts = 0;
        // What was listed may be removed before it is opened.
        while let Err(error) = this.reload() {
            attempts += 1;
            if error.kind() != ErrorKind::Unavailable || attempts == ATTEMPTS_MAX {
                return Err(error);
            }
        }
        this.poll()?;
        if let Some(last) = this.stream.segments().last()
            && !this.stream.skip_corruption
        {
            // If retention overtook the first look, the list is behind but the folder is not.
            if last.id() < reached && this.ids()?.last() < Some(&reached) {
                return Err(this.inspector().missing(last.id() + 1));
            }
            this.inspector().check_closed(last.id())?;
            if last.id() == durable.file
                && let Err(error) = this.publish(last, durable.bytes)
            {
                this.failed(last, error)?;
            }
        }
        Ok(this)
    }

    /// Makes the next [`poll`](Self::poll) publish up to `synced`, which the writer has reported.
    pub(crate) fn trust(&mut self, synced: Extent) {
        if (synced.file, synced.bytes) > (self.synced.file, self.synced.bytes) {
            self.synced = synced;
        }
    }

    /// Publishes what is proven by now.
    ///
    /// # Errors
    /// If the log cannot be followed any further; what was published stays.
    pub(crate) fn poll(&mut self) -> Result<(), Error> {
        self.forget_removed()?;
        loop {
            let segments = self.stream.segments();
            let Some(last) = segments.last() else { return Ok(()) };
            let next = self.next_of(last)?;
            let proven = match &next {
                Some((_, end)) => *end,
                None => match self.proven(last) {
                    Ok(proven) if self.synced.file == last.id() => proven.max(self.synced.bytes),
                    Ok(proven) => proven,
                    Err(e) => return self.failed(last, system(OPERATION, &last.path, e)),
                },
            };
            if let Err(error) = self.publish(last, proven) {
                return self.failed(last, error);
            }
            let Some((next, _)) = next else { return Ok(()) };
            self.start_segment(next);
        }
    }

    /// Loads all segments. Each one's end is stored in the header of the next.
    fn reload(&mut self) -> Result<(), Error> {
        let Listing { ids, trims } = self.listing()?;
        let error = |kind| Error::new(kind, OPERATION).at_path(&self.stream.folder.path);
        if ids.is_empty() {
            return Err(error(ErrorKind::NotFound).with_hint(
                "the log has no segments yet; open it for writing once to initialise it",
            ));
        }
        let mut headers = Vec::new();
        for id in &ids {
            let header = self.header(*id)?;
            headers.push(header.ok_or_else(|| {
                error(ErrorKind::Unavailable)
                    .with_hint("retention removes segments faster than they can be opened; retry")
            })?);
        }
        let ends = ids.iter().zip(headers.iter().skip(1));
        let ends = ends.map(|(id, next)| trims.end_of(*id).unwrap_or(next.previous_end));
        self.load_resizes()?;
        let start = headers[headers.len() - 1].start() as u64;
        let ends: Vec<u64> = ends.chain([start]).collect();
        for (id, end) in ids.iter().zip(&ends) {
            let folder = &self.stream.folder;
            // Retention may have removed it by now.
            if let Ok(size) = folder.file_size(&folder.segment(*id)) {
                self.inspector().check_size(*id, size, *end)?;
            }
        }
        self.ends.clone_from(&headers[headers.len() - 1].base);
        self.at = start;
        let segments = headers.into_iter().zip(ends).map(|(header, end)| {
            let path = self.stream.folder.segment(header.id);
            // The file size matters only to retention, which runs in the writer.
            Arc::new(Segment::new(header, path, end, end, Cached::default()))
        });
        let segments: Vec<_> = segments.collect();
        self.sparse_index = SparseIndex::new(self.ends.len());
        if let Some(active) = segments.last() {
            active.cached().sparse_index = Some(self.sparse_index.clone());
        }
        self.stream.reset(segments, self.ends.clone());
        Ok(())
    }

    /// Publishes the resizes that the writer has made since the last call. Returns whether there were any.
    fn load_resizes(&self) -> Result<bool, Error> {
        let (folder, known) = (&self.stream.folder, self.stream.routes());
        let newer =
            folder.newer_meta(known.meta()).map_err(|e| system(OPERATION, &folder.at(META), e))?;
        let Some(meta) = newer else { return Ok(false) };
        self.stream.publish_routes(Arc::new(Routes::new(known.info(), meta)));
        Ok(true)
    }

    /// Removed segments leave the list. If all are gone, reading continues with what is there.
    fn forget_removed(&mut self) -> Result<(), Error> {
        let Listing { ids, .. } = self.listing()?;
        if ids.is_empty() {
            return Err(Error::new(ErrorKind::NotFound, OPERATION)
                .at_path(&self.stream.folder.path)
                .with_hint(
                    "all segment files are missing; check whether the folder was moved or deleted",
                ));
        }
        let segments = self.stream.segments();
        let kept = |segment: &Arc<Segment>| ids.binary_search(&segment.id()).is_ok();
        let gone: Vec<u64> = segments.iter().filter(|s| !kept(s)).map(|s| s.id()).collect();
        if gone.is_empty() {
            return Ok(());
        }
        // The last known segment is gone too: reload everything.
        if segments.last().is_some_and(|last| !kept(last)) {
            let known = segments.last().map_or(0, |last| last.id());
            // Retention removes a segment only once a newer one exists. List again: a listing may
            // miss a file that is renamed meanwhile.
            if !self.stream.skip_corruption
                && ids.last() < Some(&known)
                && self.ids()?.last() < Some(&known)
            {
                return Err(self.inspector().missing(known));
            }
            return self.reload();
        }
        self.stream.remove(&gone);
        Ok(())
    }

    /// The segment after this one, and where this one ends; those between them were removed.
    fn next_of(&self, segment: &Segment) -> Result<Option<(SegmentHeader, u64)>, Error> {
        let id = segment.id();
        if let Some(next) = self.header(id + 1)? {
            let end = next.previous_end;
            return Ok(Some((next, end)));
        }
        let Listing { ids, trims } = self.listing()?;
        let Some(next) = ids.into_iter().find(|next| *next > id) else { return Ok(None) };
        let Some(header) = self.header(next)? else { return Ok(None) };
        let end = trims.end_of(id).unwrap_or(header.previous_end);
        Ok(Some((header, end)))
    }

    /// The existing segments that retention has not removed. Any other missing segment was lost.
    fn listing(&self) -> Result<Listing, Error> {
        let mut attempts = 0;
        loop {
            // What is missing in this list was removed before it was made, so the progress files
            // say so by now.
            let mut ids = self.ids()?;
            if let Some((listed, listing)) = &*self.checked.borrow()
                && *listed == ids
            {
                return Ok(listing.clone());
            }
            let listed = ids.clone();
            let trims = removed_segments(&self.stream.folder, self.stream.log);
            ids.retain(|id| !trims.contains(*id));
            let last = ids.last().copied().unwrap_or(0);
            let lost = (1..last).find(|id| ids.binary_search(id).is_err() && !trims.contains(*id));
            let Some(lost) = lost.filter(|_| !self.stream.skip_corruption) else {
                let listing = Listing { ids, trims };
                self.checked.replace(Some((listed, listing.clone())));
                return Ok(listing);
            };
            attempts += 1;
            // A list may miss what gets its name while it is made, and the files of the progress
            // may be in between two generations.
            if attempts == ATTEMPTS_MAX {
                return Err(self.inspector().missing(lost));
            }
        }
    }

    /// Ignores the error if retention has removed the segment.
    fn failed(&mut self, segment: &Segment, error: Error) -> Result<(), Error> {
        match self.listing()?.ids.binary_search(&segment.id()) {
            Ok(_) => Err(error),
            Err(_) => self.forget_removed(),
        }
    }

    fn ids(&self) -> Result<Vec<u64>, Error> {
        let folder = &self.stream.folder;
        let names = folder.disk.list(&folder.path);
        let names = names.map_err(|e| system(OPERATION, &folder.path, e))?;
        let mut ids: Vec<u64> = names.iter().filter_map(|name| Folder::parse(name)).collect();
        ids.sort_unstable();
        Ok(ids)
    }

    fn inspector(&self) -> Inspector<'_> {
        let SegmentStream { folder, log, skip_corruption, .. } = &*self.stream;
        Inspector {
            folder,
            log: *log,
            partitions: self.stream.width(),
            skip_corruption: *skip_corruption,
        }
    }

    /// The header of a segment; `None` if it is not there.
    fn header(&self, id: u64) -> Result<Option<SegmentHeader>, Error> {
        match self.inspector().header(id) {
            Ok((header, _)) => Ok(Some(header)),
            Err(e) if e.kind() == ErrorKind::NotFound => Ok(None),
            // It lists partitions that were added meanwhile.
            Err(_) if self.load_resizes()? => self.header(id),
            // Removed and used again while it was read.
            Err(e) => match self.listing()?.ids.binary_search(&id) {
                Ok(_) => Err(e),
                Err(_) => Ok(None),
            },
        }
    }

    /// The highest synced position in any header of the last segment. Unproven batches are skipped,
    /// not trusted: recovery may still truncate or rewrite them.
    fn proven(&self, segment: &Arc<Segment>) -> io::Result<u64> {
        const BLOCK: usize = 1 << 16;
        let file = self.stream.files.file(segment, &*self.stream.folder.disk)?;
        let (mut at, mut proven) = (self.at, self.at);
        let (mut block, mut block_at) = (vec![0; BLOCK], u64::MAX);
        loop {
            if at < block_at || at + BATCH_HEADER as u64 > block_at + block.len() as u64 {
                block.resize(BLOCK, 0);
                let n = read_full(&*file, &mut block, at)?;
                block.truncate(n);
                block_at = at;
            }
            let rest = &block[(at - block_at) as usize..];
            let Some(header) = BatchHeader::check(rest, segment.salt, at) else {
                let blank = rest.iter().take(BATCH_HEADER).all(|byte| *byte == 0);
                // A write in progress, or corruption. A later header tells which.
                let behind = if blank { 0 } else { self.proven_behind(segment, &*file, at)? };
                return Ok(proven.max(behind));
            };
            if header.synced.segment == segment.id() && header.synced.byte <= at {
                proven = proven.max(header.synced.byte);
            }
            at += BATCH_HEADER as u64 + u64::from(header.body);
        }
    }

    /// Like [`proven`](Self::proven), using the headers after an invalid one.
    fn proven_behind(&self, segment: &Segment, file: &dyn DiskFile, at: u64) -> io::Result<u64> {
        let bytes = read_whole(file)?;
        let (mut from, mut proven) = (at as usize + 1, self.at);
        while let Some((found, header)) = BatchHeader::search(&bytes, segment.salt, from) {
            if header.synced.segment == segment.id() && header.synced.byte <= found as u64 {
                proven = proven.max(header.synced.byte);
            }
            from = found + 1;
        }
        Ok(proven)
    }

    /// Scans the newly proven data and makes it readable.
    fn publish(&mut self, segment: &Arc<Segment>, proven: u64) -> Result<(), Error> {
        self.load_resizes()?;
        self.ends.resize(self.stream.width(), 0);
        if proven > self.at {
            let walked = self.walk(segment, proven);
            if self.routing > self.stream.current_info().routing.get() {
                return Err(self.inspector().outdated_meta());
            }
            walked?;
            // Records that were lost before a resize leave a gap; their offsets are not assigned again.
            let routes = self.stream.routes();
            let passed = routes.meta().resizes.iter().rfind(|it| it.routing.get() <= self.routing);
            for (end, at_resize) in self.ends.iter_mut().zip(passed.map_or(&[][..], |it| &it.ends))
            {
                *end = at_resize.get().max(*end);
            }
            self.at = proven;
        }
        segment.publish(self.at.max(segment.start()));
        if self.stream.watermarks().ends() != self.ends {
            self.stream.publish(self.ends.clone());
        }
        Ok(())
    }

    fn walk(&mut self, segment: &Arc<Segment>, proven: u64) -> Result<(), Error> {
        let fail = |e| system(OPERATION, &segment.path, e);
        let file = self.stream.files.file(segment, &*self.stream.folder.disk).map_err(fail)?;
        let mut sparse_index = std::mem::take(&mut self.sparse_index);
        let mut at = self.at;
        let mut blocks = Blocks::default();
        let result = loop {
            let mut scan = Scan::new(segment, &*file, &mut blocks, at);
            scan.end = proven;
            match self.walk_from(&mut scan, &mut sparse_index) {
                Ok(()) => break Ok(()),
                Err(ScanError::System(e)) => break Err(fail(e)),
                Err(ScanError::Damaged(damaged)) if self.stream.skip_corruption => {
                    let (log, file) = (&self.stream.info.name, &segment.path);
                    tracing::warn!(log, ?file, at = damaged, "skipped damaged records");
                    match scan.after(damaged).map_err(fail)? {
                        Some(next) => at = next,
                        None => break Ok(()),
                    }
                }
                Err(ScanError::Damaged(damaged)) => {
                    break Err(Error::new(ErrorKind::Corrupt, OPERATION)
                        .at_path(&segment.path)
                        .with_hint(format!(
                            "synced data is damaged at byte {damaged}; restore the file from a \
                             backup, or skip the damaged records using"
                        ))
                        .with_remedy(Remedy::SkipCorruption));
                }
            }
        };
        segment.cached().sparse_index.get_or_insert_default().catch_up(&sparse_index);
        self.sparse_index = sparse_index;
        result
    }

    fn walk_from(
        &mut self,
        scan: &mut Scan<'_>,
        sparse_index: &mut SparseIndex,
    ) -> Result<(), ScanError> {
        while let Some(header) = scan.header()? {
            self.routing = self.routing.max(header.routing);
            let batch = scan.at;
            let (mut at, end) = scan.frames(&header)?;
            while at < end {
                let frame = scan.frame(at, end)?;
                let place = frame.place;
                let Some(next) = self.ends.get_mut(place.partition as usize) else {
                    return Err(ScanError::Damaged(at));
                };
                *next = (*next).max(place.offset + 1);
                // Compressed frames can only be read from the first one on.
                let frame_at = if header.codec == 0 { at } else { batch + BATCH_HEADER as u64 };
                let (offset, batch, frame_at) = (place.offset, batch as u32, frame_at as u32);
                sparse_index.add(place.partition, IndexEntry { offset, batch, frame: frame_at });
                at += frame.length as u64;
            }
            scan.leave(&header);
        }
        Ok(())
    }

    fn start_segment(&mut self, next: SegmentHeader) {
        let start = next.start() as u64;
        // The base offsets are higher if recovery found progress ahead of the log.
        for (end, base) in self.ends.iter_mut().zip(&next.base) {
            *end = (*end).max(*base);
        }
        self.sparse_index = SparseIndex::new(next.base.len());
        let sparse_index = Some(self.sparse_index.clone());
        let path = self.stream.folder.segment(next.id);
        let cached = Cached { sparse_index, file: None, indexed: false };
        let segment = Segment::new(next, path, start, start, cached);
        let sealed = self.stream.segments().last().cloned();
        self.stream.push(Arc::new(segment));
        self.at = start;
        if let Some(sealed) = sealed {
            // Its sparse index may now be evicted: reads can reload it, or scan from the start.
            sealed.cached().indexed = true;
            self.stream.files.limit_indexes();
        }
    }
}

/// The segments in the folder, and those that retention removed.
#[derive(Clone, Debug)]
struct Listing {
    ids: Vec<u64>,
    trims: Trims,
}

//! One pass over the segments, which collects records for several partitions.

use std::sync::Arc;

use procession_core::{
    Barrier, Budget, GroupKey, Offset, Partition, RoutingEpoch, Stored, Timestamp,
};

use super::blocks::BLOCK;
use super::copier::Copier;
use super::scan::{Scan, ScanError};
use crate::format::batch::BatchHeader;
use crate::format::frame::{Frame, NO_PREVIOUS};
use crate::segment::file::Segment;
use crate::segment::index::IndexEntry;
use crate::segment::routes::Routes;
use crate::segment::stream::SegmentStream;

/// A pass that has found something stops after so many bytes.
const PASS_MAX: u64 = if cfg!(test) { 1 << 14 } else { 1 << 23 };
/// It also stops if other requests are waiting, which it checks at this interval. Each track adds 4 KiB, because
/// starting a pass has a cost per track.
const TIME_SLICE: u64 = BLOCK as u64;
/// The most records for which a track allocates room in advance.
const RESERVE_MAX: u64 = 4096;
/// After this many unwanted bytes, a pass asks the index whether it can skip ahead. That costs a
/// lookup per track, so each track adds 64 bytes.
const GAP: usize = if cfg!(test) { 1 << 7 } else { 1 << 11 };

/// The progress of one `Want` during a pass.
pub(super) struct Track {
    pub(super) partition: Partition,
    pub(super) from: u64,
    pub(super) end: u64,
    pub(super) left: Budget,
    pub(super) records: Vec<Stored>,
    /// For the records whose predecessor is, or may have been, in another partition.
    pub(super) links: Vec<Barrier>,
    pub(super) next: u64,
    /// No record from `next` on precedes this.
    pub(super) start: Start,
    pub(super) done: bool,
}

/// A record whose predecessor may have been removed, although older segments are kept. It must wait for its group's
/// last record in those, which only the indexes know.
pub(super) struct Orphan {
    pub(super) track: usize,
    pub(super) offset: Offset,
    pub(super) key: GroupKey,
    /// The number in the list of the last segment before the removed ones.
    pub(super) segment: usize,
}

/// Where a pass may begin: number of the segment in the list, batch header, frame.
/// In a compressed batch, `frame` counts decompressed bytes from the position of the body.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Start {
    pub(super) segment: usize,
    pub(super) batch: u64,
    pub(super) frame: u64,
}

impl Start {
    pub(super) fn of(segment: usize, entry: IndexEntry) -> Self {
        Self { segment, batch: entry.batch.into(), frame: entry.frame.into() }
    }
}

impl Track {
    /// Moves the start as close to the next record as segment headers and loaded indexes allow.
    pub(super) fn seek(&mut self, segments: &[Arc<Segment>]) {
        let segment = segment_of(segments, self.partition, self.next);
        let cached = segments[segment].cached();
        let entry =
            cached.sparse_index.as_ref().and_then(|s| s.before(self.partition.get(), self.next));
        let first = Start { segment, batch: 0, frame: 0 };
        self.start = self.start.max(entry.map_or(first, |entry| Start::of(segment, entry)));
    }
}

/// The number in the list of the last segment that begins at or before an offset.
pub(super) fn segment_of(segments: &[Arc<Segment>], partition: Partition, offset: u64) -> usize {
    segments.partition_point(|s| s.header.base_of(partition.get()) <= offset).saturating_sub(1)
}

/// The number of the segment that holds an offset or held its predecessors, if removed segments follow it.
fn before_gap(segments: &[Arc<Segment>], partition: Partition, offset: Offset) -> Option<usize> {
    let (first, last) = (segments.first()?, segments.last()?);
    let has_gaps = last.id() - first.id() >= segments.len() as u64;
    if !has_gaps || offset.get() < first.header.base_of(partition.get()) {
        return None;
    }
    let number = segment_of(segments, partition, offset.get());
    (segments.get(number + 1)?.id() > segments[number].id() + 1).then_some(number)
}

/// The number of segments that retention has removed. Segments are numbered from 1.
pub(super) fn removals(segments: &[Arc<Segment>]) -> u64 {
    segments.last().map_or(0, |last| last.id()) - segments.len() as u64
}

/// Whether the previous record of a frame's key may have been removed. The log may also have forgotten the key.
fn follows_removed(frame: &Frame, segments: &[Arc<Segment>], current: usize) -> bool {
    let place = frame.place;
    if place.previous == NO_PREVIOUS {
        return place.restarted || removals(segments) > 0;
    }
    let from = place.moved_from.unwrap_or(place.partition);
    place.previous < segments[0].header.base_of(from)
        || before_gap(&segments[..=current], Partition::new(from), Offset::new(place.previous))
            .is_some()
}

/// The barriers that keep a record behind removed records of its key that are parked in other partitions.
fn removed_links<'a>(
    routes: &'a Routes,
    frame: &Frame,
    key: &GroupKey,
    removals: u64,
) -> impl Iterator<Item = Barrier> + use<'a> {
    let (place, offset) = (frame.place, frame.offset());
    let ends = routes.ends_before(place.partition, place.offset);
    let mut partitions = routes.partitions_of(key.as_ref());
    let unrouted = place.moved_from.filter(|from| !partitions.contains(from));
    partitions.extend(unrouted);
    partitions.into_iter().filter(move |it| *it != place.partition).filter_map(move |it| {
        let end = *ends.get(it as usize).filter(|end| **end > Offset::ZERO)?;
        Some(Barrier::after_removed(offset, Partition::new(it), end, removals))
    })
}

/// The state of one pass.
pub(super) struct Pass<'a> {
    pub(super) tracks: &'a mut [Track],
    /// Number of the track of each partition.
    pub(super) by_partition: Vec<u32>,
    pub(super) left: Budget,
    pub(super) found: bool,
    pub(super) scanned: u64,
    pub(super) at: Start,
    pub(super) orphans: Vec<Orphan>,
    /// Tracks that are not done.
    open: usize,
    /// The value of `scanned` above which the pass next checks whether to stop.
    slice_end: u64,
    /// Whether other requests wait for the reader.
    others_wait: &'a dyn Fn() -> bool,
    stream: &'a SegmentStream,
    routes: Arc<Routes>,
    copier: &'a mut Copier,
}

const UNWANTED: u32 = u32::MAX;

const fn time_slice(tracks: usize) -> u64 {
    TIME_SLICE + 4096 * tracks as u64
}

impl<'a> Pass<'a> {
    pub(super) fn new(
        tracks: &'a mut [Track],
        stream: &'a SegmentStream,
        max: Budget,
        copier: &'a mut Copier,
        others_wait: &'a dyn Fn() -> bool,
    ) -> Self {
        let mut by_partition = vec![UNWANTED; stream.width()];
        for (number, track) in tracks.iter_mut().enumerate() {
            let place = &mut by_partition[track.partition.get() as usize];
            if *place == UNWANTED {
                *place = number as u32;
            } else {
                // Asked for twice: the first one is served.
                track.done = true;
            }
        }
        let at = Start { segment: 0, frame: 0, batch: 0 };
        let open = tracks.iter().filter(|t| !t.done).count();
        Self {
            slice_end: time_slice(tracks.len()),
            others_wait,
            tracks,
            by_partition,
            left: max,
            found: false,
            scanned: 0,
            at,
            orphans: Vec::new(),
            open,
            stream,
            routes: stream.routes(),
            copier,
        }
    }

    /// Where to continue: at the current position, or later if no track needs the data in between.
    pub(super) fn next_start(&self) -> Option<Start> {
        if self.is_over() {
            return None;
        }
        let first = self.tracks.iter().filter(|t| !t.done).map(|t| t.start).min()?;
        Some(first.max(self.at))
    }

    /// Continues after damage, at the next batch or in the next segment.
    pub(super) fn skip_to(&mut self, segment: usize, next: Option<u64>, segments: &[Arc<Segment>]) {
        match next {
            Some(byte) => self.at = Start { segment, frame: byte, batch: byte },
            None => self.end_segment(segment, segments),
        }
    }

    pub(super) fn end_segment(&mut self, segment: usize, segments: &[Arc<Segment>]) {
        let next = segment + 1;
        for track in self.tracks.iter_mut().filter(|t| !t.done) {
            match segments.get(next) {
                // Everything that could be read was read: what is still wanted is not there.
                None => track.next = track.end.max(track.next),
                // Between the two there may be segments that retention removed.
                Some(next) if track.start.segment <= segment => {
                    let base = next.header.base_of(track.partition.get());
                    if track.next < base {
                        let (partition, from) = (track.partition.get(), track.next);
                        tracing::info!(file = ?next.path, partition, from, to = base, "skipped offsets that retention removed");
                    }
                    track.next = track.next.max(base.min(track.end));
                }
                Some(_) => {}
            }
            track.done = track.next >= track.end;
            self.open -= usize::from(track.done);
        }
        self.at = Start { segment: next, frame: 0, batch: 0 };
    }

    const fn is_over(&self) -> bool {
        self.open == 0 || (self.found && self.scanned > PASS_MAX)
    }

    /// Reads until the segment ends, the pass is over, or it can skip ahead. `load_index` loads the
    /// index of this segment.
    pub(super) fn run(
        &mut self,
        scan: &mut Scan<'_>,
        start: Start,
        segments: &[Arc<Segment>],
        load_index: impl Fn(),
    ) -> Result<(), ScanError> {
        let mut frame_at = (start.frame > start.batch).then_some(start.frame);
        let (gap_max, mut gap) = (GAP + 64 * self.tracks.len(), 0);
        while let Some(header) = scan.header()? {
            let (body_at, end) = scan.frames(&header)?;
            let mut at = frame_at.take().unwrap_or(body_at);
            while at < end {
                let frame = scan.frame(at, end)?;
                let after = at + frame.length as u64;
                self.at = Start { segment: start.segment, batch: scan.at, frame: after };
                self.scanned += frame.length as u64;
                let before = gap;
                gap = if self.take(scan, &frame, &header, at, segments)? {
                    0
                } else {
                    gap + frame.length
                };
                if self.found && self.scanned > self.slice_end {
                    self.slice_end = self.scanned + time_slice(self.tracks.len());
                    if (self.others_wait)() {
                        self.open = 0;
                    }
                }
                if self.is_over() {
                    return Ok(());
                }
                if before < gap_max && gap >= gap_max {
                    load_index();
                    self.tracks.iter_mut().filter(|t| !t.done).for_each(|t| t.seek(segments));
                    if self.next_start().is_none_or(|next| next > self.at) {
                        return Ok(());
                    }
                }
                at = after;
            }
            scan.leave(&header);
        }
        self.end_segment(start.segment, segments);
        Ok(())
    }

    /// Returns the frame to the track that wants it. False if none does.
    fn take(
        &mut self,
        scan: &Scan<'_>,
        frame: &Frame,
        header: &BatchHeader,
        at: u64,
        segments: &[Arc<Segment>],
    ) -> Result<bool, ScanError> {
        let number = match self.by_partition.get(frame.place.partition as usize) {
            Some(number) => *number,
            // A resize has added the partition during this pass.
            None if (frame.place.partition as usize) < self.stream.width() => UNWANTED,
            None => return Err(ScanError::Damaged(at)),
        };
        if number == UNWANTED {
            return Ok(false);
        }
        let track = &mut self.tracks[number as usize];
        if track.done || frame.place.offset < track.from {
            return Ok(false);
        }
        // Consumers rely on ascending offsets.
        if frame.place.offset < track.next {
            return Err(ScanError::Damaged(at));
        }
        let size = frame.body() as u64;
        let fits = |left: Budget| left.records > 0 && left.bytes >= size;
        if self.found && !fits(self.left) {
            self.open = 0;
            return Ok(true);
        }
        if !track.records.is_empty() && !fits(track.left) {
            track.done = true;
            self.open -= 1;
            return Ok(true);
        }
        if track.records.is_empty() {
            // Assumes records of this size, spread about evenly over the tracks.
            let count = |left: Budget| left.records.min(left.bytes / size.max(1));
            let share = count(self.left).min(RESERVE_MAX) * 5 / 4 / self.open.max(1) as u64;
            let stored = track.end.saturating_sub(frame.place.offset);
            track.records.reserve_exact(share.min(count(track.left)).min(stored) as usize);
        }
        let record = scan.record(frame, at, self.copier)?;
        let used = Budget::new(1, size);
        self.left = self.left.minus(used);
        track.left = track.left.minus(used);
        self.found = true;
        track.next = frame.place.offset + 1;
        if header.routing > RoutingEpoch::FIRST.get()
            && frame.place.previous != NO_PREVIOUS
            && let Some(key) = record.key()
        {
            let (offset, previous) = (frame.offset(), Offset::new(frame.place.previous));
            let from = frame.place.moved_from.map_or(track.partition, Partition::new);
            if let Some(segment) = before_gap(&segments[..=self.at.segment], from, previous) {
                self.orphans.push(Orphan {
                    track: number as usize,
                    offset,
                    key: key.clone(),
                    segment,
                });
            } else if from != track.partition {
                track.links.push(Barrier::after_record(offset, from, previous));
            }
        }
        if header.routing > RoutingEpoch::FIRST.get()
            && let Some(key) = record.key()
            && follows_removed(frame, segments, self.at.segment)
        {
            track.links.extend(removed_links(&self.routes, frame, key, removals(segments)));
        }
        track.records.push(Stored {
            offset: frame.offset(),
            sequence: frame.sequence(),
            log_time: Timestamp::from_millis(header.log_time),
            routing: RoutingEpoch::new(header.routing),
            record,
        });
        track.start = self.at;
        track.done = track.next >= track.end || track.left.records == 0;
        self.open -= usize::from(track.done);
        if self.left.records == 0 {
            self.open = 0;
        }
        Ok(true)
    }
}

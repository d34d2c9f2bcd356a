//! The reader: one pass over the segments serves all requested partitions.

use std::ops::Range;
use std::sync::{Arc, Mutex};

use procession_core::{
    Barrier, Budget, Chunk, Error, ErrorKind, Offset, Partition, PartitionId, Remedy, Timestamp,
    Want,
};

use super::blocks::Blocks;
use super::copier::Copier;
use super::cursors::Cursors;
use super::history::{HistoryReader, LastOffset};
use super::pass::{Pass, Start, Track, removals, segment_of};
use super::scan::{Scan, ScanError};
use super::source::{ReadError, Source};
use crate::errors::{no_such_partition, system};
use crate::requests::links::Links;
use crate::requests::mailbox::{Mailbox, Reply};
use crate::requests::read::{ReadClient, ReadRequest};
use crate::segment::file::Segment;
use crate::segment::index::IndexEntry;
use crate::segment::stream::SegmentStream;
use crate::segment::watermarks::Watermarks;
use crate::sync::IgnorePoison;
use crate::worker::{Parker, StepOutcome, Worker};

/// A read of a single partition.
type PartitionRead = (Want, Budget, Reply<Vec<Chunk>>);

pub(crate) struct Reader {
    stream: Arc<SegmentStream>,
    mailbox: Arc<Mailbox<ReadRequest>>,
    source: Source,
    last_offset: Option<LastOffset>,
    blocks: Blocks,
    cursors: Cursors,
    links: Arc<Mutex<Links>>,
    copier: Copier,
}

impl Reader {
    /// Serves the requests of `client`. `last_offset` is `None` for a log that is open read-only.
    pub(crate) fn new(client: &ReadClient, last_offset: Option<LastOffset>) -> Self {
        let stream = Arc::clone(client.stream());
        let source = Source::new(Arc::clone(&stream), last_offset.is_none());
        Self {
            stream,
            mailbox: Arc::clone(client.mailbox()),
            source,
            last_offset,
            blocks: Blocks::default(),
            cursors: Cursors::default(),
            links: Arc::clone(client.links()),
            copier: Copier::default(),
        }
    }

    /// Takes the following requests while each reads a single partition that no earlier one reads.
    fn take_mergeable(&self, first: Partition) -> Vec<PartitionRead> {
        let (mut partitions, mut taken) = (vec![first], Vec::new());
        while let Some(ReadRequest::Read(wants, max, reply)) = self.mailbox.pop_if(|request| {
            let ReadRequest::Read(wants, ..) = request else { return false };
            matches!(wants[..], [want] if !partitions.contains(&want.partition))
        }) {
            if !reply.is_canceled() {
                partitions.push(wants[0].partition);
                taken.push((wants[0], max, reply));
            }
        }
        taken
    }
}

impl Worker for Reader {
    fn parker(&self) -> &Arc<Parker> {
        self.mailbox.parker()
    }

    fn step(&mut self) -> StepOutcome {
        let (request, closed) = self.mailbox.pop();
        // The caller may have dropped its future.
        match request {
            Some(ReadRequest::Read(wants, max, reply)) if !reply.is_canceled() => {
                let others = match wants[..] {
                    [want] => self.take_mergeable(want.partition),
                    _ => Vec::new(),
                };
                match others.is_empty() {
                    true => drop(reply.send(self.read(&wants, max))),
                    false => self.read_together((wants[0], max, reply), others),
                }
                StepOutcome::More
            }
            Some(ReadRequest::OffsetsAt(time, reply)) if !reply.is_canceled() => {
                let _ = reply.send(self.at_time(time));
                StepOutcome::More
            }
            Some(ReadRequest::History(wanted, reply)) if !reply.is_canceled() => {
                let history =
                    HistoryReader::new(&self.stream, &self.source, self.last_offset.as_ref());
                let _ = reply.send(history.page(&wanted, &mut self.blocks));
                StepOutcome::More
            }
            Some(ReadRequest::Links(partition, offsets, reply)) if !reply.is_canceled() => {
                let _ = reply.send(self.read_links(partition, offsets));
                StepOutcome::More
            }
            Some(_) => StepOutcome::More,
            None if closed => StepOutcome::Stop,
            None => StepOutcome::Idle(None),
        }
    }
}

impl Reader {
    /// Serves several reads in one pass. Separate passes would each checksum the others' frames.
    fn read_together(&mut self, first: PartitionRead, others: Vec<PartitionRead>) {
        let all = || std::iter::once(&first).chain(&others);
        let least =
            |a: Budget, b: Budget| Budget::new(a.records.min(b.records), a.bytes.min(b.bytes));
        let wants: Vec<_> =
            all().map(|(want, max, _)| Want { max: least(want.max, *max), ..*want }).collect();
        let max = wants.iter().fold(Budget::new(0, 0), |sum, want| sum.plus(want.max));
        // On an error, each read is retried alone, so that only the faulty one fails.
        let mut chunks = self.read(&wants, max).unwrap_or_default();
        for (want, max, reply) in std::iter::once(first).chain(others) {
            let found = chunks.iter().position(|chunk| chunk.partition == want.partition);
            let _ = reply.send(match found {
                Some(at) => Ok(vec![chunks.swap_remove(at)]),
                // There are no records, or the pass ended early.
                None => self.read(&[want], max),
            });
        }
    }

    /// Reads records again for their links. Those that retention has removed meanwhile have none.
    fn read_links(
        &mut self,
        partition: Partition,
        offsets: Range<u64>,
    ) -> Result<Vec<Barrier>, Error> {
        let (mut from, mut links) = (offsets.start, Vec::new());
        while from < offsets.end {
            let max = Budget::new(offsets.end - from, 1 << 20);
            let next = match self.read(&[Want { partition, from: Offset::new(from), max }], max) {
                Ok(chunks) => chunks.first().map_or(offsets.end, |chunk| chunk.next.get()),
                Err(error) => {
                    let earliest =
                        self.stream.watermarks().earliest().get(partition.get() as usize).copied();
                    earliest.filter(|earliest| *earliest > from).ok_or(error)?
                }
            };
            let read =
                self.links.lock().ignore_poison().get(partition, from..next.min(offsets.end));
            links.extend(read.unwrap_or_default());
            from = next;
        }
        Ok(links)
    }

    /// Reads, and retries if a segment was removed meanwhile. Each retry has one segment fewer.
    pub(crate) fn read(&mut self, wants: &[Want], max: Budget) -> Result<Vec<Chunk>, Error> {
        let mut copier = std::mem::take(&mut self.copier);
        copier.prepare(wants);
        let result = loop {
            match self.read_once(wants, max, &mut copier) {
                Err(ReadError::Removed) => {}
                Err(ReadError::Error(error)) => break Err(error),
                Ok(chunks) => break Ok(chunks),
            }
        };
        self.copier = copier;
        result
    }

    fn read_once(
        &mut self,
        wants: &[Want],
        max: Budget,
        copier: &mut Copier,
    ) -> Result<Vec<Chunk>, ReadError> {
        let (mut tracks, segments) = {
            let watermarks = self.stream.watermarks();
            // Under one lock: a removal in between would be skipped silently.
            (self.tracks(&watermarks, wants)?, self.stream.segments())
        };
        self.position(&mut tracks, &segments)?;
        // An error drops the cache, so that a restored file is read again.
        let mut blocks = std::mem::take(&mut self.blocks);
        let others_wait = || self.mailbox.status().0 > 0;
        let mut pass = Pass::new(&mut tracks, &self.stream, max, copier, &others_wait);
        while let Some(start) = pass.next_start() {
            let segment = &segments[start.segment];
            let file = self.source.open(segment)?;
            let mut scan = Scan::new(segment, &*file, &mut blocks, start.batch);
            // Without the index the pass reads every frame, and finds the same records.
            match pass.run(&mut scan, start, &segments, || drop(self.source.load(segment))) {
                Ok(()) => {}
                Err(_) if self.source.is_gone(segment) => return Err(self.source.removed(segment)),
                Err(ScanError::Damaged(at)) if self.stream.skip_corruption => {
                    let next = scan.after(at).map_err(|e| self.source.system(e, &segment.path))?;
                    let (log, file) = (&self.stream.info.name, &segment.path);
                    tracing::warn!(log, ?file, at, "skipped damaged records");
                    pass.skip_to(start.segment, next, &segments);
                }
                Err(ScanError::Damaged(at)) => {
                    let hint = format!(
                        "the file is damaged at byte {at}; restore it from a backup, or skip the damaged records using"
                    );
                    let error = self.source.error(ErrorKind::Corrupt).at_path(&segment.path);
                    return Err(error.with_hint(hint).with_remedy(Remedy::SkipCorruption).into());
                }
                Err(ScanError::System(e)) => {
                    return Err(self.source.system(e, &segment.path).into());
                }
            }
        }
        let orphans = pass.orphans;
        self.blocks = blocks;
        if !orphans.is_empty() {
            let history = HistoryReader::new(&self.stream, &self.source, None);
            history.link_orphans(&segments, orphans, &mut tracks)?;
        }
        for Track { partition, next, start, .. } in tracks.iter().filter(|t| t.from < t.end) {
            if let (Ok(batch), Ok(frame)) = (start.batch.try_into(), start.frame.try_into()) {
                let entry = IndexEntry { offset: *next, batch, frame };
                self.cursors.put(*partition, segments[start.segment].id(), entry);
            }
        }
        if self.stream.routes().is_resized() {
            let mut links = self.links.lock().ignore_poison();
            links.prepare(removals(&segments));
            for track in tracks.iter_mut().filter(|t| t.next != t.from) {
                links.add(
                    track.partition,
                    track.from..track.next,
                    std::mem::take(&mut track.links),
                );
            }
        }
        let chunk = |t: Track| Chunk {
            partition: t.partition,
            records: t.records,
            next: Offset::new(t.next),
        };
        Ok(tracks.into_iter().filter(|t| t.next != t.from).map(chunk).collect())
    }

    /// Sets where each track starts: at its cursor, or where the index says.
    fn position(
        &mut self,
        tracks: &mut [Track],
        segments: &[Arc<Segment>],
    ) -> Result<(), ReadError> {
        let open = tracks.iter_mut().filter(|t| !t.done);
        let mut open: Vec<_> =
            open.map(|t| (segment_of(segments, t.partition, t.from), t)).collect();
        // Loading an index may evict another: load each only once.
        open.sort_unstable_by_key(|(number, _)| *number);
        for (number, track) in open {
            match self.cursors.take(track.partition, segments[number].id(), track.from) {
                Some(entry) => track.start = Start::of(number, entry),
                None => self.source.load(&segments[number])?,
            }
            track.seek(segments);
        }
        Ok(())
    }

    fn tracks(&self, watermarks: &Watermarks, wants: &[Want]) -> Result<Vec<Track>, Error> {
        wants
            .iter()
            .map(|want| {
                let (at, from) = (want.partition.get() as usize, want.from.get());
                let id = PartitionId { partition: want.partition, ..PartitionId::default() };
                let Some(&end) = watermarks.ends().get(at) else {
                    let hint = no_such_partition(watermarks.ends().len());
                    return Err(self
                        .source
                        .error(ErrorKind::NotFound)
                        .in_partition(id)
                        .with_hint(hint));
                };
                self.refuse_trimmed(want.partition, from, watermarks.earliest())?;
                if from > end {
                    let error = self.source.error(ErrorKind::NotYetWritten).in_partition(id);
                    return Err(error.at_offset(want.from).with_hint(format!(
                        "the offset is not yet written; the partition ends at {end}"
                    )));
                }
                Ok(Track {
                    partition: want.partition,
                    from,
                    end,
                    left: want.max,
                    records: Vec::new(),
                    links: Vec::new(),
                    next: from,
                    start: Start { segment: 0, frame: 0, batch: 0 },
                    done: from == end,
                })
            })
            .collect()
    }

    fn refuse_trimmed(&self, partition: Partition, from: u64, base: &[u64]) -> Result<(), Error> {
        let earliest = base.get(partition.get() as usize).copied().unwrap_or(0);
        if from >= earliest {
            return Ok(());
        }
        let id = PartitionId { partition, ..PartitionId::default() };
        let error =
            self.source.error(ErrorKind::Trimmed).in_partition(id).at_offset(Offset::new(from));
        Err(error.with_hint(format!(
            "the offset was removed by retention; the partition begins at {earliest} now, so read \
             from there"
        )))
    }

    /// For each partition, the first offset appended at or after `time`.
    fn at_time(&self, time: Timestamp) -> Result<Vec<Offset>, Error> {
        loop {
            match self.at_time_once(time) {
                Err(ReadError::Removed) => {}
                Err(ReadError::Error(error)) => return Err(error),
                Ok(offsets) => return Ok(offsets),
            }
        }
    }

    fn at_time_once(&self, time: Timestamp) -> Result<Vec<Offset>, ReadError> {
        let (time, mut blocks) = (time.as_millis(), Blocks::default());
        let segments = self.stream.segments();
        let after = segments.partition_point(|s| s.header.log_time < time);
        let partitions = self.stream.readable().get() as usize;
        let mut offsets = segments[after.saturating_sub(1)].header.bases(partitions);
        for segment in &segments[after.saturating_sub(1)..] {
            if segment.header.log_time >= time {
                break;
            }
            let file = self.source.open(segment)?;
            let mut scan = Scan::new(segment, &*file, &mut blocks, segment.start());
            let walked = scan.walk(|header, frame, _| {
                if header.log_time < time
                    && let Some(offset) = offsets.get_mut(frame.place.partition as usize)
                {
                    *offset = frame.place.offset + 1;
                }
                header.log_time < time
            });
            if let Err(stop) = walked {
                if self.source.is_gone(segment) {
                    return Err(self.source.removed(segment));
                }
                let operation = format!("look up a time in log \"{}\"", self.stream.info.name);
                let error = match stop {
                    ScanError::System(e) => system(operation, &segment.path, e),
                    ScanError::Damaged(at) => {
                        Error::new(ErrorKind::Corrupt, operation).at_path(&segment.path).with_hint(
                            format!("the file is damaged at byte {at}; restore it from a backup"),
                        )
                    }
                };
                return Err(error.into());
            }
        }
        let watermarks = self.stream.watermarks();
        let known = offsets.into_iter().zip(watermarks.earliest().iter().zip(watermarks.ends()));
        Ok(known.map(|(at, (low, high))| Offset::new(at.clamp(*low, *high))).collect())
    }
}

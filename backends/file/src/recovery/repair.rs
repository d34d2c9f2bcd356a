//! Repairs the last segment and rebuilds the append state from it.

use std::sync::Arc;

use procession_core::{Error, ErrorKind, Remedy, Sequence};

use super::in_place::rewrite_in_place;
use super::inspect::{Inspector, OPERATION};
use super::inventory::{SealedSegments, list_segments, sealed_segments};
use super::reindex::{index_contents, write_index};
use super::report::{Quarantined, RecoveryReport};
use super::saved::{self, Saved};
use super::scan::{Scanned, ScannedBatch, for_each, prove, scan, torn_bytes, used};
use crate::append::layout;
use crate::append::producers::Producers;
use crate::append::write_group::NO_SEQUENCE;
use crate::disk::{DiskFile, Kind, read_whole, write_all};
use crate::errors::{is_full, system};
use crate::format::batch::{BATCH_HEADER, BatchHeader, PRODUCERS, StreamPosition};
use crate::format::codec::Codec;
use crate::format::frame::{self, Frame};
use crate::format::producers::{self as table, StampedRecord};
use crate::format::segment::{self, SegmentHeader};
use crate::format::{Salt, u16_at};
use crate::segment::file::{Cached, Segment};
use crate::segment::folder::{Allocation, QUARANTINE, Reuse};
use crate::segment::groups::Groups;
use crate::segment::lookup::{GroupHash, Lookup};
use crate::segment::trims::Trims;

/// What to recover, and how.
#[derive(Debug)]
pub(crate) struct Recovery<'a> {
    pub(crate) files: Inspector<'a>,
    /// The current routing epoch.
    pub(crate) routing: u32,
    pub(crate) groups_max: usize,

    /// How new batches are compressed.
    pub(crate) codec: Codec,
    /// Log time of a new log.
    pub(crate) now: i64,
    /// What retention removed.
    pub(crate) trims: Trims,
}

/// The state from which appending resumes.
#[derive(Debug)]
pub(crate) struct Recovered {
    pub(crate) segments: Vec<Arc<Segment>>,
    pub(crate) file: Arc<dyn DiskFile>,
    /// Where the next batch goes.
    pub(crate) byte: u64,
    /// Whether a header on disk records that everything is synced.
    pub(crate) proven: bool,
    pub(crate) next: Vec<u64>,
    pub(crate) log_number: u64,
    pub(crate) time: i64,
    pub(crate) open_count: u64,
    pub(crate) groups: Groups,
    pub(crate) producers: Producers,
    /// The segments that retention removed, and the missing ones that were skipped.
    pub(crate) trims: Trims,
}

impl Recovery<'_> {
    /// Recovers the log, or creates its first segment.
    pub(crate) fn run(
        &mut self,
        ids: &[u64],
        report: &mut RecoveryReport,
    ) -> Result<Recovered, Error> {
        let Some(found) = list_segments(&self.files, &mut self.trims, ids, report)? else {
            return self.begin(report);
        };
        let SealedSegments { mut segments, older, trimmed } =
            sealed_segments(&self.files, &self.trims, &found, report)?;
        segments.reserve(2);
        let (last, header) = match (found.ids.last(), found.headers.last()) {
            (Some(last), Some(header)) => (*last, header.clone()),
            _ => return Err(self.files.error(ErrorKind::Corrupt)),
        };
        let path = self.files.folder.segment(last);
        let file = self.files.open(last)?;
        let groups = Groups::new(self.groups_max, last, older.clone(), trimmed);
        if header.codecs & self.codec.bit() == self.codec.bit()
            && let Some(saved) = saved::load(&self.files, &header, &file, groups)
            && saved.mark.routing == self.routing
        {
            report.clean = true;
            // The close synced the segment, but the folder may be a copy.
            file.sync().map_err(|e| system(OPERATION, &path, e))?;
            return Ok(self.resume_saved(segments, header, file, saved));
        }
        let bytes = read_whole(&*file).map_err(|e| system(OPERATION, &path, e))?;
        let start = header.start();
        let mut scanned = scan(&bytes, &header, self.files.partitions, start, header.log_number);
        if scanned.batches.iter().any(|batch| batch.header.routing > self.routing) {
            return Err(self.files.outdated_meta());
        }
        let used = used(&bytes);
        let durable = self.files.checkpoint().bytes_of(last);
        self.files.check_size(last, bytes.len() as u64, durable)?;
        // The file may have been cut back to the closing mark of an earlier run.
        scanned.closed &= scanned.end as u64 >= durable;
        // A header may end in zeros: a little more than what is used.
        let readable = &bytes[..(used + BATCH_HEADER).min(bytes.len())];
        scanned.proven = prove(readable, &header, &scanned, start);
        if scanned.closed && used <= scanned.end {
            report.clean = true;
            // Nothing is added to a segment of an older format. And its header must say how its
            // batches are compressed.
            let wanted = self.codec.bit();
            let resumable =
                u16_at(&bytes, 8) == segment::VERSION && header.codecs & wanted == wanted;
            // The mark's sync may have failed or never run, so write and sync it again.
            let mark = scanned.end - BATCH_HEADER;
            write_all(&*file, &bytes[mark..scanned.end], mark as u64)
                .and_then(|()| file.sync())
                .map_err(|e| system(OPERATION, &path, e))?;
            if !resumable {
                let keep = scanned.end;
                return self.rewrite(
                    segments, older, header, &*file, &bytes, &scanned, keep, trimmed, report,
                );
            }
            return self.resume(segments, older, header, file, &bytes, scanned, trimmed);
        }
        scanned.proven = scanned.proven.max(durable as usize);
        // A segment grows before a write reaches its end.
        let (size, full_size) = (bytes.len() as u64, self.files.folder.segment_bytes);
        if !self.files.folder.sizes().is_regular(size) || (used == bytes.len() && size < full_size)
        {
            tracing::warn!(
                file = %path.display(),
                "the newest segment was not closed cleanly and is shorter than expected; if it \
                 was truncated, records may be lost"
            );
        }
        let mut keep = scanned.proven;
        if scanned.end < scanned.proven {
            // A batch that is only partly valid moves, with what is left of it.
            keep = scanned
                .batches
                .last()
                .filter(|batch| !batch.is_whole())
                .map_or(scanned.end, |p| p.at);
            self.quarantine_damage(&bytes, &header, &mut scanned, report)?;
        }
        report.cut(torn_bytes(&bytes, &header, &scanned));
        // A new segment is safer, because it avoids the suspect pages. But it needs space for its
        // name, and for the file if there is no spare.
        let spare = self.files.folder.ensure_spare(0, Allocation::Written);
        let mut full = spare.as_ref().is_err_and(is_full);
        if !full || !report.quarantined.is_empty() {
            let (segments, older) = (segments.clone(), older.clone());
            let (header, file) = (header.clone(), &*file);
            let rewritten = self
                .rewrite(segments, older, header, file, &bytes, &scanned, keep, trimmed, report);
            full = rewritten.as_ref().is_err_and(|e| e.kind() == ErrorKind::Full);
            if !full || !report.quarantined.is_empty() {
                return rewritten;
            }
        }
        rewrite_in_place(&*file, &path, &bytes, &header, &mut scanned, keep, report)?;
        self.resume(segments, older, header, file, &bytes, scanned, trimmed)
    }

    /// Deletes the files of removed segments that a crash left behind. Call it only after the list
    /// was synced again: it may have been read from the page cache.
    pub(crate) fn release_removed(&self, ids: &[u64]) -> Result<(), Error> {
        for id in ids.iter().filter(|id| self.trims.contains(**id)) {
            let path = self.files.folder.segment(*id);
            let released = self
                .files
                .folder
                .file_size(&path)
                .and_then(|s| self.files.folder.release(&path, s, Reuse::Zeroed));
            released.map_err(|e| system(OPERATION, &path, e))?;
        }
        Ok(())
    }

    /// A new log: its first segment.
    fn begin(&self, report: &mut RecoveryReport) -> Result<Recovered, Error> {
        report.created = true;
        let header = SegmentHeader {
            log: self.files.log,
            codecs: self.codec.bit(),
            id: 1,
            open_count: 1,
            log_number: 0,
            log_time: self.now,
            previous_end: 0,
            base: vec![0; self.files.partitions],
            is_recycled: false,
        };
        let path = self.files.folder.segment(1);
        let (segment, file) = self
            .files
            .folder
            .begin(header, &[], self.files.partitions, 0)
            .map_err(|e| system("create the first segment", &path, e))?;
        Ok(Recovered {
            byte: segment.end(),
            segments: vec![segment],
            file,
            proven: true,
            next: vec![0; self.files.partitions],
            log_number: 0,
            time: self.now,
            open_count: 1,
            groups: Groups::new(self.groups_max, 1, Vec::new(), false),
            producers: Producers::new(self.files.folder.segment_bytes),
            trims: Trims::default(),
        })
    }

    /// Resumes appending to the last segment.
    #[expect(clippy::too_many_arguments, reason = "one call, and a struct would only rename them")]
    fn resume(
        &self,
        mut segments: Vec<Arc<Segment>>,
        older: Vec<(u64, Arc<dyn Lookup>)>,
        header: SegmentHeader,
        file: Arc<dyn DiskFile>,
        bytes: &[u8],
        scanned: Scanned,
        trimmed: bool,
    ) -> Result<Recovered, Error> {
        let mut groups = Groups::new(self.groups_max, header.id, older, trimmed);
        let (sparse_index, _) = index_contents(&self.files, bytes, header.salt(), &scanned.batches);
        let (next, log_number) = self.replay(bytes, &header, &scanned.batches, &mut groups);
        let producers = self.producers(bytes, header.salt(), &scanned.batches);
        let (sparse_index, open) = (Some(sparse_index), Some(Arc::clone(&file)));
        let cached = Cached { sparse_index, file: open, indexed: false };
        let path = self.files.folder.segment(header.id);
        let (byte, size) = (scanned.end as u64, bytes.len() as u64);
        segments.push(Arc::new(Segment::new(header, path, byte, size, cached)));
        Ok(Recovered {
            segments,
            file,
            byte,
            proven: true,
            next,
            log_number,
            time: scanned.time,
            open_count: scanned.open_count + 1,
            groups,
            trims: self.trims.clone(),
            producers,
        })
    }

    /// Resumes appending to the last segment, from the state that its close saved.
    fn resume_saved(
        &self,
        mut segments: Vec<Arc<Segment>>,
        header: SegmentHeader,
        file: Arc<dyn DiskFile>,
        Saved { state, mark, groups, size }: Saved,
    ) -> Recovered {
        let mut producers = Producers::new(self.files.folder.segment_bytes);
        producers.recovered(state.producers.0, state.producers.1);
        let (sparse_index, open) = (Some(state.sparse_index), Some(Arc::clone(&file)));
        let cached = Cached { sparse_index, file: open, indexed: false };
        let path = self.files.folder.segment(header.id);
        segments.push(Arc::new(Segment::new(header, path, state.end, size, cached)));
        Recovered {
            segments,
            file,
            byte: state.end,
            proven: true,
            next: state.next,
            log_number: mark.log_number,
            time: mark.log_time,
            open_count: mark.open_count + 1,
            groups,
            trims: self.trims.clone(),
            producers,
        }
    }

    /// Starts a new segment with the unproven tail.
    #[expect(clippy::too_many_arguments, reason = "one call, and a struct would only rename them")]
    fn rewrite(
        &self,
        mut segments: Vec<Arc<Segment>>,
        mut older: Vec<(u64, Arc<dyn Lookup>)>,
        header: SegmentHeader,
        file: &dyn DiskFile,
        bytes: &[u8],
        scanned: &Scanned,
        keep: usize,
        trimmed: bool,
        report: &mut RecoveryReport,
    ) -> Result<Recovered, Error> {
        let split = scanned.batches.partition_point(|batch| batch.frames_to <= keep);
        let (kept, tail) = scanned.batches.split_at(split);
        let (sparse_index, last) = index_contents(&self.files, bytes, header.salt(), kept);
        let (id, end) = (header.id, keep as u64);
        let (cached, lookup) = write_index(&self.files, id, end, sparse_index, last)?;
        older.push((id, lookup));

        // Only for the numbers: the groups of `kept` are in the index now.
        let mut forget = Groups::new(usize::MAX, id, Vec::new(), trimmed);
        let (base, log_number) = self.replay(bytes, &header, kept, &mut forget);
        let open_count = scanned.open_count + 1;
        let fresh = SegmentHeader {
            log: self.files.log,
            // What is rewritten keeps its codec.
            codecs: self.codec.bit() | header.codecs,
            id: id + 1,
            open_count,
            log_number,
            log_time: tail.first().map_or(scanned.time, |batch| batch.header.log_time),
            previous_end: end,
            base,
            is_recycled: false,
        };
        let start = SegmentHeader::size(self.files.partitions);
        let synced = StreamPosition { segment: id, byte: end };
        let producers = self.producers(bytes, header.salt(), &scanned.batches);
        let mut batches = producers.snapshot().map_or_else(Vec::new, |table| {
            let blank = BatchHeader {
                log_number,
                open_count,
                log_time: fresh.log_time,
                synced,
                routing: self.routing,
                ..BatchHeader::default()
            };
            layout::table_batch(table, blank, fresh.salt(), start as u64)
        });
        let tail_at = start + batches.len();
        let salts = [header.salt(), fresh.salt()];
        let (tail, parsed) = self.reseal(bytes, tail, tail_at, salts, open_count, synced);
        batches.extend_from_slice(&tail);
        report.rewritten_records = parsed.iter().map(|batch| u64::from(batch.records)).sum();

        let mut whole = vec![0; start];
        whole.extend_from_slice(&batches);
        let mut groups = Groups::new(self.groups_max, id + 1, older, trimmed);
        let (next, log_number) = self.replay(&whole, &fresh, &parsed, &mut groups);
        let (sparse_index, _) = index_contents(&self.files, &whole, fresh.salt(), &parsed);
        let path = self.files.folder.segment(id + 1);
        let (segment, fresh_file) =
            self.files.folder.begin(fresh, &batches, self.files.partitions, 0).map_err(|e| {
                system("rewrite the end of the log after an unclean shutdown", &path, e)
            })?;
        segment.cached().sparse_index = Some(sparse_index);
        // The rest is never read again, so a failure to truncate is harmless.
        let _ = file.set_size(end);
        let size = file.size().unwrap_or(end);
        let old = Segment::new(header, self.files.folder.segment(id), end, size, cached);
        segments.push(Arc::new(old));
        segments.push(Arc::clone(&segment));
        Ok(Recovered {
            byte: segment.end(),
            segments,
            file: fresh_file,
            proven: false,
            next,
            log_number,
            time: scanned.time,
            open_count,
            groups,
            trims: self.trims.clone(),
            producers,
        })
    }

    /// Replays these batches into `groups`. Returns the next offsets and the next log number.
    fn replay(
        &self,
        bytes: &[u8],
        header: &SegmentHeader,
        parsed: &[ScannedBatch],
        groups: &mut Groups,
    ) -> (Vec<u64>, u64) {
        let hash = GroupHash::of(self.files.log);
        let mut next = header.bases(self.files.partitions);
        let mut log_number = header.log_number;
        for batch in parsed {
            log_number = log_number.max(batch.first_log_number + u64::from(batch.records));
        }
        for_each(bytes, header.salt(), parsed, |_, _, frame, bytes| {
            let place = frame.place;
            if let Some(next) = next.get_mut(place.partition as usize) {
                *next = (*next).max(place.offset + 1);
            }
            if frame.has_key() {
                let key = &bytes[frame.key()];
                groups.recovered(hash.hash(place.partition, key), key, place);
                if let Some(from) = place.moved_from {
                    groups.set_moved(hash.hash(from, key), from, key, true);
                }
            }
        });
        (next, log_number)
    }

    /// Rebuilds the producer table from the segment's tables and stamps.
    fn producers(&self, bytes: &[u8], salt: Salt, parsed: &[ScannedBatch]) -> Producers {
        let mut producers = Producers::new(self.files.folder.segment_bytes);
        for batch in parsed {
            if batch.header.flags & PRODUCERS != 0 {
                let table = &bytes[batch.frames_from..batch.frames_to];
                if let Some((highest, entries)) = table::decode(table, salt, batch.at as u64) {
                    producers.recovered(highest, entries);
                }
            }
            let Some(stamp) = batch.header.stamp else { continue };
            let mut number = stamp.base;
            for_each(bytes, salt, std::slice::from_ref(batch), |_, _, frame, bytes| {
                let place = StampedRecord {
                    partition: frame.place.partition,
                    offset: frame.place.offset,
                    sequence: frame.sequence().map_or(NO_SEQUENCE, Sequence::get),
                    content: frame.content(bytes),
                };
                producers.replayed(stamp.producer, number, place);
                number += 1;
            });
        }
        producers
    }

    /// Re-encodes batches for another segment, whose salt differs.
    fn reseal(
        &self,
        bytes: &[u8],
        tail: &[ScannedBatch],
        start: usize,
        [from, salt]: [Salt; 2],
        open_count: u64,
        synced: StreamPosition,
    ) -> (Vec<u8>, Vec<ScannedBatch>) {
        let mut out = Vec::new();
        let mut parsed = Vec::new();
        for batch in tail.iter().filter(|batch| batch.records > 0) {
            let at = start + out.len();
            let header_at = out.len();
            out.resize(header_at + BATCH_HEADER, 0);
            let frames_at = out.len();
            let mut frames = if batch.header.codec == 0 {
                bytes[batch.frames_from..batch.frames_to].to_vec()
            } else {
                batch.unpack(bytes, from).to_vec()
            };
            let mut frame_at = 0;
            while let Some(frame) = Frame::peek(&frames[frame_at..], frames.len() - frame_at) {
                frame::reseal(&mut frames[frame_at..frame_at + frame.length], salt);
                frame_at += frame.length;
            }
            let codec = Codec::of(batch.header.codec).unwrap_or_default();
            let packed = codec.pack(&frames, salt, at as u64, &mut out);
            if !packed {
                out.extend_from_slice(&frames);
            }
            let header = BatchHeader {
                codec: if packed { codec.number() } else { 0 },
                body: (out.len() - frames_at) as u32,
                records: batch.records,
                log_number: batch.first_log_number,
                open_count,
                synced,
                ..batch.header
            };
            header.encode(&mut out[header_at..], salt, at as u64);
            parsed.push(ScannedBatch {
                header,
                at,
                frames_from: start + frames_at,
                frames_to: start + out.len(),
                ..*batch
            });
        }
        (out, parsed)
    }

    /// Handles damage in proven data: fails, or quarantines and skips it.
    fn quarantine_damage(
        &self,
        bytes: &[u8],
        header: &SegmentHeader,
        scanned: &mut Scanned,
        report: &mut RecoveryReport,
    ) -> Result<(), Error> {
        let path = self.files.folder.segment(header.id);
        while scanned.end < scanned.proven {
            let from = scanned.end;
            if !self.files.skip_corruption {
                return Err(self
                    .files
                    .error(ErrorKind::Corrupt)
                    .at_path(path)
                    .with_hint(format!(
                        "synced data is damaged at byte {from}; restore the file from a backup, or \
                         quarantine the damaged records and continue without them using"
                    ))
                    .with_remedy(Remedy::SkipCorruption));
            }
            let to = BatchHeader::search(bytes, header.salt(), from + 1)
                .map_or(scanned.proven, |(at, _)| at);
            let damaged = &bytes[from.min(bytes.len())..to.min(bytes.len())];
            let copy = self.quarantine(header.id, from, damaged)?;
            let bytes_count = damaged.len() as u64;
            report.quarantined.push(Quarantined {
                file: path.clone(),
                at: from as u64,
                bytes: bytes_count,
                copy,
            });
            let rest = bytes.get(to..).unwrap_or_default();
            let expected = BatchHeader::check(rest, header.salt(), to as u64)
                .map_or(u64::MAX, |found| found.log_number);
            let mut more = scan(bytes, header, self.files.partitions, to, expected);
            scanned.batches.append(&mut more.batches);
            scanned.end = more.end.max(to);
            scanned.open_count = scanned.open_count.max(more.open_count);
            scanned.time = scanned.time.max(more.time);
        }
        Ok(())
    }

    fn quarantine(&self, id: u64, at: usize, bytes: &[u8]) -> Result<std::path::PathBuf, Error> {
        let folder = self.files.folder.at(QUARANTINE);
        let copy = folder.join(format!("{id:020}-{at}.bytes"));
        let disk = &self.files.folder.disk;
        let write = || {
            if disk.kind(&folder)? == Kind::Missing {
                disk.create_dir(&folder)?;
                disk.sync_dir(&self.files.folder.path)?;
            }
            let file = disk.open(&copy, true)?;
            write_all(&*file, bytes, 0)?;
            file.sync()?;
            disk.sync_dir(&folder)
        };
        write().map_err(|e| system("quarantine damaged bytes", &copy, e))?;
        Ok(copy)
    }
}

//! The writer: takes a write group, writes and syncs it, and resolves its waiters.

#[cfg(feature = "metrics")]
mod timed_sync;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use procession_core::{Durability, Error, ErrorKind};

use super::appender::Appender;
use super::layout::{self, Layout};
use super::queue::{State, WritePosition};
use super::resize;
use super::sealed::{SealedWrite, SegmentRoll};
use super::stale_tail::StaleTail;
use super::write_group::{WriteGroup, WriteOutcome};
use crate::disk::{DiskFile, zero_fill};
use crate::errors::{is_full, poisoned, system};
use crate::format::batch::{BATCH_HEADER, BatchHeader, CLOSED, QUIET, StreamPosition};
use crate::format::codec::Codec;
use crate::format::segment::SegmentHeader;
use crate::requests::mailbox::Reply;
use crate::requests::maintenance::{Job, MaintenanceQueue};
use crate::segment::checkpoint::{Checkpoint, Extent};
use crate::segment::file::Segment;
use crate::segment::folder::{META, wipe};
use crate::segment::index::IndexEntry;
use crate::segment::routes::Routes;
use crate::segment::stream::SegmentStream;
use crate::worker::{Parker, StepOutcome, Worker};

#[derive(Debug)]
pub(crate) struct WriterConfig {
    pub(crate) open_count: u64,
    pub(crate) codec: Codec,
    /// The longest time that a written record stays unsynced.
    pub(crate) sync_lag: Duration,
}

#[derive(Debug)]
pub(crate) struct Writer {
    config: WriterConfig,
    appender: Arc<Appender>,
    maintenance: Arc<MaintenanceQueue>,
    stream: Arc<SegmentStream>,
    segment: Arc<Segment>,
    file: Arc<dyn DiskFile>,
    stale: StaleTail,
    /// Where the next batch goes.
    byte: u64,
    /// Everything before is durable.
    synced: StreamPosition,
    /// Set while there are unsynced writes: the time of the first, and the end offsets to publish.
    unsynced: Option<(Duration, Vec<u64>)>,
    /// When the last write group ended, until a mark proves it.
    unproven_since: Option<Duration>,
    /// Where the last mark is, if nothing was written after it.
    marked: Option<u64>,
    checkpoint: Checkpoint,
    /// The position in the segment when the checkpoint was last written.
    checkpointed: u64,
    log_number: u64,
    time: i64,
    /// The routing epoch of the next batch.
    routing: u32,
    /// Set while the mark of a resize is queued.
    resizing: Option<Reply<()>>,
    /// Set while a blocking append writes it.
    with_caller: Option<Arc<WriteGroup>>,
    stopped: bool,
    #[cfg(feature = "metrics")]
    timed_sync: timed_sync::TimedSync,
}

/// Written but unsynced bytes stay below this, so that every unproven tail fits into a spare.
const UNSYNCED_MAX: u64 = 16 << 20;
/// The checkpoint follows the synced position after this many bytes, and when the log goes quiet.
const CHECKPOINT_BYTES: u64 = 1 << 20;
/// After this much idle time, a mark records that the last write group is synced.
const MARK_DELAY: Duration = Duration::from_millis(200);

impl Writer {
    /// `byte` is the end of the recovered data, all of it synced. `proven` is whether a header on
    /// disk already records that.
    pub(crate) fn new(
        config: WriterConfig,
        appender: Arc<Appender>,
        maintenance: Arc<MaintenanceQueue>,
        segment: Arc<Segment>,
        file: Arc<dyn DiskFile>,
        byte: u64,
        proven: bool,
    ) -> Self {
        let synced = StreamPosition { segment: segment.id(), byte };
        let (log_number, time) = appender.with_queue(|queue| queue.last());
        let stream = Arc::clone(appender.stream());
        let unproven_since = (!proven).then(|| appender.clock().now());
        let (unsynced, marked, stopped) = (None, None, false);
        Self {
            checkpoint: Checkpoint::of_segments(&stream.folder, stream.log),
            checkpointed: byte,
            routing: stream.info.routing.get(),
            stale: StaleTail::default(),
            resizing: None,
            with_caller: None,
            #[cfg(feature = "metrics")]
            timed_sync: timed_sync::TimedSync::new(&stream.info.name),
            config,
            appender,
            maintenance,
            stream,
            segment,
            file,
            byte,
            synced,
            unsynced,
            unproven_since,
            marked,
            log_number,
            time,
            stopped,
        }
    }

    /// Writes the oldest write group on the thread of a blocking append. Returns whether the writer
    /// thread must be woken.
    pub(super) fn write_for_caller(&mut self) -> bool {
        if self.stopped {
            return true;
        }
        let before = self.next_due();
        if let (Some(sealed), _) = self.appender.next_write() {
            self.with_caller = Some(Arc::clone(&sealed.write_group));
            self.write(sealed);
            self.with_caller = None;
        }
        // The writer thread wakes by `before` at the latest, and then computes its next deadline.
        let is_due_earlier = self.next_due().is_some_and(|due| before.is_none_or(|at| due < at));
        self.stopped || is_due_earlier || !self.appender.with_queue(|queue| queue.is_empty())
    }

    /// Poisons the log after a panic in [`write_for_caller`](Self::write_for_caller).
    pub(super) fn abandon(&mut self) {
        let operation = format!("append to log \"{}\"", self.stream.info.name);
        let cause = io::Error::other("a thread panicked during a blocking append");
        let error = poisoned(operation, &self.segment.path, cause);
        self.poison(error.clone(), |_, _| {}, None);
        if let Some(write_group) = self.with_caller.take() {
            write_group.resolve(WriteOutcome::Unknown(error));
        }
    }

    /// When [`idle`](Self::idle) has a sync or a mark to do.
    fn next_due(&self) -> Option<Duration> {
        match &self.unsynced {
            Some((since, _)) => Some(*since + self.config.sync_lag),
            None => self.unproven_since.map(|since| since + MARK_DELAY),
        }
    }

    fn write(&mut self, mut sealed: SealedWrite) {
        let info = Arc::clone(&self.stream.info);
        let operation = || format!("append to log \"{}\"", info.name);
        if let Some(roll) = sealed.roll.take() {
            match self.roll(roll, sealed.time) {
                Ok(()) => {}
                Err((e, Some(roll))) if is_full(&e) => {
                    sealed.roll = Some(roll);
                    return self.refuse(sealed, e);
                }
                Err((e, _)) => {
                    let error = poisoned(operation(), &self.segment.path, e);
                    // Its records were not written anywhere.
                    return self.poison(error, SealedWrite::refuse, Some(sealed));
                }
            }
        }
        // The metadata will name the end offsets, so the records must be durable first.
        if sealed.resize.is_some()
            && let Err(e) = self.sync()
        {
            let error = poisoned(operation(), &self.segment.path, e);
            return self.poison(error, SealedWrite::refuse, Some(sealed));
        }
        debug_assert_eq!(
            sealed.salt, self.segment.salt,
            "a write group must go to the segment whose salt it uses"
        );
        let at = self.byte;
        let (blank, salt) = (self.blank(), self.segment.salt);
        let layout = layout::seal(&mut sealed, blank, salt, at, self.config.codec);
        let bytes = layout.packed.as_ref().unwrap_or(&sealed.bytes);
        // With room for the closing mark, so that the log closes cleanly on a full disk.
        match self.allocate(at + (bytes.len() + BATCH_HEADER) as u64) {
            Ok(()) => {}
            Err(e) if is_full(&e) => return self.refuse(sealed, e),
            Err(e) => {
                let error = poisoned(operation(), &self.segment.path, e);
                return self.poison(error, SealedWrite::refuse, Some(sealed));
            }
        }
        if let Err(e) = self.stale.write(&*self.file, bytes, at) {
            let wiped = is_full(&e) && self.wipe_failed_write(at, bytes.len()).is_ok();
            if wiped {
                return self.refuse(sealed, e);
            }
            let error = poisoned(operation(), &self.segment.path, e);
            return self.poison(error, SealedWrite::leave_unknown, Some(sealed));
        }
        self.byte = at + bytes.len() as u64;
        self.marked = None;
        let saved = (sealed.bytes.len() - bytes.len()) as u64;
        self.log_number = sealed.first_log_number + sealed.entries.len() as u64;
        self.time = sealed.time;
        self.index_frames(&sealed, &layout, at);
        let now = self.appender.clock().now();
        self.unproven_since = Some(now);
        let ends = std::mem::take(&mut sealed.ends);
        let since = self.unsynced.take().map_or(now, |(since, _)| since);
        self.unsynced = Some((since, ends));
        let level = if sealed.wants_sync || self.byte - self.synced.byte > UNSYNCED_MAX {
            if let Err(e) = self.sync() {
                let error = poisoned(operation(), &self.segment.path, e);
                return self.poison(error, SealedWrite::leave_unknown, Some(sealed));
            }
            Durability::Synced
        } else {
            Durability::Flushed
        };
        let SealedWrite { write_group, bytes, entries, permits, resize, .. } = sealed;
        let update = self.appender.with_queue(|queue| {
            queue.written(bytes);
            queue.shrunk(self.segment.id(), saved);
            queue.groups().due_update()
        });
        if let Some(update) = update {
            self.maintenance.add(Job::Summarise(update));
        }
        write_group.resolve(WriteOutcome::Stored(entries, level));
        // Releases the producer's byte budget, which may trigger further appends.
        drop(permits);
        if let Some(resize) = resize {
            self.commit_resize(resize.to);
        }
    }

    fn commit_resize(&mut self, routes: Arc<Routes>) {
        let (partitions, routing) = (routes.meta().count().get(), routes.meta().epoch().get());
        if let Err(e) = resize::commit(&self.stream, routes) {
            let operation = resize::operation(&self.stream, partitions);
            let error = poisoned(operation, &self.stream.folder.at(META), e);
            return self.poison(error, |_, _| {}, None);
        }
        self.routing = routing;
        tracing::info!(log = self.stream.info.name, partitions, routing, "resized the log");
        self.end_resize(Ok(()));
    }

    fn end_resize(&mut self, result: Result<(), Error>) {
        if let Some(reply) = self.resizing.take() {
            // The caller may have dropped its future.
            let _ = reply.send(result);
        }
    }

    /// Adds the written frames to the segment's sparse index.
    fn index_frames(&self, sealed: &SealedWrite, layout: &Layout, at: u64) {
        let mut cached = self.segment.cached();
        if let Some(sparse_index) = &mut cached.sparse_index {
            for entry in &sealed.entries {
                let (batch, frame) = layout.locate(entry.at as usize);
                let (batch, frame) = (at as u32 + batch as u32, at as u32 + frame as u32);
                sparse_index
                    .add(entry.partition, IndexEntry { offset: entry.offset, batch, frame });
            }
        }
    }

    fn blank(&self) -> BatchHeader {
        BatchHeader {
            body: 0,
            records: 0,
            log_number: self.log_number,
            open_count: self.config.open_count,
            log_time: self.time,
            synced: self.synced,
            routing: self.routing,
            flags: 0,
            codec: 0,
            stamp: None,
        }
    }

    /// Syncs all written data and publishes it to readers.
    fn sync(&mut self) -> io::Result<()> {
        let Some((_, ends)) = &mut self.unsynced else { return Ok(()) };
        #[cfg(feature = "metrics")]
        self.timed_sync.sync(&*self.file)?;
        #[cfg(not(feature = "metrics"))]
        self.file.sync()?;
        let ends = std::mem::take(ends);
        self.unsynced = None;
        self.synced = StreamPosition { segment: self.segment.id(), byte: self.byte };
        self.segment.publish(self.byte);
        self.stream.publish(ends);
        if self.byte >= self.checkpointed + CHECKPOINT_BYTES {
            self.checkpointed = self.byte;
            self.checkpoint.write(self.extent());
        }
        Ok(())
    }

    /// What is durable, without a final mark: closing may overwrite that.
    fn extent(&self) -> Extent {
        Extent { file: self.segment.id(), bytes: self.marked.unwrap_or(self.synced.byte) }
    }

    /// Starts a new segment. On failure, `roll` is returned if nothing has changed.
    fn roll(
        &mut self,
        roll: SegmentRoll,
        time: i64,
    ) -> Result<(), (io::Error, Option<SegmentRoll>)> {
        if let Err(e) = self.sync() {
            return Err((io::Error::other(e), None));
        }
        // Nothing would overwrite the removed records in the rest of a sealed segment.
        if let Err(e) = self.stale.wipe(&*self.file) {
            return Err((e, Some(roll)));
        }
        let header = SegmentHeader {
            log: self.stream.log,
            codecs: self.config.codec.bit(),
            id: self.segment.id() + 1,
            open_count: self.config.open_count,
            log_number: roll.log_number,
            log_time: time,
            previous_end: self.byte,
            base: roll.base.clone(),
            is_recycled: false,
        };
        let partitions = roll.base.len();
        let table = roll.table.as_ref().map(|table| {
            let (salt, at) = (header.salt(), SegmentHeader::size(partitions) as u64);
            let (log_number, log_time) = (header.log_number, header.log_time);
            let blank = BatchHeader { log_number, log_time, ..self.blank() };
            layout::table_batch(table.clone(), blank, salt, at)
        });
        let table = table.as_deref().unwrap_or_default();
        let folder = &self.stream.folder;
        let (segment, file) = match folder.begin(header, table, partitions, folder.segment_bytes) {
            Ok(begun) => begun,
            Err(e) => return Err((e, Some(roll))),
        };
        let old = std::mem::replace(&mut self.segment, Arc::clone(&segment));
        self.file = file;
        self.stale = StaleTail::of(&segment);
        self.marked = None;
        self.byte = segment.end();
        self.synced = StreamPosition { segment: segment.id(), byte: self.byte };
        self.checkpointed = self.byte;
        self.checkpoint.write_synced(self.extent());
        // Queue the index before the segment counts as sealed: retention removes only indexed
        // segments.
        self.maintenance.add(Job::Index(old, roll.rolled.groups));
        self.stream.push(segment);
        if self.maintenance.rules().is_enabled() {
            self.maintenance.request_retention();
        }
        self.maintenance.add(Job::Spare);
        Ok(())
    }

    /// Extends a small segment with synced zeros, so that it holds `bytes`. If the error is a full
    /// disk, nothing has changed.
    fn allocate(&mut self, bytes: u64) -> io::Result<()> {
        let size = self.segment.size().max(self.byte);
        let Some(grown) = self.stream.folder.sizes().grown(size, bytes) else { return Ok(()) };
        // Records first: if the sync of the zeros fails, it must not leave them in doubt.
        self.sync().map_err(io::Error::other)?;
        if let Err(e) = zero_fill(&*self.file, size..grown) {
            // Free the space. The original error matters more than a failure here.
            let _ = self.file.set_size(size);
            return Err(e);
        }
        self.segment.set_size(grown);
        self.maintenance.add(Job::Spare);
        Ok(())
    }

    /// Zeroes a refused write. Otherwise recovery could find its batches after a later write that
    /// ends where one of them starts, or its frames inside a later torn write.
    fn wipe_failed_write(&self, at: u64, bytes: usize) -> io::Result<()> {
        // What lies beyond the end was never written, and there may be no room for zeros.
        let end = (at + bytes as u64).min(self.file.size()?);
        wipe(&*self.file, at, end)
    }

    /// Handles a full disk: refuses everything unwritten. The log stays usable.
    fn refuse(&mut self, sealed: SealedWrite, cause: io::Error) {
        let operation = format!("append to log \"{}\"", self.stream.info.name);
        let mut error = system(operation, &self.segment.path, cause);
        let segment_bytes = self.stream.folder.segment_bytes;
        if let Some(needed) = self.maintenance.rules().space_needed(segment_bytes) {
            error = error.with_hint(format!(
                "the disk is full; with `segment_bytes({segment_bytes})` retention needs {} MiB \
                 for segments, plus those with unfinished records (see `procession status`); free \
                 some space, or lower `segment_bytes` or the retention limits",
                needed.div_ceil(1 << 20)
            ));
            // No roll will trigger retention now, and its last run may have failed.
            self.maintenance.request_retention();
        }
        let position =
            WritePosition { segment: self.segment.id(), salt: self.segment.salt, byte: self.byte };
        let (write_groups, backlog, was_full) = self.appender.undo(sealed, position);
        if !was_full {
            // Senders with buffered receipts get no error for these records.
            let records: usize =
                write_groups.iter().map(|write_group| write_group.entries.len()).sum();
            tracing::warn!(log = self.stream.info.name, records, "{error}");
        }
        for write_group in write_groups {
            write_group.refuse(error.clone());
        }
        backlog.refuse(&error);
        self.end_resize(Err(error));
        // A change to the producer table may be waiting for room in the queue.
        self.stream.notify();
    }

    /// Handles a failed write or sync: stops writing and fails all waiters.
    fn poison(
        &mut self,
        error: Error,
        resolve: impl FnOnce(SealedWrite, Error),
        attempted: Option<SealedWrite>,
    ) {
        let (rest, backlog) = self.appender.fail(error.clone());
        self.stopped = true;
        tracing::error!(log = self.stream.info.name, "{error}");
        if let Some(sealed) = attempted {
            resolve(sealed, error.clone());
        }
        for sealed in rest {
            sealed.refuse(error.clone());
        }
        backlog.refuse(&error);
        self.end_resize(Err(error.clone()));
        self.stream.close(error);
    }

    /// Writes and syncs a mark: a batch header without records.
    fn mark(&mut self, flags: u16) -> io::Result<()> {
        let mut bytes = [0; BATCH_HEADER];
        BatchHeader { flags, ..self.blank() }.encode(&mut bytes, self.segment.salt, self.byte);
        match self.stale.write(&*self.file, &bytes, self.byte) {
            // A mark is optional; the next write overwrites this one.
            Err(e) if is_full(&e) => return Ok(()),
            written => written?,
        }
        self.file.sync()?;
        self.marked = Some(self.byte);
        self.byte += BATCH_HEADER as u64;
        self.synced.byte = self.byte;
        self.segment.publish(self.byte);
        Ok(())
    }

    /// Whether a mark can follow the last batch.
    fn reserve_mark(&mut self) -> io::Result<bool> {
        match self.allocate(self.byte + BATCH_HEADER as u64) {
            Err(e) if is_full(&e) => return Ok(false),
            allocated => allocated?,
        }
        Ok(self.appender.with_queue(|queue| queue.reserve_mark(self.segment.id(), self.byte)))
    }

    fn idle(&mut self) -> Result<StepOutcome, io::Error> {
        let Some(due) = self.next_due() else { return Ok(StepOutcome::Idle(None)) };
        let now = self.appender.clock().now();
        if now < due {
            return Ok(StepOutcome::Idle(Some(due - now)));
        }
        if self.unsynced.is_some() {
            self.sync()?;
            return Ok(StepOutcome::More);
        }
        self.unproven_since = None;
        if self.reserve_mark()? {
            self.mark(QUIET)?;
            self.checkpoint.write(self.extent());
            return Ok(StepOutcome::More);
        }
        Ok(StepOutcome::Idle(None))
    }

    /// Syncs, and writes the closing mark.
    fn close(&mut self) -> io::Result<()> {
        self.sync()?;
        // Only zeros after the mark show that no later run has written there. Without them, the next open recovers.
        match self.stale.wipe(&*self.file) {
            Err(e) if is_full(&e) => return Ok(()),
            wiped => wiped?,
        }
        if self.reserve_mark()? {
            return self.mark(CLOSED);
        }
        // In a full segment, overwrite the last mark. A torn write then loses only the proof of the
        // last write group, not its records.
        if let Some(at) = self.marked {
            (self.byte, self.synced.byte) = (at, at);
            self.mark(CLOSED)?;
        }
        Ok(())
    }
}

impl Worker for Writer {
    fn parker(&self) -> &Arc<Parker> {
        self.appender.parker()
    }

    fn step(&mut self) -> StepOutcome {
        if self.stopped {
            return StepOutcome::Stop;
        }
        if self.resizing.is_none() {
            self.resizing = self.appender.next_resize();
        }
        let (sealed, state) = self.appender.next_write();
        if let Some(sealed) = sealed {
            self.write(sealed);
            return StepOutcome::More;
        }
        let operation = format!("sync log \"{}\"", self.stream.info.name);
        match state {
            State::Open => match self.idle() {
                Ok(pace) => pace,
                Err(e) => {
                    let error = poisoned(operation, &self.segment.path, e);
                    self.poison(error, |_, _| {}, None);
                    StepOutcome::Stop
                }
            },
            State::Closing => {
                if !self.appender.with_queue(|queue| queue.is_empty()) {
                    return StepOutcome::More;
                }
                match self.close() {
                    Ok(()) => {
                        self.checkpoint.write_synced(self.extent());
                        super::shutdown::save(&self.appender, &self.segment, &*self.file);
                        let operation = format!("wait for log \"{}\"", self.stream.info.name);
                        self.stream.close(Error::new(ErrorKind::Closed, operation));
                    }
                    Err(e) => {
                        let error = poisoned(operation, &self.segment.path, e);
                        self.poison(error, |_, _| {}, None);
                    }
                }
                self.stopped = true;
                StepOutcome::Stop
            }
            State::Failed(_) => StepOutcome::Stop,
        }
    }
}

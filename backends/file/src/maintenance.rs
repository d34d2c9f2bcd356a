//! Background jobs: indexing sealed segments, preallocating the spare segment, and retention.
//!
//! ```text
//!  this worker: request ──> progress writer: decide, sync ──> this worker: delete
//! ```
//!
//! Retention runs after a roll, after a commit while segments are pinned, when a segment reaches
//! its maximum age, and on request. At most one decision is in flight.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use procession_core::{Budget, Error, ErrorKind, LETTER_HEADER, Letter, Offset, Partition, Want};

use crate::append::appender::Appender;
use crate::disk::Clock;
use crate::errors::system;
use crate::read::reader::Reader;
use crate::requests::mailbox::{Mailbox, Reply};
use crate::requests::maintenance::{Job, MaintenanceQueue, RetentionResult, Work};
use crate::requests::progress::ProgressRequest;
use crate::requests::read::ReadClient;
use crate::retention::monitor::PinMonitor;
use crate::retention::report::Trimmed;
use crate::segment::file::Segment;
use crate::segment::folder::{Allocation, Reuse};
use crate::segment::index::{self, GroupsFile, GroupsList, SparseIndex};
use crate::segment::lookup::{GroupLast, Lookup};
use crate::segment::stream::SegmentStream;
use crate::segment::summary::Update;
use crate::worker::{Parker, StepOutcome, Worker};

/// How many expired subscription names are kept for the next `trim` report.
const EXPIRED_MAX: usize = 1000;
/// Zeroing is skipped only while segments fill this quickly. A slower log gains nothing from it, and
/// would keep the bytes of removed records for long.
const BUSY_SEGMENT_MS: u64 = 10_000;
/// The spare is only reserved while segments fill this quickly. The writes of a slower log are small, and are synced
/// faster into written zeros.
const FAST_SEGMENT_MS: u64 = 2_000;
/// The shortest pause between two checks whether a quiet dead-letter log needs a new segment.
const ROLL_CHECK_MIN_MS: i64 = 1000;
/// A dead-letter log with this many segments beyond its age limit is not rolled by age.
const OVERDUE_MAX: usize = 2;

#[derive(Debug)]
pub(crate) struct MaintenanceWorker {
    stream: Arc<SegmentStream>,
    appender: Arc<Appender>,
    jobs: Arc<MaintenanceQueue>,
    progress: Arc<Mailbox<ProgressRequest>>,
    clock: Arc<dyn Clock>,
    /// A retention decision is in flight. The spare is created after it.
    deciding: bool,
    /// When retention must run again, as wall time in ms.
    due: Option<i64>,
    expired: VecDeque<Arc<str>>,
    pins: PinMonitor,
    /// Whether it is a dead-letter or park log; `None` until a record has been read.
    holds_letters: Option<bool>,
    /// Advanced while there is no other job.
    update: Option<Update>,
    /// Whether the last attempt to create the spare failed; only the first failure is logged.
    spare_failed: bool,
}

impl MaintenanceWorker {
    pub(crate) fn new(
        stream: Arc<SegmentStream>,
        appender: Arc<Appender>,
        jobs: Arc<MaintenanceQueue>,
        progress: Arc<Mailbox<ProgressRequest>>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self {
            pins: PinMonitor::new(stream.info.name.as_str().into()),
            stream,
            appender,
            jobs,
            progress,
            clock,
            deciding: false,
            due: None,
            expired: VecDeque::new(),
            holds_letters: None,
            update: None,
            spare_failed: false,
        }
    }

    fn index(&self, segment: &Arc<Segment>, mut groups: Vec<GroupLast>) {
        let lookup: Arc<dyn Lookup> = match self.write_index(segment, &mut groups) {
            Ok(file) => Arc::new(file),
            Err(e) => {
                let error = system("write the index", &self.stream.folder.index(segment.id()), e);
                let log = &self.stream.info.name;
                tracing::warn!(log, "{error}; its keys stay in memory until the log is reopened");
                Arc::new(GroupsList::new(groups))
            }
        };
        self.appender.with_groups(|groups| groups.indexed(segment.id(), lookup));
    }

    fn summarise(&mut self) {
        let Some(mut update) = self.update.take() else { return };
        match update.step() {
            Ok(None) => self.update = Some(update),
            Ok(summary) => self.appender.with_groups(|groups| groups.summarised(summary)),
            Err(e) => {
                // Retention may have removed the index since the update was planned.
                if e.kind() != std::io::ErrorKind::NotFound {
                    let log = &self.stream.info.name;
                    tracing::warn!(
                        log,
                        "cannot read an index; appends of new keys will be slower: {e}"
                    );
                }
                self.appender.with_groups(|groups| groups.summarised(None));
            }
        }
    }

    fn write_index(
        &self,
        segment: &Arc<Segment>,
        groups: &mut Vec<GroupLast>,
    ) -> std::io::Result<GroupsFile> {
        let stream = &*self.stream;
        // The writer left its file open, so it counts against the open-file limit.
        stream.files.touch(segment);
        let (path, id, end) = (stream.folder.index(segment.id()), segment.id(), segment.end());
        let partitions = stream.width();
        let sparse_index =
            segment.cached().sparse_index.clone().unwrap_or_else(|| SparseIndex::new(partitions));
        index::write(&*stream.folder.disk, &path, stream.log, id, end, &sparse_index, groups)?;
        // Once its segment is removed it cannot be rebuilt.
        stream.folder.disk.sync_dir(&stream.folder.path)?;
        let read = index::read(&stream.folder.disk, &path, stream.log, id, end, partitions)?;
        let Some((_, lookup)) = read else {
            return Err(std::io::Error::other(
                "the index failed verification right after it was written",
            ));
        };
        segment.cached().indexed = true;
        stream.files.limit_indexes();
        Ok(lookup)
    }

    fn ensure_spare(&mut self) {
        let active_bytes = self.stream.segments().last().map_or(0, |active| active.size());
        let now = self.clock.wall().as_millis();
        let is_fast = match &self.stream.segments()[..] {
            // The first full-size spare is due when this segment is half full.
            [first] if first.size() > self.stream.folder.sizes().fitting(0) => {
                first.header.log_time.abs_diff(now) < FAST_SEGMENT_MS / 2
            }
            _ => self.fills_segments_within(FAST_SEGMENT_MS),
        };
        let how = if is_fast { Allocation::Reserved } else { Allocation::Written };
        let made = self.stream.folder.ensure_spare(active_bytes, how);
        let reported = std::mem::replace(&mut self.spare_failed, made.is_err());
        if let (Err(e), false) = (made, reported) {
            let error = system("preallocate the next segment", &self.stream.folder.path, e);
            tracing::warn!(log = self.stream.info.name, "{error}");
        }
    }

    /// Asks the progress writer which segments to remove.
    fn start_retention(&mut self, replies: Vec<Reply<Trimmed>>) {
        let (jobs, segments) = (Arc::clone(&self.jobs), self.stream.segments());
        self.deciding = true;
        self.check_letters();
        let then = move |result| jobs.add(Job::Free(result, replies));
        self.progress.send(ProgressRequest::Trim(segments, Box::new(then)));
    }

    /// Finds out whether the log holds letters. Such a log is often quiet, and its payloads must expire even so.
    fn check_letters(&mut self) {
        let rules = self.jobs.rules();
        if self.holds_letters.is_none() && rules.removes_only_finished() {
            let found = starts_with_control_record(&self.stream);
            // Retention is a way to get rid of a damaged segment. After another error, the next run reads again.
            let may_hold = found.as_ref().is_err_and(|error| error.kind() != ErrorKind::Corrupt);
            self.holds_letters = found.unwrap_or_default();
            self.jobs.set_keeps_letters(self.holds_letters.unwrap_or(may_hold));
        }
        let (segments, now) = (self.stream.segments(), self.clock.wall().as_millis());
        if self.holds_letters == Some(true)
            && let Some((after, active)) = rules.roll_after().zip(segments.last())
            && active.header.log_time.saturating_add(after) <= now
            // While a letter keeps old segments from expiring, each new one would only take more space.
            && segments.get(OVERDUE_MAX).is_none_or(|it| now < it.header.log_time.saturating_add(after.saturating_mul(4)))
            && active.header.log_number < self.appender.with_queue(|queue| queue.last().0)
        {
            self.appender.roll(active.id());
        }
    }

    fn remove_segments(&mut self, result: RetentionResult) -> Result<Trimmed, Error> {
        let (mut decision, expired) = result?;
        if decision.has_letters && self.holds_letters.replace(true) != Some(true) {
            self.jobs.request_retention();
        }
        self.pins.report(&mut decision, self.clock.wall().as_millis());
        if let Some(after) =
            self.jobs.rules().roll_after().filter(|_| self.holds_letters != Some(false))
        {
            decision.wake_at(Some(
                self.clock.wall().as_millis().saturating_add(after.max(ROLL_CHECK_MIN_MS)),
            ));
        }
        self.due = decision.due;
        let log = &self.stream.info.name;
        for subscription in &expired {
            tracing::warn!(log, %subscription, "subscription expired; its progress was deleted");
        }
        for (subscription, partition, offset) in &decision.overtaken {
            tracing::warn!(log, %subscription, %partition, %offset, "retention removed unfinished records");
        }
        self.expired.extend(expired);
        let surplus = self.expired.len().saturating_sub(EXPIRED_MAX);
        self.expired.drain(..surplus);
        let reuse = self.reuse();
        let removed = self.stream.remove(&decision.segments);
        let mut earliest = decision.earliest;
        earliest.resize(self.stream.readable().get() as usize, 0);
        let mut trimmed = Trimmed {
            segments: removed.len() as u64,
            bytes: removed.iter().map(|segment| segment.size()).sum(),
            earliest: earliest.into_iter().map(Offset::new).collect(),
            pinned_by: decision.pins,
            expired: Vec::new(),
        };
        if !removed.is_empty() {
            let oldest = self.stream.segments().first().map_or(0, |segment| segment.id());
            let lost =
                self.appender.with_groups(|groups| groups.removed(&decision.segments, oldest));
            let folder = &self.stream.folder;
            // One file that cannot be removed must not keep the others on disk.
            let mut freed = Ok(());
            for segment in &removed {
                let released = folder.release(&segment.path, segment.size(), reuse);
                let released =
                    released.map_err(|e| system("delete a segment or its index", &segment.path, e));
                freed = freed.and(released);
            }
            for id in lost {
                let path = folder.index(id);
                let unlinked = folder
                    .unlink(&path)
                    .map_err(|e| system("delete a segment or its index", &path, e));
                freed = freed.and(unlinked);
            }
            freed?;
            let synced = folder.disk.sync_dir(&folder.path);
            synced.map_err(|e| system("delete a segment or its index", &folder.path, e))?;
        }
        trimmed.expired = self.expired.iter().cloned().collect();
        Ok(trimmed)
    }

    fn reuse(&self) -> Reuse {
        if self.fills_segments_within(BUSY_SEGMENT_MS) { Reuse::Unchanged } else { Reuse::Zeroed }
    }

    /// Whether the last sealed segment was begun less than this long ago.
    fn fills_segments_within(&self, ms: u64) -> bool {
        let now = self.clock.wall().as_millis();
        matches!(&self.stream.segments()[..], [.., sealed, _] if sealed.header.log_time.abs_diff(now) < ms)
    }

    fn reply(&mut self, trimmed: Result<Trimmed, Error>, replies: Vec<Reply<Trimmed>>) {
        // The caller may have dropped its future.
        for reply in replies {
            if reply.send(trimmed.clone()).is_ok() && trimmed.is_ok() {
                self.expired.clear();
            }
        }
    }

    /// The time until retention must run again.
    fn until_due(&self) -> Option<Duration> {
        let now = self.clock.wall().as_millis();
        let wait = self.due?.saturating_sub(now);
        Some(Duration::from_millis(u64::try_from(wait).unwrap_or(0)))
    }
}

impl Worker for MaintenanceWorker {
    fn parker(&self) -> &Arc<Parker> {
        self.jobs.parker()
    }

    fn step(&mut self) -> StepOutcome {
        let due = self.until_due();
        let Work { job, retention: trim, closed } =
            self.jobs.next(due == Some(Duration::ZERO), self.deciding);
        let started = trim.is_some();
        if let Some(replies) = trim {
            self.due = None;
            self.start_retention(replies);
        }
        match job {
            // An index is a cache: without it the groups stay in memory, and the next open
            // rebuilds it.
            Some(Job::Index(segment, groups)) => {
                self.index(&segment, groups);
                StepOutcome::More
            }
            Some(Job::Summarise(update)) => {
                self.update = Some(update);
                StepOutcome::More
            }
            // Wait for the decision: a removed segment may become the spare.
            Some(Job::Spare) if self.deciding && !closed => StepOutcome::More,
            // If this fails, the next roll creates the spare itself and reports the error.
            Some(Job::Spare) => {
                self.ensure_spare();
                StepOutcome::More
            }
            Some(Job::Free(result, replies)) => {
                self.deciding = false;
                let trimmed = self.remove_segments(result);
                if let Err(error) = &trimmed {
                    tracing::warn!(log = self.stream.info.name, "retention failed: {error}");
                }
                self.reply(trimmed, replies);
                self.ensure_spare();
                StepOutcome::More
            }
            None if started => StepOutcome::More,
            None if closed => {
                if self.deciding {
                    self.ensure_spare();
                }
                // If this fails, the next open does it.
                let _ = self.stream.folder.wipe_spare();
                StepOutcome::Stop
            }
            None if self.update.is_some() => {
                self.summarise();
                StepOutcome::More
            }
            None if self.deciding => StepOutcome::Idle(None),
            None => StepOutcome::Idle(due),
        }
    }
}

/// Whether the log starts with a control record, as a dead-letter log does until retention first removes something;
/// `None` while it is empty. A letter proves nothing, because it may have been forwarded.
fn starts_with_control_record(stream: &Arc<SegmentStream>) -> Result<Option<bool>, Error> {
    let (one, earliest) = (Budget::new(1, 1), stream.watermarks().earliest().to_vec());
    let wants = (0..stream.readable().get()).zip(earliest).map(|(partition, from)| Want {
        partition: Partition::new(partition),
        from: Offset::new(from),
        max: one,
    });
    // It reads no history, which is all that asks for a group's last offset.
    let mut reader =
        Reader::new(&ReadClient::new(Arc::clone(stream)), Some(Box::new(|_, _, _| Ok(None))));
    let chunks = reader.read(&wants.collect::<Vec<_>>(), one)?;
    let first = chunks.iter().flat_map(|chunk| &chunk.records).next();
    Ok(first.map(|stored| {
        stored.headers().get(LETTER_HEADER).is_some() && Letter::read(stored).is_none()
    }))
}

//! The steps of opening a log: folder, lock, metadata, recovery and progress store.

use std::sync::Arc;

use procession_core::random_u64;
use procession_core::{
    Durability, Error, ErrorKind, LocalMembership, LogInfo, LogUuid, Offset, Router, SipRouter,
};

use super::{OpenOptions, PARTITIONS};
use crate::api::handles::Handles;
use crate::api::parts::Parts;
use crate::append::appender::Appender;
use crate::append::queue::{AppendQueue, Limits, WritePosition};
use crate::append::writer::{Writer, WriterConfig};
use crate::disk::{DiskFile, Kind, parent, read_whole, write_all};
use crate::errors::{already_exists, is_full, system};
use crate::format::batch::BATCH_HEADER;
use crate::format::frame::FRAME_HEADER;
use crate::format::meta::{BadMeta, Meta};
use crate::format::segment::SegmentHeader;
use crate::progress::{NAMES, ProgressWriter, RetentionContext, removed_segments};
use crate::recovery::inspect::Inspector;
use crate::recovery::repair::Recovery;
use crate::recovery::report::{ProgressAhead, RecoveryReport};
use crate::requests::mailbox::Mailbox;
use crate::requests::maintenance::{Job, MaintenanceQueue};
use crate::requests::read::ReadClient;
use crate::retention::policy::RetentionRules;
use crate::segment::checkpoint::Extent;
use crate::segment::folder::{
    Folder, LOCK, META, UNFINISHED_BACKUP, create_folder, is_system_entry,
};
use crate::segment::shutdown::CLEAN_SHUTDOWN;
use crate::segment::stream::SegmentStream;
use crate::socket::{bind, living_member};
use crate::stored_limits;

impl OpenOptions {
    /// Opens the log without starting its threads.
    pub(crate) fn open_parts(self) -> Result<Parts, Error> {
        self.check(self.partitions.unwrap_or(PARTITIONS))?;
        let lock = self.lock_folder()?;
        // Bound before recovery, so that a client that finds the log locked can connect and wait.
        let listener = (self.socket && self.disk.is_real()).then(|| bind(&self.path)).flatten();
        if !self.socket && self.disk.is_real() {
            self.refuse_unserved_members()?;
        }
        let mut report = RecoveryReport::default();
        let folder = Folder::new(Arc::clone(&self.disk), self.path.clone(), self.segment_bytes);
        let names =
            self.disk.list(&self.path).map_err(|e| system("open the log", &self.path, e))?;
        let (meta, router) = self.meta(&folder, &names)?;
        self.check(meta.width().get())?;
        let mut ids: Vec<u64> = names.iter().filter_map(|name| Folder::parse(name)).collect();
        ids.sort_unstable();
        let has_progress = NAMES.iter().any(|name| names.iter().any(|n| n == name));
        let partitions = meta.width().get() as usize;
        folder.wipe_spare().map_err(|e| system("open the log", &folder.path, e))?;
        let files = Inspector {
            folder: &folder,
            log: meta.log,
            partitions,
            skip_corruption: self.skip_corruption,
        };
        let mut recovery = Recovery {
            files,
            routing: meta.epoch().get(),
            groups_max: self.groups_max.max(1),
            codec: self.compression.codec(),
            now: self.clock.wall().as_millis(),
            trims: removed_segments(&folder, meta.log),
        };
        if ids.is_empty() && has_progress {
            return Err(files.end_missing(files.reached()?.max(1)));
        }
        self.check_space(&folder, &names)?;
        let recovered = recovery.run(&ids, &mut report)?;
        let Some(active) = recovered.segments.last().map(Arc::clone) else {
            return Err(self
                .error(ErrorKind::Corrupt)
                .with_hint("the log has no segments; restore them from a backup"));
        };
        folder.drop_stale_indexes(&names, recovered.segments[0].id()..active.id());
        if names.iter().any(|name| name == CLEAN_SHUTDOWN) {
            // If it stays, the new generation of the progress file marks it as stale.
            let _ = folder.unlink(&folder.at(CLEAN_SHUTDOWN));
        }
        // Created after the first segment: a progress store without segments indicates data loss.
        let progress = Arc::new(Mailbox::default());
        let (begun, skip) = (recovered.log_number > 0, self.skip_corruption);
        let maintenance = MaintenanceQueue::new().with_rules(
            self.rules,
            self.stored_limits(&folder, &names)?,
            self.is_shared,
        );
        let (maintenance, membership) = (Arc::new(maintenance), LocalMembership::new());
        let context = RetentionContext {
            log: LogUuid::from_u128(meta.log),
            clock: Arc::clone(&self.clock),
            membership: membership.clone(),
            maintenance: Arc::clone(&maintenance),
            earliest: recovered.segments[0].header.base.clone(),
            first_added: meta.partitions,
        };
        let mut progress_writer = ProgressWriter::open(
            &folder,
            meta.log,
            begun,
            skip,
            self.progress_bytes,
            Arc::clone(&progress),
            context,
        )?;
        progress_writer.adopt(recovered.trims)?;
        // Opening the progress store has synced the folder, so the segment's name is durable.
        let checkpoint = files.checkpoint();
        let current = checkpoint.read().is_some_and(|extent| extent.file == active.id());
        if !current || !report.segments_missing.is_empty() {
            checkpoint.write_synced(Extent { file: active.id(), bytes: recovered.byte });
        }
        recovery.release_removed(&ids)?;
        // An offset that any progress covers was delivered, so it is never reused.
        let mut next = recovered.next;
        let floors = progress_writer.floors(meta.log, partitions)?;
        for (partition, floor) in floors.into_iter().enumerate() {
            let end = next[partition];
            if floor > end {
                report.progress_ahead.push(ProgressAhead {
                    partition: partition as u32,
                    end: Offset::new(end),
                    named: Offset::new(floor),
                });
                next[partition] = floor;
            }
        }
        // Offsets below the ends of the last resize belong to earlier epochs, even if their records were lost.
        for (next, end) in next.iter_mut().zip(meta.resizes.last().map_or(&[][..], |it| &it.ends)) {
            *next = end.get().max(*next);
        }
        let position =
            WritePosition { segment: active.id(), salt: active.salt, byte: recovered.byte };
        let limits = Limits {
            log: meta.log,
            open_count: recovered.open_count,
            round_bytes_max: self.round_bytes(partitions),
            segment_bytes: self.segment_bytes,
            segment_header: SegmentHeader::size(partitions) as u64,
        };
        let queue = AppendQueue::new(
            limits,
            next.clone(),
            recovered.log_number,
            recovered.time,
            recovered.groups,
            recovered.producers,
            position,
        );
        let stream = Arc::new(self.stream(folder, &meta, router, true));
        stream.reset(recovered.segments, next);
        report.log(&stream.info.name);
        if maintenance.rules().is_enabled() {
            maintenance.request_retention();
        }
        maintenance.add(Job::Spare);
        let Self { clock, durability, sync_lag, compression, .. } = self;
        let appender =
            Arc::new(Appender::new(Arc::clone(&stream), Arc::clone(&clock), durability, queue));
        let config =
            WriterConfig { open_count: recovered.open_count, codec: compression.codec(), sync_lag };
        let writer = Writer::new(
            config,
            Arc::clone(&appender),
            Arc::clone(&maintenance),
            active,
            recovered.file,
            recovered.byte,
            recovered.proven,
        );
        let reads = ReadClient::new(Arc::clone(&stream));
        let handles = Handles { stream, appender, reads, progress, maintenance, membership, clock };
        Ok(Parts { handles, report, listener, lock, writer, progress_writer })
    }

    fn stored_limits(&self, folder: &Folder, names: &[String]) -> Result<RetentionRules, Error> {
        match !self.rules.is_enabled() && names.iter().any(|name| name == stored_limits::NAME) {
            true => stored_limits::read(folder),
            false => Ok(RetentionRules::default()),
        }
    }

    /// The stream of the log, without segments yet.
    pub(super) fn stream(
        &self,
        folder: Folder,
        meta: &Meta,
        router: Arc<dyn Router>,
        writable: bool,
    ) -> SegmentStream {
        let info = LogInfo {
            uuid: LogUuid::from_u128(meta.log),
            name: self.name.clone().unwrap_or_else(|| self.path.display().to_string()),
            partitions: meta.count(),
            routing: meta.epoch(),
            router,
            delivers: Durability::Synced,
            sequences: true,
            rereadable: true,
            absorbs: writable,
            record_bytes_max: self.record_bytes_max,
        };
        SegmentStream::new(&info, meta.clone(), folder, self.skip_corruption, self.open_files_max)
    }

    pub(super) fn check(&self, partitions: u32) -> Result<(), Error> {
        let config = |hint: String| Err(self.error(ErrorKind::Config).with_hint(hint));
        if self.partitions == Some(0) {
            return config("`partitions(0)` is invalid; a log needs at least one partition".into());
        }
        if self.durability > Durability::Synced {
            return config(format!(
                "a file log does not support durability \"{}\"; use \"synced\" or lower",
                self.durability
            ));
        }
        if self.open_files_max < 4 {
            return config(format!(
                "`open_files_max({})` is too low; use at least 4",
                self.open_files_max
            ));
        }
        if self.segment_bytes > u64::from(u32::MAX) {
            return config("`segment_bytes` must be below 4 GiB".into());
        }
        let count = partitions;
        let partitions = partitions as usize;
        if SegmentHeader::size(partitions) as u64 > self.segment_bytes / 2 {
            return config(format!(
                "{count} partitions are too many for segments of {} bytes; raise `segment_bytes` \
                 or use fewer partitions",
                self.segment_bytes
            ));
        }
        let largest = self.record_bytes_max.saturating_add(FRAME_HEADER + BATCH_HEADER);
        if largest > self.round_bytes(partitions) {
            return config(format!(
                "`record_bytes_max` ({} bytes) does not fit into one write of {} bytes; a write \
                 is limited by `round_bytes_max` ({}) and by half of `segment_bytes` ({}); raise \
                 these or lower `record_bytes_max`",
                self.record_bytes_max,
                self.round_bytes(partitions),
                self.round_bytes_max,
                self.segment_bytes
            ));
        }
        Ok(())
    }

    /// Raises the size limits so that a record of this size fits.
    pub(crate) fn with_room_for(mut self, record_bytes: usize) -> Self {
        if record_bytes > self.record_bytes_max {
            let largest = record_bytes.saturating_add(FRAME_HEADER + BATCH_HEADER);
            self.record_bytes_max = record_bytes;
            self.round_bytes_max = self.round_bytes_max.max(largest);
            self.segment_bytes = self.segment_bytes.max(2 * largest as u64 + (1 << 20));
        }
        self
    }

    /// The effective write limit: two writes and a mark must fit into a segment.
    fn round_bytes(&self, partitions: usize) -> usize {
        let header = SegmentHeader::size(partitions) as u64;
        let half = self.segment_bytes.saturating_sub(header) / 2;
        let half = half.saturating_sub(BATCH_HEADER as u64);
        self.round_bytes_max.min(usize::try_from(half).unwrap_or(usize::MAX))
    }

    pub(super) fn error(&self, kind: ErrorKind) -> Error {
        Error::new(kind, "open the log").at_path(&self.path)
    }

    /// Creates the folder if necessary, and locks it.
    fn lock_folder(&self) -> Result<Arc<dyn DiskFile>, Error> {
        let fail = |e| system("open the log", &self.path, e);
        match self.disk.kind(&self.path).map_err(fail)? {
            Kind::Folder => {}
            Kind::File => {
                return Err(self
                    .error(ErrorKind::Mismatch)
                    .with_hint("it is a file, but a log is a folder; choose another path"));
            }
            Kind::Missing => match create_folder(&*self.disk, &self.path, "open the log") {
                // Another process created it first, and may not have synced its name yet.
                Err(error) if already_exists(&error) => {
                    self.disk.sync_dir(&parent(&self.path)).map_err(fail)?;
                }
                created => created?,
            },
        }
        self.refuse_foreign_folder()?;
        let path = self.path.join(LOCK);
        let lock = self.disk.open(&path, true).map_err(fail)?;
        if !lock.try_lock().map_err(fail)? {
            // Windows refuses to read a locked file.
            let holder = read_whole(&*lock).unwrap_or_default();
            let holder = String::from_utf8_lossy(&holder);
            let holder = holder.trim();
            return Err(self.error(ErrorKind::Locked).with_hint(format!(
                "the log is locked by {}; {}open it read-only, or close it there",
                if holder.is_empty() { "an unknown process" } else { holder },
                if cfg!(unix) { "open it with `shared()` in every process, " } else { "" }
            )));
        }
        // Only used in the `Locked` error of another open, so it is not synced.
        let me = self.entropy.map_or_else(whoami, |_| "a simulation".to_owned());
        match lock.set_size(0).and_then(|()| write_all(&*lock, me.as_bytes(), 0)) {
            Err(e) if !is_full(&e) => Err(fail(e)),
            _ => Ok(lock),
        }
    }

    /// Without a socket, the members of other processes could not hand over their partitions.
    fn refuse_unserved_members(&self) -> Result<(), Error> {
        let Some((process, subscription)) = living_member(&self.path) else { return Ok(()) };
        Err(self.error(ErrorKind::Locked).with_hint(format!(
            "process {process} shares the log and consumes subscription {subscription:?}; stop it, or remove \
             `socket(false)`"
        )))
    }

    /// Refuses a folder that is neither a log nor empty, before anything is written to it.
    fn refuse_foreign_folder(&self) -> Result<(), Error> {
        let names = self.disk.list(&self.path);
        let names = names.map_err(|e| system("open the log", &self.path, e))?;
        self.refuse_unfinished(&names)?;
        if names.iter().any(|name| name == META) {
            return Ok(());
        }
        let unfinished = [LOCK, "meta.new"];
        self.refuse_lost_meta(&names)?;
        match names
            .iter()
            .find(|name| !unfinished.contains(&name.as_str()) && !is_system_entry(name))
        {
            None => Ok(()),
            Some(name) => Err(self.error(ErrorKind::Mismatch).with_hint(format!(
                "the folder is not a log: it contains \"{name}\"; choose an empty folder or a new \
                 path"
            ))),
        }
    }

    /// Refuses a folder without metadata that holds other files of a log.
    pub(super) fn refuse_lost_meta(&self, names: &[String]) -> Result<(), Error> {
        let of_log =
            |name: &String| Folder::parse(name).is_some() || NAMES.contains(&name.as_str());
        if names.iter().any(of_log) {
            return Err(self.error(ErrorKind::Corrupt).at_path(self.path.join(META)).with_hint(
                "the file \"meta\" is missing; restore it from any backup that was made after the \
                 last resize",
            ));
        }
        Ok(())
    }

    /// A backup that was interrupted lacks records, progress, or both.
    pub(super) fn refuse_unfinished(&self, names: &[String]) -> Result<(), Error> {
        if names.iter().any(|name| name == UNFINISHED_BACKUP) {
            return Err(self.error(ErrorKind::Mismatch).with_hint(format!(
                "the folder is an interrupted backup (it contains \"{UNFINISHED_BACKUP}\"); \
                 delete it and run the backup again"
            )));
        }
        Ok(())
    }

    /// Reads the metadata and checks it against the options, or creates it.
    pub(super) fn meta(
        &self,
        folder: &Folder,
        names: &[String],
    ) -> Result<(Meta, Arc<dyn Router>), Error> {
        let path = folder.at(META);
        if !names.iter().any(|name| name == META) {
            let draw = |nth| self.entropy.map_or_else(random_u64, |entropy| draw(entropy, nth));
            let router = self.router.clone().unwrap_or_else(|| Arc::new(SipRouter::new(draw(0))));
            let log = (u128::from(draw(1)) << 64) | u128::from(draw(2));
            let partitions = self.partitions.unwrap_or(PARTITIONS);
            let meta =
                Meta { log, partitions, routing: 1, router: router.id(), resizes: Vec::new() };
            if meta.router.name.len() > 255 {
                let hint = "the router's name is longer than 255 bytes; use a shorter one";
                return Err(self.error(ErrorKind::Config).with_hint(hint));
            }
            let written = folder.replace(&path, &meta.encode());
            written.map_err(|e| system("create the log", &path, e))?;
            return Ok((meta, router));
        }
        let read = || read_whole(&*self.disk.open_read(&path)?);
        let bytes = read().map_err(|e| system("open the log", &path, e))?;
        let meta = Meta::decode(&bytes).map_err(|bad| match bad {
            BadMeta::Foreign => self
                .error(ErrorKind::Mismatch)
                .at_path(&path)
                .with_hint("the file is not the metadata of a log; check the path"),
            BadMeta::Newer(version) => {
                self.error(ErrorKind::Version).at_path(&path).with_hint(format!(
                    "the file has format version {version}, but this build reads only up to {}; \
                     upgrade the program",
                    crate::format::meta::VERSION
                ))
            }
            BadMeta::Damaged => self.error(ErrorKind::Corrupt).at_path(&path).with_hint(
                "the metadata is damaged; restore the file from any backup that was made after \
                 the last resize",
            ),
        })?;
        // An application must still start with its old setting after an operator's resize.
        if let Some(asked) =
            self.partitions.filter(|asked| meta.counts().all(|had| had.get() != *asked))
        {
            return Err(self.error(ErrorKind::Mismatch).with_hint(format!(
                "the log has {} partitions, but {asked} were requested; omit `partitions`, or \
                 change the count with `resize` first",
                meta.count()
            )));
        }
        let router = match &self.router {
            Some(router) => Arc::clone(router),
            None => Arc::new(SipRouter::new(meta.router.seed)),
        };
        if router.id() != meta.router {
            return Err(self.error(ErrorKind::Mismatch).with_hint(format!(
                "the log was created with router {}, but {} was requested, which would move \
                 groups to other partitions; use the original router",
                meta.router,
                router.id()
            )));
        }
        Ok((meta, router))
    }
}

/// The `nth` number that follows from `entropy` (splitmix64).
const fn draw(entropy: u64, nth: u64) -> u64 {
    let mut z = entropy.wrapping_add((nth + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// Describes this process for the lock file.
fn whoami() -> String {
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default().trim().to_owned();
    format!(
        "process {}, host \"{}\", boot {}",
        std::process::id(),
        read("/proc/sys/kernel/hostname"),
        read("/proc/sys/kernel/random/boot_id")
    )
}

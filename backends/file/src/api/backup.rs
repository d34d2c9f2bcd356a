//! Online backups.
//!
//! ```text
//!  1  backup.unfinished, synced      the folder cannot be opened as a log
//!  2  the progress, as it is now     first: it refers only to synced records, copied next
//!  3  the segments, oldest first     each checked whole; the last one up to what is synced, and
//!                                    closed with a mark
//!  4  progress.a, meta               all synced, and the folder
//!  5  delete backup.unfinished       the folder is now a log
//! ```
//!
//! Segments are copied, not hard-linked, because retention may recycle a segment file.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use procession_core::{Error, ErrorKind, Offset, Remedy};

use crate::api::handles::Handles;
use crate::api::log::FileLog;
use crate::disk::owner::prepare_like;
use crate::disk::{Disk, Kind, read_full, read_whole, write_all, zero_fill};
use crate::errors::system;
use crate::format::batch::BATCH_HEADER;
use crate::format::meta::Meta;
use crate::recovery::check::check_segment;
use crate::requests::progress::ProgressRequest;
use crate::segment::checkpoint::{Checkpoint, Extent};
use crate::segment::file::Segment;
use crate::segment::folder::{
    Folder, LOCK, META, UNFINISHED_BACKUP, create_folder, is_system_entry,
};
use crate::segment::routes::Routes;
use crate::segment::stream::SegmentStream;
use crate::segment::trims::Trims;

/// The result of [`FileLog::backup`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupReport {
    /// The number of segments copied.
    pub segments: usize,
    /// The bytes of batches copied. All of them were checked against their checksums.
    pub bytes: u64,
    /// The end offset of each partition in the backup: one past its last record.
    pub ends: Vec<Offset>,
}

/// How often a backup is attempted if retention removes segments during the copy.
const ATTEMPTS: usize = 3;

impl FileLog {
    /// Copies the log into a missing or empty folder, without blocking appends, reads or commits.
    /// The copy holds every record that is synced when the call begins, and progress
    /// that refers only to those records. On Unix, it gets the log's owner and permissions.
    ///
    /// # Restoring
    /// A backup is itself a log: open it in place, or move it to the original path. It has the same
    /// [`LogInfo::uuid`](procession_core::LogInfo::uuid), so progress stored elsewhere, such as in
    /// a database, still applies to it. If that progress is ahead of the backup, the offsets in
    /// between are assigned again; only progress inside the backup prevents this. Never append to
    /// both the original and the backup: they would assign the same offsets to different records.
    ///
    /// # Durability
    /// The backup is synced when this returns. An interrupted backup contains the file
    /// `backup.unfinished` and cannot be opened; delete it and run the backup again.
    ///
    /// # Cancel safety
    /// Once polled, the backup continues even if the future is dropped.
    ///
    /// # Limits
    /// One segment at a time is held in memory.
    ///
    /// # Errors
    /// - [`Mismatch`](ErrorKind::Mismatch): `dest` is a file or a non-empty folder
    /// - [`NotFound`](ErrorKind::NotFound): the parent of `dest` does not exist
    /// - [`Full`](ErrorKind::Full), [`Denied`](ErrorKind::Denied): `dest` cannot be written
    /// - [`Corrupt`](ErrorKind::Corrupt): a segment is damaged; with `skip_corruption` it is copied
    ///   unchanged
    /// - [`Unavailable`](ErrorKind::Unavailable): retention removes segments faster than they can
    ///   be copied
    /// - [`Closed`](ErrorKind::Closed): the log is closed
    /// - [`Unsupported`](ErrorKind::Unsupported): the handle is shared, and not the [primary](Self::is_primary)
    ///
    /// ```
    /// # let folder = tempfile::tempdir().unwrap();
    /// use procession_core::{Log, Position, Record};
    /// use procession_file::FileLog;
    /// # futures::executor::block_on(async {
    /// let log = FileLog::open(folder.path().join("permits")).await?;
    /// log.producer().send(Record::new("case-10011", "submitted")).await?;
    /// log.backup(folder.path().join("permits.copy")).await?;
    ///
    /// let copy = FileLog::open(folder.path().join("permits.copy")).await?;
    /// assert!(copy.recovery().clean);
    /// assert_eq!(copy.ends(Position::End).await?, log.ends(Position::End).await?);
    /// # Ok::<_, Box<dyn std::error::Error>>(()) }).unwrap();
    /// ```
    pub async fn backup(&self, dest: impl AsRef<Path> + Send) -> Result<BackupReport, Error> {
        let (log, dest) = (self.clone(), dest.as_ref().to_path_buf());
        procession_core::spawn_blocking(OPERATION, move || match log.primary() {
            Some(handles) => Backup::new(&handles, dest).run(),
            None => Err(Error::new(ErrorKind::Unsupported, OPERATION)
                .at_path(log.path())
                .with_hint("only the primary can do this; call it in the process where `is_primary()` is true")),
        })
        .await
    }
}

const OPERATION: &str = "back up the log";

struct Backup<'a> {
    log: &'a Handles,
    stream: &'a SegmentStream,
    disk: &'a dyn Disk,
    /// The destination.
    folder: Folder,
}

impl<'a> Backup<'a> {
    fn new(log: &'a Handles, dest: PathBuf) -> Self {
        let stream = &*log.stream;
        let from = &stream.folder;
        let folder = Folder::new(Arc::clone(&from.disk), dest, from.segment_bytes);
        Self { log, stream, disk: &*from.disk, folder }
    }

    fn run(&self) -> Result<BackupReport, Error> {
        self.prepare_destination()?;
        let mut attempts = 0;
        let (report, routes, progress) = loop {
            // Progress first: the records that it refers to are already synced, so they will be
            // copied.
            let (progress, trims) = futures::executor::block_on(
                self.log.progress.request(ProgressRequest::Image, || self.error(ErrorKind::Closed)),
            )?;
            let (routes, segments, end) = self.snapshot();
            if let Some(report) = self.segments(&segments, end, routes.meta(), &trims)? {
                break (report, routes, progress);
            }
            attempts += 1;
            if attempts == ATTEMPTS {
                return Err(self.error(ErrorKind::Unavailable).with_hint(
                    "retention removes segments faster than they can be copied; retry when the \
                     write rate is lower",
                ));
            }
        };
        self.write(&self.folder.at(crate::progress::NAMES[0]), &progress)?;
        let extent =
            Extent { file: crate::progress::IMAGE_GENERATION, bytes: progress.len() as u64 };
        Checkpoint::of_progress(&self.folder, self.stream.log).write_synced(extent);
        self.controls()?;
        let meta = self.stream.folder.at(META);
        let read = || read_whole(&*self.disk.open_read(&meta)?);
        let bytes = read().map_err(|e| system(OPERATION, &meta, e))?;
        if Meta::decode(&bytes).is_err() {
            return Err(self.error(ErrorKind::Corrupt).at_path(meta).with_hint(
                "the metadata is damaged; restore the file from a backup that was made after the \
                 last resize",
            ));
        }
        // The file may list a later resize than the copied segments have.
        self.write(&self.folder.at(META), &routes.meta().encode())?;
        self.sync()?;
        let unfinished = self.folder.at(UNFINISHED_BACKUP);
        self.disk.unlink(&unfinished).map_err(|e| system(OPERATION, &unfinished, e))?;
        self.sync()?;
        Ok(report)
    }

    /// Checks that the destination is empty, and marks it as unfinished.
    fn prepare_destination(&self) -> Result<(), Error> {
        let dest = &self.folder.path;
        let fail = |e| system(OPERATION, dest, e);
        if self.disk.is_real() {
            prepare_like(dest, &self.stream.folder.path).map_err(fail)?;
        }
        let is_ignored = |name: &String| name == LOCK || is_system_entry(name);
        match self.disk.kind(dest).map_err(fail)? {
            Kind::Missing => create_folder(self.disk, dest, OPERATION)?,
            Kind::Folder if self.disk.list(dest).map_err(fail)?.iter().all(is_ignored) => {}
            Kind::Folder | Kind::File => {
                return Err(self.error(ErrorKind::Mismatch).with_hint(
                    "the destination is not empty; choose an empty folder or a new path",
                ));
            }
        }
        self.write(
            &self.folder.at(UNFINISHED_BACKUP),
            b"delete this folder and make another backup\n",
        )?;
        self.sync()
    }

    /// The routes, the segments and the synced end of the last one, with no resize in between.
    fn snapshot(&self) -> (Arc<Routes>, Arc<Vec<Arc<Segment>>>, u64) {
        loop {
            let (routes, segments) = (self.stream.routes(), self.stream.segments());
            let end = segments.last().map_or(0, |last| last.end());
            if Arc::ptr_eq(&routes, &self.stream.routes()) {
                return (routes, segments, end);
            }
        }
    }

    /// Copies the segments that are not in `trims`, the last one up to `last_end`. If retention removed others meanwhile, deletes
    /// the copies and returns `None`: the copied progress might still need those segments.
    fn segments(
        &self,
        segments: &[Arc<Segment>],
        last_end: u64,
        meta: &Meta,
        trims: &Trims,
    ) -> Result<Option<BackupReport>, Error> {
        let segments: Vec<_> = segments.iter().filter(|s| !trims.contains(s.id())).collect();
        let ids: Vec<u64> = segments.iter().map(|segment| segment.id()).collect();
        let last = ids.last().copied().unwrap_or(0);
        if (1..last).any(|id| ids.binary_search(&id).is_err() && !trims.contains(id)) {
            return Ok(None);
        }
        let mut report = BackupReport { segments: segments.len(), bytes: 0, ends: Vec::new() };
        for (number, segment) in segments.iter().enumerate() {
            let active = number + 1 == segments.len();
            let end = if active { last_end } else { segment.end() };
            match self.segment(segment, end, active, meta) {
                Ok((bytes, ends)) => {
                    report.bytes += bytes;
                    report.ends = ends.into_iter().map(Offset::new).collect();
                }
                Err(_) if self.is_gone(segment) => break,
                Err(error) => return Err(error),
            }
        }
        if !segments.iter().any(|segment| self.is_gone(segment)) {
            // Sequences continue across removed segments, so their indexes are needed.
            let first = ids.first().copied().unwrap_or(last);
            trims.between(first, last).try_for_each(|removed| self.index(removed))?;
            return Ok(Some(report));
        }
        for segment in &segments {
            for path in [self.folder.segment(segment.id()), self.folder.index(segment.id())] {
                // It may not have been copied yet.
                let _ = self.disk.unlink(&path);
            }
        }
        Ok(None)
    }

    fn is_gone(&self, segment: &Segment) -> bool {
        !self.stream.segments().iter().any(|kept| kept.id() == segment.id())
    }

    /// Copies one segment up to `end`. Returns the bytes of its batches and the next offsets.
    fn segment(
        &self,
        segment: &Segment,
        end: u64,
        active: bool,
        meta: &Meta,
    ) -> Result<(u64, Vec<u64>), Error> {
        let fail = |e| system(OPERATION, &segment.path, e);
        // Bypass the open-file cache, so that the backup does not evict files in use.
        let file = self.disk.open_read(&segment.path).map_err(fail)?;
        let mut bytes = vec![0; end as usize];
        let n = read_full(&*file, &mut bytes, 0).map_err(fail)?;
        bytes.truncate(n);
        let verified = check_segment(&bytes, &segment.header, meta);
        if verified.end < end as usize && !self.stream.skip_corruption {
            return Err(self.error(ErrorKind::Corrupt).at_path(&segment.path).with_hint(format!(
                "the file is damaged at byte {}; restore it from an older backup, or copy it unchanged using",
                verified.end
            )).with_remedy(Remedy::SkipCorruption));
        }
        let path = self.folder.segment(segment.id());
        let copy = self.disk.open(&path, true).map_err(|e| system(OPERATION, &path, e))?;
        let write = || {
            if active {
                // Preallocated as the log's own, with room for the closing mark and the next one.
                let needed = end + 2 * BATCH_HEADER as u64;
                zero_fill(&*copy, 0..self.folder.sizes().fitting(needed))?;
            }
            write_all(&*copy, &bytes, 0)?;
            if active && verified.end == end as usize {
                write_all(&*copy, &verified.closing_mark(&segment.header), end)?;
            }
            copy.sync()
        };
        write().map_err(|e| system(OPERATION, &path, e))?;
        if active {
            let extent = Extent { file: segment.id(), bytes: verified.end as u64 };
            Checkpoint::of_segments(&self.folder, self.stream.log).write_synced(extent);
        } else {
            self.index(segment.id())?;
        }
        Ok((end - segment.start(), verified.ends))
    }

    /// Copies the stored controls of all subscriptions.
    fn controls(&self) -> Result<(), Error> {
        let from = &self.stream.folder;
        let names = self.disk.list(&from.path).map_err(|e| system(OPERATION, &from.path, e))?;
        for name in names.iter().filter(|name| name.starts_with(crate::controls::PREFIX)) {
            let path = from.at(name);
            let bytes = self.disk.open_read(&path).and_then(|file| read_whole(&*file));
            self.write(&self.folder.at(name), &bytes.map_err(|e| system(OPERATION, &path, e))?)?;
        }
        Ok(())
    }

    /// Copies the index of a segment, if it has one: it is a cache, and checks itself.
    fn index(&self, id: u64) -> Result<(), Error> {
        let path = self.stream.folder.index(id);
        let Ok(file) = self.disk.open_read(&path) else { return Ok(()) };
        let bytes = read_whole(&*file).map_err(|e| system(OPERATION, &path, e))?;
        self.write(&self.folder.index(id), &bytes)
    }

    fn write(&self, path: &Path, bytes: &[u8]) -> Result<(), Error> {
        let write = || {
            let file = self.disk.open(path, true)?;
            file.set_size(0)?;
            write_all(&*file, bytes, 0)?;
            file.sync()
        };
        write().map_err(|e| system(OPERATION, path, e))
    }

    fn sync(&self) -> Result<(), Error> {
        let folder = &self.folder.path;
        self.disk.sync_dir(folder).map_err(|e| system(OPERATION, folder, e))
    }

    fn error(&self, kind: ErrorKind) -> Error {
        Error::new(kind, OPERATION).at_path(&self.folder.path)
    }
}

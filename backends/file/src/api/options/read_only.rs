//! Opening a log read-only.

use std::fmt;
use std::future::{Future, IntoFuture};

use std::pin::Pin;
use std::sync::Arc;

use procession_core::{Error, ErrorKind};

use super::OpenOptions;
use crate::api::file_reader::FileReader;
use crate::disk::{Disk, Kind, ReadOnlyDisk, TimedWatch, Watch, read_whole};
use crate::errors::system;
use crate::format::meta::Meta;
use crate::format::segment::SegmentHeader;
use crate::read::follow::Follower;
use crate::requests::read::ReadClient;
use crate::segment::folder::{Folder, META};
use crate::verify::report::VerifyReport;
use crate::verify::verify;

/// Options for opening a [`FileReader`], created by [`OpenOptions::read_only`]. Await them, or call
/// [`open_blocking`](Self::open_blocking).
#[must_use = "nothing is opened until the options are awaited"]
pub struct ReadOnlyOptions(OpenOptions);

impl OpenOptions {
    /// Opens the log read-only. This takes no lock and writes nothing, so it works with or without
    /// a running writer. Only `partitions`, `router`, `name`, `skip_corruption`, `open_files_max`
    /// and `disk` apply.
    pub const fn read_only(self) -> ReadOnlyOptions {
        ReadOnlyOptions(self)
    }

    /// Refuses a partition count whose segment header is larger than 1 MiB and than every file, before memory is
    /// allocated for each partition.
    fn check_partitions(
        &self,
        folder: &Folder,
        names: &[String],
        meta: &Meta,
    ) -> Result<(), Error> {
        let header = SegmentHeader::size(meta.width().get() as usize) as u64;
        let fits =
            |name: &String| folder.file_size(&folder.at(name)).is_ok_and(|size| size >= header);
        if header <= 1 << 20 || names.iter().any(fits) {
            return Ok(());
        }
        Err(self.error(ErrorKind::Corrupt).with_hint(format!(
            "the file \"meta\" names {} partitions, but no segment is large enough for them; \
             restore it from a backup",
            meta.width()
        )))
    }
}

impl ReadOnlyOptions {
    /// Opens the log, blocking the current thread while the last segment is read.
    ///
    /// # Errors
    /// - [`NotFound`](ErrorKind::NotFound): there is no log, or it has no segments yet
    /// - [`Mismatch`](ErrorKind::Mismatch): the path is not a log, or the log has another partition
    ///   count or router
    /// - [`Denied`](ErrorKind::Denied): no permission to read
    /// - [`Version`](ErrorKind::Version), [`Unsupported`](ErrorKind::Unsupported): this build
    ///   cannot read it
    /// - [`Corrupt`](ErrorKind::Corrupt): synced data is damaged, or a segment is missing
    pub fn open_blocking(self) -> Result<FileReader, Error> {
        let disk = Arc::clone(&self.0.disk);
        let (reads, follower) = self.open_parts()?;
        // The follower polls once more before it first waits, so no change is missed.
        let watch: Arc<dyn Watch> = match disk.watch(&reads.stream().folder.path) {
            Ok(watch) => watch,
            Err(_) => Arc::new(TimedWatch::default()),
        };
        FileReader::start(reads, watch, follower)
    }

    /// Checks the log's files instead of opening it; see [`verify_blocking`](Self::verify_blocking). Runs on a
    /// background thread.
    ///
    /// ```
    /// # use procession_file::FileLog;
    /// # let folder = tempfile::tempdir().unwrap();
    /// # let path = folder.path().join("permits");
    /// # futures::executor::block_on(async {
    /// # let log = FileLog::open(&path).segment_bytes(4 << 20).await?;
    /// let report = FileLog::open(&path).read_only().verify().await?;
    /// for damage in &report.damage {
    ///     eprintln!("{damage}");
    /// }
    /// assert!(report.is_intact());
    /// # Ok::<_, procession_core::Error>(()) }).unwrap();
    /// ```
    ///
    /// # Cancel safety
    /// Cancel safe: it only reads. If the future is dropped, the thread still reads to the end.
    ///
    /// # Errors
    /// Those of `verify_blocking`.
    pub async fn verify(self) -> Result<VerifyReport, Error> {
        procession_core::spawn_blocking("verify the log", move || self.verify_blocking(|_, _| {}))
            .await
    }

    /// Checks the checksums of every record, index and progress file, and reports each damaged place. It changes
    /// nothing and works beside a writer. Of the options, only `disk` applies.
    ///
    /// `on_progress` is called after each segment with the number of segments checked and their total. Memory holds
    /// about one segment.
    ///
    /// # Errors
    /// Damage is part of the report, and not an error.
    /// - [`NotFound`](ErrorKind::NotFound), [`Mismatch`](ErrorKind::Mismatch): there is no log at the path
    /// - [`Denied`](ErrorKind::Denied): no permission to read the folder
    /// - [`Version`](ErrorKind::Version), [`Unsupported`](ErrorKind::Unsupported): this build cannot read the log
    pub fn verify_blocking(
        self,
        mut on_progress: impl FnMut(u64, u64),
    ) -> Result<VerifyReport, Error> {
        let path = self.0.path.join(META);
        let opened = self.open_folder().and_then(|(options, folder, names)| {
            let bytes = folder.disk.open(&path, false).and_then(|file| read_whole(&*file));
            let meta = match bytes.ok().and_then(|bytes| Meta::decode(&bytes).ok()) {
                // Decoded here, because verifying needs no router.
                Some(meta) => meta,
                None => options.meta(&folder, &names)?.0,
            };
            options.check_partitions(&folder, &names, &meta)?;
            Ok((folder, meta))
        });
        match opened {
            Ok((folder, meta)) => verify(&folder, &meta, &mut on_progress),
            Err(error) if error.kind() == ErrorKind::Corrupt => {
                Ok(VerifyReport::without_meta(path))
            }
            Err(error) => Err(error),
        }
    }

    /// Opens the log without starting its threads.
    pub(crate) fn open_parts(self) -> Result<(ReadClient, Follower), Error> {
        let (options, folder, names) = self.open_folder()?;
        let (meta, router) = options.meta(&folder, &names)?;
        options.check_partitions(&folder, &names, &meta)?;
        let stream = Arc::new(options.stream(folder, &meta, router, false));
        Ok((ReadClient::new(Arc::clone(&stream)), Follower::open(stream)?))
    }

    /// The folder on a disk that refuses writes, and its file names. Fails unless it has the metadata of a log.
    fn open_folder(self) -> Result<(OpenOptions, Folder, Vec<String>), Error> {
        let Self(mut options) = self;
        options.disk = Arc::new(ReadOnlyDisk(options.disk));
        let disk: Arc<dyn Disk> = Arc::clone(&options.disk);
        let fail = |e| system("open the log", &options.path, e);
        let names = match disk.kind(&options.path).map_err(fail)? {
            Kind::Folder => disk.list(&options.path).map_err(fail)?,
            Kind::Missing => {
                return Err(options.error(ErrorKind::NotFound).with_hint(
                    "there is nothing at this path; correct the path, or create the log",
                ));
            }
            Kind::File => {
                return Err(options
                    .error(ErrorKind::Mismatch)
                    .with_hint("it is a file, but a log is a folder; choose another path"));
            }
        };
        options.refuse_unfinished(&names)?;
        if !names.iter().any(|name| name == META) {
            options.refuse_lost_meta(&names)?;
            return Err(options.error(ErrorKind::NotFound).with_hint(
                "the folder holds no log (there is no file \"meta\"); correct the path",
            ));
        }
        let segment_bytes = options.segment_bytes;
        let folder = Folder::new(disk, options.path.clone(), segment_bytes);
        Ok((options, folder, names))
    }
}

impl IntoFuture for ReadOnlyOptions {
    type Output = Result<FileReader, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    /// Opens the log on a background thread.
    fn into_future(self) -> Self::IntoFuture {
        Box::pin(procession_core::spawn_blocking("open the log", move || self.open_blocking()))
    }
}

impl fmt::Debug for ReadOnlyOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ReadOnlyOptions").field(&self.0).finish()
    }
}

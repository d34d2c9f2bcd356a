//! Opening a log read-only.

use std::fmt;
use std::future::{Future, IntoFuture};

use std::pin::Pin;
use std::sync::Arc;

use procession_core::{Error, ErrorKind};

use super::OpenOptions;
use crate::api::file_reader::FileReader;
use crate::disk::{Disk, Kind, ReadOnlyDisk, TimedWatch, Watch};
use crate::errors::system;
use crate::read::follow::Follower;
use crate::requests::read::ReadClient;
use crate::segment::folder::{Folder, META};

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

    /// Opens the log without starting its threads.
    pub(crate) fn open_parts(self) -> Result<(ReadClient, Follower), Error> {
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
        let (meta, router) = options.meta(&folder, &names)?;
        let stream = Arc::new(options.stream(folder, &meta, router, false));
        Ok((ReadClient::new(Arc::clone(&stream)), Follower::open(stream)?))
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

//! The file system and clock interfaces of the log.
//!
//! All I/O goes through [`Disk`], so simulations run the production code. [`RealDisk`] uses the
//! operating system; [`MemoryDisk`] simulates power cuts and I/O errors.

mod memory;
pub(crate) mod owner;
mod read_only;
mod real;
mod watch;

use std::fmt;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use procession_core::Timestamp;

pub use memory::{Fault, FaultOp, MemoryDisk};
pub(crate) use read_only::ReadOnlyDisk;
pub use real::{RealClock, RealDisk};
pub(crate) use watch::TimedWatch;
pub use watch::Watch;

/// The file system operations that a log needs.
pub trait Disk: Send + Sync + fmt::Debug {
    /// Opens a file for reading and writing. With `create`, a missing file is created empty.
    ///
    /// # Errors
    /// Any I/O error.
    fn open(&self, path: &Path, create: bool) -> io::Result<Arc<dyn DiskFile>>;

    /// Opens an existing file read-only.
    ///
    /// # Errors
    /// Any I/O error.
    fn open_read(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.open(path, false)
    }

    /// Watches a folder for changes to segment files. The default is unsupported, in which case a
    /// read-only log polls every 100 ms.
    ///
    /// # Errors
    /// Any I/O error; `Unsupported` if the folder cannot be watched.
    fn watch(&self, folder: &Path) -> io::Result<Arc<dyn Watch>> {
        let _ = folder;
        Err(io::ErrorKind::Unsupported.into())
    }

    /// The free bytes on the volume of `folder`, or `None` (the default) if unknown. A new log with
    /// retention then checks for space by writing a temporary file.
    fn free_bytes(&self, folder: &Path) -> Option<u64> {
        let _ = folder;
        None
    }

    /// Whether paths name files of the operating system. Only then does a log serve its
    /// [socket](crate::OpenOptions::socket), which bypasses this trait. Default: `false`.
    fn is_real(&self) -> bool {
        false
    }

    /// Whether the file has another name: it has several hard links, or `path` is a symbolic link.
    /// Such a file may be an archive, so it is deleted instead of reused. Default: `false`.
    fn is_linked(&self, path: &Path) -> bool {
        let _ = path;
        false
    }

    /// The type of the entry at `path`.
    ///
    /// # Errors
    /// Any I/O error. A missing entry is [`Kind::Missing`], not an error.
    fn kind(&self, path: &Path) -> io::Result<Kind>;

    /// Creates one folder; its parent must exist.
    ///
    /// # Errors
    /// Any I/O error.
    fn create_dir(&self, path: &Path) -> io::Result<()>;

    /// Lists the names of the entries in a folder.
    ///
    /// # Errors
    /// Any I/O error.
    fn list(&self, path: &Path) -> io::Result<Vec<String>>;

    /// Renames a file, replacing any file at `to`.
    ///
    /// # Errors
    /// Any I/O error.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a file.
    ///
    /// # Errors
    /// Any I/O error.
    fn unlink(&self, path: &Path) -> io::Result<()>;

    /// Makes the entries of a folder durable.
    ///
    /// # Errors
    /// Any I/O error.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;
}

/// The type of a file system entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The path does not exist.
    Missing,
    /// A file.
    File,
    /// A folder.
    Folder,
}

/// An open file. Dropping the last reference closes it and releases its lock.
pub trait DiskFile: Send + Sync + fmt::Debug {
    /// Reads up to `buf.len()` bytes at position `at`. Returns the count, which is 0 at the end of
    /// the file.
    ///
    /// # Errors
    /// Any I/O error.
    fn read_at(&self, buf: &mut [u8], at: u64) -> io::Result<usize>;

    /// Writes a prefix of `buf` at position `at`, and returns its length.
    ///
    /// # Errors
    /// Any I/O error.
    fn write_at(&self, buf: &[u8], at: u64) -> io::Result<usize>;

    /// Makes the file's data and length durable, like `fdatasync`.
    ///
    /// # Errors
    /// Any I/O error. After a failure, the state of all unsynced bytes is unknown.
    fn sync(&self) -> io::Result<()>;

    /// The length in bytes.
    ///
    /// # Errors
    /// Any I/O error.
    fn size(&self) -> io::Result<u64>;

    /// Truncates the file, or extends it with zeros.
    ///
    /// # Errors
    /// Any I/O error.
    fn set_size(&self, size: u64) -> io::Result<()>;

    /// Extends an empty file to `size` bytes that read as zeros, and reserves their space without writing them, like
    /// `fallocate`. The default is unsupported. After any error the log writes the zeros.
    ///
    /// # Errors
    /// Any I/O error; `Unsupported` if the file system cannot reserve space.
    fn reserve(&self, size: u64) -> io::Result<()> {
        let _ = size;
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Tries to lock the file exclusively. Returns `false` if it is already locked.
    ///
    /// # Errors
    /// Any I/O error.
    fn try_lock(&self) -> io::Result<bool>;
}

/// The time source of a log.
pub trait Clock: Send + Sync + fmt::Debug {
    /// Monotonic time, for intervals.
    fn now(&self) -> Duration;

    /// The wall clock, which may jump.
    fn wall(&self) -> Timestamp;
}

/// Writes all of `buf`.
pub(crate) fn write_all(file: &dyn DiskFile, mut buf: &[u8], mut at: u64) -> io::Result<()> {
    while !buf.is_empty() {
        match file.write_at(buf, at) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(n) => {
                buf = &buf[n..];
                at += n as u64;
            }
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            Err(e) => return Err(e),
        }
    }
    Ok(())
}

/// Fills as much of `buf` as the file has from `at` on; returns how much.
pub(crate) fn read_full(file: &dyn DiskFile, buf: &mut [u8], at: u64) -> io::Result<usize> {
    let mut done = 0;
    while done < buf.len() {
        match file.read_at(&mut buf[done..], at + done as u64) {
            Ok(0) => break,
            Ok(n) => done += n,
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            Err(e) => return Err(e),
        }
    }
    Ok(done)
}

/// The whole file.
pub(crate) fn read_whole(file: &dyn DiskFile) -> io::Result<Vec<u8>> {
    let size = usize::try_from(file.size()?).map_err(io::Error::other)?;
    let mut buf = vec![0; size];
    let n = read_full(file, &mut buf, 0)?;
    buf.truncate(n);
    Ok(buf)
}

/// Fills `range` with zeros, ends the file there and syncs it. Later overwrites need no free space
/// and no metadata update, which makes a sync about twice as fast.
pub(crate) fn zero_fill(file: &dyn DiskFile, range: Range<u64>) -> io::Result<()> {
    const CHUNK: usize = 1 << 20;
    let Range { start: mut at, end: size } = range;
    let zeros = vec![0; CHUNK.min(usize::try_from(size).unwrap_or(CHUNK))];
    while at < size {
        let n = zeros.len().min(usize::try_from(size - at).unwrap_or(CHUNK));
        write_all(file, &zeros[..n], at)?;
        at += n as u64;
    }
    if file.size()? > size {
        file.set_size(size)?;
    }
    file.sync()
}

/// The folder that holds `path`.
pub(crate) fn parent(path: &Path) -> PathBuf {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent.to_path_buf(),
        _ => PathBuf::from("."),
    }
}

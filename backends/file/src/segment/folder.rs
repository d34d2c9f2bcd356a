//! The folder of a log: file names, the spare segment, and the creation of segments.

use std::io;
use std::path::{Path, PathBuf};

use std::sync::{Arc, Mutex};

use procession_core::{Error, ErrorKind};

use super::file::{Cached, Segment};
use super::sizes::SegmentSizes;
use crate::controls::ControlChanges;
use crate::disk::{Disk, DiskFile, Kind, parent, read_full, read_whole, write_all, zero_fill};
use crate::errors::{is_full, system};
use crate::format::batch::BATCH_HEADER;
pub(crate) use crate::format::meta::META;
use crate::format::meta::Meta;
pub(crate) use crate::format::names::{LOCK, QUARANTINE, is_system_entry};
use crate::format::segment::SegmentHeader;
use crate::segment::index::SparseIndex;
use crate::sync::IgnorePoison;

/// The folder of a log, and the one spare file in it.
#[derive(Debug)]
pub(crate) struct Folder {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) path: PathBuf,
    pub(crate) segment_bytes: u64,
    pub(crate) control_changes: ControlChanges,
    /// Held while the spare is created or taken.
    spare: Mutex<()>,
}

/// How a removed segment becomes the spare.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reuse {
    Zeroed,
    /// It keeps its header, which marks it as dirty.
    Unchanged,
}

/// How a new spare gets its space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Allocation {
    /// Zeros are written, which makes each later sync cheaper.
    Written,
    /// It is only reserved, if the disk can do that. No sync of appends then waits behind a segment of zeros.
    Reserved,
}

impl Folder {
    pub(crate) fn new(disk: Arc<dyn Disk>, path: PathBuf, segment_bytes: u64) -> Self {
        Self {
            disk,
            path,
            segment_bytes,
            control_changes: ControlChanges::default(),
            spare: Mutex::new(()),
        }
    }

    pub(crate) const fn sizes(&self) -> SegmentSizes {
        SegmentSizes::up_to(self.segment_bytes)
    }

    pub(crate) fn segment(&self, id: u64) -> PathBuf {
        self.path.join(format!("{id:020}.seg"))
    }

    pub(crate) fn index(&self, id: u64) -> PathBuf {
        self.path.join(format!("{id:020}.idx"))
    }

    pub(crate) fn at(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    /// The number of a segment file of this name.
    pub(crate) fn parse(name: &str) -> Option<u64> {
        let digits = name.strip_suffix(".seg")?;
        (digits.len() == 20).then(|| digits.parse().ok())?
    }

    /// The number of an index file of this name.
    pub(crate) fn parse_index(name: &str) -> Option<u64> {
        let digits = name.strip_suffix(".idx")?;
        (digits.len() == 20).then(|| digits.parse().ok())?
    }

    /// Removes the indexes outside the range of sealed segments, which a crash or a lost segment
    /// may have left. One that cannot be removed does no harm.
    pub(crate) fn drop_stale_indexes(&self, names: &[String], sealed: std::ops::Range<u64>) {
        for name in names {
            if Self::parse_index(name).is_some_and(|id| !sealed.contains(&id)) {
                let _ = self.unlink(&self.at(name));
            }
        }
    }

    /// Makes the spare for an active segment of `active_bytes` if there is none: full of
    /// zeros, so that rolling and reopening need no free space.
    pub(crate) fn ensure_spare(&self, active_bytes: u64, how: Allocation) -> io::Result<()> {
        let _guard = self.spare.lock().ignore_poison();
        self.make_spare(self.sizes().spare(active_bytes, || self.disk.free_bytes(&self.path)), how)
    }

    /// Zeroes a dirty spare in place. At open this is required: an interrupted attempt to begin a
    /// segment may have left batches whose salt will be used again.
    pub(crate) fn wipe_spare(&self) -> io::Result<()> {
        let _guard = self.spare.lock().ignore_poison();
        let Some(file) = self.open_spare()? else { return Ok(()) };
        if is_dirty(&*file)? {
            return wipe_dirty(&*file, file.size()?);
        }
        Ok(())
    }

    /// Recycles a removed segment as the spare if there is none, and deletes it otherwise. The
    /// removal must be durable already; after a crash, the next open finishes the job.
    pub(crate) fn release(&self, path: &Path, size: u64, reuse: Reuse) -> io::Result<()> {
        let _guard = self.spare.lock().ignore_poison();
        if size < self.segment_bytes || self.spare_size()? >= Some(self.segment_bytes) {
            return self.unlink(path);
        }
        match self.disk.rename(path, &self.at(UNFINISHED)) {
            // After the rename, because until then another link can be made.
            Ok(()) if self.unlink_if_linked(UNFINISHED)? => Ok(()),
            Ok(()) if reuse == Reuse::Unchanged => {
                self.unlink(&self.at(SPARE))?;
                self.finish_spare()
            }
            Ok(()) => self.make_spare(self.segment_bytes, Allocation::Written),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(e) => Err(e),
        }
    }

    pub(crate) fn file_size(&self, path: &Path) -> io::Result<u64> {
        self.disk.open(path, false)?.size()
    }

    /// Removes a file, if it is there.
    pub(crate) fn unlink(&self, path: &Path) -> io::Result<()> {
        match self.disk.unlink(path) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
            done => done,
        }
    }

    /// Removes a file that is about to be reused, if writing to it would change an archive.
    fn unlink_if_linked(&self, name: &str) -> io::Result<bool> {
        let path = self.at(name);
        if !self.disk.is_linked(&path) {
            return Ok(false);
        }
        self.unlink(&path).map(|()| true)
    }

    fn open_spare(&self) -> io::Result<Option<Arc<dyn DiskFile>>> {
        self.unlink_if_linked(SPARE)?;
        match self.disk.open(&self.at(SPARE), false) {
            Ok(file) => Ok(Some(file)),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(e) => Err(e),
        }
    }

    fn spare_size(&self) -> io::Result<Option<u64>> {
        self.open_spare()?.map(|file| file.size()).transpose()
    }

    /// Makes a spare of at least `bytes`.
    fn make_spare(&self, bytes: u64, how: Allocation) -> io::Result<()> {
        match self.spare_size()? {
            Some(size) if size >= bytes => return Ok(()),
            // First, so that a volume never needs room for both.
            Some(_) => self.unlink(&self.at(SPARE))?,
            None => {}
        }
        self.unlink_if_linked(UNFINISHED)?;
        let unfinished = self.at(UNFINISHED);
        let file = self.disk.open(&unfinished, true)?;
        let size = file.size()?;
        let made = if size >= self.segment_bytes {
            // A removed segment, which keeps its blocks.
            wipe(&*file, 0, size)
        } else {
            file.set_size(0).and_then(|()| allocate(&*file, bytes, how))
        };
        if let Err(e) = made {
            // Free the space. The original error matters more than a failure here.
            let _ = self.disk.unlink(&unfinished);
            return Err(e);
        }
        self.finish_spare()
    }

    fn finish_spare(&self) -> io::Result<()> {
        self.disk.rename(&self.at(UNFINISHED), &self.at(SPARE))?;
        self.disk.sync_dir(&self.path)
    }

    /// Turns the spare into a segment of at least `bytes_min` that starts with `batches`. Atomic,
    /// and durable on return.
    pub(crate) fn begin(
        &self,
        mut header: SegmentHeader,
        batches: &[u8],
        partitions: usize,
        bytes_min: u64,
    ) -> io::Result<(Arc<Segment>, Arc<dyn DiskFile>)> {
        let _guard = self.spare.lock().ignore_poison();
        let end = (header.start() + batches.len()) as u64;
        let needed = end + BATCH_HEADER as u64;
        self.make_spare(self.sizes().fitting(needed.max(bytes_min)), Allocation::Written)?;
        let file = self.disk.open(&self.at(SPARE), false)?;
        header.is_recycled = is_dirty(&*file)?;
        if header.is_recycled {
            write_all(&*file, &[0; BATCH_HEADER], end)?;
        }
        let encoded = header.encode();
        write_all(&*file, &encoded, 0)?;
        // The header must be durable before anything after it: it marks the spare as dirty.
        file.sync()?;
        if !batches.is_empty() {
            write_all(&*file, batches, encoded.len() as u64)?;
            file.sync()?;
        }
        let path = self.segment(header.id);
        if let Err(e) = self.disk.rename(&self.at(SPARE), &path) {
            // If there is no space for the name, the file is still the spare. After any other error
            // the segment may exist.
            let used = if header.is_recycled { file.size()? } else { end };
            let undone = is_full(&e) && wipe_dirty(&*file, used).is_ok();
            return Err(if undone { e } else { io::Error::other(e) });
        }
        // The segment may now exist, so even a full disk must poison the log.
        self.disk.sync_dir(&self.path).map_err(io::Error::other)?;
        let size = file.size()?;
        let (sparse_index, open) = (Some(SparseIndex::new(partitions)), Some(Arc::clone(&file)));
        let cached = Cached { sparse_index, file: open, indexed: false };
        Ok((Arc::new(Segment::new(header, path, end, size, cached)), file))
    }

    /// Writes a small file atomically.
    pub(crate) fn replace(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let file = self.disk.open(&path.with_extension("new"), true)?;
        file.set_size(0)?;
        self.replace_with(&*file, path, bytes)
    }

    /// Allocates the space for [`replace_reserved`](Self::replace_reserved).
    pub(crate) fn reserve(&self, path: &Path, bytes: usize) -> io::Result<()> {
        let unfinished = path.with_extension("new");
        let file = self.disk.open(&unfinished, true)?;
        let reserved = file.set_size(0).and_then(|()| write_all(&*file, &vec![0; bytes], 0));
        // Free the space. The original error matters more than a failure here.
        reserved.inspect_err(|_| drop(self.disk.unlink(&unfinished)))
    }

    /// Like [`replace`](Self::replace), for exactly as many bytes as were reserved.
    pub(crate) fn replace_reserved(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        self.replace_with(&*self.disk.open(&path.with_extension("new"), false)?, path, bytes)
    }

    fn replace_with(&self, file: &dyn DiskFile, path: &Path, bytes: &[u8]) -> io::Result<()> {
        write_all(file, bytes, 0)?;
        file.sync()?;
        self.disk.rename(&path.with_extension("new"), path)?;
        self.disk.sync_dir(&self.path)
    }

    /// The metadata on disk, if a writer has resized the log since `known` was read.
    pub(crate) fn newer_meta(&self, known: &Meta) -> io::Result<Option<Meta>> {
        let file = match self.disk.open_read(&self.at(META)) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };
        // Each resize lengthens the file.
        if file.size()? <= known.size() as u64 {
            return Ok(None);
        }
        let meta = Meta::decode(&read_whole(&*file)?).ok();
        Ok(meta.filter(|meta| meta.log == known.log && meta.resizes.starts_with(&known.resizes)))
    }
}

/// Creates a folder durably. Its parent must exist.
pub(crate) fn create_folder(
    disk: &dyn Disk,
    path: &Path,
    operation: &'static str,
) -> Result<(), Error> {
    let (parent, fail) = (parent(path), |e| system(operation, path, e));
    if disk.kind(&parent).map_err(fail)? != Kind::Folder {
        return Err(Error::new(ErrorKind::NotFound, operation).at_path(path).with_hint(format!(
            "the folder \"{}\" does not exist; create it, or correct the path",
            parent.display()
        )));
    }
    disk.create_dir(path).and_then(|()| disk.sync_dir(&parent)).map_err(fail)
}

/// The prefix of a spare that shows whether it is clean: a segment header would start there.
const HEAD: u64 = 4096;

fn is_dirty(spare: &dyn DiskFile) -> io::Result<bool> {
    let mut head = [0; HEAD as usize];
    read_full(spare, &mut head, 0)?;
    Ok(head.iter().any(|byte| *byte != 0))
}

/// Extends an empty file to `bytes` of zeros, and syncs it.
fn allocate(file: &dyn DiskFile, bytes: u64, how: Allocation) -> io::Result<()> {
    if how == Allocation::Reserved && file.reserve(bytes).is_ok() {
        return file.sync();
    }
    zero_fill(file, 0..bytes)
}

/// Zeroes a used spare. The header goes last, because it marks the rest as dirty.
fn wipe_dirty(file: &dyn DiskFile, to: u64) -> io::Result<()> {
    wipe(file, HEAD.min(to), to)?;
    wipe(file, 0, HEAD.min(to))
}

/// Zeros over these bytes of a file, synced.
pub(crate) fn wipe(file: &dyn DiskFile, from: u64, to: u64) -> io::Result<()> {
    let zeros = vec![0; 1 << 16];
    let mut at = from;
    while at < to {
        let n = zeros.len().min((to - at) as usize);
        write_all(file, &zeros[..n], at)?;
        at += n as u64;
    }
    file.sync()
}

pub(crate) const SPARE: &str = "spare.seg";
/// Marks an unfinished backup.
pub(crate) const UNFINISHED_BACKUP: &str = "backup.unfinished";
/// A spare that is being made, or a removed segment that becomes one.
pub(crate) const UNFINISHED: &str = "spare.new";

//! The file `checkpoint`: how far the other files are known to reach.
//!
//! A file cannot prove that its own end, or its successor, was lost. The checkpoint is written
//! only after what it names is durable, so it is a lower bound: a stale, damaged or missing
//! checkpoint proves less, and is never an error. Versions that do not know it leave it valid.
//!
//! ```text
//!  0            8        16      20
//!  +------------+--------+-------+     at byte 0: the newest segment, by id
//!  | file       | bytes  | crc   |     at byte 512: the progress file, by generation
//!  +------------+--------+-------+     the crc starts with the log's UUID
//! ```

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use crate::disk::{Disk, DiskFile, read_full, write_all};
use crate::errors::system;
use crate::format::{Salt, put, u32_at, u64_at};
use crate::segment::folder::Folder;

const CHECKPOINT: &str = "checkpoint";

/// One of the two entries. Each has its own sector and is overwritten in place by one thread.
#[derive(Debug)]
pub(crate) struct Checkpoint {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    salt: Salt,
    at: u64,
}

/// File number `file` exists, and its first `bytes` are durable.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Extent {
    pub(crate) file: u64,
    pub(crate) bytes: u64,
}

impl Checkpoint {
    pub(crate) fn of_segments(folder: &Folder, log: u128) -> Self {
        let (disk, path) = (Arc::clone(&folder.disk), folder.at(CHECKPOINT));
        Self { disk, path, salt: Salt::of(log, 0, 0), at: 0 }
    }

    pub(crate) fn of_progress(folder: &Folder, log: u128) -> Self {
        Self { at: 512, ..Self::of_segments(folder, log) }
    }

    pub(crate) fn read(&self) -> Option<Extent> {
        let mut entry = [0; 20];
        read_full(&*self.disk.open_read(&self.path).ok()?, &mut entry, self.at).ok()?;
        let extent = Extent { file: u64_at(&entry, 0), bytes: u64_at(&entry, 8) };
        (crc32c::crc32c_append(self.salt.0, &entry[..16]) == u32_at(&entry, 16)).then_some(extent)
    }

    /// How many bytes of this file are known to be durable.
    pub(crate) fn bytes_of(&self, file: u64) -> u64 {
        self.read().filter(|extent| extent.file == file).map_or(0, |extent| extent.bytes)
    }

    /// Writes the entry without a sync. A failure is logged.
    pub(crate) fn write(&self, extent: Extent) {
        self.report(self.try_write(extent).map(drop));
    }

    /// Writes and syncs the entry. A failure is logged.
    pub(crate) fn write_synced(&self, extent: Extent) {
        self.report(self.try_write(extent).and_then(|file| file.sync()));
    }

    fn try_write(&self, extent: Extent) -> io::Result<Arc<dyn DiskFile>> {
        let mut entry = [0; 20];
        put(&mut entry, 0, &extent.file.to_le_bytes());
        put(&mut entry, 8, &extent.bytes.to_le_bytes());
        let crc = crc32c::crc32c_append(self.salt.0, &entry[..16]);
        put(&mut entry, 16, &crc.to_le_bytes());
        let file = self.disk.open(&self.path, true)?;
        write_all(&*file, &entry, self.at)?;
        Ok(file)
    }

    fn report(&self, written: io::Result<()>) {
        if let Err(e) = written {
            let error = system("write the checkpoint", &self.path, e);
            tracing::warn!("{error}; the next open may not detect a deleted or truncated file");
        }
    }
}

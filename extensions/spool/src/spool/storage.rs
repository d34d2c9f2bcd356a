//! The folder of a spool, and the settings that its file logs share.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use procession_core::{
    Epoch, Error, ErrorKind, Key, Log, Offset, OffsetStore, Partition, Position,
};
use procession_file::disk::{Disk, Kind};
use procession_file::{FileLog, OpenOptions};

#[derive(Clone, Debug)]
pub(crate) struct Storage {
    pub(crate) path: PathBuf,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) segment_bytes: u64,
    pub(crate) record_bytes_max: usize,
}

impl Storage {
    /// The options of the log in the subfolder `name`.
    pub(crate) fn log(&self, name: &str) -> OpenOptions {
        FileLog::open(self.path.join(name))
            .disk(Arc::clone(&self.disk))
            .segment_bytes(self.segment_bytes)
            .record_bytes_max(self.record_bytes_max)
            .progress_bytes((self.segment_bytes / 8).clamp(4 << 10, 1 << 20) as usize)
    }

    pub(crate) fn create_folder(&self) -> Result<(), Error> {
        let parent = self.path.parent().filter(|parent| !parent.as_os_str().is_empty());
        let create = || {
            match self.disk.kind(&self.path)? {
                Kind::Missing => self.disk.create_dir(&self.path)?,
                Kind::File => return Err(io::ErrorKind::NotADirectory.into()),
                Kind::Folder if self.disk.kind(&self.path.join("records"))? == Kind::Folder => {
                    return Ok(());
                }
                // An earlier attempt may have crashed before the sync.
                Kind::Folder => {}
            }
            self.disk.sync_dir(parent.unwrap_or_else(|| ".".as_ref()))
        };
        create().map_err(|cause| self.io_error(cause))
    }

    pub(crate) fn io_error(&self, cause: io::Error) -> Error {
        use io::ErrorKind as Io;
        let (kind, hint) = match cause.kind() {
            Io::NotFound => (ErrorKind::NotFound, "the parent folder does not exist; create it"),
            Io::NotADirectory => (ErrorKind::Mismatch, "it is not a folder; choose another path"),
            Io::PermissionDenied | Io::ReadOnlyFilesystem => {
                (ErrorKind::Denied, "the folder is not writable; check its permissions")
            }
            Io::StorageFull | Io::QuotaExceeded => {
                (ErrorKind::Full, "the disk is full; free some space")
            }
            _ => (ErrorKind::Unavailable, "an I/O operation failed; check the disk and retry"),
        };
        self.error(kind).with_hint(hint).caused_by(cause)
    }

    pub(crate) fn error(&self, kind: ErrorKind) -> Error {
        Error::new(kind, "open the spool").at_path(&self.path)
    }
}

/// Claims a partition, from its earliest offset if the subscription is new. Retention keeps unfinished records only
/// for a subscription that has claimed their partition.
pub(crate) async fn claim_from_start(
    log: &FileLog,
    subscription: &str,
    partition: Partition,
) -> Result<(Key, Epoch, Offset), Error> {
    let key = Key { subscription: subscription.into(), log: log.info().uuid, partition };
    let earliest = log.end(partition, Position::Earliest).await?;
    match log.store().claim(&key, Epoch::FIRST, earliest).await? {
        Some((epoch, progress)) => Ok((key, epoch, progress.next)),
        None => Err(Error::new(ErrorKind::NotFound, format!("claim {key}"))),
    }
}

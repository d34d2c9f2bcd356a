//! Deletes the folder of a log.

use std::fs::{self, File, TryLockError};
use std::path::Path;

use procession_core::{Error, ErrorKind, spawn_blocking};

use super::log::FileLog;
use crate::errors::system;
use crate::format::meta::META;
use crate::format::names::LOCK;

const OPERATION: &str = "delete the log";

impl FileLog {
    /// Closes the log and deletes its folder. Fails with `Locked` if another process has it open. For the removal of a
    /// subscription.
    #[cfg(feature = "_internal")]
    #[doc(hidden)]
    pub async fn delete(self) -> Result<(), Error> {
        let path = self.path().to_owned();
        self.close().await?;
        spawn_blocking(OPERATION, move || delete(&path)).await
    }
}

fn delete(path: &Path) -> Result<(), Error> {
    let failed = |error| system(OPERATION, path, error);
    let refused =
        |kind, hint: &'static str| Error::new(kind, OPERATION).at_path(path).with_hint(hint);
    let folder = path.canonicalize().map_err(failed)?;
    let lock = File::open(folder.join(LOCK)).map_err(failed)?;
    match lock.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            return Err(refused(ErrorKind::Locked, "another process has it open"));
        }
        Err(TryLockError::Error(error)) => return Err(failed(error)),
    }
    if fs::read_dir(&folder)
        .map_err(failed)?
        .flatten()
        .any(|entry| entry.path().join(META).exists())
    {
        return Err(refused(ErrorKind::Config, "its folder contains another log"));
    }
    // Windows renames no folder that has an open file.
    #[cfg(windows)]
    drop(lock);
    // Renamed first, so that a crash leaves no damaged log under the name.
    let renamed = folder.with_added_extension(format!("deleted-{}", std::process::id()));
    fs::rename(&folder, &renamed).map_err(failed)?;
    if path.is_symlink() {
        fs::remove_file(path).map_err(failed)?;
    }
    fs::remove_dir_all(&renamed).map_err(|error| system(OPERATION, &renamed, error))
}

//! The server's folder, with its lock and its socket.

use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};

use procession_core::{Error, ErrorKind};

use crate::disk::owner;
use crate::errors::system;
use crate::segment::folder::{LOCK, META};
use crate::socket::address::Listener;

pub(super) const OPERATION: &str = "lease turns to workers";

#[derive(Debug)]
pub(super) struct Folder {
    /// Dropped before the lock, because it removes the socket.
    listener: Listener,
    _lock: Lock,
    path: PathBuf,
}

#[derive(Debug)]
struct Lock(File);

impl Folder {
    pub(super) fn bind(path: &Path) -> Result<Self, Error> {
        let failed = |cause| system(OPERATION, path, cause);
        let refused = |kind, hint| Err(Error::new(kind, OPERATION).at_path(path).with_hint(hint));
        if path.join(META).exists() {
            return refused(ErrorKind::Config, "the folder holds a log; choose another folder");
        }
        owner::create_dir_all(path).map_err(failed)?;
        let file = owner::open_or_create(&path.join(LOCK)).map_err(failed)?;
        let lock = match file.try_lock() {
            Ok(()) => Lock(file),
            Err(TryLockError::Error(cause)) => return Err(failed(cause)),
            Err(TryLockError::WouldBlock) => {
                let hint = "another lease server has the folder; stop it, or choose another folder";
                return refused(ErrorKind::Locked, hint);
            }
        };
        let listener = Listener::bind(path).map_err(failed)?;
        Ok(Self { listener, _lock: lock, path: path.to_owned() })
    }

    pub(super) const fn listener(&self) -> &Listener {
        &self.listener
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        // Closing the file is not enough while a child process that is being spawned has a copy of it.
        let _ = self.0.unlock();
    }
}

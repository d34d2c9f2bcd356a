//! The lock file of a shared handle, which tells a process that has exited from one that is stopped.

use std::fmt;
use std::fs::{self, File};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::path::{Path, PathBuf};

const PREFIX: &str = ".client-";

/// Identifies a shared handle. It is displayed as the name of its lock file, which is also that of its producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ClientId(pub(super) u64);

impl ClientId {
    pub(crate) fn parse(name: &str) -> Option<Self> {
        let id = Self(u64::from_str_radix(name.strip_prefix(PREFIX)?, 16).ok()?);
        (id.to_string() == name).then_some(id)
    }

    /// Whether the handle is closed or its process has exited; if so, removes its file. False if that cannot be
    /// determined.
    pub(super) fn is_gone(self, folder: &Path) -> bool {
        let path = folder.join(self.to_string());
        match File::open(&path) {
            // Removed under the lock, so that `Presence::create` notices.
            Ok(file) => file.try_lock().inspect(|()| drop(fs::remove_file(path))).is_ok(),
            Err(e) => e.kind() == io::ErrorKind::NotFound,
        }
    }
}

impl fmt::Display for ClientId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}{:016x}", self.0)
    }
}

/// Holds the lock. The file is empty, so it can be created on a full disk.
#[derive(Debug)]
pub(super) struct Presence {
    id: ClientId,
    path: PathBuf,
    _lock: File,
}

impl Presence {
    pub(super) fn create(folder: &Path) -> io::Result<Self> {
        loop {
            let id = ClientId(RandomState::new().hash_one(std::process::id()));
            let path = folder.join(id.to_string());
            let lock = File::create_new(&path)?;
            match lock.try_lock() {
                Ok(()) if path.exists() => return Ok(Self { id, path, _lock: lock }),
                // The primary found the file before it was locked.
                Ok(()) | Err(fs::TryLockError::WouldBlock) => {}
                Err(fs::TryLockError::Error(e)) => return Err(e),
            }
        }
    }

    pub(super) const fn id(&self) -> ClientId {
        self.id
    }
}

impl Drop for Presence {
    fn drop(&mut self) {
        // Otherwise the primary removes it.
        let _ = fs::remove_file(&self.path);
    }
}

/// Removes the files of handles whose process has exited.
pub(super) fn remove_stale(folder: &Path) {
    let names = fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.file_name());
    for client in names.filter_map(|name| ClientId::parse(name.to_str()?)) {
        client.is_gone(folder);
    }
}

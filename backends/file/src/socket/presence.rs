//! The lock file of a shared handle, which tells a process that has exited from one that is stopped.
//!
//! If the handle sets retention, the file holds it as one line, for a primary that sets none.

use std::collections::BTreeSet;
use std::fmt;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use procession_core::random_u64;

use crate::disk::owner;
use crate::retention::policy::RetentionRules;

const PREFIX: &str = ".client-";
const MEMBER_INFIX: &str = ".member-";

/// Identifies a shared handle. It is displayed as the name of its lock file, which is also that of its producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ClientId(pub(super) u64);

impl ClientId {
    pub(crate) fn parse(name: &str) -> Option<Self> {
        let id = Self(u64::from_str_radix(name.strip_prefix(PREFIX)?, 16).ok()?);
        (id.to_string() == name).then_some(id)
    }

    /// The file that has the name of one of its members.
    pub(super) fn member_file(self, number: u64) -> String {
        format!("{self}{MEMBER_INFIX}{number}")
    }

    fn of_member_file(name: &str) -> Option<Self> {
        Self::parse(name.split_once(MEMBER_INFIX)?.0)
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

/// Holds the lock. The file may stay empty, so it can be created on a full disk.
#[derive(Debug)]
pub(crate) struct Presence {
    id: ClientId,
    path: PathBuf,
    _lock: File,
}

impl Presence {
    pub(super) fn create(folder: &Path, retention: RetentionRules) -> io::Result<Self> {
        loop {
            let id = ClientId(random_u64());
            let path = folder.join(id.to_string());
            let lock = owner::create_new(&path)?;
            match lock.try_lock() {
                Ok(()) if path.exists() => {
                    if retention.is_enabled() {
                        // After a failure, the handle warns that its retention does not apply.
                        let _ = (&lock).write_all(retention.to_line().as_bytes());
                    }
                    return Ok(Self { id, path, _lock: lock });
                }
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

/// Removes the files of handles whose process has exited, and returns the retention of a remaining one.
pub(super) fn survey(folder: &Path) -> Option<RetentionRules> {
    let names = fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.file_name());
    let names: Vec<_> = names.filter_map(|name| name.into_string().ok()).collect();
    let clients = names.iter().filter_map(|name| ClientId::parse(name));
    let open: BTreeSet<_> = clients.filter(|client| !client.is_gone(folder)).collect();
    for name in &names {
        if ClientId::of_member_file(name).is_some_and(|client| client.is_gone(folder)) {
            let _ = fs::remove_file(folder.join(name));
        }
    }
    open.iter().find_map(|client| {
        RetentionRules::from_line(&fs::read_to_string(folder.join(client.to_string())).ok()?)
    })
}

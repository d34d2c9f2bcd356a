//! Shows an operator the consumers that added a shared handle as a further log. They are members of another log.
//!
//! Each holds a shared lock on an empty file that is named after its subscription, so one that is killed stops counting.

use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};

use procession_core::GroupCursor;

use crate::disk::owner;
use crate::errors::system;

/// Holds the lock.
pub(super) struct Guest(File);

impl Guest {
    /// Logs a warning if the file cannot be locked.
    pub(super) fn enter(folder: &Path, subscription: &str) -> Option<Self> {
        let path = path_of(folder, subscription);
        // An operator holds the lock only for a moment.
        let locked = owner::open_or_create(&path).and_then(|it| it.lock_shared().map(|()| it));
        let warn = |e| {
            let error = system("lock the file of a subscription", &path, e);
            tracing::warn!(subscription, "{error}; seeks beside this consumer are not refused");
        };
        locked.map(Self).map_err(warn).ok()
    }

    /// Whether the subscription has a guest in any process.
    pub(super) fn exists(folder: &Path, subscription: &str) -> bool {
        let Ok(file) = File::open(path_of(folder, subscription)) else { return false };
        let probe = Self(file);
        matches!(probe.0.try_lock(), Err(TryLockError::WouldBlock))
    }
}

impl Drop for Guest {
    fn drop(&mut self) {
        // A child process that is being started has a copy of the descriptor, which would keep the lock.
        let _ = self.0.unlock();
    }
}

fn path_of(folder: &Path, subscription: &str) -> PathBuf {
    folder.join(format!(".guests-{:016x}", GroupCursor::hash(Some(subscription.as_bytes()))))
}

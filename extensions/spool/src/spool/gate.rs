//! Lets the sends to one partition run together, or one of them alone.

use std::sync::{Arc, Weak};

use futures::lock::{Mutex, OwnedMutexGuard};

#[derive(Default)]
pub(super) struct Gate {
    /// The guard that the present sends share. A send that wants to be alone keeps this locked until they have ended.
    entry: Mutex<Weak<OwnedMutexGuard<()>>>,
    inside: Arc<Mutex<()>>,
}

impl Gate {
    /// The send must end before the result is dropped.
    pub(super) async fn enter(&self, alone: bool) -> Arc<OwnedMutexGuard<()>> {
        let mut entry = self.entry.lock().await;
        if !alone && let Some(shared) = entry.upgrade() {
            return shared;
        }
        let guard = Arc::new(Arc::clone(&self.inside).lock_owned().await);
        if !alone {
            *entry = Arc::downgrade(&guard);
        }
        guard
    }
}

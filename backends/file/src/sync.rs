//! Synchronisation primitives.

use std::sync::{LockResult, PoisonError};

// For code that the interleaving tests cover: under `--cfg procession_shuttle`, shuttle's scheduler
// controls these.
#[cfg(procession_shuttle)]
pub(crate) use shuttle::{
    sync::{Mutex, atomic},
    thread,
};
#[cfg(not(procession_shuttle))]
pub(crate) use std::{
    sync::{Mutex, atomic},
    thread,
};

/// Takes a lock regardless of poisoning, so that a panic in one thread does not spread to others.
pub(crate) trait IgnorePoison<G> {
    fn ignore_poison(self) -> G;
}

impl<G> IgnorePoison<G> for LockResult<G> {
    fn ignore_poison(self) -> G {
        self.unwrap_or_else(PoisonError::into_inner)
    }
}

//! Locks and atomics: those of `std`, or those of shuttle under `--cfg procession_shuttle`, so that
//! the interleaving tests control scheduling.

use std::sync::LockResult;
#[cfg(not(procession_shuttle))]
pub(crate) use std::sync::{Condvar, Mutex, MutexGuard, PoisonError, atomic};

#[cfg(procession_shuttle)]
pub(crate) use shuttle::sync::{Condvar, Mutex, MutexGuard, PoisonError, atomic};

/// Locks a mutex and ignores poisoning.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    ignore_poison(mutex.lock())
}

/// Takes the guard of a poisoned lock too: after a panic, the data is still the best state available.
pub(crate) fn ignore_poison<G>(result: LockResult<G>) -> G {
    result.unwrap_or_else(PoisonError::into_inner)
}

//! Locks and atomics of the places where threads meet: those of `std`, or under
//! `--cfg procession_shuttle` those of shuttle, which decides who runs next.

#[cfg(not(procession_shuttle))]
pub(crate) use std::sync::{Condvar, Mutex, MutexGuard, PoisonError, atomic};

#[cfg(procession_shuttle)]
pub(crate) use shuttle::sync::{Condvar, Mutex, MutexGuard, PoisonError, atomic};

/// Locks a mutex and ignores poisoning: after a panic, the data is still the best state available.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

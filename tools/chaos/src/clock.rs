//! One order for all processes: the monotonic clock of the machine, which never goes back between
//! any two of them.

/// Nanoseconds.
pub(crate) fn now() -> i64 {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
    now.tv_sec * 1_000_000_000 + now.tv_nsec
}

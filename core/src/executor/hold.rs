//! The ways in which a group is held.

/// Why a group's records do not run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Hold {
    /// The group waits until an operator or the application releases it.
    Blocked,
    /// Its records are written to a park log.
    Parked,
    /// Its records follow a failed one to the dead-letter log.
    Cascading,
}

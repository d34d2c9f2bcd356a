//! The fencing number of a leased turn.

use std::fmt;
use std::num::NonZeroU64;

use super::numbers::Epoch;

/// Orders the leases of a group; see [`Turn::fencing_token`](crate::Turn::fencing_token).
///
/// A later lease of a group has a greater token, also after a restart or a handoff. Like an epoch, it is comparable
/// only within one subscription and partition. A sink stores the greatest token of each group, and refuses a write
/// with a lesser one.
///
/// A resize moves a key only after its earlier records have finished. So a newer lease in the old
/// partition still fences an expired worker, unless the failure policy ended that record before a
/// newer lease reached the sink.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct FencingToken {
    /// The epoch of the partition's claim. It is compared first.
    pub epoch: Epoch,
    /// Grows with each lease that a consumer grants.
    pub serial: NonZeroU64,
}

/// Formats it as `epoch.serial`.
impl fmt::Display for FencingToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.epoch, self.serial)
    }
}

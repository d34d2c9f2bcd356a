//! A turn that the guard keeps from starting.

use std::time::Duration;

use crate::executor::TurnId;
use crate::types::{Claim, Offset};

/// No turn waits for another that has run for this long. It keeps its mark.
pub(super) const SLOW_AFTER: Duration = Duration::from_secs(1);

pub(super) struct Kept<T> {
    pub(super) id: TurnId,
    pub(super) claim: Claim,
    pub(super) offset: Offset,
    pub(super) turn: T,
    /// The number of the snapshot that it waits for.
    pub(super) ticket: Option<u64>,
}

impl<T> Kept<T> {
    pub(super) fn needs_ticket(&self, claim: Claim) -> bool {
        self.claim == claim && self.ticket.is_none()
    }

    pub(super) const fn without_turn(&self) -> Kept<()> {
        Kept { id: self.id, claim: self.claim, offset: self.offset, turn: (), ticket: None }
    }
}

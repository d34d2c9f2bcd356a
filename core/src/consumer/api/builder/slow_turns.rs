//! Chooses what becomes of a slow turn, also in a handoff.

use std::time::Duration;

use super::ConsumerBuilder;
use crate::Error;
use crate::production::{CANCEL_AFTER, HAND_OVER_AFTER, TURN_TIMEOUT};

/// A turn that began just before a handoff has failed by then, so the handoff cancels none.
const HANDOFF_WITHIN: Duration = CANCEL_AFTER.saturating_add(Duration::from_secs(1));

impl ConsumerBuilder {
    /// Call this after `resolve_controls`.
    pub(super) fn resolve_slow_turns(&mut self) -> Result<(), Error> {
        let options = &mut self.options;
        // The inbox's transaction rolls back, so its turns are safe to cancel.
        if options.has_inbox && std::mem::take(&mut options.keeps_overdue) {
            options.turn_timeout = Some(TURN_TIMEOUT);
        }
        let waits = options.keeps_overdue && self.subscription.drain_within.is_none();
        options.handoff_within = if waits { HANDOFF_WITHIN } else { options.drain_within };
        self.subscription.handoff_within = options.handoff_within;

        // A hook for claims may drop state that the running turns use.
        let has_hook = options.hooks.follow_claims();
        self.options.hand_over_after = match self.options.hand_over_after {
            Some(Duration::MAX) => None,
            Some(after) => match self.handover_refusal(after) {
                Some(hint) => return Err(self.options.refusal(&self.subscription.name, hint)),
                None => Some(after),
            },
            None if has_hook || self.handover_refusal(HAND_OVER_AFTER).is_some() => None,
            None => Some(HAND_OVER_AFTER),
        };
        Ok(())
    }

    fn handover_refusal(&self, after: Duration) -> Option<&'static str> {
        let options = &self.options;
        match options.handover_refusal(self.executor.is_some()) {
            Some(hint) => Some(hint),
            None if options.controls.is_none() => Some(
                "`hand_over_after` stores the running keys in the stored controls; set `controls` on all members",
            ),
            None if after >= options.drain_within => Some(
                "`hand_over_after` has no effect unless it is below `drain_within`; set it to about 2 s",
            ),
            None => None,
        }
    }
}

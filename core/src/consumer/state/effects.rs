//! Work that a state change defers until the engine has released its lock.

use std::sync::Arc;

use crate::consumer::report::{ClaimEnd, Warning};
use crate::executor::TurnId;
use crate::membership::{DrainState, Drained, Seat};
use crate::signal::Signal;
use crate::types::{Budget, Claim, GroupKey, Offset};

/// The effects of one state change. The engine runs them in the order of the fields.
#[derive(Default)]
pub(crate) struct Effects {
    pub(crate) hook: Option<HookCall>,
    /// The receiver of `starts` and `credits`.
    pub(crate) seat: Option<Arc<dyn Seat>>,
    pub(crate) starts: Vec<(Claim, Offset)>,
    pub(crate) credits: Vec<(Claim, Budget)>,
    /// The byte budget allows more records.
    pub(crate) wake_reader: bool,
    pub(crate) warnings: Vec<Warning>,
    /// The tenants whose circuit breakers have closed; `None` is the consumer's.
    pub(crate) circuits_closed: Vec<Option<GroupKey>>,
    pub(crate) drained: Vec<(Arc<DrainState>, Drained)>,
    /// Other consumers of this process that waited for a crash suspect to finish.
    pub(crate) wake_consumers: Vec<Arc<Signal>>,
    /// A turn may be able to start.
    pub(crate) wake_workers: bool,
    /// The overdue turn whose call must be dropped.
    pub(crate) drop_call: Option<TurnId>,
    /// One of the driver's loops may have work.
    pub(crate) wake_driver: bool,
    /// Code that collects turns must end them now.
    pub(crate) drain_began: bool,
}

/// A call of the hooks that do not await.
#[derive(Debug)]
pub(crate) enum HookCall {
    Assigned(Vec<Claim>),
    Revoked(Vec<(Claim, ClaimEnd)>),
    /// `on_claim` was called for a claim that this member will not own.
    Abandoned(Claim),
}

impl Effects {
    /// Whether there is nothing to do, as after most turns.
    #[inline]
    pub(crate) const fn is_empty(&self) -> bool {
        let Self {
            hook,
            seat,
            starts,
            credits,
            wake_reader,
            warnings,
            circuits_closed,
            drained,
            wake_consumers,
            wake_workers,
            drop_call,
            wake_driver,
            drain_began,
        } = self;
        !(*wake_reader | *wake_workers | *wake_driver | *drain_began)
            && hook.is_none()
            && drop_call.is_none()
            && seat.is_none()
            && starts.is_empty()
            && credits.is_empty()
            && warnings.is_empty()
            && circuits_closed.is_empty()
            && drained.is_empty()
            && wake_consumers.is_empty()
    }

    pub(crate) const fn wake_all(&mut self) {
        (self.wake_workers, self.wake_driver) = (true, true);
    }
}

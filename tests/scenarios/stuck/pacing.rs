//! Checks that no turn starts while its tenant must wait.

use std::collections::HashMap;
use std::time::Duration;

use super::case::{SHARED_INTERVAL, TENANT_WAIT};

/// When each tenant may start its next turn, measured from the start of the run.
#[derive(Default)]
pub(super) struct Pacing {
    /// For all members, one after another.
    shared: HashMap<usize, Duration>,
    /// For the current member.
    postponed: HashMap<usize, Duration>,
}

impl Pacing {
    pub(super) fn member_started(&mut self) {
        self.postponed.clear();
    }

    /// A turn starts under a shared rate. Returns whether that allows it.
    pub(super) fn take_shared(&mut self, tenant: usize, now: Duration) -> bool {
        self.shared.insert(tenant, now + SHARED_INTERVAL).is_none_or(|at| at <= now)
    }

    pub(super) fn postpone(&mut self, tenant: usize, now: Duration) {
        self.postponed.insert(tenant, now + TENANT_WAIT);
    }

    pub(super) fn is_postponed(&self, tenant: usize, now: Duration) -> bool {
        self.postponed.get(&tenant).is_some_and(|until| now < *until)
    }
}

//! Consumers whose membership adds and removes logs while they run.

use std::sync::Arc;

use super::ConsumerBuilder;
use crate::Error;
use crate::consumer::config::Start;
use crate::log::Log;
use crate::membership::{Membership, Subscription};
use crate::store::OffsetStore;

/// # Logs that come and go
impl ConsumerBuilder {
    /// Creates a builder for a subscription whose `membership` calls [`Inlet::add_log`](crate::Inlet::add_log) and
    /// [`Inlet::remove_log`](crate::Inlet::remove_log), such as one on a pattern of topics. For backends.
    ///
    /// It starts with `logs`, which may be empty, except for its own dead-letter, park, controls and overflow logs.
    /// [`build`](Self::build) refuses [`log`](Self::log), [`membership`](Self::membership),
    /// [`until_end`](Self::until_end), [`global_order`](Self::global_order) and any [`start`](Self::start) but
    /// [`Start::Earliest`].
    pub fn following(
        name: impl Into<Arc<str>>,
        logs: Vec<Arc<dyn Log>>,
        store: impl OffsetStore + 'static,
        membership: impl Membership + 'static,
    ) -> Self {
        let mut builder = Self::of(Subscription::new(name, Vec::new()), store);
        builder.membership = Arc::new(membership);
        builder.following = Some(Following { logs, membership: Arc::clone(&builder.membership) });
        builder
    }

    /// Refuses what needs a fixed set of logs, and adds the first logs.
    pub(super) fn resolve_following(&mut self) -> Result<(), Error> {
        let Some(Following { mut logs, membership }) = self.following.take() else { return Ok(()) };
        let hint = if !self.subscription.logs.is_empty() {
            "`log` cannot be used with a pattern; extend the pattern instead"
        } else if !Arc::ptr_eq(&membership, &self.membership) {
            "`membership` cannot be used with a pattern, because only the backend's own finds new logs"
        } else if self.options.until_end {
            "`until_end` cannot be used with a pattern, whose logs have no common end; subscribe to the logs that \
             match now"
        } else if self.options.global_order {
            "`global_order` cannot be used with a pattern: there is no order across logs"
        } else if self.options.start != Start::Earliest {
            "`start` cannot be used with a pattern, because a member that restarts would skip the first records of \
             new logs; to skip a backlog, seek before the first run"
        } else {
            self.options.adds_logs = true;
            // The overflow log is named here even if the store needs none.
            self.options.own_logs =
                self.progress_overflow.iter().chain(&self.control_log).cloned().collect();
            logs.retain(|log| !self.options.writes_to(&**log));
            self.subscription.logs = logs;
            return Ok(());
        };
        Err(self.options.refusal(&self.subscription.name, hint))
    }
}

/// The arguments of [`ConsumerBuilder::following`], until the settings are complete.
pub(super) struct Following {
    logs: Vec<Arc<dyn Log>>,
    membership: Arc<dyn Membership>,
}

//! Where the controls of the subscription are stored.

use std::sync::Arc;

use super::ConsumerBuilder;
use crate::Error;
use crate::controls::{CommitCopies, ControlLog, Expiry};
use crate::log::Log;

/// # Stored controls
impl ConsumerBuilder {
    /// Keeps the [stored controls](crate::Handle::store_control) in the first partition of `log`. File logs and
    /// PostgreSQL do not need this. On Kafka, use a topic with `cleanup.policy=compact`. Any number of subscriptions may
    /// share it, and all members of one must name the same log.
    ///
    /// On Kafka, it also gets copies of the commits, from which the subscription resumes if its offsets have expired.
    ///
    /// While the log cannot be read, a starting member waits, and a running one keeps the controls that it has. Both
    /// report [`Warning::ControlsUnread`](crate::Warning::ControlsUnread).
    ///
    /// [`build`](Self::build) refuses a log with a time or size limit, and one that the subscription uses otherwise.
    pub fn controls(mut self, log: impl Log + 'static) -> Self {
        self.control_log = Some(Arc::new(log));
        self
    }

    /// Call this before `resolve_overflow`, which takes the overflow log.
    pub(super) fn resolve_controls(&mut self) -> Result<(), Error> {
        let Some(log) = self.control_log.take() else { return Ok(()) };
        let (uuid, cleanup, letters) =
            (log.info().uuid, log.cleanup_policy(), self.options.policies.logs());
        let sources = self.subscription.logs.iter();
        let mut used =
            sources.chain(&letters).chain(&self.options.outputs).chain(&self.progress_overflow);
        let hint = if used.any(|it| it.info().uuid == uuid) {
            "the log for controls is also a source, output, dead-letter or overflow log of this subscription; give \
             `controls` a separate log"
        } else if cleanup.retain_for.is_some() || cleanup.retain_bytes.is_some() {
            "the log for controls has a time or size limit, which would end pauses; use a topic with \
             cleanup.policy=compact"
        } else {
            let copies = CommitCopies::new(Arc::clone(&log), &self.subscription.name);
            self.options.expiry =
                self.options.expiring_store.take().map(|store| Expiry::new(store, copies));
            self.options.controls = Some(Arc::new(ControlLog::new(log, &self.subscription.name)));
            return Ok(());
        };
        Err(self.options.refusal(&self.subscription.name, hint))
    }
}

//! What this project's extensions need from a consumer. It is hidden from the docs, and may change in any release.

use std::sync::Arc;
use std::time::Duration;

use super::builder::ConsumerBuilder;
use super::handle::Handle;
use crate::Error;
use crate::consumer::report::Warning;
use crate::executor::TurnId;
use crate::history::ClaimHistory;
use crate::types::{GroupKey, LogUuid, Offset, Partition, PartitionId};

#[cfg(feature = "_internal")]
#[doc(hidden)]
impl ConsumerBuilder {
    /// Makes [`build`](Self::build) refuse the settings that an inbox does not support.
    pub const fn with_inbox(mut self) -> Self {
        self.options.has_inbox = true;
        self
    }

    /// The history of the backend, unless its store or its membership was replaced.
    #[must_use]
    pub fn history(&self) -> Option<Arc<dyn ClaimHistory>> {
        self.options.history.clone()
    }

    /// Sets how [`LiveSeek::forget`](crate::LiveSeek::forget) deletes the marks of a subscription and a log.
    pub fn on_forget<F: Future<Output = Result<(), Error>> + Send + 'static>(
        mut self,
        forget: impl Fn(Arc<str>, LogUuid, Vec<(Partition, Offset)>) -> F + Send + Sync + 'static,
    ) -> Self {
        self.options.forget =
            Some(Arc::new(move |name, log, from| Box::pin(forget(name, log, from))));
        self
    }
}

impl Handle {
    /// The calls that only extensions need.
    #[cfg(feature = "_internal")]
    #[doc(hidden)]
    #[must_use]
    pub const fn extension(&self) -> ExtensionHandle<'_> {
        ExtensionHandle(self)
    }
}

/// Lets an extension that wraps the handler, such as the SQL inbox, limit and report on a running consumer.
#[derive(Clone, Copy, Debug)]
pub struct ExtensionHandle<'a>(pub(super) &'a Handle);

impl ExtensionHandle<'_> {
    /// Runs at most `turns` turns, whatever the concurrency is set to.
    pub fn cap_concurrency(&self, turns: usize) {
        if let Some(engine) = self.0.engine() {
            engine.cap_concurrency(turns.max(1));
        }
    }

    /// The concurrency as it was set; 0 once the consumer has stopped.
    #[must_use]
    pub fn uncapped_concurrency(&self) -> usize {
        self.0.engine().map_or(0, |it| it.locked(|state| state.admission().uncapped_concurrency()))
    }

    /// The value of [`ConsumerBuilder::turn_timeout`].
    #[must_use]
    pub fn turn_timeout(&self) -> Option<Duration> {
        self.0.engine()?.options().turn_timeout
    }

    /// The value of [`ConsumerBuilder::drain_within`].
    #[must_use]
    pub fn drain_within(&self) -> Duration {
        self.0.engine().map_or(Duration::ZERO, |it| it.options().drain_within)
    }

    /// When a shutdown first cancels turns. Without a handover, it waits as long as a handoff does.
    #[must_use]
    pub fn shutdown_cancels_after(&self) -> Duration {
        self.0.engine().map_or(Duration::ZERO, |engine| {
            let options = engine.options();
            options.hand_over_after.map_or(options.handoff_within, |_| options.drain_within)
        })
    }

    /// Whether [`ConsumerBuilder::circuit_breaker`] is set.
    #[must_use]
    pub fn has_circuit_breaker(&self) -> bool {
        self.0.engine().is_some_and(|it| it.options().circuit_breaker.is_some())
    }

    /// Reports an outage with this cause in the health and the status, or ends that report.
    pub fn set_outage(&self, cause: Option<String>) {
        if let Some(engine) = self.0.engine() {
            engine.locked(|state| state.presence().outage = cause);
        }
    }

    /// Makes the member leave its subscription or not join it, or lets it join. It keeps running, with its pauses and
    /// metrics. The membership must allow a second join.
    pub fn set_stays_out(&self, stays_out: bool) {
        if let Some(engine) = self.0.engine() {
            engine.locked(|state| state.presence().stays_out = stays_out);
            engine.changed.notify();
        }
    }

    /// Whether a member that has joined would leave for [`set_stays_out`](Self::set_stays_out).
    #[must_use]
    pub fn may_leave(&self) -> bool {
        self.0.engine().is_some_and(|engine| engine.options().may_leave())
    }

    /// Makes the workers drop the running turns of a key, and returns those. They run again without spending an attempt.
    #[must_use]
    pub fn cancel_turns(&self, key: &GroupKey) -> Vec<TurnId> {
        let Some(engine) = self.0.engine() else { return Vec::new() };
        let turns = engine.locked(|state| state.running().cancel(key));
        engine.notify_cancelled();
        turns
    }

    /// Takes back the cancellation of turns that could not be dropped, so that it has no later effect.
    pub fn keep_turns(&self, turns: &[TurnId]) {
        if let Some(engine) = self.0.engine() {
            engine.locked(|state| state.keep_turns(turns));
        }
    }

    /// Whether such a turn still runs. One that blocks its thread, or that the application holds, cannot be dropped.
    #[must_use]
    pub fn is_cancelling(&self, turn: TurnId) -> bool {
        self.0.engine().is_some_and(|it| it.locked(|state| state.running().is_cancelled(turn)))
    }

    /// Stops or continues the turn's timeout. Call [`forget_turn_waits`](Self::forget_turn_waits) when the turn ends.
    pub fn set_turn_waiting(&self, turn: TurnId, is_waiting: bool) {
        if let Some(engine) = self.0.engine().filter(|it| it.options().turn_timeout.is_some()) {
            engine.excluded_time.set_waiting(turn, is_waiting, engine.runtime.now());
        }
    }

    /// Frees what [`set_turn_waiting`](Self::set_turn_waiting) has stored.
    pub fn forget_turn_waits(&self, turn: TurnId) {
        if let Some(engine) = self.0.engine().filter(|it| it.options().turn_timeout.is_some()) {
            engine.excluded_time.forget(turn);
        }
    }

    /// Counts a transaction that several turns shared. Call it before they end.
    pub fn count_group_commit(&self, is_committed: bool) {
        if let Some(engine) = self.0.engine() {
            engine.locked(|state| state.count_group_commit(is_committed));
        }
    }

    /// Reports [`Warning::ReplaySkipped`].
    pub fn warn_replay_skipped(&self, partition: PartitionId, offset: Offset) {
        if let Some(engine) = self.0.engine() {
            engine.warn(&Warning::ReplaySkipped { partition, offset });
        }
    }
}

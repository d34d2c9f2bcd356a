//! What this project's extensions need from a consumer. It is hidden from the docs, and may change in any release.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::builder::ConsumerBuilder;
use super::handle::Handle;
use crate::Error;
use crate::consumer::attempt::Running;
use crate::consumer::report::Warning;
use crate::executor::{Turn, TurnId};
use crate::failure::{BoxError, Failure};
use crate::history::ClaimHistory;
use crate::runtime::{Bare, Runtime};
use crate::types::{GroupKey, LogUuid, Offset, Partition, PartitionId};

#[doc(hidden)]
impl ConsumerBuilder {
    /// Makes [`build`](Self::build) refuse the settings that an inbox does not support.
    pub const fn with_inbox(mut self) -> Self {
        self.options.has_inbox = true;
        self
    }

    /// For a backend whose store and membership end the claims of a lost history. Replacing either undoes it.
    pub fn with_history(mut self, history: Arc<dyn ClaimHistory>) -> Self {
        self.options.history = Some(history);
        self
    }

    /// The value of [`with_history`](Self::with_history).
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
    #[doc(hidden)]
    #[must_use]
    pub const fn extension(&self) -> ExtensionHandle<'_> {
        ExtensionHandle(self)
    }
}

/// Lets an extension that wraps the handler, such as the SQL inbox, limit and report on a running consumer.
#[derive(Clone, Copy, Debug)]
pub struct ExtensionHandle<'a>(&'a Handle);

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

    /// Changes the concurrency, unless the user has set it. Call it before the consumer runs.
    pub fn set_default_concurrency(&self, turns: usize) {
        if let Some(engine) = self.0.engine().filter(|it| !it.options().is_concurrency_set)
            && self.uncapped_concurrency() == engine.options().concurrency
        {
            engine.set_concurrency(turns.max(1));
        }
    }

    /// The consumer's clock and timers.
    #[must_use]
    pub fn clock(&self) -> Arc<dyn Runtime> {
        self.0.engine().map_or_else(|| Arc::new(Bare) as _, |it| Arc::clone(&it.runtime))
    }

    /// The value of [`ConsumerBuilder::turn_timeout`].
    #[must_use]
    pub fn turn_timeout(&self) -> Option<Duration> {
        self.0.engine()?.options().turn_timeout
    }

    /// Whether slow turns become overdue, because no [`turn_timeout`](ConsumerBuilder::turn_timeout) is set.
    #[must_use]
    pub fn keeps_overdue(&self) -> bool {
        self.0.engine().is_some_and(|it| it.options().keeps_overdue)
    }

    /// Makes the turns of a bulk call overdue, which has run for at least 25 s `since` then. While the service is
    /// slow, it returns when to ask again instead.
    #[must_use]
    pub fn check_overdue(&self, turns: &[Turn], since: Instant) -> Option<Instant> {
        self.0.engine()?.check_overdue(&Vec::from_iter(turns.iter().map(Running::of)), since)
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

    /// Whether turns can [emit](Turn::emit).
    #[must_use]
    pub fn has_outputs(&self) -> bool {
        self.0.engine().is_some_and(|it| !it.options().outputs.is_empty())
    }

    /// `None` without tenants.
    #[must_use]
    pub fn tenant_of(&self, turn: &Turn) -> Option<GroupKey> {
        self.0.engine()?.options().tenant.as_ref()?.tenant_of(turn.group()).ok()
    }

    /// Whether each of these open turns may join a bulk call now. A turn may not if a pause, a requested wait, an
    /// outage or a lower concurrency began after its start. With `is_late`, a shutdown or a handoff also rules it out.
    ///
    /// If all may join, the call counts as started, and the caller must make it.
    #[must_use]
    pub fn may_begin(&self, turns: &[Turn], is_late: bool) -> Vec<bool> {
        let engine = self.0.engine().filter(|it| !(it.is_closed() || is_late && it.is_stopping()));
        let Some(engine) = engine else { return vec![false; turns.len()] };
        let now = engine.runtime.now();
        engine.update(|state, effects| state.begin_call(turns, is_late, now, effects))
    }

    /// Whether this many turns are all that can start, while further records wait.
    #[must_use]
    pub fn is_backlog_behind(&self, turns: usize) -> bool {
        self.0.engine().is_some_and(|engine| engine.locked(|state| state.is_backlog_behind(turns)))
    }

    /// Makes a turn count as waiting until [`may_begin`](Self::may_begin) has allowed its call.
    pub fn expect_bulks(&self) {
        if let Some(engine) = self.0.engine() {
            engine.locked(|state| state.running().expect_bulks());
        }
    }

    /// Makes turns start together, once `records_max` records have arrived or the first has waited for `time`. Call it
    /// before the consumer runs.
    ///
    /// # Errors
    /// The reason, if another setting does not allow that.
    pub fn set_window(&self, records_max: u32, time: Duration) -> Result<(), &'static str> {
        let Some(engine) = self.0.engine() else { return Ok(()) };
        engine.locked(|state| state.set_window(records_max, time))?;
        let room = engine.options().budget.records / 2;
        if u64::from(records_max) > room {
            self.warn_bulk_limited(format!(
                "a window gets at most half of the memory budget, so it closes at {room} records instead of \
                 {records_max}; raise `budget`"
            ));
        }
        Ok(())
    }

    /// Converts a handler's error as the consumer does, which can call the user's `classify`.
    #[must_use]
    pub fn classify(&self, error: BoxError) -> Failure {
        let engine = self.0.engine();
        Failure::of(error, engine.as_ref().and_then(|it| it.options().classify.as_deref()))
    }

    /// Reports [`Warning::BulkLimited`].
    pub fn warn_bulk_limited(&self, cause: String) {
        if let Some(engine) = self.0.engine() {
            engine.warn(&Warning::BulkLimited { cause });
        }
    }

    /// Reports [`Warning::BulkFailed`].
    pub fn warn_bulk_failed(&self, error: String) {
        if let Some(engine) = self.0.engine() {
            engine.warn(&Warning::BulkFailed { error });
        }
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

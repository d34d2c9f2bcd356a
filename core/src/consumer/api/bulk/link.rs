//! What bulks ask of their consumer's engine.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::consumer::api::extension::ExtensionHandle;
use crate::consumer::api::handle::Handle;
use crate::consumer::attempt::Running;
use crate::consumer::report::Warning;
use crate::executor::{Load, Turn};
use crate::failure::{BoxError, Failure};
use crate::runtime::{Bare, Runtime};
use crate::types::GroupKey;

/// Once the consumer has stopped, its methods do nothing.
#[derive(Clone)]
pub(super) struct Link(Handle);

impl Link {
    pub(super) const fn new(consumer: Handle) -> Self {
        Self(consumer)
    }

    /// The calls that other wrappers of a handler need too.
    pub(super) const fn extension(&self) -> ExtensionHandle<'_> {
        ExtensionHandle(&self.0)
    }

    pub(super) fn load(&self) -> Load {
        self.0.load()
    }

    /// Changes the concurrency, unless the user has set it. Call it before the consumer runs.
    pub(super) fn set_default_concurrency(&self, turns: usize) {
        if let Some(engine) = self.0.engine().filter(|it| !it.options().is_concurrency_set)
            && self.extension().uncapped_concurrency() == engine.options().concurrency
        {
            engine.set_concurrency(turns.max(1));
        }
    }

    /// The consumer's clock and timers.
    pub(super) fn clock(&self) -> Arc<dyn Runtime> {
        self.0.engine().map_or_else(|| Arc::new(Bare) as _, |it| Arc::clone(&it.runtime))
    }

    /// Whether slow turns become overdue, because no [`turn_timeout`](crate::ConsumerBuilder::turn_timeout) is set.
    pub(super) fn keeps_overdue(&self) -> bool {
        self.0.engine().is_some_and(|it| it.options().keeps_overdue)
    }

    /// Makes the turns of a bulk call overdue, which has run for at least 25 s `since` then. While the service is
    /// slow, it returns when to ask again instead.
    pub(super) fn check_overdue(&self, turns: &[Turn], since: Instant) -> Option<Instant> {
        self.0.engine()?.check_overdue(&Vec::from_iter(turns.iter().map(Running::of)), since)
    }

    /// Whether turns can [emit](Turn::emit).
    pub(super) fn has_outputs(&self) -> bool {
        self.0.engine().is_some_and(|it| !it.options().outputs.is_empty())
    }

    /// `None` without tenants.
    pub(super) fn tenant_of(&self, turn: &Turn) -> Option<GroupKey> {
        self.0.engine()?.options().tenant.as_ref()?.tenant_of(turn.group()).ok()
    }

    /// Whether each of these open turns may join a bulk call now. A turn may not if a pause, a requested wait, an
    /// outage or a lower concurrency began after its start. With `is_late`, a shutdown or a handoff also rules it out.
    ///
    /// If all may join, the call counts as started, and the caller must make it.
    pub(super) fn may_begin(&self, turns: &[Turn], is_late: bool) -> Vec<bool> {
        let engine = self.0.engine().filter(|it| !(it.is_closed() || is_late && it.is_stopping()));
        let Some(engine) = engine else { return vec![false; turns.len()] };
        let now = engine.runtime.now();
        engine.update(|state, effects| state.begin_call(turns, is_late, now, effects))
    }

    /// Whether this many turns are all that can start, while further records wait.
    pub(super) fn is_backlog_behind(&self, turns: usize) -> bool {
        self.0.engine().is_some_and(|engine| engine.locked(|state| state.is_backlog_behind(turns)))
    }

    /// Makes a turn count as waiting until [`may_begin`](Self::may_begin) has allowed its call.
    pub(super) fn expect_bulks(&self) {
        if let Some(engine) = self.0.engine() {
            engine.locked(|state| state.running().expect_bulks());
        }
    }

    /// Makes turns start together, once `records_max` records have arrived or the first has waited for `time`. Call it
    /// before the consumer runs.
    /// Returns the reason if another setting does not allow that.
    pub(super) fn set_window(&self, records_max: u32, time: Duration) -> Result<(), &'static str> {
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
    pub(super) fn classify(&self, error: BoxError) -> Failure {
        let engine = self.0.engine();
        Failure::of(error, engine.as_ref().and_then(|it| it.options().classify.as_deref()))
    }

    /// Reports [`Warning::BulkLimited`].
    pub(super) fn warn_bulk_limited(&self, cause: String) {
        if let Some(engine) = self.0.engine() {
            engine.warn(&Warning::BulkLimited { cause });
        }
    }

    /// Reports [`Warning::BulkFailed`].
    pub(super) fn warn_bulk_failed(&self, error: String) {
        if let Some(engine) = self.0.engine() {
            engine.warn(&Warning::BulkFailed { error });
        }
    }
}

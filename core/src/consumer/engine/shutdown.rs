//! Stops and closes the engine, and publishes the result.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;

use super::Engine;
use crate::Error;
use crate::consumer::attempt::error_chain;
use crate::consumer::report::{Summary, Warning};
use crate::consumer::state::Effects;
use crate::signal::{Seen, Signal};
use crate::sync::atomic::AtomicBool;
use crate::sync::{Mutex, lock};

/// The final counters, for handles that outlive the engine.
#[derive(Debug, Default)]
pub(crate) struct Completion {
    summary: Mutex<Option<Summary>>,
    error: Mutex<Option<String>>,
    /// A `run` method has begun, and has not yet dropped what it holds.
    is_in_run: AtomicBool,
    signal: Signal,
}

/// Exists for as long as a `run` method holds the engine.
struct InRun(Arc<Completion>);

/// Closes the engine when the consumer is dropped, so that workers drop their turns.
pub(crate) struct CloseOnDrop(pub(crate) Arc<Engine>);

impl Engine {
    /// Stops the consumer with an error, unless there is an earlier one.
    pub(crate) fn fail(&self, error: Error) {
        // A log that does not know its index reports 0, so only other indexes can be named.
        let error = match error.partition().filter(|id| id.log.get() > 0) {
            Some(id) => self.config.in_partition(error, id),
            None => error,
        };
        self.update(|state, effects| state.fail(error, effects));
    }

    #[inline]
    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::SeqCst)
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::SeqCst)
    }

    /// The result of the consumer, once it is closed.
    pub(crate) fn outcome(&self) -> Option<Result<Summary, Error>> {
        self.is_closed().then(|| self.locked(|state| state.lifecycle().outcome().cloned()))?
    }

    /// Ends the consumer: workers drop their turns, and nothing more is committed. Returns the outcome,
    /// which is `result` unless the consumer failed or was closed before.
    pub(crate) fn close(&self, result: Result<(), Error>) -> Result<Summary, Error> {
        self.closed.store(true, Ordering::SeqCst);
        self.stopping.store(true, Ordering::SeqCst);
        // Not through `update`, which would grant the membership more credit.
        let (now, mut effects) = (self.runtime.now(), Effects::default());
        let (first, (outcome, references), summary) = self.locked(|state| {
            let first = state.lifecycle().outcome().is_none();
            (first, state.close(result, now, &mut effects), state.summary())
        });
        if first {
            self.log_outcome(&outcome);
        }
        drop(references);
        self.run_effects(effects);
        self.wake_all_workers();
        self.changed.notify();
        *lock(&self.completion.error) = outcome.as_ref().err().map(|error| error_chain(error));
        *lock(&self.completion.summary) = Some(summary);
        self.completion.signal.notify();
        outcome
    }

    /// Logs how the consumer ended, because the result of a spawned task is often never read.
    fn log_outcome(&self, outcome: &Result<Summary, Error>) {
        let subscription = &*self.config.subscription;
        let suppressed: u64 =
            lock(&self.log_limiters).iter_mut().map(|it| it.take_suppressed()).sum();
        if suppressed > 0 {
            tracing::warn!(subscription, suppressed, "repeated warnings were logged at DEBUG only");
        }
        match outcome {
            Err(error) => {
                tracing::error!(subscription, kind = ?error.kind(), "consumer stopped: {}", error_chain(error));
            }
            Ok(Summary { records_done, groups_blocked: 0, turns_open: 0, .. }) => {
                tracing::info!(subscription, records_done, "consumer stopped");
            }
            Ok(Summary { records_done, groups_blocked, turns_open, .. }) => tracing::warn!(
                subscription,
                records_done,
                groups_blocked,
                turns_open,
                "consumer stopped with unfinished records; the next run redelivers them"
            ),
        }
    }
}

impl Completion {
    pub(crate) fn summary(&self) -> Option<Summary> {
        lock(&self.summary).clone()
    }

    /// The error with which the consumer stopped.
    pub(crate) fn error(&self) -> Option<String> {
        lock(&self.error).clone()
    }

    /// Resolves when the engine is closed.
    pub(crate) async fn wait(&self) -> Summary {
        let mut seen = Seen::default();
        loop {
            if let Some(summary) = self.summary() {
                return summary;
            }
            self.signal.changed(&mut seen).await;
        }
    }

    /// Returns a guard, which the caller must drop after the engine.
    pub(crate) fn begin_run(self: &Arc<Self>) -> impl Sized + use<> {
        self.is_in_run.store(true, Ordering::SeqCst);
        InRun(Arc::clone(self))
    }

    /// Resolves when the engine is closed, and its `run` method has returned.
    pub(crate) async fn wait_for_return(&self) -> Summary {
        let (summary, mut seen) = (self.wait().await, Seen::default());
        while self.is_in_run.load(Ordering::SeqCst) {
            self.signal.changed(&mut seen).await;
        }
        summary
    }
}

impl Drop for InRun {
    fn drop(&mut self) {
        self.0.is_in_run.store(false, Ordering::SeqCst);
        self.0.signal.notify();
    }
}

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        if !self.0.is_closed() {
            self.report();
            // There is no caller to return the outcome to; `close` logs it.
            let _ = self.0.close(Ok(()));
        }
        if let Some(driver) = self.0.stream_driver() {
            driver.clear();
        }
    }
}

impl CloseOnDrop {
    fn report(&self) {
        let (subscription, started) = (&*self.0.config.subscription, !self.0.workers().is_empty());
        let unfinished = || self.0.stream_driver().map_or(0, |_| self.0.deliveries() as u64);
        if started && thread::panicking() {
            tracing::error!(subscription, "consumer stopped by a panic in its task");
        } else if let records @ 1.. =
            self.0.locked(|state| state.uncommitted_records()) + unfinished()
        {
            self.0.warn(&Warning::ConsumerDropped { records });
        } else if started {
            tracing::warn!(
                subscription,
                "consumer dropped without a shutdown; uncommitted records will be redelivered"
            );
        }
    }
}

//! Waits for spawned workers, which hold the logs, the store and the handler until they are dropped.

use std::future::{Future, poll_fn};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::{Either, select};

use crate::consumer::engine::Engine;
use crate::runtime::{Runtime, later};

/// A worker without a turn ends at its next poll. It takes this long only if its thread is blocked.
const END_WITHIN: Duration = Duration::from_secs(10);

/// The workers of one run that are tasks or threads.
pub(super) struct SpawnedWorkers {
    /// Each worker has a clone. Nothing is sent: the last one drops the sender.
    alive: Arc<oneshot::Sender<()>>,
    ended: oneshot::Receiver<()>,
}

impl SpawnedWorkers {
    pub(super) fn new() -> Self {
        let (alive, ended) = oneshot::channel();
        Self { alive: Arc::new(alive), ended }
    }

    /// Returns the future to spawn.
    pub(super) fn add<F: Future<Output = ()>>(
        &self,
        worker: F,
    ) -> impl Future<Output = ()> + use<F> {
        let alive = Arc::clone(&self.alive);
        // `map` drops the worker before it calls the closure.
        worker.map(move |()| drop(alive))
    }

    /// Waits until the workers of a closed engine are dropped, unless a turn blocks one of them.
    pub(super) async fn wait(self, engine: &Engine, clock: &dyn Runtime) {
        let Self { alive, ended } = self;
        drop(alive);
        if engine.locked(|state| state.open_turns()) > 0 {
            return;
        }
        let (mut timer, deadline) = (clock.timer(), later(clock.now(), END_WITHIN));
        let timeout = poll_fn(|cx| timer.poll_at(deadline, cx));
        if let Either::Right(_) = select(ended, timeout).await {
            tracing::warn!(
                subscription = &*engine.config.subscription,
                "a worker's thread has been blocked for {END_WITHIN:?}; the logs and the store \
                 stay open until it runs"
            );
        }
    }
}
